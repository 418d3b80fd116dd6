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
    Retryable(String),
    /// The request may or may not have been executed.
    #[error("{0}")]
    Ambiguous(String),
    /// A retry would not help.
    #[error("{0}")]
    Rejected(Error),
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
            | Refusal::Halted(_) => Self::Retryable(reason),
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
            Failure::Ambiguous(reason) => Self::UnknownOutcome(format!(
                "the outcome of the request is unknown: {reason}; read the current state before you retry"
            )),
            Failure::NotLeader(_) | Failure::Retryable(_) => {
                Self::Unavailable(format!("no node can serve the request right now: {failure}"))
            }
        }
    }
}
