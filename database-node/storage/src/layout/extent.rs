//! Ranges of subslots.

use std::ops::Range;

use pliantdb_core::{Rejection, Subslot};

use crate::layout::catalog::DatabaseEntry;
use crate::layout::keys;
use crate::layout::segment::Segment;
use crate::layout::segment_id::SegmentId;
use crate::store::KeyRange;

/// A contiguous range of a database's subslots: all of them, or one shard's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) database: DatabaseEntry,
    first: Subslot,
    end: Subslot,
}

impl From<DatabaseEntry> for Extent {
    fn from(database: DatabaseEntry) -> Self {
        Self::new(database, database.slots.subslots())
    }
}

impl Extent {
    pub(crate) fn new(database: DatabaseEntry, range: Range<Subslot>) -> Self {
        Self {
            database,
            first: range.start,
            end: range.end,
        }
    }

    pub(crate) fn range(self) -> Range<Subslot> {
        self.first..self.end
    }

    /// The number of slots that start in the range, so the shards of a database add up to its slot count.
    pub(crate) fn slot_count(self) -> u16 {
        self.end.next_slot() - self.first.next_slot()
    }

    pub(crate) fn is_whole(self) -> bool {
        self == self.database.into()
    }

    /// The ids that its original and its packed segments can have.
    fn segment_ids(self) -> [Range<SegmentId>; 2] {
        let packed = |boundary| SegmentId::packed(self.database.slots, boundary);
        [
            SegmentId::original(self.first.next_slot())..SegmentId::original(self.end.slot()),
            packed(self.first)..packed(self.end),
        ]
    }

    fn keys_of(self, ids: Range<SegmentId>) -> KeyRange {
        let bound = |id| keys::id_prefix(self.database.id, id).to_vec();
        KeyRange {
            start: bound(ids.start),
            end: Some(bound(ids.end)),
        }
    }

    /// Every key of these subslots, in any layout: at most two ranges, ascending and not empty.
    pub(crate) fn keys(self) -> impl Iterator<Item = KeyRange> + Clone {
        let ids = self.segment_ids().into_iter().filter(|ids| !ids.is_empty());
        ids.map(move |ids| self.keys_of(ids))
    }

    /// Every key of its packed segments.
    pub(crate) fn packed_keys(self) -> KeyRange {
        let [_, packed] = self.segment_ids();
        self.keys_of(packed)
    }

    /// Whether they have a subslot in common.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.database.id == other.database.id && self.first.max(other.first) < self.end.min(other.end)
    }

    /// Rejects a key whose segment is outside this range.
    pub(crate) fn check(self, key: &[u8]) -> Result<(), Rejection> {
        let id = SegmentId::in_key(key).unwrap_or(Segment::LOCAL.id());
        if self.segment_ids().iter().any(|ids| ids.contains(&id)) {
            Ok(())
        } else {
            Err(self.wrong_shard(id.start(self.database.slots)))
        }
    }

    /// Rejects a subslot outside this range.
    pub(crate) fn check_slot(self, slot: Subslot) -> Result<(), Rejection> {
        if self.range().contains(&slot) {
            Ok(())
        } else {
            Err(self.wrong_shard(slot))
        }
    }

    fn wrong_shard(self, slot: Subslot) -> Rejection {
        // Only a fractional boundary proves that every node understands fractions.
        let has_whole_slots = self.first.is_whole() && self.end.is_whole();
        Rejection::WrongShard {
            slot: if has_whole_slots { slot.slot() } else { slot.code() },
            first_slot: self.first.code(),
            end_slot: self.end.code(),
        }
    }
}
