//! Why a node did not do what it was asked for, and what it says about it.

use hyper::StatusCode;
use serde::Deserialize;
use thiserror::Error;

use super::exchange::{Answer, Broken};

/// The longest reason that is passed on, in characters.
const LONGEST_REASON: usize = 1_000;

/// Why a node did not do what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NodeError {
    /// It cannot be done as things are. To ask again changes nothing.
    #[error("{0}")]
    Refused(String),
    /// Nobody can decide it at the moment. Nothing was done.
    #[error("{0}")]
    Undecided(String),
    /// It may have been done: how the cluster is tells.
    #[error("whether it was done is not known: {0}")]
    Unknown(String),
    /// The node was not reached. Nothing was done.
    #[error("the node cannot be reached: {0}")]
    Unreached(String),
}

/// An answer that is not what was asked for, as nodes write it: RFC 9457.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Problem {
    r#type: String,
    detail: String,
    /// Of a node that waits to be told how it becomes part of a cluster.
    pub(super) has_databases: bool,
}

impl Problem {
    /// What an answer tells. One that was not written by a node tells nothing.
    pub(super) fn of(answer: &Answer) -> Self {
        serde_json::from_slice(&answer.body).unwrap_or_default()
    }

    /// Whether it is the one of this name.
    pub(super) fn is(&self, name: &str) -> bool {
        self.r#type.rsplit('/').next() == Some(name)
    }

    /// What is wrong, in one line.
    pub(super) fn reason(&self, status: StatusCode) -> String {
        match self.detail.as_str() {
            "" => format!("it answers {status}"),
            detail => line(detail),
        }
    }
}

/// Words of a node as they are passed on: in one line, and not without end.
pub(super) fn line(words: &str) -> String {
    let words: Vec<_> = words.split_whitespace().collect();
    words.join(" ").chars().take(LONGEST_REASON).collect()
}

impl From<&Answer> for NodeError {
    fn from(answer: &Answer) -> Self {
        let reason = Problem::of(answer).reason(answer.status);
        match answer.status {
            StatusCode::SERVICE_UNAVAILABLE => Self::Undecided(reason),
            status if status.is_client_error() => Self::Refused(reason),
            _ => Self::Unknown(reason),
        }
    }
}

impl From<Broken> for NodeError {
    fn from(broken: Broken) -> Self {
        match broken {
            Broken::Unsent(reason) => Self::Unreached(reason),
            Broken::Unanswered(reason) => Self::Unknown(reason),
        }
    }
}
