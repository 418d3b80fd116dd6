//! The catalog of a backup of format 2, which is stored as JSON. It assigns the backup's files to databases and segments.

use std::iter;

use pliantdb_core::Timestamp;
use serde::{Deserialize, Serialize};

use super::protocol::DatabaseDescription;
use super::{Content, Object, RecoveryError, Sealed, SegmentLayout};
use crate::encryption::backup_key::WrappedKey;
use crate::layout::segment::Segment;
use crate::recovery::backup::{BLOCKS_FORMAT, BackupError, BackupFile, BackupInfo, BackupTarget};

/// The catalog's name in the manifest.
pub(super) const CATALOG_FILE: &str = "CATALOG";
/// The folder that all backups share.
pub(super) const FILES: &str = "files";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub cluster: String,
    /// The time of the accounts and of the list of databases.
    pub at: Timestamp,
    pub last_database: u32,
    pub accounts: Sealed,
    pub databases: Vec<Base>,
}

/// A stored snapshot of one database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// Its lineage is that of the snapshot.
    pub database: DatabaseDescription,
    pub at: Timestamp,
    pub key: Option<WrappedKey>,
    /// The folder of the metadata and the blocks, relative to the location.
    pub folder: String,
    pub metadata: Content,
    /// Absent if all segments are original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed: Option<SegmentLayout>,
    /// The blocks of each segment, in key order.
    pub slots: Vec<Vec<StoredBlock>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBlock {
    pub content: Content,
    /// The uncompressed size.
    pub plain: u64,
}

impl Base {
    pub fn objects(&self) -> impl Iterator<Item = Object> {
        let contents =
            iter::once(&self.metadata).chain(self.slots.iter().flatten().map(|block| &block.content));
        contents.map(|content| content.in_folder(&self.folder))
    }

    pub(super) fn layout(&self) -> SegmentLayout {
        self.packed
            .clone()
            .unwrap_or_else(|| SegmentLayout::original(self.database.entry.slots))
    }

    /// The segments that a restore creates, and their blocks.
    pub(super) fn segments(&self) -> impl Iterator<Item = (Segment, &[StoredBlock])> {
        self.layout()
            .segments(self.database.entry.slots)
            .into_iter()
            .zip(self.slots.iter().map(Vec::as_slice))
    }
}

impl Catalog {
    /// Returns `None` for a backup of format 1.
    pub fn read(target: &BackupTarget, backup: &BackupInfo) -> Result<Option<Self>, RecoveryError> {
        if backup.format < BLOCKS_FORMAT {
            return Ok(None);
        }
        let listed = backup.files.iter().find(|file| file.path == CATALOG_FILE);
        let BackupFile { size, sha256, .. } = listed.cloned().ok_or_else(|| BackupError::Manifest {
            id: backup.id.clone(),
            reason: format!("does not list {CATALOG_FILE}"),
        })?;
        let object = Content {
            size,
            checksum: sha256,
        }
        .in_folder(FILES);
        let parsed = serde_json::from_slice(&object.fetch(target)?);
        parsed
            .map(Some)
            .map_err(|error| object.error(&target.location, format!("is not a catalog: {error}")))
    }

    /// The manifest's entries for all objects that the catalog refers to.
    pub(super) fn into_files(self) -> Vec<BackupFile> {
        let Object { size, checksum, .. } = self.accounts.object;
        let mut files = vec![file("ACCOUNTS".to_owned(), Content { size, checksum })];
        for base in self.databases {
            let id = base.database.entry.id.get();
            files.push(file(format!("database-{id}/metadata"), base.metadata));
            for (segment, blocks) in base.slots.into_iter().enumerate() {
                for (number, block) in blocks.into_iter().enumerate() {
                    files.push(file(
                        format!("database-{id}/segment-{segment}.{number}"),
                        block.content,
                    ));
                }
            }
        }
        files
    }
}

pub(super) fn file(path: String, Content { size, checksum }: Content) -> BackupFile {
    BackupFile {
        path,
        size,
        sha256: checksum,
    }
}
