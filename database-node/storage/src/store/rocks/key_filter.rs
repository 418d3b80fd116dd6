//! A Bloom filter of the documents in collections that were empty when a bulk insert began.
//!
//! RocksDB checks an id against the filter of each table file that could have it, and a bulk load makes many such files.
//! This filter answers with one memory access. It must see every key that is written to those collections.

use std::time::{Duration, Instant};

use hashbrown::HashMap;
use rocksdb::ReadOptions;
use xxhash_rust::xxh3::xxh3_64;

use super::RocksStore;
use crate::store::{Batch, Change, KeyRange, key_prefixes};

/// With more keys for each word, a quarter of the answers would be false positives.
const MAX_KEYS_PER_WORD: usize = 20;
/// Counts each segment of a collection.
const MAX_COLLECTIONS: usize = 4096;
/// A write frees a filter that has been unused for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A collection with more deleted documents does not count as empty, because skipping them would delay writes.
const MAX_SKIPPED_KEYS: u64 = 1024;

pub(super) struct KeyFilter {
    /// Each key sets four bits of one word. Empty until a collection is tracked, and once the filter is full.
    words: Vec<u64>,
    keys: usize,
    /// The key prefixes that have been examined, and whether the filter has all of their keys.
    collections: HashMap<Vec<u8>, bool>,
    /// An ingestion adds keys unseen, so the filter is valid only while the store has had this many bulk changes.
    bulk_changes: u64,
    last_used: Instant,
}

impl KeyFilter {
    fn new(bulk_changes: u64) -> Self {
        Self {
            words: Vec::new(),
            keys: 0,
            collections: HashMap::new(),
            bulk_changes,
            last_used: Instant::now(),
        }
    }

    /// The index of a key's word and its bits. `None` if the key's collection is not tracked.
    fn position(&self, key: &[u8]) -> Option<(usize, u64)> {
        if !*self.collections.get(key_prefixes::collection_of(key)?)? {
            return None;
        }
        let hash = xxh3_64(key);
        let bits = (0..4).fold(0, |bits, part| bits | (1 << ((hash >> (6 * part)) & 63)));
        Some((((hash >> 32) as usize).checked_rem(self.words.len())?, bits))
    }

    fn may_have(&self, key: &[u8]) -> bool {
        self.position(key)
            .is_none_or(|(index, bits)| self.words.get(index).is_none_or(|word| word & bits == bits))
    }

    /// Adds the keys of a batch that is about to be written. Returns whether the filter is still in use.
    pub(super) fn observe(&mut self, batch: &Batch) -> bool {
        for change in batch.changes() {
            if let Change::Put(key, _) = change
                && let Some((index, bits)) = self.position(key)
                && let Some(word) = self.words.get_mut(index)
            {
                self.keys += usize::from(*word & bits != bits);
                *word |= bits;
            }
        }
        if self.keys > MAX_KEYS_PER_WORD * self.words.len() {
            *self = Self::new(self.bulk_changes);
        }
        self.last_used.elapsed() < IDLE_TIMEOUT
    }
}

impl RocksStore {
    /// Those of the keys that may have a value.
    pub(super) fn possible_keys<'k>(&self, keys: &'k [Vec<u8>]) -> Vec<&'k Vec<u8>> {
        // No write may pass between finding a collection empty and tracking it.
        let (_writes, mut slot) = (self.written.lock(), self.key_filter.lock());
        let Some(bulk_changes) = self.documents.settled_bulk_changes() else {
            return keys.iter().collect();
        };
        slot.take_if(|filter| filter.bulk_changes != bulk_changes);
        let filter = slot.get_or_insert_with(|| KeyFilter::new(bulk_changes));
        filter.last_used = Instant::now();
        for collection in keys.iter().filter_map(|key| key_prefixes::collection_of(key)) {
            if filter.collections.len() < MAX_COLLECTIONS && !filter.collections.contains_key(collection) {
                let is_empty = self.is_surely_empty(collection);
                filter.collections.insert(collection.to_vec(), is_empty);
                if is_empty && filter.words.is_empty() {
                    filter.words = vec![0; self.memory.key_filter() / size_of::<u64>()];
                }
            }
        }
        keys.iter().filter(|key| filter.may_have(key)).collect()
    }

    fn is_surely_empty(&self, prefix: &[u8]) -> bool {
        let Some(end) = KeyRange::prefixed(prefix).end else {
            return false;
        };
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.set_iterate_upper_bound(end);
        options.set_max_skippable_internal_keys(MAX_SKIPPED_KEYS);
        let mut iterator = self.db().raw_iterator_opt(options);
        iterator.seek(prefix);
        !iterator.valid() && iterator.status().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::prelude::*;

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Durability, OrderedStore, Tables};

    fn key(collection: u8, id: u32) -> Vec<u8> {
        [
            [0, 0, 0, 1, 0, 0, 1, b'a' + collection, 0].as_slice(),
            &id.to_be_bytes(),
        ]
        .concat()
    }

    fn puts(keys: &[Vec<u8>]) -> Batch {
        let mut batch = Batch::default();
        for key in keys {
            batch.put(key, b"1");
        }
        batch
    }

    /// Its filter has 64 words.
    fn open(directory: &tempfile::TempDir) -> RocksStore {
        let memory = MemoryPlan {
            cache: 16 << 10,
            ..MemoryPlan::for_limit(0)
        };
        RocksStore::create_state(directory.path(), memory).unwrap()
    }

    #[test]
    fn rules_out_new_ids_until_it_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory);
        let possible = Vec::from_iter((0..20).map(|number| {
            let keys = Vec::from_iter((0..100).map(|id| key(0, 100 * number + id)));
            let possible = store.possible_keys(&keys).len();
            store.write(&puts(&keys), Durability::Buffered).unwrap();
            possible
        }));
        assert!(possible[..3].iter().sum::<usize>() < 5, "{possible:?}");
        assert_eq!(possible[19], 100);
        assert!(store.key_filter.lock().as_ref().unwrap().words.is_empty());
    }

    #[test]
    fn agrees_with_the_store_across_writes_deletions_and_ingestions() {
        let (directory, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
        let (store, mut stored) = (open(&directory), BTreeSet::new());
        let mut ruled_out = 0;
        for _ in 0..1000 {
            let collection = rng.random_range(0..3);
            let keys = BTreeSet::from_iter((0..3).map(|_| key(collection, rng.random_range(0..60))));
            let keys = Vec::from_iter(keys);
            match rng.random_range(0..20) {
                0..=1 => {
                    let (prefix, mut batch) = (&keys[0][..9], Batch::default());
                    batch.delete_range(KeyRange::prefixed(prefix));
                    store.write(&batch, Durability::Buffered).unwrap();
                    stored.retain(|key: &Vec<u8>| !key.starts_with(prefix));
                }
                2 => {
                    store.ingest_batch(1, &puts(&keys), false).unwrap();
                    stored.extend(keys);
                }
                3..=7 => {
                    store.write(&puts(&keys), Durability::Buffered).unwrap();
                    stored.extend(keys);
                }
                _ => {
                    assert_eq!(
                        store.lacks_all(&keys),
                        !keys.iter().any(|key| stored.contains(key))
                    );
                    ruled_out += keys.len() - store.possible_keys(&keys).len();
                }
            }
        }
        assert!(ruled_out > 100, "the filter answered for only {ruled_out} keys");
    }
}
