//! The log entries of a repack, and the status from which a driver chooses the next one.

use pliantdb_core::Subslot;
use serde::{Deserialize, Serialize};

/// The size of a step that keeps apply responsive.
pub const STEP_BYTES: u32 = 256 << 10;
/// Copying a record costs as much as this many bytes, in addition to its size.
pub const RECORD_COST_BYTES: u64 = 128;

/// From apply version 11. A stale or repeated one is harmless. The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepackOperation {
    /// Creates the outputs. Packed segments that already fit are left alone.
    Begin {
        /// Ascending, including both ends of the shard.
        boundaries: Vec<Subslot>,
    },
    /// Copies at least one record, if any is left.
    Step {
        /// The step ends once it has written this much.
        bytes: u32,
    },
    /// Replaces the inputs with the outputs, if those are complete.
    Commit,
    /// Deletes the outputs.
    Abort,
    /// Like `Step`, but collects the copies of large collections and views in table files, which spares them compaction.
    BulkStep {
        /// The step ends once it has read this much.
        bytes: u32,
        /// The outputs get the collected copies once those have this size.
        run_bytes: u32,
    },
}

impl RepackOperation {
    /// Whether a full disk must not stop it.
    #[must_use]
    pub(crate) fn frees(&self) -> bool {
        matches!(self, Self::Commit | Self::Abort)
    }
}

/// The segments of a shard or of a standalone database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentStatus {
    /// Those of the active segments, including both ends. Empty for a group without slots.
    pub boundaries: Vec<Subslot>,
    /// Whether any active segment is a slot that was never repacked.
    pub has_originals: bool,
    /// The repack that has begun and not ended.
    pub repack: Option<RepackProgress>,
}

/// The state of a running repack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepackProgress {
    /// As in [`RepackOperation::Begin`].
    pub boundaries: Vec<Subslot>,
    /// The bytes of the keys and values that steps have read.
    pub copied_bytes: u64,
    /// The number of those records.
    pub copied_records: u64,
    /// Whether it can commit.
    pub is_copied: bool,
}

impl RepackProgress {
    /// The work done so far, in bytes. Rate limits and estimates use this unit.
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.copied_bytes + RECORD_COST_BYTES * self.copied_records
    }
}

impl SegmentStatus {
    /// The number of active segments.
    #[must_use]
    pub fn count(&self) -> usize {
        self.boundaries.len().saturating_sub(1)
    }

    /// Whether the segments allow a handover of the subslots from `at` on.
    #[must_use]
    pub fn can_release(&self, at: Subslot) -> bool {
        self.repack.is_none() && self.boundaries.contains(&at)
    }

    /// The next operation towards packed segments with the `wanted` boundaries. `None` once they exist.
    #[must_use]
    pub fn next_operation(&self, wanted: &[Subslot], step_bytes: u32) -> Option<RepackOperation> {
        Some(match &self.repack {
            Some(repack) if repack.boundaries != wanted => RepackOperation::Abort,
            Some(repack) if repack.is_copied => RepackOperation::Commit,
            Some(_) => RepackOperation::Step { bytes: step_bytes },
            None if self.boundaries == wanted && !self.has_originals => return None,
            None => RepackOperation::Begin {
                boundaries: wanted.to_vec(),
            },
        })
    }
}
