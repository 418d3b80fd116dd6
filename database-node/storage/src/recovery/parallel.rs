//! Blocking work on a bounded number of threads, and its progress.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use pliantdb_core::Subslot;
use pliantdb_core::sync::Mutex;

use super::protocol::Location;
use crate::resources::memory;

/// As for a node's background work. A lower priority would starve a backup on a busy machine.
const NICENESS: i32 = 10;

/// Gets the bytes done and the total, at least once per object and from one thread at a time.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// Sums the progress of several threads.
pub(crate) struct Meter<'a> {
    progress: Progress<'a>,
    done: Mutex<u64>,
    total: u64,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(progress: Progress<'a>, total: u64) -> Self {
        Self {
            progress,
            done: Mutex::new(0),
            total,
        }
    }

    pub(crate) fn add(&self, bytes: u64) {
        let mut done = self.done.lock();
        *done += bytes;
        (self.progress)(*done, self.total.max(*done));
    }

    /// Replaces an estimated total with the real one.
    pub(super) fn finish(self) {
        let done = self.done.into_inner();
        (self.progress)(done, done);
    }
}

/// How many blocks to process at once, if the largest is known to have `largest` bytes. Each is in memory up to three times,
/// and together they may take half the limit.
pub(super) fn threads(largest: u64) -> usize {
    (memory::limit() / 6 / largest.max(12 << 20)).clamp(1, 6) as usize
}

/// Maps the items in parallel and keeps their order. After an error, no further item is started.
pub(crate) fn map<T: Sync, U: Send, E: Send + Sync>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> Result<U, E> + Sync,
) -> Result<Vec<U>, E> {
    map_cancellable(threads, items, |item, _| work(item))
}

/// Like [`map`]. The second argument of `work` reports that another item has failed, so that all results are discarded.
pub(super) fn map_cancellable<T: Sync, U: Send, E: Send + Sync>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T, &dyn Fn() -> bool) -> Result<U, E> + Sync,
) -> Result<Vec<U>, E> {
    let mut results: Vec<Option<U>> = items.iter().map(|_| None).collect();
    let (queue, failure) = (Mutex::new(items.iter().zip(&mut results)), OnceLock::<E>::new());
    let run = || {
        let is_cancelled = || failure.get().is_some();
        while !is_cancelled() {
            let Some((item, result)) = queue.lock().next() else {
                break;
            };
            match work(item, &is_cancelled) {
                Ok(value) => *result = Some(value),
                Err(error) => drop(failure.set(error)),
            }
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            scope.spawn(run);
        }
        run();
    });
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(results.into_iter().flatten().collect()),
    }
}

/// Works on the items in parallel, at low priority. `work` can pass a successor to its second argument, which another thread starts
/// at once. After an error, no further item is started.
pub(crate) fn pipeline<T: Send, E: Send + Sync>(
    threads: usize,
    items: Vec<T>,
    work: impl Fn(T, &dyn Fn(T)) -> Result<(), E> + Sync,
) -> Result<(), E> {
    /// Each unfinished item has a sender, so the queue closes with the last of them.
    struct Queued<T>(T, Sender<Self>);
    let push = |sender: &Sender<Queued<T>>, item| drop(sender.send(Queued(item, sender.clone())));
    let (sender, queue) = channel();
    for item in items {
        push(&sender, item);
    }
    drop(sender);
    let (queue, failure) = (Mutex::new(queue), OnceLock::new());
    let next = || queue.lock().recv().ok();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                // Elsewhere this would affect the whole process.
                if cfg!(target_os = "linux") {
                    let _ = rustix::process::nice(NICENESS);
                }
                while let Some(Queued(item, sender)) = next() {
                    if failure.get().is_none()
                        && let Err(error) = work(item, &|successor| push(&sender, successor))
                    {
                        drop(failure.set(error));
                    }
                }
            });
        }
    });
    failure.into_inner().map_or(Ok(()), Err)
}

/// The node that serves a subslot.
pub(super) fn node_of(shards: &[Location], slot: Subslot) -> Option<&str> {
    let shard = shards.iter().find(|shard| shard.slots.contains(&slot))?;
    Some(&shard.node)
}

/// Orders items so that concurrent requests go to different shards. Those of one shard keep their order.
pub(super) fn interleave<T>(
    shards: &[Location],
    items: impl IntoIterator<Item = T>,
    slot: impl Fn(&T) -> Subslot,
) -> Vec<T> {
    let (mut counts, mut rounds) = (BTreeMap::<_, usize>::new(), BTreeMap::new());
    for item in items {
        let shard = shards.iter().position(|shard| shard.slots.contains(&slot(&item)));
        let count = counts.entry(shard).or_default();
        *count += 1;
        rounds.insert((*count, shard), item);
    }
    rounds.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order() {
        let items: Vec<u32> = (0..100).collect();
        assert_eq!(map(4, &items, |item| Ok::<_, ()>(*item)).unwrap(), items);
    }

    #[test]
    fn an_error_cancels_running_and_queued_items() {
        let result = map_cancellable(2, &[0, 1, 2], |item, is_cancelled| {
            assert_ne!(*item, 2);
            while *item == 0 && !is_cancelled() {
                thread::yield_now();
            }
            Err::<(), _>(*item)
        });
        assert_eq!(result, Err(1));
    }

    #[test]
    fn a_successor_starts_before_its_predecessor_ends_and_an_error_ends_the_chain() {
        let all_running = std::sync::Barrier::new(3);
        let result = pipeline(3, vec![0_u64], |number, start| {
            start(number + 1);
            if number < 3 {
                all_running.wait();
            }
            if number == 10 { Err(number) } else { Ok(()) }
        });
        assert_eq!(result, Err(10));
    }

    #[test]
    fn alternates_between_shards_and_omits_no_slot() {
        let shards = [0.into()..2.into(), 2.into()..5.into()].map(|slots| Location {
            slots,
            node: String::new(),
        });
        assert_eq!(
            interleave(&shards, 0..6, |slot| Subslot::from_code(*slot)),
            [5, 0, 2, 1, 3, 4]
        );
    }
}
