//! The one error type of the request path, from the consensus core to the client protocols.

use pliantdb_core::Error;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::StoreError;

use crate::ids::NodeId;
use crate::node::Refusal;

/// Why a request, or one attempt at it, failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Failure {
    /// Not executed. The request belongs on the leader, which is given if known.
    #[error("the database has no known leader")]
    NotLeader(Option<NodeId>),
    /// Not executed, but a retry may succeed.
    #[error("{0}")]
    Retryable(RetryReason),
    /// The request may or may not have been executed.
    #[error("{0}")]
    Ambiguous(String),
    /// A retry would not help.
    #[error("{0}")]
    Rejected(Error),
    /// The login session that the request looks up was ended by a logout.
    #[error("the session has ended")]
    SessionEnded,
}

/// Why a request was not executed. Nodes exchange a reason as its message, so the messages are part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RetryReason {
    /// The request was routed by an outdated shard map.
    #[error("the database's shards are being split or merged")]
    ShardMoved,
    /// The request must be sent alone. Only release 0.1.2 batches writes, and it expects this message.
    #[error("a transaction across shards cannot be part of a batch")]
    Unbatchable,
    /// The request is from a newer version. The sender can retry after this node's upgrade, or on another node.
    #[error("{UNKNOWN_REQUEST}{0}")]
    UnknownRequest(String),
    /// No caller distinguishes this reason from others.
    #[error("{0}")]
    Other(String),
}

const UNKNOWN_REQUEST: &str = "this version of pliant-node does not know what another asks: ";

impl RetryReason {
    /// Decodes the reason that another node has sent.
    #[must_use]
    pub fn from_message(message: String) -> Self {
        if let Some(detail) = message.strip_prefix(UNKNOWN_REQUEST) {
            return Self::UnknownRequest(detail.to_owned());
        }
        let known = [Self::ShardMoved, Self::Unbatchable]
            .into_iter()
            .find(|known| known.to_string() == message);
        known.unwrap_or(Self::Other(message))
    }
}

impl From<RetryReason> for Failure {
    fn from(reason: RetryReason) -> Self {
        Self::Retryable(reason)
    }
}

impl Failure {
    /// A retryable failure whose reason only people read.
    #[must_use]
    pub fn retryable(reason: String) -> Self {
        Self::Retryable(RetryReason::Other(reason))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let reason = refusal.to_string();
        match refusal {
            Refusal::NotLeader { leader } => Self::NotLeader(leader),
            Refusal::OutcomeUnknown => Self::Ambiguous(reason),
            Refusal::DiskFull => Self::Rejected(StorageError::Store(StoreError::NoSpace(reason)).into()),
            Refusal::Invalid(_) => Self::Rejected(Error::Invalid(reason)),
            Refusal::UnknownGroup(_)
            | Refusal::Busy(_)
            | Refusal::Locked
            | Refusal::Stale { .. }
            | Refusal::IncarnationMismatch { .. }
            | Refusal::Halted(_) => Self::retryable(reason),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::UnknownOutcome(reason) => Self::Ambiguous(reason),
            error => Self::Rejected(error),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Rejected(error) => error,
            Failure::SessionEnded => Self::Unauthenticated(failure.to_string()),
            Failure::Ambiguous(reason) => Self::UnknownOutcome(format!(
                "the outcome of the request is unknown: {reason}; read the current state before you retry"
            )),
            Failure::NotLeader(_) | Failure::Retryable(_) => {
                Self::Unavailable(format!("no node can serve the request right now: {failure}"))
            }
        }
    }
}
