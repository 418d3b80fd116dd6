//! A snapshot with in-memory changes on top.

use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use pliantdb_core::Order;

use super::{Batch, Change, Cursor, KeyRange, Snapshot, StoreError};

/// Changes to individual keys. `None` is a deletion.
#[derive(Default)]
pub(crate) struct Overlay(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

type Changes<'a> = btree_map::Range<'a, Vec<u8>, Option<Vec<u8>>>;

impl Overlay {
    fn range(&self, range: &KeyRange) -> Changes<'_> {
        // `BTreeMap::range` panics if the end precedes the start.
        if range.is_empty() {
            return Changes::default();
        }
        let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.0
            .range::<[u8], _>((Bound::Included(range.start.as_slice()), end))
    }

    /// Collects the puts and deletes of a batch, which must not delete ranges.
    pub(crate) fn from_batch(batch: &Batch) -> Self {
        Self::from_changes(batch.changes())
    }

    /// Collects puts and deletes, and ignores range deletions.
    pub(crate) fn from_changes<'b>(all: impl Iterator<Item = Change<'b>>) -> Self {
        let mut overlay = Self::default();
        overlay.extend(all);
        overlay
    }

    /// Adds later changes, as [`Overlay::from_changes`] does.
    pub(crate) fn extend<'b>(&mut self, changes: impl Iterator<Item = Change<'b>>) {
        for change in changes {
            match change {
                Change::Put(key, value) => drop(self.0.insert(key.to_vec(), Some(value.to_vec()))),
                Change::Delete(key) => drop(self.0.insert(key.to_vec(), None)),
                Change::DeleteRange(..) => {}
            }
        }
    }
}

/// A snapshot with the changes of an [`Overlay`] applied.
pub(crate) struct Overlaid<'s, S> {
    pub(crate) base: &'s S,
    pub(crate) overlay: &'s Overlay,
}

impl<S: Snapshot> Snapshot for Overlaid<'_, S> {
    type Cursor<'a>
        = OverlaidCursor<'a, S::Cursor<'a>>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        match self.overlay.0.get(key) {
            Some(changed) => Ok(changed.as_deref().map(read)),
            None => self.base.get(key, read),
        }
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError> {
        OverlaidCursor::open(self.overlay.range(&range), self.base.scan(range, order)?, order)
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<Self::Cursor<'_>, StoreError> {
        OverlaidCursor::open(
            self.overlay.range(&range),
            self.base.scan_bulk(range)?,
            Order::Ascending,
        )
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        let Some(mut keys) = self.base.few_keys(prefixes)? else {
            return Ok(None);
        };
        keys.retain(|key| !self.overlay.0.contains_key(key));
        for prefix in prefixes {
            let changes = self.overlay.range(&KeyRange::prefixed(prefix));
            keys.extend(
                changes
                    .filter(|(_, value)| value.is_some())
                    .map(|(key, _)| key.clone()),
            );
        }
        Ok(Some(keys))
    }

    fn uncounted_keys(&self, range: &KeyRange) -> Result<i64, StoreError> {
        let mut added = self.base.uncounted_keys(range)?;
        for (key, value) in self.overlay.range(range) {
            added += i64::from(value.is_some()) - i64::from(self.base.get(key, |_| ())?.is_some());
        }
        Ok(added)
    }
}

/// A position in an [`Overlaid`] snapshot.
pub(crate) struct OverlaidCursor<'a, C> {
    base: C,
    overlay: Changes<'a>,
    /// The next unvisited change.
    next: Option<(&'a [u8], Option<&'a [u8]>)>,
    order: Order,
    layer: Layer,
}

/// The layer that holds the cursor's current entry.
enum Layer {
    Base,
    Overlay,
}

impl<'a, C: Cursor> OverlaidCursor<'a, C> {
    fn open(overlay: Changes<'a>, base: C, order: Order) -> Result<Self, StoreError> {
        let mut cursor = Self {
            base,
            overlay,
            next: None,
            order,
            layer: Layer::Base,
        };
        cursor.advance_overlay();
        cursor.skip_to_visible()?;
        Ok(cursor)
    }

    fn advance_overlay(&mut self) {
        let next = match self.order {
            Order::Ascending => self.overlay.next(),
            Order::Descending => self.overlay.next_back(),
        };
        self.next = next.map(|(key, value)| (key.as_slice(), value.as_deref()));
    }

    /// Advances to the next visible entry, unless the cursor is already at one.
    fn skip_to_visible(&mut self) -> Result<(), StoreError> {
        while let Some((key, value)) = self.next {
            let ordering = self.base.entry().map_or(Ordering::Greater, |(base, _)| {
                let ordering = base.cmp(key);
                match self.order {
                    Order::Ascending => ordering,
                    Order::Descending => ordering.reverse(),
                }
            });
            match ordering {
                Ordering::Less => break,
                // The overlay shadows this entry.
                Ordering::Equal => self.base.advance()?,
                Ordering::Greater if value.is_some() => {
                    self.layer = Layer::Overlay;
                    return Ok(());
                }
                Ordering::Greater => self.advance_overlay(),
            }
        }
        self.layer = Layer::Base;
        Ok(())
    }
}

impl<C: Cursor> Cursor for OverlaidCursor<'_, C> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match self.layer {
            Layer::Base => self.base.entry(),
            Layer::Overlay => self.next.and_then(|(key, value)| Some((key, value?))),
        }
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        match self.layer {
            Layer::Base => self.base.advance()?,
            Layer::Overlay => self.advance_overlay(),
        }
        self.skip_to_visible()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Durability, MemoryStore, OrderedStore, RocksStore};

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..4u8, 0..3)
    }

    fn changes() -> impl Strategy<Value = Batch> {
        let change = (key(), prop::option::of(any::<u8>()));
        prop::collection::vec(change, 0..20).prop_map(|changes| {
            let mut batch = Batch::default();
            for (key, value) in changes {
                match value {
                    Some(value) => batch.put(key, [value]),
                    None => batch.delete(key),
                }
            }
            batch
        })
    }

    fn entries(snapshot: &impl Snapshot, range: &KeyRange, order: Order) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut cursor = snapshot.scan(range.clone(), order).unwrap();
        let mut entries = Vec::new();
        while let Some((key, value)) = cursor.entry() {
            entries.push((key.to_vec(), value.to_vec()));
            cursor.advance().unwrap();
        }
        entries
    }

    #[test]
    fn index_lookup_sees_the_changes() {
        let prefix = |key| vec![0, 0, 0, 1, 0, 0, 4, 0, 0, 0, 1, 0x15, key];
        let entry = |key, id| [prefix(key), vec![id]].concat();
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        let (mut before, mut over) = (Batch::default(), Batch::default());
        for id in *b"abc" {
            before.put(entry(1, id), []);
        }
        store.write(&before, Durability::Buffered).unwrap();
        over.delete(entry(1, b'a'));
        for (key, id) in [(1, b'b'), (1, b'd'), (2, b'e')] {
            over.put(entry(key, id), []);
        }
        let (base, overlay) = (&store.snapshot(), &Overlay::from_batch(&over));
        let mut found = Overlaid { base, overlay }
            .few_keys(&[prefix(1)])
            .unwrap()
            .unwrap();
        found.sort();
        assert_eq!(found, b"bcd".map(|id| entry(1, id)));
    }

    proptest! {
        #[test]
        fn matches_a_store_with_the_changes_applied(
            before in changes(), over in changes(), start in key(), end in prop::option::of(key()),
        ) {
            let store = MemoryStore::default();
            store.write(&before, Durability::Buffered).unwrap();
            let expected = MemoryStore::default();
            for batch in [&before, &over] {
                expected.write(batch, Durability::Buffered).unwrap();
            }
            let (base, overlay) = (store.snapshot(), Overlay::from_batch(&over));
            let overlaid = Overlaid { base: &base, overlay: &overlay };
            let range = KeyRange { start, end };
            for order in [Order::Ascending, Order::Descending] {
                prop_assert_eq!(entries(&overlaid, &range, order), entries(&expected.snapshot(), &range, order));
            }
            let get = |key: &[u8]| overlaid.get(key, <[u8]>::to_vec).unwrap();
            prop_assert_eq!(get(&range.start), expected.get(&range.start, <[u8]>::to_vec).unwrap());
        }
    }
}
