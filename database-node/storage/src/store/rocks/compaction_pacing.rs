//! Slows compactions down while other threads compete for the processor, unless a store needs them urgently.
//!
//! An unprivileged thread cannot regain a priority that it gave up, and RocksDB's C API cannot change a rate limit. So the
//! compaction thread sleeps instead. The state is global because all stores of a process share that thread.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

/// About a millisecond of work.
const KEYS_PER_SLICE: u32 = 1024;
/// A longer slice includes the time between two compactions, or a wait for the disk.
const MAX_SLICE: Duration = Duration::from_millis(10);
/// The contention is measured after this much work.
const WINDOW: Duration = Duration::from_millis(50);
/// The processor is contended if the thread waits for more than this fraction of its working time.
const WAIT_DIVISOR: u32 = 10;
/// A paced compaction takes at most about this many times as long.
const SLOWDOWN: u32 = 5;

static URGENT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static KEYS: Cell<u32> = const { Cell::new(0) };
    /// `None` on other threads, and without Linux and glibc, where RocksDB does not name its threads.
    static PACER: Cell<Option<Pacer>> = Cell::new(is_compaction_thread().then(run_queue_time).flatten().map(Pacer::new));
}

/// Compactions run at full speed while any of these exists.
pub(super) struct Urgency(());

impl Urgency {
    pub(super) fn new() -> Self {
        URGENT.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Urgency {
    fn drop(&mut self) {
        URGENT.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a key, and may sleep on a compaction thread. That thread must hold no lock.
#[inline]
pub(super) fn count_key() {
    KEYS.set((KEYS.get() + 1) % KEYS_PER_SLICE);
    if KEYS.get() == 0 && URGENT.load(Ordering::Relaxed) == 0 {
        end_slice();
    }
}

#[cold]
fn end_slice() {
    let Some(mut pacer) = PACER.get() else { return };
    thread::sleep(pacer.pause_after(pacer.slice_start.elapsed(), run_queue_time));
    pacer.slice_start = Instant::now();
    PACER.set(Some(pacer));
}

/// Flushes run on `rocksdb:high`, and writes wait for them.
fn is_compaction_thread() -> bool {
    fs::read_to_string("/proc/thread-self/comm").is_ok_and(|name| name.starts_with("rocksdb:low"))
}

/// How long this thread has waited for a processor since it started. That includes throttling by a cgroup.
fn run_queue_time() -> Option<Duration> {
    let fields = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    fields.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[derive(Clone, Copy)]
struct Pacer {
    slice_start: Instant,
    /// The working time in this window.
    worked: Duration,
    /// The run queue time at the start of this window.
    waited: Duration,
    is_contended: bool,
}

impl Pacer {
    fn new(waited: Duration) -> Self {
        Self {
            slice_start: Instant::now(),
            worked: Duration::ZERO,
            waited,
            is_contended: false,
        }
    }

    fn pause_after(
        &mut self,
        slice: Duration,
        run_queue_time: impl FnOnce() -> Option<Duration>,
    ) -> Duration {
        let slice = slice.min(MAX_SLICE);
        self.worked += slice;
        if self.worked >= WINDOW {
            let waited = run_queue_time().unwrap_or(self.waited);
            self.is_contended = waited.saturating_sub(self.waited) > self.worked / WAIT_DIVISOR;
            (self.worked, self.waited) = (Duration::ZERO, waited);
        }
        slice * if self.is_contended { SLOWDOWN - 1 } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability, OrderedStore, RocksStore};

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_last_only_while_the_thread_waits_for_a_processor() {
        let mut waited = Duration::from_secs(7);
        let mut pacer = Pacer::new(waited);
        let pauses = [0, 50, 300, 300, 50].map(|wait_per_slice| {
            let mut pause = Duration::ZERO;
            for _ in 0..WINDOW.as_millis() {
                waited += Duration::from_micros(wait_per_slice);
                pause = pacer.pause_after(MILLISECOND, || Some(waited));
            }
            pause.as_millis()
        });
        assert_eq!(pauses, [0, 0, 4, 4, 0]);
    }

    #[test]
    fn idle_time_causes_no_long_pause_and_a_failed_measurement_ends_the_pauses() {
        let mut pacer = Pacer {
            is_contended: true,
            ..Pacer::new(Duration::ZERO)
        };
        let pauses = [(); 5].map(|()| pacer.pause_after(Duration::MAX, || None).as_millis());
        assert_eq!(pauses, [40, 40, 40, 40, 0]);
    }

    #[test]
    fn untuned_store_counts_keys_but_ends_no_slice() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create(directory.path(), MemoryPlan::for_limit(0)).unwrap();
        PACER.set(Some(Pacer::new(Duration::ZERO)));
        KEYS.set(KEYS_PER_SLICE - 1);
        let mut puts = Batch::default();
        puts.put("key", "value");
        store.write(&puts, Durability::Buffered).unwrap();
        assert!(KEYS.get() < KEYS_PER_SLICE - 1);
        assert_eq!(PACER.take().unwrap().worked, Duration::ZERO);
    }

    /// RocksDB documents neither its threads' names nor when it calls a prefix extractor.
    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn only_compactions_pass_their_keys_on_the_compaction_thread() {
        use rocksdb::{Cache, DB, SliceTransform};

        use crate::store::rocks::options::{Kind, create, options};

        static COUNTED: AtomicUsize = AtomicUsize::new(0);
        fn count(_: &[u8]) -> bool {
            COUNTED.fetch_add(is_compaction_thread().into(), Ordering::Relaxed);
            false
        }
        // With partitioned filters, and with whole ones.
        for limit in [0, 16 << 30] {
            let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryPlan::for_limit(limit));
            let mut options = options(&Cache::new_lru_cache(memory.cache), memory, Kind::Database).unwrap();
            create(&mut options);
            options.set_prefix_extractor(SliceTransform::create("counting", |key| key, Some(count)));
            let db = DB::open(&options, directory.path()).unwrap();
            for _ in 0..2 {
                for key in 0..100 {
                    db.put([key], "value").unwrap();
                }
                db.flush().unwrap();
            }
            assert_eq!(COUNTED.load(Ordering::Relaxed), 0);
            db.compact_range(None::<&[u8]>, None::<&[u8]>);
            assert!(COUNTED.swap(0, Ordering::Relaxed) >= 100);
        }
    }
}
