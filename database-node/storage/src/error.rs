//! Storage errors.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use pliantdb_core::{DatabaseName, Error, GroupId, Rejection, Timestamp};

use crate::encryption::EncryptionError;
use crate::store::StoreError;

/// An error from a storage operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The state machine rejected the command and changed nothing.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The database does not exist.
    #[error("database {0:?} does not exist")]
    UnknownDatabase(DatabaseName),
    /// Another process, or another `Storage` in this process, has the directory open.
    #[error("the data directory {} is in use by another process; stop that process or choose another directory", .path.display())]
    DirectoryInUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory is not empty and is not a PliantDB data directory.
    #[error(
        "{} is not empty and not a PliantDB data directory (it holds {found:?}); choose an empty or new directory",
        .path.display()
    )]
    ForeignDirectory {
        /// The directory.
        path: PathBuf,
        /// One of the files in it.
        found: String,
    },
    /// A later version of PliantDB wrote the directory.
    #[error(
        "the data directory {} has format {found}, but this version supports formats up to {supported}; run \
         the version that wrote it, or a later one",
        .path.display()
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format version.
        found: u32,
        /// The newest format this build reads.
        supported: u32,
    },
    /// The directory belongs to a cluster node, or is being converted into one. Nothing was changed.
    #[error(
        "the data directory {} belongs to a node of a cluster and cannot be opened standalone; start the \
         node with its cluster configuration, or choose another directory",
        .path.display()
    )]
    OfNode {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory holds standalone databases, so it cannot join an existing cluster. Nothing was changed.
    #[error(
        "the data directory {} has databases of its own, so it can bootstrap a new cluster but cannot join \
         an existing one; use an empty directory for a joining node",
        .path.display()
    )]
    HasDatabases {
        /// The data directory.
        path: PathBuf,
    },
    /// Part of a previously complete directory is missing. Nothing was changed.
    #[error(
        "the data directory {} is incomplete: {} is missing or empty; nothing was changed; check the path; \
         if it is correct, put the file back. Otherwise replace the disk of a cluster's node, or restore the whole directory \
         from a backup if there is no other node",
        .path.display(), .missing.display()
    )]
    Incomplete {
        /// The data directory.
        path: PathBuf,
        /// The missing file or directory.
        missing: PathBuf,
    },
    /// The write was rejected for lack of free space. Reads continue, and writes resume once space is available.
    #[error(
        "the disk under {} is nearly full: {free} bytes are free, but {needed} are needed (for the reserve, \
         unflushed data and this write); free up space or enlarge the volume",
        .path.display()
    )]
    DiskFull {
        /// The data directory.
        path: PathBuf,
        /// Bytes free.
        free: u64,
        /// Free bytes that the write requires.
        needed: u64,
    },
    /// A file system operation failed.
    #[error("cannot {action} {}: {reason}", .path.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// The master key does not match the directory's encryption. Nothing was changed.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The store failed or is corrupt.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A commit failed during the write. It is not visible, but may reappear after a restart. Read the data before
    /// retrying.
    #[error("the commit failed, and may or may not have been applied: {0}")]
    Commit(StoreError),
    /// An earlier commit failed, and only reopening the store can determine what is stored. The storage rejects writes until it is
    /// reopened. Nothing was written.
    #[error("the storage failed and rejects writes until it is reopened: {0}")]
    Failed(StoreError),
    /// The command's apply version is newer than this build supports. No command of its batch was applied.
    #[error(
        "the command has apply version {found}, but this build supports versions up to {supported}; upgrade \
         this node"
    )]
    UnknownApplyVersion {
        /// The command's version.
        found: u16,
        /// The newest supported version.
        supported: u16,
    },
    /// The command is not later than the last applied one. No command of its batch was applied.
    #[error("the command's timestamp {found:?} is not after the last applied timestamp {last:?}")]
    TimestampOrder {
        /// The command's timestamp.
        found: Timestamp,
        /// The last applied timestamp.
        last: Timestamp,
    },
    /// The log entry does not directly follow the last applied one. No entry of its batch was applied.
    #[error("the log entry has index {found}, but the next index to apply is {expected}")]
    EntryOrder {
        /// The entry's index.
        found: u64,
        /// The next index to apply.
        expected: u64,
    },
    /// The shard is invalid for the given reason.
    #[error("{0}")]
    InvalidShard(String),
    /// The store already has a replica of the group.
    #[error("the store already has a replica of group {0}; destroy it first")]
    GroupExists(GroupId),
    /// The group's slots overlap those of another group in the store. Nothing was changed.
    #[error(
        "the slots of group {group} overlap those of group {by} in the same store; destroy that replica first"
    )]
    SlotsTaken {
        /// The group that requested the slots.
        group: GroupId,
        /// The group that owns them.
        by: GroupId,
    },
    /// A snapshot chunk is corrupt or out of sequence. Nothing was changed.
    #[error("invalid snapshot chunk for group {group}: {reason}")]
    InvalidChunk {
        /// The receiving group.
        group: GroupId,
        /// What is wrong with the chunk.
        reason: String,
    },
    /// No complete snapshot is staged for the group. Nothing was changed.
    #[error("no complete snapshot is staged for group {0}")]
    NothingStaged(GroupId),
    /// The group's staged snapshot is in use by an installation. Nothing was changed.
    #[error("a snapshot of group {0} is being installed; finish the installation or destroy the replica")]
    Installing(GroupId),
    /// A view was replaced, or its database deleted, while the view was being updated.
    #[error("the view was replaced or its database was deleted during the operation")]
    ViewGone,
    /// A custom API cannot be registered, for the given reason.
    #[error("cannot register a custom API: {0}")]
    InvalidApi(String),
    /// The write queue is full. Nothing was written; retry.
    #[error("too many writes are queued; retry shortly")]
    Busy,
    /// The storage was closed. Nothing was written.
    #[error("the storage is closed")]
    Closed,
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Rejected(Rejection::UnknownDatabase { database }) => {
                Self::UnknownDatabase(database)
            }
            StorageError::Rejected(rejection) => Self::Rejected(rejection),
            StorageError::UnknownDatabase(database) => Self::UnknownDatabase(database),
            StorageError::Busy => Self::Busy,
            StorageError::Closed => Self::Closed,
            StorageError::DiskFull { .. } | StorageError::Store(StoreError::NoSpace(_)) => {
                Self::DiskFull(error.to_string())
            }
            StorageError::Commit(_) => Self::UnknownOutcome(error.to_string()),
            StorageError::Store(StoreError::Corrupt(_)) => Self::Corrupt(error.to_string()),
            StorageError::InvalidApi(_) => Self::Invalid(error.to_string()),
            error => Self::Storage(error.to_string()),
        }
    }
}

impl StorageError {
    pub(crate) fn io(action: &'static str, path: &Path, reason: impl Display) -> Self {
        Self::Io {
            action,
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}
