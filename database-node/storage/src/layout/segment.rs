//! Segments: the key ranges that store a database's subslots. `segment_id` has their numbering.

use std::ops::Range;

use pliantdb_core::{SlotCount, Subslot};
use serde::{Deserialize, Serialize};

use crate::layout::records;
use crate::layout::segment_id::SegmentId;
use crate::store::StoreError;

/// A key prefix that stores a range of subslots, interleaved. Segments sort by their first subslot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Segment {
    start: Subslot,
    end: Subslot,
    id: SegmentId,
}

impl Segment {
    /// The pseudo-segment for the node-local data of the original segments from slot 0 on.
    pub(crate) const LOCAL: Self = Self::pseudo(SegmentId::local_of_originals(0));

    /// A key prefix that stores no subslots.
    pub(crate) const fn pseudo(id: SegmentId) -> Self {
        Self {
            start: Subslot::ZERO,
            end: Subslot::ZERO,
            id,
        }
    }

    /// Stands for a subslot of another shard. Its keys are never stored, and `Extent::check` rejects them.
    pub(super) fn foreign(slots: SlotCount, subslot: Subslot) -> Self {
        Self::pseudo(SegmentId::foreign(slots, subslot))
    }

    /// A slot as it was stored before apply version 11.
    pub(crate) const fn original(slot: u16) -> Self {
        Self {
            start: Subslot::from_code(slot),
            end: Subslot::from_code(slot + 1),
            id: SegmentId::original(slot),
        }
    }

    /// The packed segment of even parity. The output of a repack comes from `SegmentMap::output` instead.
    pub(crate) fn packed(slots: SlotCount, range: Range<Subslot>) -> Self {
        Self {
            start: range.start,
            end: range.end,
            id: SegmentId::packed(slots, range.start),
        }
    }

    pub(super) fn with_other_parity(self) -> Self {
        Self {
            id: self.id.with_other_parity(),
            ..self
        }
    }

    /// Validates a stored or received segment, original or packed.
    pub(crate) fn from_parts(slots: SlotCount, id: SegmentId, range: Range<Subslot>) -> Option<Self> {
        let Range { start, end } = range;
        let segment = Self { start, end, id };
        if start >= end || !slots.has_boundary(start) || !slots.has_boundary(end) {
            return None;
        }
        let even = SegmentId::packed(slots, start);
        let is_valid =
            id == even || id == even.with_other_parity() || segment == Self::original(start.slot());
        is_valid.then_some(segment)
    }

    pub(crate) const fn id(self) -> SegmentId {
        self.id
    }

    /// Its subslots. A pseudo-segment has none.
    pub(crate) const fn range(self) -> Range<Subslot> {
        self.start..self.end
    }

    pub(crate) fn is_packed(self) -> bool {
        self.id.is_packed()
    }

    pub(crate) fn overlaps(self, range: &Range<Subslot>) -> bool {
        self.start.max(range.start) < self.end.min(range.end)
    }
}

/// The first record of a packed segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) range: Range<Subslot>,
    /// The encoded progress of the repack that fills the segment. `None` once the segment is active.
    pub(crate) filling: Option<Vec<u8>>,
}

impl Descriptor {
    pub(super) const KIND: &str = "segment descriptor";

    pub(crate) fn active(segment: Segment) -> Self {
        Self {
            range: segment.range(),
            filling: None,
        }
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, StoreError> {
        records::encode(Self::KIND, self)
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        records::decode(Self::KIND, value)
    }
}
