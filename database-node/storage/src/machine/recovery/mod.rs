//! The log entries of the archive and of restores, from apply version 10. Their state is stored by slot, so it follows splits,
//! merges and moves.
//!
//! - `archive`: which slots record their writes, and the bound on those records
//! - `capture`: turns a committed write into records
//! - `load`: fills a shard from the blocks of a backup

pub(crate) mod archive;
mod capture;
pub(crate) mod load;

use std::ops::Range;

use pliantdb_core::{DatabaseName, Timestamp};
use serde::{Deserialize, Serialize};

use super::Applier;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, DatabaseState};
use crate::sharding::cross_shard::ShardOutcome;
use crate::sharding::extent::Extent;
use crate::store::{OrderedStore, Snapshot, StoreError};
use archive::{Archive, Gap};
use load::LoadProgress;

/// Each can be repeated. It ends in [`ShardOutcome::Conflict`] if its `slots` are not exactly the shard's, or if the shard lacks its
/// `slot`. The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum RecoveryOperation {
    /// Records all writes that commit after this entry. Later snapshots are not earlier than it.
    StartArchive {
        slots: Range<u16>,
        owner: u64,
        timeline: u64,
        /// The bound for the whole database. A shard gets the share of its slots.
        max_bytes: u64,
    },
    /// Deletes the timeline's records up to and including `until`.
    TrimArchive {
        slots: Range<u16>,
        timeline: u64,
        until: Timestamp,
    },
    StopArchive {
        slots: Range<u16>,
    },
    /// Ends the timeline and deletes its records, because disk space is low.
    AbandonArchive,
    /// Applies a compressed block, if it is the slot's next one and the restore has not finished.
    Load {
        slot: u16,
        number: u64,
        is_base: bool,
        #[serde(with = "serde_bytes")]
        block: Vec<u8>,
    },
    FinishRestore {
        slots: Range<u16>,
        /// The number of blocks of every slot of the database.
        blocks: Vec<u64>,
        metadata: DatabaseMetadata,
        /// The entry's timestamp must be later.
        at: Timestamp,
    },
}

impl RecoveryOperation {
    /// Whether later snapshots must not be earlier than its entry.
    pub(super) fn counts_as_write(&self) -> bool {
        matches!(self, Self::StartArchive { .. } | Self::FinishRestore { .. })
    }
}

/// What a replica keeps in memory between batches, so that ordinary writes need no reads.
#[derive(Debug, Default)]
pub(crate) struct RecoveryState {
    pub(crate) archive: Archive,
    /// Whether a restore has loaded a block, and has not finished.
    pub(crate) is_loading: bool,
    /// Whether the store was synced for the ingestion of tables.
    is_synced: bool,
}

impl RecoveryState {
    pub(crate) fn read(snapshot: &impl Snapshot, extent: Extent) -> Result<Self, StoreError> {
        Ok(Self {
            archive: Archive::read(snapshot, extent)?,
            is_loading: LoadProgress::read_all(snapshot, extent)?
                .iter()
                .any(LoadProgress::is_loading),
            is_synced: false,
        })
    }
}

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn apply_recovery(
        &mut self,
        extent: Extent,
        operation: &RecoveryOperation,
    ) -> Result<ShardOutcome, StorageError> {
        let (time, database) = (self.applied.timestamp, extent.database.id);
        let (archive, pending) = (&mut self.recovery.archive, &mut self.pending);
        match operation {
            RecoveryOperation::StartArchive { slots, .. }
            | RecoveryOperation::TrimArchive { slots, .. }
            | RecoveryOperation::StopArchive { slots }
            | RecoveryOperation::FinishRestore { slots, .. }
                if *slots != extent.range() =>
            {
                return Ok(ShardOutcome::Conflict);
            }
            RecoveryOperation::StartArchive {
                owner,
                timeline,
                max_bytes,
                ..
            } => return Ok(archive.start(pending, extent, (*owner, *timeline), *max_bytes, time)),
            RecoveryOperation::TrimArchive { timeline, until, .. } => {
                archive.trim(pending, database, *timeline, time.min(*until), time);
            }
            RecoveryOperation::StopArchive { .. } => archive.stop(pending, database),
            RecoveryOperation::AbandonArchive => archive.abandon(pending, database, Gap::LowDiskSpace),
            RecoveryOperation::Load {
                slot,
                number,
                is_base,
                block,
            } => return self.load(extent, *slot, *number, *is_base, block),
            RecoveryOperation::FinishRestore { blocks, metadata, .. } => {
                return self.finish_restore(extent, blocks, metadata);
            }
        }
        Ok(ShardOutcome::Done(time))
    }

    /// The only database in a shard's catalog.
    fn shard_database(&self) -> Option<(&DatabaseName, &DatabaseState)> {
        self.changed.as_ref().unwrap_or(self.shared).databases().next()
    }
}
