//! Errors of the recovery clients.

use super::protocol::CallError;
use super::sealing::KeyError;
use crate::error::StorageError;
use crate::recovery::backup::BackupError;
use crate::store::StoreError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] KeyError),
    /// A stored object is missing or damaged. `reason` is a predicate, such as "is missing".
    #[error(
        "the object {path} in {location} {reason}; put an intact copy there, or choose another backup or time"
    )]
    Object {
        location: String,
        path: String,
        reason: String,
    },
    #[error("{0}")]
    Invalid(String),
}

impl From<StorageError> for RecoveryError {
    fn from(error: StorageError) -> Self {
        Self::Backup(error.into())
    }
}

impl From<StoreError> for RecoveryError {
    fn from(error: StoreError) -> Self {
        StorageError::from(error).into()
    }
}

impl From<RecoveryError> for BackupError {
    fn from(error: RecoveryError) -> Self {
        match error {
            RecoveryError::Backup(error) => error,
            RecoveryError::Object {
                location,
                path,
                reason,
            } => Self::Target {
                location,
                action: "use",
                object: path,
                reason: format!("it {reason}"),
            },
            error => Self::Storage(StoreError::Engine(error.to_string()).into()),
        }
    }
}
