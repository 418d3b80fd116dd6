//! Subslots: the fractions of a slot that shards divide among themselves.
//!
//! Each slot is halved until its database has at least 256 subslots. A subslot is named by the fractional slot number at which it
//! starts, such as 3.25. Whole numbers are encoded as slot numbers are, so records and messages from before apply version 11 keep
//! their meaning.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::slot::{MAX_SLOTS, SlotCount};

/// The apply version that introduces fractional shard boundaries, and segments.
pub const SEGMENTS_VERSION: u16 = 11;

const FRACTION_BITS: u32 = 8;
/// Marks the code of a fraction: `1 | halvings - 1 (3 bits) | numerator (12 bits)`.
const FRACTIONAL: u16 = 0x8000;
const NUMERATOR_BITS: u32 = 12;

/// A subslot, or the boundary at its start.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "u16", into = "u16")]
pub struct Subslot(u32);

// Every value comes from a code or from an index below 4,097, so the casts lose nothing.
#[expect(clippy::cast_possible_truncation)]
impl Subslot {
    /// The first subslot of every database.
    pub const ZERO: Self = Self(0);

    /// Decodes the stored form. A slot's number is the code of its first subslot. Codes are not ordered.
    #[must_use]
    pub const fn from_code(code: u16) -> Self {
        if code & FRACTIONAL == 0 {
            return Self((code as u32) << FRACTION_BITS);
        }
        let halvings = ((code & !FRACTIONAL) as u32 >> NUMERATOR_BITS) + 1;
        Self((code as u32 % (1 << NUMERATOR_BITS)) << (FRACTION_BITS - halvings))
    }

    /// The stored form.
    #[must_use]
    pub const fn code(self) -> u16 {
        if self.is_whole() {
            return self.slot();
        }
        let zeros = self.0.trailing_zeros();
        FRACTIONAL | (((FRACTION_BITS - zeros - 1) << NUMERATOR_BITS) | (self.0 >> zeros)) as u16
    }

    /// The number of the slot that contains it.
    #[must_use]
    pub const fn slot(self) -> u16 {
        (self.0 >> FRACTION_BITS) as u16
    }

    /// The number of the first slot that starts at or after it.
    #[must_use]
    pub const fn next_slot(self) -> u16 {
        self.0.div_ceil(1 << FRACTION_BITS) as u16
    }

    /// Whether a slot starts here.
    #[must_use]
    pub const fn is_whole(self) -> bool {
        self.0.trailing_zeros() >= FRACTION_BITS
    }

    /// The first subslot of its slot, which is all that nodes before [`SEGMENTS_VERSION`] understand.
    #[must_use]
    pub const fn floor(self) -> Self {
        Self::from_code(self.slot())
    }

    /// The number of subslots before it.
    #[must_use]
    pub const fn index(self, slots: SlotCount) -> u16 {
        (self.0 >> (FRACTION_BITS - slots.halvings())) as u16
    }

    /// The fractional slot number, which is exact.
    #[must_use]
    pub fn number(self) -> f64 {
        f64::from(self.0) / f64::from(1 << FRACTION_BITS)
    }
}

impl SlotCount {
    const fn halvings(self) -> u32 {
        FRACTION_BITS.saturating_sub(self.get().ilog2())
    }

    /// The number of subslots: from 256 to [`MAX_SLOTS`].
    #[must_use]
    pub const fn subslot_count(self) -> u16 {
        self.get() << self.halvings()
    }

    /// All subslots.
    #[must_use]
    pub const fn subslots(self) -> Range<Subslot> {
        Subslot::ZERO..Subslot::from_code(self.get())
    }

    /// The inverse of [`Subslot::index`]. An index that is too large gives the end of the last subslot.
    #[must_use]
    pub fn subslot(self, index: u16) -> Subslot {
        debug_assert!(self.subslot_count() <= MAX_SLOTS);
        Subslot(u32::from(index.min(self.subslot_count())) << (FRACTION_BITS - self.halvings()))
    }

    /// Whether a subslot of this database starts or ends there.
    #[must_use]
    pub fn has_boundary(self, boundary: Subslot) -> bool {
        self.subslot(boundary.index(self)) == boundary
    }

    /// The subslot of a shard key: its slot, refined by the top bits of the same hash. It must never change.
    #[must_use]
    pub fn subslot_of(self, shard_key: &[u8]) -> Subslot {
        let hash = xxh3_64(shard_key);
        let slot = u32::try_from(hash % u64::from(self.get())).unwrap_or_default();
        let exact = Subslot((slot << FRACTION_BITS) | u32::from(hash.to_be_bytes()[0]));
        self.subslot(exact.index(self))
    }
}

impl From<u16> for Subslot {
    fn from(code: u16) -> Self {
        Self::from_code(code)
    }
}

impl From<Subslot> for u16 {
    fn from(subslot: Subslot) -> Self {
        subslot.code()
    }
}

impl fmt::Display for Subslot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.number(), f)
    }
}

impl fmt::Debug for Subslot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts() -> impl Iterator<Item = SlotCount> {
        (1..=300)
            .chain([4095, MAX_SLOTS])
            .map(|count| count.try_into().unwrap())
    }

    #[test]
    fn every_boundary_survives_encoding_and_keeps_its_order() {
        for slots in counts() {
            assert!(slots.subslot_count() >= 256);
            assert_eq!(slots.subslot(slots.subslot_count()), slots.subslots().end);
            for index in 1..=slots.subslot_count() {
                let subslot = slots.subslot(index);
                assert!(slots.subslot(index - 1) < subslot);
                assert_eq!(subslot.index(slots), index);
                assert_eq!(Subslot::from_code(subslot.code()), subslot);
                assert_eq!(subslot.code() == subslot.slot(), subslot.is_whole());
            }
        }
    }

    #[test]
    fn a_key_stays_in_its_slot() {
        for slots in counts() {
            for key in 0..=u8::MAX {
                let subslot = slots.subslot_of(&[key]);
                assert_eq!(subslot.slot(), slots.slot_of(&[key]).get());
                assert!(slots.has_boundary(subslot));
            }
        }
    }

    /// The hashes are `0x2d06800538d394c2` and `0xe6c632b61e964e1f`.
    #[test]
    fn assignment_and_encoding_are_stable() {
        let subslots = ["", "a"].map(|key| SlotCount::default().subslot_of(key.as_bytes()));
        assert_eq!(subslots.map(|subslot| subslot.to_string()), ["2.125", "15.875"]);
        assert_eq!(subslots.map(Subslot::code), [0xa011, 0xa07f]);
    }
}
