//! Segment ids: bytes 4..6 of a database's keys. Stored data depends on every number here.
//!
//! ```text
//!      0..4,096     original: one whole slot, by its number
//!  8,192..16,384    packed: 8,192 + 2 * index of its first subslot + parity
//! 16,384..20,480    foreign, never stored: stands for a subslot of another shard, by its index
//! 40,960..49,152    local data of a packed segment: 32,768 + its id
//! 61,440..          local data of a shard's original segments: 65,535 - the first of them
//! ```

use std::fmt;

use pliantdb_core::slot::MAX_SLOTS;
use pliantdb_core::{SlotCount, Subslot};

const PACKED: u16 = 8192;
const FOREIGN: u16 = 16_384;
const FOREIGN_END: u16 = 20_480;
const LOCAL: u16 = 0x8000;

/// Identifies a segment within its database. Ids sort like the keys that contain them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SegmentId(u16);

impl SegmentId {
    /// The segment that stores exactly this slot.
    pub(crate) const fn original(slot: u16) -> Self {
        Self(slot)
    }

    /// The lower of the two ids for a packed segment that starts at `start`.
    pub(crate) fn packed(slots: SlotCount, start: Subslot) -> Self {
        Self(PACKED + 2 * start.index(slots))
    }

    /// Stands for a subslot of another shard.
    pub(crate) fn foreign(slots: SlotCount, subslot: Subslot) -> Self {
        Self(FOREIGN + subslot.index(slots))
    }

    /// The node-local data of a packed segment.
    pub(crate) const fn local_of_packed(packed: Self) -> Self {
        Self(LOCAL + packed.0)
    }

    /// The node-local data that a shard's original segments share. Later slots have lower ids.
    pub(crate) const fn local_of_originals(first_slot: u16) -> Self {
        Self(u16::MAX - first_slot % MAX_SLOTS)
    }

    /// The id in a key of any database. `None` if the key is too short.
    pub(crate) fn in_key(key: &[u8]) -> Option<Self> {
        Some(Self::from_bytes(*key.get(4..)?.first_chunk()?))
    }

    pub(crate) const fn from_bytes(bytes: [u8; 2]) -> Self {
        Self(u16::from_be_bytes(bytes))
    }

    pub(crate) const fn to_bytes(self) -> [u8; 2] {
        self.0.to_be_bytes()
    }

    /// The other id for a packed segment with the same start. A repack's output takes the one that its input does not have.
    pub(crate) const fn with_other_parity(self) -> Self {
        Self(self.0 ^ 1)
    }

    /// The id whose keys follow those of this one. The last id has no successor, and returns itself.
    pub(crate) const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The ids from this one up to `end`, exclusive.
    pub(crate) fn until(self, end: Self) -> impl Iterator<Item = Self> {
        (self.0..end.0).map(Self)
    }

    pub(crate) fn is_packed(self) -> bool {
        (PACKED..FOREIGN).contains(&self.0)
    }

    pub(crate) fn is_local(self) -> bool {
        self.0 >= LOCAL
    }

    /// The segment's first subslot, or the end of the database for local data.
    pub(crate) fn start(self, slots: SlotCount) -> Subslot {
        match self.0 {
            id @ ..PACKED => Subslot::from_code(id),
            id @ PACKED..FOREIGN => slots.subslot((id - PACKED) / 2),
            id @ FOREIGN..FOREIGN_END => slots.subslot(id - FOREIGN),
            _ => slots.subslots().end,
        }
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_stable() {
        let slots = SlotCount::default();
        let start = slots.subslot(52);
        let packed = SegmentId::packed(slots, start);
        for (id, number) in [
            (SegmentId::original(3), 3_u16),
            (packed, 8296),
            (packed.with_other_parity(), 8297),
            (SegmentId::foreign(slots, start), 16_436),
            (SegmentId::local_of_packed(packed), 41_064),
            (SegmentId::local_of_originals(0), 65_535),
            (SegmentId::local_of_originals(3), 65_532),
        ] {
            assert_eq!(id.to_bytes(), number.to_be_bytes());
            assert_eq!(id.is_local(), number > 40_000);
        }
    }
}
