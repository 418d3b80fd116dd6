//! Caches stored documents for snapshots. A RocksDB point read costs dozens of processor cache misses even if its block is
//! in memory, and RocksDB's row cache does not support range deletions.
//!
//! A change is announced before RocksDB applies it, and counts as complete afterwards. A snapshot notes the complete changes
//! before it is taken. If it has noted every announced change of a key, it has the same value as any other such snapshot.
//! Otherwise it bypasses the cache.

#![cfg_attr(
    not(test),
    expect(clippy::indexing_slicing, reason = "each index is a remainder of the length")
)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pliantdb_core::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::layout::keys::Space;
use crate::store::{Batch, Change};

const PARTITIONS: usize = 256;
/// A write invalidates all keys that hash to its stripe.
const STRIPES: usize = 1 << 15;
/// The capacity per bucket, and the part of it that the bucket itself and the allocator need.
const BUCKET_BYTES: usize = 512;
const BUCKET_OVERHEAD: usize = 128;
/// Processing a larger document costs more than finding it.
const MAX_RECORD_BYTES: usize = 4 << 10;
/// A key starts with its database, its segment and its space.
const PREFIX_BYTES: usize = 7;

/// A point in the store's history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    batch: u64,
    bulk_changes: u64,
}

struct Entry {
    hash: u64,
    version: Version,
    /// The key, then the value. An encrypted store's values stay encrypted.
    record: Arc<[u8]>,
    key_length: usize,
    /// Gives the entry a second chance against a colliding key.
    is_referenced: bool,
}

#[derive(Default)]
struct Partition {
    /// Allocated on first use.
    buckets: Vec<Option<Entry>>,
    bytes: usize,
}

pub(super) struct DocumentCache {
    partitions: Vec<Mutex<Partition>>,
    buckets_per_partition: usize,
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
            buckets_per_partition: (capacity / PARTITIONS / BUCKET_BYTES).max(1),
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

    /// Invalidates the documents of the batch that `write` applies. Calls must not overlap.
    pub(super) fn invalidate<T>(&self, batch: &Batch, write: impl FnOnce() -> T) -> T {
        let (number, mut is_bulk) = (self.complete_batch.load(Ordering::Acquire) + 1, false);
        for change in batch.changes() {
            match change {
                Change::DeleteRange(start, end) => is_bulk |= may_contain_documents(start, end),
                Change::Put(key, _) | Change::Delete(key) if is_document(key) => {
                    self.stripe(xxh3_64(key)).store(number, Ordering::Release);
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

    /// `None` if the snapshot must bypass the cache for this key.
    pub(super) fn bucket<'a>(&'a self, key: &'a [u8], snapshot: Version) -> Option<Bucket<'a>> {
        let hash = is_document(key).then(|| xxh3_64(key))?;
        let version = Version {
            batch: self.stripe(hash).load(Ordering::Acquire),
            bulk_changes: self.announced_bulk_changes.load(Ordering::Acquire),
        };
        (version.batch <= snapshot.batch && version.bulk_changes == snapshot.bulk_changes).then_some(Bucket {
            cache: self,
            key,
            hash,
            version,
        })
    }
}

/// Where one version of a document is cached.
pub(super) struct Bucket<'a> {
    cache: &'a DocumentCache,
    key: &'a [u8],
    hash: u64,
    version: Version,
}

impl Bucket<'_> {
    fn partition(&self) -> &Mutex<Partition> {
        &self.cache.partitions[self.hash as usize % PARTITIONS]
    }

    fn index(&self) -> usize {
        (self.hash >> 32) as usize % self.cache.buckets_per_partition
    }

    /// Returns the key followed by the value.
    pub(super) fn get(&self) -> Option<Arc<[u8]>> {
        let mut partition = self.partition().lock();
        let entry = partition.buckets.get_mut(self.index())?.as_mut()?;
        let is_hit = entry.hash == self.hash
            && entry.version == self.version
            && entry.record.get(..entry.key_length) == Some(self.key);
        entry.is_referenced |= is_hit;
        is_hit.then(|| Arc::clone(&entry.record))
    }

    pub(super) fn insert(&self, value: &[u8]) {
        let size = self.key.len() + value.len();
        if size > MAX_RECORD_BYTES {
            return;
        }
        let (mut partition, count) = (self.partition().lock(), self.cache.buckets_per_partition);
        let Partition { buckets, bytes } = &mut *partition;
        buckets.resize_with(count, || None);
        let bucket = &mut buckets[self.index()];
        if let Some(entry) = bucket.as_mut()
            && entry.hash != self.hash
            && std::mem::take(&mut entry.is_referenced)
        {
            return;
        }
        *bytes -= bucket.take().map_or(0, |entry| entry.record.len());
        if *bytes + size <= count * (BUCKET_BYTES - BUCKET_OVERHEAD) {
            *bytes += size;
            *bucket = Some(Entry {
                hash: self.hash,
                version: self.version,
                record: [self.key, value].concat().into(),
                key_length: self.key.len(),
                is_referenced: false,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Durability, KeyRange, OrderedStore, RocksStore, Snapshot, Tables};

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
            let change = || {
                assert!(cache.bucket(&key, cache.version()).is_none());
                cache.version()
            };
            let during = if is_bulk {
                cache.invalidate_all(change)
            } else {
                cache.invalidate(&batch, change)
            };
            slow_read.insert(b"old");
            assert!(cache.bucket(&key, during).is_none());
            assert!(cache.bucket(&key, cache.version()).unwrap().get().is_none());
        }
    }

    #[test]
    fn entries_stay_within_the_capacity() {
        let cache = DocumentCache::new(1 << 20);
        for id in 0..10_000 {
            cache
                .bucket(&key(id), cache.version())
                .unwrap()
                .insert(&[0; 1000]);
        }
        let count = |partition: &Mutex<Partition>| partition.lock().buckets.iter().flatten().count();
        let entries: usize = cache.partitions.iter().map(count).sum();
        assert!((500..1000).contains(&entries), "{entries}");
    }
}
