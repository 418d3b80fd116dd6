//! A write batch under construction, whose commands can read its uncommitted changes.

use std::cell::{Ref, RefCell};
use std::hash::BuildHasher;

use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashSet, HashTable};
use pliantdb_core::Order;

use crate::layout::counts::{Tallies, Tally};
use crate::layout::keys;
use crate::store::{
    Batch, Change, Cursor, KeyRange, OrderedStore, Overlay, PointReader, Snapshot, StoreError,
};

/// The changes collected for a batch. Those of a rejected command can be rolled back.
pub(crate) struct Pending<'a, S> {
    store: &'a S,
    batch: Batch,
    /// For each key that commands read, the batch index of its latest change. The keys are stored only in the batch.
    latest: HashTable<usize>,
    hasher: DefaultHashBuilder,
    /// Undo log for `latest`: each inserted index, and the index that it replaced.
    undo: Vec<(usize, Option<usize>)>,
    /// The batch index of each change that affects a counter, and its effect.
    tallies: Vec<(usize, Tally)>,
    /// Keys that the store is known to lack.
    absent: HashSet<Vec<u8>>,
    /// The result of [`Pending::queried`], and the number of changes that it covers.
    queried: RefCell<(Overlay, usize)>,
}

/// A point in the batch to roll back to.
pub(super) struct Savepoint {
    changes: usize,
    undo: usize,
}

impl<'a, S: PointReader> Pending<'a, S> {
    pub(crate) fn new(store: &'a S) -> Self {
        Self {
            store,
            batch: Batch::default(),
            latest: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            undo: Vec::new(),
            tallies: Vec::new(),
            absent: HashSet::new(),
            queried: RefCell::default(),
        }
    }

    /// Allocates space for `read` keys that commands read and `unread` others, with `bytes` in total.
    pub(crate) fn reserve(&mut self, read: usize, unread: usize, bytes: usize) {
        self.batch.reserve(read + unread, bytes);
        self.undo.reserve(read);
        self.latest
            .reserve(read, |index| self.hasher.hash_one(key_at(&self.batch, *index)));
    }

    /// Passes a key's value to `read`, including the batch's changes so far.
    pub(crate) fn get<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match self.latest(key).and_then(|index| self.batch.change(index)) {
            Some(Change::Put(_, value)) => read(value).map(Some),
            Some(_) => Ok(None),
            None if self.absent.contains(key) => Ok(None),
            None => self.store.read(key, read)?.transpose(),
        }
    }

    /// The store without the batch's changes.
    pub(super) fn store(&self) -> &'a S {
        self.store
    }

    /// The changes that a query can see. Each is copied once, however many commands of the batch scan.
    pub(super) fn queried(&self) -> Ref<'_, Overlay> {
        {
            let (overlay, covered) = &mut *self.queried.borrow_mut();
            let changes = (*covered..self.batch.len()).filter_map(|index| self.batch.change(index));
            overlay.extend(changes.filter(|change| keys::is_queried(change.key())));
            *covered = self.batch.len();
        }
        Ref::map(self.queried.borrow(), |(overlay, _)| overlay)
    }

    /// Whether the batch has changed a key that commands read.
    pub(super) fn has_changed(&self, key: &[u8]) -> bool {
        self.latest(key).is_some()
    }

    /// Sets the value of a key that commands read.
    pub(crate) fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.batch.put(key, value);
        self.index_last_change();
    }

    /// Like [`Pending::put`], with the value that `write` appends.
    pub(crate) fn put_with(&mut self, key: impl AsRef<[u8]>, write: impl FnOnce(&mut Vec<u8>)) {
        self.batch.put_with(key, write);
        self.index_last_change();
    }

    /// Removes a key that commands read.
    pub(crate) fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.batch.delete(key);
        self.index_last_change();
    }

    /// Sets the value of a key that no command reads.
    pub(crate) fn put_unread(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.batch.put(key, value);
    }

    /// Like [`Pending::put_unread`], with the value that `write` appends.
    pub(crate) fn put_unread_with(&mut self, key: impl AsRef<[u8]>, write: impl FnOnce(&mut Vec<u8>)) {
        self.batch.put_with(key, write);
    }

    /// Removes a key that no command reads.
    pub(crate) fn delete_unread(&mut self, key: impl AsRef<[u8]>) {
        self.batch.delete(key);
    }

    /// Removes a range of keys. No later command in the batch may read them.
    pub(crate) fn delete_range(&mut self, range: KeyRange) {
        self.batch.delete_range(range);
    }

    /// The batch index of a key's latest change.
    fn latest(&self, key: &[u8]) -> Option<usize> {
        let found = self.latest.find(self.hasher.hash_one(key), |index| {
            has_key(&self.batch, *index, key)
        });
        found.copied()
    }

    /// Indexes the change that was just added to the batch.
    fn index_last_change(&mut self) {
        let Some(index) = self.batch.len().checked_sub(1) else {
            return;
        };
        let key = key_at(&self.batch, index);
        let found = self.latest.entry(
            self.hasher.hash_one(key),
            |index| has_key(&self.batch, *index, key),
            |index| self.hasher.hash_one(key_at(&self.batch, *index)),
        );
        let before = match found {
            Entry::Occupied(mut latest) => Some(std::mem::replace(latest.get_mut(), index)),
            Entry::Vacant(vacant) => {
                vacant.insert(index);
                None
            }
        };
        self.undo.push((index, before));
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            changes: self.batch.len(),
            undo: self.undo.len(),
        }
    }

    /// Undoes all changes since the savepoint.
    pub(super) fn roll_back(&mut self, to: &Savepoint) {
        while self.undo.len() > to.undo {
            let Some((index, before)) = self.undo.pop() else {
                break;
            };
            let hash = self.hasher.hash_one(key_at(&self.batch, index));
            if let Ok(mut latest) = self.latest.find_entry(hash, |latest| *latest == index) {
                match before {
                    Some(before) => *latest.get_mut() = before,
                    None => drop(latest.remove()),
                }
            }
        }
        self.batch.truncate(to.changes);
        if self.queried.get_mut().1 > to.changes {
            self.queried.take();
        }
        self.tallies
            .truncate(self.tallies.partition_point(|(index, _)| *index < to.changes));
    }

    /// Counts the last change, which is to a document whose value had the length `old`.
    pub(super) fn count_document(&mut self, old: Option<usize>) {
        let index = self.batch.len().saturating_sub(1);
        let new = match self.batch.change(index) {
            Some(Change::Put(_, value)) => Some(value.len()),
            _ => None,
        };
        if old != new {
            self.tallies
                .push((index, Tally::of_change(key_at(&self.batch, index), old, new)));
        }
    }

    /// Repeats a change and its tally in the segment with this prefix. No command may read the copy.
    pub(crate) fn repeat(&mut self, index: usize, prefix: &[u8]) {
        let found = self.tallies.binary_search_by_key(&index, |(index, _)| *index);
        if let Some(&(_, tally)) = found.ok().and_then(|position| self.tallies.get(position)) {
            self.tallies.push((self.batch.len(), tally));
        }
        self.batch.repeat(index, prefix);
    }

    /// Removes all keys of a database. This cannot be rolled back.
    pub(super) fn delete_database(&mut self, range: KeyRange) {
        self.tallies
            .retain(|(index, _)| !key_at(&self.batch, *index).starts_with(&range.start));
        self.delete_range(range);
    }

    pub(crate) fn change(&self, index: usize) -> Option<Change<'_>> {
        self.batch.change(index)
    }

    /// The number of changes so far.
    pub(crate) fn length(&self) -> usize {
        self.batch.len()
    }

    /// The approximate size of the changes in bytes.
    pub(crate) fn size(&self) -> usize {
        self.batch.size()
    }

    pub(crate) fn into_batch(self) -> Batch {
        self.batch
    }
}

impl<S: OrderedStore> Pending<'_, S> {
    /// Speeds up later reads of keys that probably have no value.
    pub(super) fn expect_absent(&mut self, mut keys: Vec<Vec<u8>>) {
        keys.sort_unstable();
        keys.dedup();
        if self.store.lacks_all(&keys) {
            self.absent = keys.into_iter().collect();
        }
    }

    /// The changes, followed by those of the counters.
    pub(crate) fn into_counted_batch(mut self) -> Result<Batch, StoreError> {
        let mut tallies = Tallies::default();
        for (index, tally) in &self.tallies {
            tallies.add(key_at(&self.batch, *index), *tally);
        }
        // A restore sets counters within the batch.
        let mut counters = Batch::default();
        tallies.write_changes(&self, self.store, &mut counters)?;
        self.batch.append(&counters);
        Ok(self.batch)
    }

    /// Whether any key with this prefix has a value, including the batch's changes to keys that commands read.
    pub(super) fn has_prefixed(&self, prefix: &[u8]) -> Result<bool, StoreError> {
        let mut changes = self.latest.iter().filter_map(|index| self.batch.change(*index));
        if changes.any(|change| matches!(change, Change::Put(key, _) if key.starts_with(prefix))) {
            return Ok(true);
        }
        let snapshot = self.store.snapshot();
        let mut cursor = snapshot.scan(KeyRange::prefixed(prefix), Order::Ascending)?;
        while cursor.entry().is_some_and(|(key, _)| self.has_changed(key)) {
            cursor.advance()?;
        }
        Ok(cursor.entry().is_some())
    }
}

impl<S: PointReader> PointReader for Pending<'_, S> {
    fn read<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.get(key, |value| Ok(read(value)))
    }
}

fn key_at(batch: &Batch, index: usize) -> &[u8] {
    batch.change(index).map_or(&[], Change::key)
}

fn has_key(batch: &Batch, index: usize, key: &[u8]) -> bool {
    key_at(batch, index) == key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{MemoryStore, Overlaid};

    #[test]
    fn queries_see_later_changes_and_none_that_were_rolled_back() {
        let store = MemoryStore::default();
        let entry = |id| vec![0, 0, 0, 1, 0, 0, 4, 0, 0, 0, 1, 0x15, 1, id];
        let visible = |pending: &Pending<'_, MemoryStore>| {
            let (base, overlay) = (&store.snapshot(), &*pending.queried());
            let exists = |id: &u8| {
                Overlaid { base, overlay }
                    .get(&entry(*id), |_| ())
                    .unwrap()
                    .is_some()
            };
            Vec::from_iter((1..4).filter(exists))
        };
        let mut pending = Pending::new(&store);
        pending.put(entry(1), []);
        assert_eq!(visible(&pending), [1]);
        let savepoint = pending.savepoint();
        pending.put_unread(entry(2), []);
        assert_eq!(visible(&pending), [1, 2]);
        pending.roll_back(&savepoint);
        pending.put(entry(3), []);
        assert_eq!(visible(&pending), [1, 3]);
    }
}
