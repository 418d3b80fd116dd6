//! Segments: the key ranges that store a database's subslots.
//!
//! ```text
//!      0..4,096     original: one whole slot, by its number
//!  8,192..16,384    packed: 8,192 + 2 * index of its first subslot + parity
//! 16,384..20,480    never stored: stands for a subslot of another shard, by its index
//! 40,960..49,152    local data of a packed segment: 32,768 + its id
//! 61,440..          local data of a shard's original segments: 65,535 - the first of them
//! ```

use std::ops::Range;

use pliantdb_core::{Slot, SlotCount, Subslot};
use serde::{Deserialize, Serialize};

use crate::layout::records;
use crate::store::StoreError;

const PACKED: u16 = 8192;
const FOREIGN: u16 = 16_384;
const FOREIGN_END: u16 = 20_480;

/// A key prefix that stores a range of subslots, interleaved. Segments sort by their first subslot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Segment {
    start: Subslot,
    end: Subslot,
    id: u16,
}

impl Segment {
    /// The pseudo-segment for the node-local data of the original segments from slot 0 on.
    pub(crate) const LOCAL: Self = Self::pseudo(Slot::LOCAL.get());

    /// A key prefix that stores no subslots.
    pub(crate) const fn pseudo(id: u16) -> Self {
        Self {
            start: Subslot::ZERO,
            end: Subslot::ZERO,
            id,
        }
    }

    /// Stands for a subslot of another shard. Its keys are never stored, and `Extent::check` rejects them.
    pub(super) fn foreign(slots: SlotCount, subslot: Subslot) -> Self {
        Self::pseudo(FOREIGN + subslot.index(slots))
    }

    /// A slot as it was stored before apply version 11.
    pub(crate) const fn original(slot: u16) -> Self {
        Self {
            start: Subslot::from_code(slot),
            end: Subslot::from_code(slot + 1),
            id: slot,
        }
    }

    /// The packed segment of even parity. The output of a repack comes from `SegmentMap::output` instead.
    pub(crate) fn packed(slots: SlotCount, range: Range<Subslot>) -> Self {
        Self {
            start: range.start,
            end: range.end,
            id: Self::packed_id(slots, range.start),
        }
    }

    pub(super) fn with_other_parity(self) -> Self {
        Self {
            id: self.id ^ 1,
            ..self
        }
    }

    /// Validates a stored or received segment, original or packed.
    pub(crate) fn from_parts(slots: SlotCount, id: u16, range: Range<Subslot>) -> Option<Self> {
        let Range { start, end } = range;
        let segment = Self { start, end, id };
        let is_valid = start < end
            && slots.has_boundary(start)
            && slots.has_boundary(end)
            && (id & !1 == Self::packed_id(slots, start) || segment == Self::original(start.slot()));
        is_valid.then_some(segment)
    }

    /// The lower of the two ids for a packed segment that starts at `start`.
    pub(crate) fn packed_id(slots: SlotCount, start: Subslot) -> u16 {
        PACKED + 2 * start.index(slots)
    }

    pub(crate) fn is_packed_id(id: u16) -> bool {
        (PACKED..FOREIGN).contains(&id)
    }

    /// The first subslot of the segment with this id, or the end of the database if there is none.
    pub(crate) fn start_of(slots: SlotCount, id: u16) -> Subslot {
        match id {
            ..PACKED => Subslot::from_code(id),
            PACKED..FOREIGN => slots.subslot((id - PACKED) / 2),
            FOREIGN..FOREIGN_END => slots.subslot(id - FOREIGN),
            _ => slots.subslots().end,
        }
    }

    /// Bytes 4..6 of its keys.
    pub(crate) const fn id(self) -> u16 {
        self.id
    }

    /// Its subslots. A pseudo-segment has none.
    pub(crate) const fn range(self) -> Range<Subslot> {
        self.start..self.end
    }

    pub(crate) fn is_packed(self) -> bool {
        Self::is_packed_id(self.id)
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
