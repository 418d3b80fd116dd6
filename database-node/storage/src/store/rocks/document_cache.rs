//! Caches stored documents for snapshots. A RocksDB point read costs dozens of processor cache misses even if its block is
//! in memory, and RocksDB's row cache does not support range deletions.
//!
//! A batch is announced before RocksDB applies it, and counts as complete afterwards. A snapshot notes the complete batches
//! before it is taken. No entry outlives a batch that changes its key: the batch removes it once announced, and a snapshot
//! inserts a value only if it has noted every announced batch of the key's stripe.
//!
//! A bulk change, such as an ingestion, does not name its keys. Entries serve only snapshots that have noted as many bulk
//! changes as their partition, and the first insert of a later snapshot empties it.

#![cfg_attr(
    not(test),
    expect(clippy::indexing_slicing, reason = "each index is a remainder of the length")
)]

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashTable;
use pliantdb_core::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::key_prefixes::Space;
use crate::store::{Batch, Change};

const PARTITIONS: usize = 256;
/// A write keeps older snapshots from inserting any key that hashes to its stripe.
const STRIPES: usize = 1 << 15;
/// A record's reference counts, and the allocator's typical rounding.
const RECORD_OVERHEAD: usize = 48;
/// Processing a larger document costs more than finding it.
const MAX_RECORD_BYTES: usize = 4 << 10;
/// A key starts with its database, its segment and its space.
const PREFIX_BYTES: usize = 7;

/// A point in the store's history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) batch: u64,
    pub(super) bulk_changes: u64,
}

struct Entry {
    /// Identifies the entry. Of two keys with the same hash, only one is cached.
    hash: u64,
    /// The value has not changed after this batch.
    batch: u64,
    /// The key, then the value. An encrypted store's values stay encrypted.
    record: Arc<[u8]>,
    key_length: usize,
    /// Gives the entry a second chance against eviction.
    is_referenced: bool,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.record.len() + RECORD_OVERHEAD
    }
}

/// `quick_cache` is not used because its tables never shrink, and its capacity does not include them.
#[derive(Default)]
struct Partition {
    entries: HashTable<Entry>,
    record_bytes: usize,
    /// The entries are valid only for snapshots with this number of bulk changes.
    bulk_changes: u64,
}

impl Partition {
    /// Includes the space to double a table that is nearly full, so that its growth evicts nothing.
    fn bytes(&self) -> usize {
        let is_nearly_full = self.entries.len() > self.entries.num_buckets() / 4 * 3;
        self.record_bytes + self.entries.allocation_size() * if is_nearly_full { 2 } else { 1 }
    }

    fn insert(&mut self, entry: Entry) {
        self.remove(entry.hash);
        self.record_bytes += entry.bytes();
        self.entries.insert_unique(entry.hash, entry, |entry| entry.hash);
        // Tombstones can double the table although the number of entries is steady.
        let length = self.entries.len();
        self.entries.shrink_to(length + length / 8, |entry| entry.hash);
    }

    fn remove(&mut self, hash: u64) {
        if let Ok(entry) = self.entries.find_entry(hash, |entry| entry.hash == hash) {
            self.record_bytes -= entry.remove().0.bytes();
        }
    }

    /// Evicts unreferenced entries, from a random `position` on. A clock hand would leave the table unevenly loaded.
    fn evict(&mut self, capacity: usize, mut position: usize) {
        while self.bytes() > capacity && !self.entries.is_empty() {
            position = (position + 1) % self.entries.num_buckets();
            if let Ok(mut entry) = self.entries.get_bucket_entry(position)
                && !mem::take(&mut entry.get_mut().is_referenced)
            {
                self.record_bytes -= entry.remove().0.bytes();
            }
        }
    }
}

pub(super) struct DocumentCache {
    partitions: Vec<Mutex<Partition>>,
    partition_capacity: usize,
    /// The last announced batch of each stripe.
    stripes: Vec<AtomicU64>,
    complete_batch: AtomicU64,
    announced_bulk_changes: AtomicU64,
    complete_bulk_changes: AtomicU64,
}

fn is_document(key: &[u8]) -> bool {
    key.get(PREFIX_BYTES - 1) == Some(&(Space::Documents as u8))
}

fn may_contain_documents(start: &[u8], end: Option<&[u8]>) -> bool {
    let bounds = start.get(..PREFIX_BYTES).zip(end);
    bounds.is_none_or(|(prefix, end)| is_document(prefix) || !end.starts_with(prefix))
}

impl DocumentCache {
    /// `capacity` is in bytes.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| Mutex::default()).collect(),
            partition_capacity: capacity / PARTITIONS,
            stripes: (0..STRIPES).map(|_| AtomicU64::new(0)).collect(),
            complete_batch: AtomicU64::new(0),
            announced_bulk_changes: AtomicU64::new(0),
            complete_bulk_changes: AtomicU64::new(0),
        }
    }

    /// Must be called before the snapshot is taken.
    pub(super) fn version(&self) -> Version {
        Version {
            batch: self.complete_batch.load(Ordering::Acquire),
            bulk_changes: self.complete_bulk_changes.load(Ordering::Acquire),
        }
    }

    /// The number of changes that may have affected any document. `None` while one runs.
    pub(super) fn settled_bulk_changes(&self) -> Option<u64> {
        let complete = self.complete_bulk_changes.load(Ordering::Acquire);
        (self.announced_bulk_changes.load(Ordering::Acquire) == complete).then_some(complete)
    }

    fn stripe(&self, hash: u64) -> &AtomicU64 {
        &self.stripes[hash as usize % STRIPES]
    }

    /// The tables use the lowest and the highest bits of a hash.
    fn partition(&self, hash: u64) -> &Mutex<Partition> {
        &self.partitions[(hash >> 48) as usize % PARTITIONS]
    }

    /// Invalidates the documents of the batch that `write` applies. Calls must not overlap.
    pub(super) fn invalidate<T>(&self, batch: &Batch, write: impl FnOnce() -> T) -> T {
        let (number, mut is_bulk) = (self.complete_batch.load(Ordering::Acquire) + 1, false);
        for change in batch.changes() {
            match change {
                Change::DeleteRange(start, end) => is_bulk |= may_contain_documents(start, end),
                Change::Put(key, _) | Change::Delete(key) if is_document(key) => {
                    let hash = xxh3_64(key);
                    self.stripe(hash).store(number, Ordering::Release);
                    self.partition(hash).lock().remove(hash);
                }
                Change::Put(..) | Change::Delete(_) => {}
            }
        }
        let result = if is_bulk {
            self.invalidate_all(write)
        } else {
            write()
        };
        self.complete_batch.store(number, Ordering::Release);
        result
    }

    /// Runs a change that may affect any document. Calls may overlap.
    pub(super) fn invalidate_all<T>(&self, change: impl FnOnce() -> T) -> T {
        self.announced_bulk_changes.fetch_add(1, Ordering::AcqRel);
        let result = change();
        self.complete_bulk_changes.fetch_add(1, Ordering::AcqRel);
        result
    }

    /// Whether no bulk change has begun since the snapshot noted its version, or was running then.
    pub(super) fn is_current(&self, snapshot: Version) -> bool {
        self.announced_bulk_changes.load(Ordering::Acquire) == snapshot.bulk_changes
    }

    /// `None` if the snapshot must bypass the cache for this key.
    pub(super) fn bucket<'a>(&'a self, key: &'a [u8], snapshot: Version) -> Option<Bucket<'a>> {
        (self.is_current(snapshot) && is_document(key)).then(|| Bucket {
            cache: self,
            key,
            hash: xxh3_64(key),
            snapshot,
        })
    }
}

/// One snapshot's access to the entry of one key.
pub(super) struct Bucket<'a> {
    cache: &'a DocumentCache,
    key: &'a [u8],
    hash: u64,
    snapshot: Version,
}

impl Bucket<'_> {
    /// Returns the key followed by the value.
    pub(super) fn get(&self) -> Option<Arc<[u8]>> {
        let mut partition = self.cache.partition(self.hash).lock();
        if partition.bulk_changes != self.snapshot.bulk_changes {
            return None;
        }
        let entry = partition
            .entries
            .find_mut(self.hash, |entry| entry.hash == self.hash)?;
        let is_hit =
            entry.batch <= self.snapshot.batch && entry.record.get(..entry.key_length) == Some(self.key);
        entry.is_referenced |= is_hit;
        is_hit.then(|| Arc::clone(&entry.record))
    }

    pub(super) fn insert(&self, value: &[u8]) {
        let Self { cache, key, hash, .. } = *self;
        if key.len() + value.len() > MAX_RECORD_BYTES.min(cache.partition_capacity / 2) {
            return;
        }
        let record = [key, value].concat().into();
        // Declared first, so that it is freed after the lock is released.
        let _outdated;
        let mut partition = cache.partition(hash).lock();
        // Under the lock, a batch is either announced already or has yet to remove this entry.
        let batch = cache.stripe(hash).load(Ordering::Acquire);
        if batch > self.snapshot.batch || partition.bulk_changes > self.snapshot.bulk_changes {
            return;
        }
        if partition.bulk_changes < self.snapshot.bulk_changes {
            _outdated = mem::take(&mut *partition);
            partition.bulk_changes = self.snapshot.bulk_changes;
        }
        partition.insert(Entry {
            hash,
            batch,
            record,
            key_length: key.len(),
            is_referenced: false,
        });
        partition.evict(cache.partition_capacity, (hash >> 24) as usize);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};
    use std::thread;

    use pliantdb_core::Order;

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Cursor, Durability, KeyRange, OrderedStore, RocksStore, Snapshot, Tables};

    fn key(id: u64) -> Vec<u8> {
        [&[0, 0, 0, 1, 0, 0, Space::Documents as u8][..], &id.to_be_bytes()].concat()
    }

    #[test]
    fn snapshots_keep_their_values_across_all_kinds_of_change() {
        for create in [RocksStore::create, RocksStore::create_state] {
            let directory = tempfile::tempdir().unwrap();
            let store = create(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
            let (mut model, mut snapshots, mut hits) = (BTreeMap::new(), VecDeque::new(), 0);
            for step in 0..200_u64 {
                let (value, mut batch) = (step.to_be_bytes().to_vec(), Batch::default());
                let id = xxh3_64(&value) % 4;
                match step % 20 {
                    5 => {
                        batch.delete(key(id));
                        model.remove(&id);
                    }
                    19 => {
                        batch.delete_range(KeyRange::prefixed(&key(0)[..step as usize / 20]));
                        model.clear();
                    }
                    _ => {
                        batch.put(key(id), &value);
                        model.insert(id, value);
                    }
                }
                if step % 40 == 15 {
                    store.ingest_batch(1, &batch, true).unwrap();
                } else {
                    store.write(&batch, Durability::Buffered).unwrap();
                }
                snapshots.truncate(3);
                snapshots.push_front((store.snapshot(), model.clone()));
                for id in 0..4 {
                    let (key, cache) = (key(id), &store.documents);
                    hits += usize::from(cache.bucket(&key, cache.version()).unwrap().get().is_some());
                    for (snapshot, model) in snapshots.iter().rev().chain(&snapshots) {
                        let found = snapshot.get(&key, <[u8]>::to_vec).unwrap();
                        assert_eq!(found.as_ref(), model.get(&id), "step {step}");
                    }
                }
            }
            assert!(hits > 100, "{hits}");
        }
    }

    #[test]
    fn reads_that_overlap_a_change_leave_no_stale_entry() {
        let (cache, key, mut batch) = (DocumentCache::new(1 << 20), key(1), Batch::default());
        batch.delete(&key);
        for is_bulk in [false, true] {
            let slow_read = cache.bucket(&key, cache.version()).unwrap();
            let misses = |snapshot| {
                let bucket = cache.bucket(&key, snapshot);
                bucket.is_none_or(|bucket| {
                    bucket.insert(b"old");
                    bucket.get().is_none()
                })
            };
            slow_read.insert(b"old");
            assert!(slow_read.get().is_some());
            let change = || {
                assert!(misses(cache.version()));
                cache.version()
            };
            let during = if is_bulk {
                cache.invalidate_all(change)
            } else {
                cache.invalidate(&batch, change)
            };
            slow_read.insert(b"old");
            assert!(misses(during));
            assert!(cache.bucket(&key, cache.version()).unwrap().get().is_none());
        }
    }

    fn insert(cache: &DocumentCache, id: u64, value: &[u8]) {
        cache.bucket(&key(id), cache.version()).unwrap().insert(value);
    }

    fn has(cache: &DocumentCache, id: u64) -> bool {
        cache.bucket(&key(id), cache.version()).unwrap().get().is_some()
    }

    #[test]
    fn concurrent_snapshots_read_what_their_scans_read() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        let write = || {
            for step in 0..5000_u64 {
                let mut batch = Batch::default();
                match step % 500 {
                    0 => batch.delete_range(KeyRange::prefixed(&key(0)[..PREFIX_BYTES])),
                    _ => batch.put(key(step % 3), step.to_be_bytes()),
                }
                store.write(&batch, Durability::Buffered).unwrap();
            }
        };
        let read = || {
            let snapshot = store.snapshot();
            for key in (0..3).map(key) {
                let cursor = snapshot.scan(KeyRange::prefixed(&key), Order::Ascending).unwrap();
                let scanned = cursor.entry().map(|(_, value)| value.to_vec());
                assert_eq!(snapshot.get(&key, <[u8]>::to_vec).unwrap(), scanned);
            }
        };
        thread::scope(|scope| {
            let writer = scope.spawn(write);
            let read_meanwhile = || {
                while !writer.is_finished() {
                    read();
                }
            };
            thread::scope(|scope| {
                scope.spawn(read_meanwhile);
                read_meanwhile();
            });
        });
        read();
        assert!((0..3).all(|id| has(&store.documents, id)));
    }

    #[test]
    fn a_read_from_before_a_bulk_change_does_not_replace_a_later_one() {
        let (cache, key) = (DocumentCache::new(1 << 20), key(1));
        let slow_read = cache.bucket(&key, cache.version()).unwrap();
        cache.invalidate_all(|| ());
        insert(&cache, 1, b"new");
        slow_read.insert(b"old");
        let record = cache.bucket(&key, cache.version()).unwrap().get().unwrap();
        assert!(record.ends_with(b"new"));
    }

    #[test]
    fn records_keep_their_share_of_a_partition_under_evictions() {
        for capacity in [48 << 10, 64 << 10] {
            let mut partition = Partition::default();
            for (size, least_share) in [(32, 0.3), (52, 0.4), (1000, 0.85)] {
                for number in 0..50_000_u64 {
                    let hash = xxh3_64(&(number * 1024 + size).to_be_bytes());
                    partition.insert(Entry {
                        hash,
                        batch: 0,
                        record: vec![0; size as usize].into(),
                        key_length: 0,
                        is_referenced: false,
                    });
                    partition.evict(capacity, (hash >> 24) as usize);
                    let share = partition.record_bytes as f64 / capacity as f64;
                    assert!(
                        number < 5000 || (least_share..1.0).contains(&share),
                        "{size}: {share}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_write_evicts_only_its_own_keys() {
        let (cache, mut batch) = (DocumentCache::new(16 << 20), Batch::default());
        (0..20_000).for_each(|id| insert(&cache, id, &[0; 100]));
        (10_000..20_000).for_each(|id| batch.delete(key(id)));
        cache.invalidate(&batch, || ());
        assert!((0..20_000).all(|id| has(&cache, id) == (id < 10_000)));
    }

    #[test]
    fn an_older_snapshot_misses_a_newer_value() {
        let (cache, key, mut batch) = (DocumentCache::new(1 << 20), key(1), Batch::default());
        let older = cache.version();
        batch.put(&key, b"new");
        cache.invalidate(&batch, || ());
        insert(&cache, 1, b"new");
        assert!(has(&cache, 1));
        assert!(cache.bucket(&key, older).unwrap().get().is_none());
    }

    #[test]
    fn entries_stay_within_the_capacity_and_referenced_ones_stay_cached() {
        let cache = DocumentCache::new(4 << 20);
        for id in 0..20_000 {
            insert(&cache, id, &[0; 1000]);
            assert!(has(&cache, 0));
        }
        let partitions = || cache.partitions.iter().map(|partition| partition.lock());
        assert!(partitions().all(|partition| partition.bytes() <= cache.partition_capacity));
        let entries: usize = partitions().map(|partition| partition.entries.len()).sum();
        assert!((3000..4000).contains(&entries), "{entries}");
    }
}
