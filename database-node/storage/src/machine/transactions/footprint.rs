//! Which keys a read depends on, and when any of them was last written.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

use pliantdb_core::{Order, Timestamp};

use crate::layout::keys;
use crate::store::{Change, Cursor, KeyRange, Snapshot, StoreError};

/// A replica remembers between one and two generations of writes.
const GENERATION_BYTES: usize = 128 << 10;
/// The memory of a remembered key, apart from its bytes.
const KEY_OVERHEAD: usize = 48;

type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

/// The key ranges that a read has examined, including those in which it found nothing.
#[derive(Debug, Default)]
pub(crate) struct Footprint(Vec<KeyRange>);

impl Footprint {
    pub(crate) fn ranges(&self) -> impl Iterator<Item = Bounds<'_>> {
        self.0.iter().filter(|range| !range.is_empty()).map(|range| {
            (
                Bound::Included(range.start.as_slice()),
                range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded),
            )
        })
    }
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Records the footprint of the reads from a snapshot.
pub(crate) struct Traced<'s, S> {
    snapshot: &'s S,
    ranges: RefCell<Vec<KeyRange>>,
}

impl<'s, S> Traced<'s, S> {
    pub(crate) fn new(snapshot: &'s S) -> Self {
        Self {
            snapshot,
            ranges: RefCell::default(),
        }
    }

    pub(crate) fn into_footprint(self) -> Footprint {
        Footprint(self.ranges.into_inner())
    }
}

impl<S: Snapshot> Snapshot for Traced<'_, S> {
    type Cursor<'a>
        = TracedCursor<'a, S::Cursor<'a>>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.ranges.borrow_mut().push(KeyRange {
            start: key.to_vec(),
            end: Some(successor(key)),
        });
        self.snapshot.get(key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        Ok(TracedCursor {
            cursor: self.snapshot.scan(range.clone(), order)?,
            range,
            order,
            ranges: &self.ranges,
        })
    }

    fn uncounted_keys(&self, range: &KeyRange) -> Result<i64, StoreError> {
        self.ranges.borrow_mut().push(range.clone());
        self.snapshot.uncounted_keys(range)
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        self.ranges
            .borrow_mut()
            .extend(prefixes.iter().map(|prefix| KeyRange::prefixed(prefix)));
        self.snapshot.few_keys(prefixes)
    }
}

/// Records its range when dropped, as far as it has advanced.
pub(crate) struct TracedCursor<'t, C: Cursor> {
    cursor: C,
    range: KeyRange,
    order: Order,
    ranges: &'t RefCell<Vec<KeyRange>>,
}

impl<C: Cursor> Cursor for TracedCursor<'_, C> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.entry()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.cursor.advance()
    }
}

impl<C: Cursor> Drop for TracedCursor<'_, C> {
    fn drop(&mut self) {
        let mut range = self.range.clone();
        match (self.cursor.entry(), self.order) {
            (Some((key, _)), Order::Ascending) => range.end = Some(successor(key)),
            (Some((key, _)), Order::Descending) => range.start = key.to_vec(),
            (None, _) => {}
        }
        self.ranges.borrow_mut().push(range);
    }
}

/// The commit timestamps of the keys that a replica has written last.
#[derive(Debug, Default)]
pub(crate) struct RecentWrites {
    /// No forgotten write is later than this.
    horizon: Timestamp,
    current: BTreeMap<Vec<u8>, Timestamp>,
    previous: BTreeMap<Vec<u8>, Timestamp>,
    bytes: usize,
}

impl RecentWrites {
    /// Counts every key as written at `at`.
    pub(crate) fn touch_all(&mut self, at: Timestamp) {
        self.horizon = self.horizon.max(at);
    }

    pub(crate) fn insert<'b>(
        &mut self,
        at: Timestamp,
        changes: impl ExactSizeIterator<Item = Option<Change<'b>>>,
    ) {
        if changes.len() * KEY_OVERHEAD > GENERATION_BYTES {
            return self.touch_all(at);
        }
        for change in changes.flatten().filter(|change| keys::is_queried(change.key())) {
            let (Change::Put(key, _) | Change::Delete(key)) = change else {
                return self.touch_all(at);
            };
            self.current.insert(key.to_vec(), at);
            self.bytes += key.len() + KEY_OVERHEAD;
            if self.bytes > GENERATION_BYTES {
                self.touch_all(self.previous.values().copied().max().unwrap_or_default());
                (self.previous, self.bytes) = (std::mem::take(&mut self.current), 0);
            }
        }
    }

    /// No write to the footprint is later than this.
    pub(crate) fn latest(&self, footprint: &Footprint) -> Timestamp {
        let writes = footprint.ranges().flat_map(|range| {
            self.current
                .range::<[u8], _>(range)
                .chain(self.previous.range::<[u8], _>(range))
        });
        writes.map(|(_, at)| *at).fold(self.horizon, Timestamp::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::key_prefixes::Space;
    use crate::store::{Batch, Durability, MemoryStore, OrderedStore};

    fn key(number: u16) -> Vec<u8> {
        [
            &[0, 0, 0, 1, 0, 0, Space::Documents as u8][..],
            &number.to_be_bytes(),
        ]
        .concat()
    }

    fn write(recent: &mut RecentWrites, number: u16, millis: u64) {
        recent.insert(
            Timestamp::at_millis(millis),
            [Some(Change::Delete(&key(number)))].into_iter(),
        );
    }

    #[test]
    fn footprint_covers_misses_and_the_scanned_part_of_a_range() {
        let (store, mut batch) = (MemoryStore::default(), Batch::default());
        batch.put(key(3), b"");
        batch.put(key(6), b"");
        store.write(&batch, Durability::Buffered).unwrap();
        for (order, expected) in [
            (Order::Ascending, [1, 2, 3, 11]),
            (Order::Descending, [6, 7, 8, 11]),
        ] {
            let snapshot = store.snapshot();
            let traced = Traced::new(&snapshot);
            drop(
                traced
                    .scan(
                        KeyRange {
                            start: key(1),
                            end: Some(key(9)),
                        },
                        order,
                    )
                    .unwrap(),
            );
            traced.get(&key(11), |_| ()).unwrap();
            let footprint = traced.into_footprint();
            let touched = (0..13).filter(|number| {
                let mut recent = RecentWrites::default();
                write(&mut recent, *number, 1);
                recent.latest(&footprint) > Timestamp::ZERO
            });
            assert_eq!(touched.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn forgotten_writes_raise_the_horizon() {
        let (mut recent, footprint) = (
            RecentWrites::default(),
            Footprint(vec![KeyRange::prefixed(&key(0))]),
        );
        for number in 0..20_000 {
            write(&mut recent, number, 100 + u64::from(number));
            assert!(recent.latest(&footprint) >= Timestamp::at_millis(100));
        }
        assert!(recent.current.len() + recent.previous.len() < 5000);
        assert!(recent.latest(&footprint) < Timestamp::at_millis(19_000));
    }
}
