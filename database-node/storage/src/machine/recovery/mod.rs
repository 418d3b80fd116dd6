//! The log entries of the archive and of restores, from apply version 10. Their state is stored by segment, so it follows splits,
//! merges and moves.
//!
//! - `archive`: which segments record their writes, and the bound on those records
//! - `capture`: turns a committed write into records
//! - `load`: fills a shard from the blocks of a backup
//! - `progress`: the blocks that a segment has loaded

pub(crate) mod archive;
mod capture;
mod load;
pub(crate) mod progress;

use std::ops::Range;

use bytes::Bytes;
use pliantdb_core::{DatabaseName, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use super::Applier;
use crate::error::StorageError;
use crate::layout::block;
use crate::layout::catalog::{DatabaseEntry, DatabaseMetadata, StoredDatabase};
use crate::layout::extent::Extent;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::machine::repack::Owner;
use crate::machine::transactions::operation::ShardOutcome;
use crate::store::{Batch, OrderedStore, Snapshot, StoreError};
use archive::{Archive, Gap, Header};
use progress::LoadProgress;

/// Each can be repeated. It ends in [`ShardOutcome::Conflict`] if its `slots` are not exactly the shard's, or if the shard lacks its
/// `slot`. The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryOperation {
    /// Records all writes that commit after this entry. Later snapshots are not earlier than it.
    StartArchive {
        slots: Range<Subslot>,
        owner: u64,
        timeline: u64,
        /// The bound for the whole database. A shard gets the share of its slots.
        max_bytes: u64,
    },
    /// Deletes the timeline's records up to and including `until`.
    TrimArchive {
        slots: Range<Subslot>,
        timeline: u64,
        until: Timestamp,
    },
    StopArchive {
        slots: Range<Subslot>,
    },
    /// Ends the timeline and deletes its records, because disk space is low.
    AbandonArchive,
    /// Applies a compressed block, unless the segment has it or the restore has finished.
    Load {
        /// The segment's first subslot.
        slot: Subslot,
        number: u64,
        is_base: bool,
        #[serde(with = "crate::layout::block::shared_bytes")]
        block: Bytes,
    },
    FinishRestore {
        slots: Range<Subslot>,
        /// The number of blocks of each of the shard's packed segments, or else of every slot of the database.
        blocks: Vec<u64>,
        metadata: DatabaseMetadata,
        /// The entry's timestamp must be later.
        at: Timestamp,
    },
    /// Divides the packed segment of a new shard as the base is divided. It precedes the loads.
    CreateSegments {
        /// With both ends of the shard.
        boundaries: Vec<Subslot>,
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
    /// Whether a restore has begun, and has not finished.
    pub(crate) is_loading: bool,
    /// Whether the store was synced for the ingestion of tables.
    is_synced: bool,
}

impl RecoveryState {
    pub(crate) fn read(snapshot: &impl Snapshot, segments: &SegmentMap) -> Result<Self, StoreError> {
        Ok(Self {
            archive: Archive::read(snapshot, segments)?,
            is_loading: LoadProgress::read_all(snapshot, segments)?
                .iter()
                .flatten()
                .any(|progress| !progress.is_finished),
            is_synced: false,
        })
    }
}

/// A pending write stays whole in a repack, even if it covers several outputs. Readers go through the subslots in ascending order,
/// so they still list it before the later writes of any of those.
pub(crate) fn archived_owner(value: &[u8]) -> Option<Owner> {
    Some(Owner::Subslot(block::writes(value).next()?.ok()?.slot))
}

/// Derives the archive headers and the restore progress of a repack's outputs, once they have all other records.
pub(crate) fn repack_records(
    snapshot: &impl Snapshot,
    database: DatabaseEntry,
    inputs: &[Segment],
    outputs: &[Segment],
    batch: &mut Batch,
) -> Result<(), StoreError> {
    for &output in outputs {
        let sources: Vec<Segment> = inputs
            .iter()
            .copied()
            .filter(|input| input.overlaps(&output.range()))
            .collect();
        Header::repack(snapshot, database, &sources, output, batch)?;
        LoadProgress::repack(snapshot, database.id, &sources, output, batch)?;
    }
    Ok(())
}

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn apply_recovery(
        &mut self,
        extent: Extent,
        operation: &RecoveryOperation,
    ) -> Result<ShardOutcome, StorageError> {
        let (time, database) = (self.applied.timestamp, extent.database.id);
        let segments = &self
            .shard_database()
            .ok_or(StorageError::Closed)?
            .1
            .segments
            .clone();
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
            } => return Ok(archive.start(pending, segments, (*owner, *timeline), *max_bytes, time)),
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
            } => return self.load(segments, *slot, *number, *is_base, block),
            RecoveryOperation::FinishRestore { blocks, metadata, .. } => {
                return self.finish_restore(segments, blocks, metadata);
            }
            RecoveryOperation::CreateSegments { boundaries } => {
                return self.create_segments(segments, boundaries);
            }
        }
        Ok(ShardOutcome::Done(time))
    }

    /// The only database in a shard's catalog.
    fn shard_database(&self) -> Option<(&DatabaseName, &StoredDatabase)> {
        self.changed.as_ref().unwrap_or(self.shared).all_stored().next()
    }
}
