//! Sorts a node's errors into those that a recovery client retries and those that end its work.

use pliantdb_cluster::meta::MetaRejection;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster_member::ChangeError;
use pliantdb_core::Error;
use pliantdb_storage::internal::recovery::protocol::CallError;
use pliantdb_storage::internal::store::StoreError;

use crate::cluster::admin::AdminError;

pub(super) type Handled<T> = Result<T, RequestError>;

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct RequestError(#[from] pub(super) CallError);

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        let reason = error.to_string();
        Self(match error {
            // A node with a full disk compacts its logs, which may be enough. A damaged replica is replaced.
            Error::Unavailable(_)
            | Error::UnknownOutcome(_)
            | Error::Closed
            | Error::Busy
            | Error::Corrupt(_)
            | Error::DiskFull(_) => CallError::Unavailable(reason),
            _ => CallError::Refused(reason),
        })
    }
}

impl From<Failure> for RequestError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Ambiguous(reason) => Self(CallError::Unavailable(reason)),
            failure => Error::from(failure).into(),
        }
    }
}

impl From<StoreError> for RequestError {
    fn from(error: StoreError) -> Self {
        Self(CallError::Refused(error.to_string()))
    }
}

impl From<MetaRejection> for RequestError {
    fn from(rejection: MetaRejection) -> Self {
        Self(match rejection {
            MetaRejection::Outdated { .. } => {
                CallError::Unavailable("the cluster changed during the request".to_owned())
            }
            MetaRejection::SwitchInProgress(_) => CallError::Unavailable(rejection.to_string()),
            MetaRejection::DatabaseExists(_) => CallError::Refused(format!(
                "{rejection}, and a restore never overwrites a database; restore it under another name, or delete it first"
            )),
            _ => CallError::Refused(rejection.to_string()),
        })
    }
}

impl From<ChangeError> for RequestError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Refused(rejection) => (*rejection).into(),
            ChangeError::Rejected(reason) => Self(CallError::Refused(reason)),
            ChangeError::Unavailable(_) | ChangeError::Unknown => {
                Self(CallError::Unavailable(error.to_string()))
            }
        }
    }
}

impl From<AdminError> for RequestError {
    fn from(error: AdminError) -> Self {
        Self(match error {
            AdminError::Unavailable(reason) | AdminError::UnknownOutcome(reason) => {
                CallError::Unavailable(reason)
            }
            error => CallError::Refused(error.to_string()),
        })
    }
}
