//! Errors of requests to nodes.

use hyper::StatusCode;
use serde::Deserialize;
use thiserror::Error;

use super::exchange::{Response, TransportError};

/// The maximum length of a quoted reason, in characters.
const MAX_REASON_LENGTH: usize = 1_000;

/// Why a request to a node failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NodeError {
    /// The node rejected the request. A retry fails too until the cluster changes.
    #[error("{0}")]
    Refused(String),
    /// The node is temporarily unavailable, for example without a meta leader. Nothing was changed.
    #[error("{0}")]
    Unavailable(String),
    /// The request may have taken effect. The cluster status shows whether it did.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The request was not sent.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
}

/// An RFC 9457 error response.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Problem {
    r#type: String,
    detail: String,
    /// Set by an uninitialized node.
    pub(super) has_databases: bool,
}

impl Problem {
    /// Parses an error response. Any other body yields an empty problem.
    pub(super) fn of(response: &Response) -> Self {
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Whether the problem type ends in `name`.
    pub(super) fn is(&self, name: &str) -> bool {
        self.r#type.rsplit('/').next() == Some(name)
    }

    /// The error message, as one line.
    pub(super) fn reason(&self, status: StatusCode) -> String {
        match self.detail.as_str() {
            "" => format!("the node responded with {status}"),
            detail => single_line(detail),
        }
    }
}

/// Collapses a node's message into one bounded line.
pub fn single_line(words: &str) -> String {
    let words: Vec<_> = words.split_whitespace().collect();
    words.join(" ").chars().take(MAX_REASON_LENGTH).collect()
}

impl From<&Response> for NodeError {
    fn from(response: &Response) -> Self {
        let reason = Problem::of(response).reason(response.status);
        match response.status {
            StatusCode::SERVICE_UNAVAILABLE => Self::Unavailable(reason),
            status if status.is_client_error() => Self::Refused(reason),
            _ => Self::Unknown(reason),
        }
    }
}

impl From<TransportError> for NodeError {
    fn from(error: TransportError) -> Self {
        match error {
            TransportError::NotSent(reason) => Self::Unreachable(reason),
            TransportError::NoResponse(reason) => Self::Unknown(reason),
        }
    }
}
