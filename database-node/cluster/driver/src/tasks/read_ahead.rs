//! Loads the records that entries replace into the cache, many at once, before the applier needs them.
//!
//! Apply runs on one thread, so it would otherwise wait for the disk once per record, and all groups with it. The loaded values
//! are discarded, so apply stays deterministic. While reads are fast, as from the page cache, only a sample is loaded.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use pliantdb_cluster::Applier;
use pliantdb_cluster::applier::BulkJob;
use pliantdb_core::GroupId;
use pliantdb_storage::internal::group::MAX_READ_AHEAD_BYTES;
use pliantdb_storage::internal::shard::Entry;
use pliantdb_storage::internal::store::OrderedStore;

/// The reads in flight. Cloud volumes reach their rate only with a deep queue.
pub(super) const THREADS: usize = 16;
/// A faster read costs less than passing it to another thread.
pub(super) const SLOW_READ: Duration = Duration::from_micros(150);
/// Bounds the time for which one group occupies the threads.
const MAX_KEYS: usize = 1024;

/// The reads for some entries.
#[derive(Default)]
pub(super) struct Loading(Weak<()>);

impl Loading {
    pub(super) fn is_running(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// A score that rises while more than a fifth of the reads are slow.
#[derive(Default)]
struct Slowness(AtomicU8);

impl Slowness {
    const PER_SLOW_READ: u8 = 4;

    fn record(&self, is_slow: bool) {
        let next = |score: u8| {
            if is_slow {
                score.saturating_add(Self::PER_SLOW_READ)
            } else {
                score.saturating_sub(1)
            }
        };
        let _ = self.0.fetch_update(Relaxed, Relaxed, |score| Some(next(score)));
    }

    fn is_high(&self) -> bool {
        self.0.load(Relaxed) > Self::PER_SLOW_READ
    }

    fn load(&self, store: &impl OrderedStore, key: &[u8]) {
        let start = Instant::now();
        match store.get(key, <[u8]>::len) {
            // It is not cached, and many at once would take much memory.
            Ok(Some(length)) if length > 2 * MAX_READ_AHEAD_BYTES => self.0.store(0, Relaxed),
            // Apply meets an error again, and reports it.
            _ => self.record(start.elapsed() >= SLOW_READ),
        }
    }
}

#[derive(Default)]
pub(super) struct ReadAhead {
    slowness: Arc<Slowness>,
    pub(super) jobs: Vec<BulkJob>,
}

impl ReadAhead {
    /// Adds jobs for the uncached records that the entries need.
    pub(super) fn start<S: OrderedStore>(
        &mut self,
        applier: &Applier<S>,
        group: GroupId,
        entries: &[Entry],
    ) -> Loading {
        let store = applier.store();
        let state = applier.state(group).into_iter();
        let mut keys = state.flat_map(|state| entries.iter().flat_map(|entry| state.replaced_keys(entry)));
        let is_miss = |key: &Vec<u8>| matches!(store.get_cached(key, |_| ()), Ok(None));
        if !self.slowness.is_high() {
            if let Some(key) = keys.next().filter(is_miss) {
                self.slowness.load(&**store, &key);
            }
            return Loading::default();
        }
        let mut keys = keys.take(MAX_KEYS).peekable();
        if keys.peek().is_none() {
            return Loading::default();
        }
        let misses = Vec::from_iter(keys.filter(is_miss));
        if misses.is_empty() {
            self.slowness.record(false);
            return Loading::default();
        }
        let running = Arc::new(());
        for keys in misses.chunks(misses.len().div_ceil(THREADS)) {
            let (keys, store) = (keys.to_vec(), Arc::clone(store));
            let (slowness, running) = (Arc::clone(&self.slowness), Arc::clone(&running));
            let run = Box::new(move || {
                for key in keys.iter().take_while(|_| slowness.is_high()) {
                    slowness.load(&*store, key);
                }
                drop(running);
                None
            });
            self.jobs.push(BulkJob { blocks: None, run });
        }
        Loading(Arc::downgrade(&running))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_slow_reads_do_not_start_the_threads() {
        let is_ever_high = |one_in: usize| {
            let slowness = Slowness::default();
            (0..1000).any(|read| {
                slowness.record(read % one_in == 0);
                slowness.is_high()
            })
        };
        assert_eq!([1, 4, 5, 100].map(is_ever_high), [true, true, false, false]);
    }
}
