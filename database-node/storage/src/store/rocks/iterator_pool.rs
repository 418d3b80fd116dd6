//! Reuses iterators for index lookups, where creating one costs about as much as its seek.
//!
//! RocksDB's C API can refresh an iterator only to the latest state, so only a snapshot of that state can use the pool. An idle
//! iterator keeps old memtables and table files alive, so the pool must be cleared regularly.

use std::mem;
use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use rocksdb::{DB, DBRawIterator, ReadOptions};
use self_cell::self_cell;

const CAPACITY: usize = 32;

self_cell!(
    struct OwnedIterator {
        owner: Arc<DB>,
        #[covariant]
        dependent: DBRawIterator,
    }
);

struct Idle {
    /// The upper bound, which cannot change.
    end: Vec<u8>,
    /// The sequence number and the number of bulk changes that it reflects. A bulk change may not advance the former.
    state: (u64, Option<u64>),
    iterator: OwnedIterator,
}

pub(super) struct IteratorPool {
    db: Arc<DB>,
    /// The last was used most recently.
    idle: Mutex<Vec<Idle>>,
}

impl IteratorPool {
    pub(super) fn new(db: Arc<DB>) -> Self {
        Self {
            db,
            idle: Mutex::default(),
        }
    }

    /// Runs `read` with an iterator over `snapshot` up to `end`. Every call must have the same `options`.
    /// `bulk_changes` must be counted after the snapshot was taken, and be `None` while one runs.
    pub(super) fn read<T, E>(
        &self,
        (snapshot, bulk_changes): (&rocksdb::Snapshot<'_>, Option<u64>),
        end: Vec<u8>,
        options: impl Fn() -> ReadOptions,
        read: impl FnOnce(&mut DBRawIterator<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let options = || {
            let mut options = options();
            options.set_iterate_upper_bound(end.as_slice());
            // The thread that drops the iterator must not wait for the deletion of files.
            options.set_background_purge_on_iterator_cleanup(true);
            options
        };
        let create = || OwnedIterator::new(Arc::clone(&self.db), |db| db.raw_iterator_opt(options()));
        let state = (snapshot.sequence_number(), bulk_changes);
        let is_latest = || self.db.latest_sequence_number() == state.0;
        let latest = is_latest().then(|| self.take_refreshed(&end, state).unwrap_or_else(create));
        // Sequence numbers only grow, so this second check proves that the iterator has the snapshot's.
        let Some(mut iterator) = latest.filter(|_| is_latest()) else {
            return read(&mut snapshot.raw_iterator_opt(options()));
        };
        let result = iterator.with_dependent_mut(|_, iterator| read(iterator))?;
        let _evicted = {
            let mut idle = self.idle.lock();
            idle.push(Idle { end, state, iterator });
            (idle.len() > CAPACITY).then(|| idle.remove(0))
        };
        Ok(result)
    }

    fn take_refreshed(&self, end: &[u8], wanted: (u64, Option<u64>)) -> Option<OwnedIterator> {
        let Idle {
            state, mut iterator, ..
        } = {
            let mut idle = self.idle.lock();
            let position = idle.iter().rposition(|idle| idle.end == end)?;
            idle.remove(position)
        };
        if state != wanted || state.1.is_none() {
            iterator
                .with_dependent_mut(|_, iterator| iterator.refresh())
                .ok()?;
        }
        Some(iterator)
    }

    pub(super) fn clear(&self) {
        // Dropping an iterator waits for RocksDB's mutex, so it must not happen under the pool's.
        let _idle = mem::take(&mut *self.idle.lock());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::thread;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability, KeyRange, OrderedStore, RocksStore, Snapshot};

    fn open() -> (tempfile::TempDir, RocksStore) {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_state(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        // A compaction would turn cache hits into misses.
        store
            .db()
            .set_options(&[("disable_auto_compactions", "true")])
            .unwrap();
        (directory, store)
    }

    fn prefix(view: u8, key: u8) -> Vec<u8> {
        vec![0, 0, 0, 1, 0, 0, 4, 0, 0, 0, view, 0x15, key]
    }

    fn lookup(snapshot: &impl Snapshot, prefix: &[u8]) -> Vec<Vec<u8>> {
        snapshot.few_keys(&[prefix.to_vec()]).unwrap().unwrap()
    }

    #[test]
    fn lookups_see_their_snapshot_across_every_kind_of_change() {
        let ((_directory, store), mut rng) = (open(), StdRng::seed_from_u64(1));
        let mut model = BTreeSet::<Vec<u8>>::new();
        for step in 0..1500 {
            let before = (store.snapshot_cached(), model.clone());
            let changed = prefix(rng.random_range(1..3), rng.random_range(1..4));
            let (entry, mut batch) = (
                [changed.as_slice(), &[rng.random_range(b'a'..b'e')]].concat(),
                Batch::default(),
            );
            let kind = rng.random_range(0..60);
            match kind {
                0 => store.flush().unwrap(),
                1 => store.db().compact_range(None::<&[u8]>, None::<&[u8]>),
                2..8 => {
                    let deleted = &changed[..rng.random_range(11..=13)];
                    batch.delete_range(KeyRange::prefixed(deleted));
                    model.retain(|key| !key.starts_with(deleted));
                }
                8..20 => {
                    batch.delete(&entry);
                    model.remove(&entry);
                }
                _ => {
                    batch.put(&entry, b"0");
                    model.insert(entry);
                }
            }
            if kind == 20 {
                store.tables().unwrap().ingest_batch(1, &batch, true).unwrap();
            } else {
                store.write(&batch, Durability::Buffered).unwrap();
            }
            let after = (store.snapshot_cached(), model.clone());
            for prefix in (0..6).map(|number| prefix(1 + number % 2, 1 + number / 2)) {
                // Fills the block cache.
                lookup(&store.snapshot(), &prefix);
                for (snapshot, model) in [&after, &before] {
                    let expected: Vec<_> = model
                        .iter()
                        .filter(|key| key.starts_with(&prefix))
                        .cloned()
                        .collect();
                    assert_eq!(lookup(snapshot, &prefix), expected, "step {step}");
                }
            }
            assert_eq!(store.instance().iterators.idle.lock().len(), 2, "one per view");
        }
    }

    #[test]
    fn lookups_see_an_ingestion_that_keeps_the_sequence_number() {
        let (_directory, store) = open();
        let (entry, mut batch) = ([prefix(1, 1).as_slice(), b"a"].concat(), Batch::default());
        batch.put(&entry, b"0");
        assert!(lookup(&store.snapshot_cached(), &prefix(1, 1)).is_empty());
        let sequence = store.db().latest_sequence_number();
        store.tables().unwrap().ingest_batch(1, &batch, true).unwrap();
        assert_eq!(store.db().latest_sequence_number(), sequence);
        // Fills the block cache.
        lookup(&store.snapshot(), &prefix(1, 1));
        assert_eq!(lookup(&store.snapshot_cached(), &prefix(1, 1)), [entry]);
    }

    #[test]
    fn lookups_ignore_concurrent_writes() {
        let (_directory, store) = open();
        let prefix = |number: u16| [&prefix(1, 0)[..11], &[0x16], &number.to_be_bytes()].concat();
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 256..20_000 {
                    let mut batch = Batch::default();
                    batch.put(prefix(number), b"0");
                    batch.put(b"next", prefix(number + 1));
                    store.write(&batch, Durability::Buffered).unwrap();
                }
            });
            while !writer.is_finished() {
                let snapshot = store.snapshot_cached();
                if let Some(next) = snapshot.get(b"next", <[u8]>::to_vec).unwrap() {
                    assert!(lookup(&snapshot, &next).is_empty());
                }
            }
        });
    }

    #[test]
    fn idle_iterators_are_limited_and_released() {
        let (directory, store) = open();
        let idle = || store.instance().iterators.idle.lock().len();
        let fill = || {
            for view in 0..100 {
                lookup(&store.snapshot_cached(), &prefix(view, 1));
            }
            assert_eq!(idle(), super::CAPACITY);
        };
        fill();
        store.release_iterators();
        assert_eq!(idle(), 0);

        fill();
        let mut batch = Batch::default();
        batch.put(b"large", vec![0; 1 << 20]);
        store.write(&batch, Durability::Buffered).unwrap();
        assert_eq!(idle(), 0);

        fill();
        drop(store);
        RocksStore::open_state(directory.path(), MemoryPlan::for_limit(0)).unwrap();
    }
}
