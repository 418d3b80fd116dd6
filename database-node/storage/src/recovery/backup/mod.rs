//! Online backup to a directory or an object store, and restore into a new data directory.
//!
//! ```text
//! files/CHECKSUM           a file's content, stored once and shared by all backups
//! backups/ID.json          a backup's manifest; written last, so it lists only files that exist
//! backups/ORIGIN.origin    the name of a cluster, and whether a successor has replaced it
//! backups/LIFECYCLE        what backups have learned about the bucket's lifecycle rules
//! locks/KIND-RANDOM        marks a running backup, restore or prune
//! keys/CLUSTER.json        the wrapped key that the next backup of an encrypted cluster reuses
//! archive/CLUSTER/         a cluster's continuous archive
//! ```
//! In format 1, the files are a point-in-time copy of a data directory. In format 2, they are a catalog and blocks of a
//! cluster's records. Backups of encrypted data are encrypted too.

pub(crate) mod checksum;
mod cloud;
pub(crate) mod creation;
mod local_file;
pub(crate) mod lock;
mod manifest;
pub(crate) mod origin;
mod prune;
mod restore;
mod reuse;
mod target;
mod transfer;
pub(crate) mod upload;

use std::path::PathBuf;

pub use creation::backup;
pub(crate) use creation::new_id;
pub(crate) use lock::Lock;
pub(crate) use manifest::{BLOCKS_FORMAT, is_id};
pub use manifest::{BackupFile, BackupInfo};
pub(crate) use origin::origin_file;
pub use prune::{PruneReport, prune};
pub use restore::{restore, verify};
pub(crate) use reuse::Reuse;
pub use target::BackupTarget;
pub use upload::BackupReport;
pub(crate) use upload::upload_concurrently;

use crate::error::StorageError;

/// Why a backup or a restore failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The target location is invalid or cannot be opened.
    #[error(
        "cannot use {location:?} for backups: {reason}; specify a directory, or a URL such as s3://bucket/path"
    )]
    InvalidTarget {
        /// The target.
        location: String,
        /// What is wrong.
        reason: String,
    },
    /// An operation on the target failed.
    #[error("cannot {action} {object} in {location}: {reason}")]
    Target {
        /// The target.
        location: String,
        /// The failed operation, as a verb.
        action: &'static str,
        /// The object's path in the target.
        object: String,
        /// The object store's error message.
        reason: String,
    },
    /// The data directory could not be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Another backup of the same data directory is in progress.
    #[error("a backup of the data directory {} is already in progress; retry when it has finished", .path.display())]
    Running {
        /// The data directory.
        path: PathBuf,
    },
    /// The backup does not exist, or was never completed.
    #[error("there is no backup {id:?} in {location}; it holds {}", list(.available))]
    Unknown {
        /// The target.
        location: String,
        /// The requested backup.
        id: String,
        /// The backups in the target.
        available: Vec<String>,
    },
    /// The target holds no backups.
    #[error("there is no backup in {location}")]
    None {
        /// The target.
        location: String,
    },
    /// A later version of PliantDB made the backup.
    #[error(
        "the backup {id} has format {found}, but this version supports formats up to {supported}; run the \
         version that made it, or a later one"
    )]
    Newer {
        /// The backup.
        id: String,
        /// The backup's format version.
        found: u32,
        /// The newest supported format version.
        supported: u32,
    },
    /// The backup's manifest is corrupt.
    #[error("the backup {id} is damaged: backups/{id}.json {reason}")]
    Manifest {
        /// The backup.
        id: String,
        /// What is wrong.
        reason: String,
    },
    /// A file of the backup is missing.
    #[error("the backup {id} is incomplete: {object}, which holds {file}, is missing")]
    Missing {
        /// The backup.
        id: String,
        /// The file's path in the data directory.
        file: String,
        /// The object in the target.
        object: String,
    },
    /// A file of the backup has the wrong size or checksum.
    #[error("the backup {id} is damaged: {object}, which holds {file}, {reason}")]
    Damaged {
        /// The backup.
        id: String,
        /// The file's path in the data directory.
        file: String,
        /// The object in the target.
        object: String,
        /// The mismatch.
        reason: String,
    },
    /// The restore destination is not empty.
    #[error("{} is not empty (it holds {found:?}); restore into a new or empty directory", .path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
        /// One of the files in it.
        found: String,
    },
}

impl BackupError {
    /// Whether an object cannot be read because it is in an archive tier of S3 or Azure.
    pub(crate) fn is_archived(&self) -> bool {
        let codes = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
        matches!(self, Self::Target { reason, .. } if codes.iter().any(|code| reason.contains(code)))
    }
}

fn list(ids: &[String]) -> String {
    match ids {
        [] => "none".to_owned(),
        ids => ids.join(", "),
    }
}
