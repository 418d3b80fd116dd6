//! Ranges of slots.

use std::ops::Range;

use pliantdb_core::{Rejection, Slot};

use crate::layout::catalog::DatabaseEntry;
use crate::store::KeyRange;

/// A contiguous range of a database's slots: all of them, or one shard's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) database: DatabaseEntry,
    first: u16,
    end: u16,
}

impl From<DatabaseEntry> for Extent {
    fn from(database: DatabaseEntry) -> Self {
        Self::new(database, 0, database.slots.get())
    }
}

impl Extent {
    /// The slots `first..end`.
    pub(crate) fn new(database: DatabaseEntry, first: u16, end: u16) -> Self {
        Self { database, first, end }
    }

    pub(crate) fn slots(self) -> impl Iterator<Item = Slot> {
        let all = self.database.slots.slots().take(self.end.into());
        all.skip(self.first.into())
    }

    /// The slot with this number, if it is in the range.
    pub(crate) fn slot(self, number: u16) -> Option<Slot> {
        self.slots().find(|slot| slot.get() == number)
    }

    pub(crate) fn range(self) -> Range<u16> {
        self.first..self.end
    }

    /// The pseudo-slot for node-local data that is derived from these slots.
    pub(crate) fn local_slot(self) -> Slot {
        Slot::local(self.first)
    }

    pub(crate) fn slot_count(self) -> u16 {
        self.end - self.first
    }

    /// At most `parts` ranges that have each slot once.
    pub(crate) fn divide(self, parts: u16) -> impl Iterator<Item = Self> {
        let size = self.slot_count().div_ceil(parts);
        self.range()
            .step_by(size.into())
            .map(move |first| Self::new(self.database, first, self.end.min(first + size)))
    }

    pub(crate) fn is_whole(self) -> bool {
        self == self.database.into()
    }

    /// Every key in these slots.
    pub(crate) fn keys(self) -> KeyRange {
        let id = self.database.id.get().to_be_bytes();
        let bound = |slot: u16| [&id[..], &slot.to_be_bytes()].concat();
        KeyRange {
            start: bound(self.first),
            end: Some(bound(self.end)),
        }
    }

    /// Whether they have a slot in common.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.database.id == other.database.id && self.first.max(other.first) < self.end.min(other.end)
    }

    /// Rejects a key whose slot is outside this range.
    pub(crate) fn check(self, key: &[u8]) -> Result<(), Rejection> {
        let slot = key.get(4..).and_then(<[u8]>::first_chunk);
        self.check_slot(slot.map_or(u16::MAX, |slot| u16::from_be_bytes(*slot)))
    }

    /// Rejects a slot outside this range.
    pub(crate) fn check_slot(self, slot: u16) -> Result<(), Rejection> {
        if (self.first..self.end).contains(&slot) {
            Ok(())
        } else {
            Err(Rejection::WrongShard {
                slot,
                first_slot: self.first,
                end_slot: self.end,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_core::SlotCount;

    use super::*;
    use crate::layout::catalog::DatabaseId;
    use crate::layout::keys;

    #[test]
    fn contains_only_its_slots_and_their_keys() {
        let database = DatabaseEntry {
            id: DatabaseId::FIRST,
            slots: SlotCount::default(),
        };
        let part = Extent::new(database, 3, 5);
        assert_eq!(part.slots().map(Slot::get).collect::<Vec<_>>(), [3, 4]);
        assert_eq!(Extent::from(database).slots().count(), 16);
        let range = part.keys();
        for slot in database.slots.slots().chain([Slot::LOCAL]) {
            let key = keys::space(database.id, slot, keys::Space::Documents, 0);
            let is_in = range.start <= key && range.end.as_ref().is_some_and(|end| key < *end);
            assert_eq!(is_in, matches!(slot.get(), 3 | 4));
            assert_eq!(part.check(&key).is_ok(), is_in);
        }
    }
}
