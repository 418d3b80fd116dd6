//! The applier thread. It never syncs: syncs run on a second thread, one at a time, while other groups' tasks continue.
//! Snapshot data is read and written on the `bulk` threads, and uncached records are loaded on those of `read_ahead`.

mod bulk;
mod read_ahead;
mod scheduler;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_cluster::Applier;
use pliantdb_cluster::applier::{Task, TaskResult};
use pliantdb_core::GroupId;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::OrderedStore;

use crate::failure::Failure;
use crate::inbox::{Inbox, Incoming};
use scheduler::Scheduler;

/// How often an otherwise idle applier checks on a running sync or a postponed task.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often the applier looks for damage that other threads have found.
const DAMAGE_INTERVAL: Duration = Duration::from_millis(100);
/// A backlog advances when no task waits, and at least once in this many tasks.
const TURNS_PER_SLICE: u8 = 8;

/// An input of the applier thread.
pub(crate) enum Work {
    Run(Task),
    /// A bulk job has finished, and no longer blocks its group.
    Finished(Option<GroupId>, Option<TaskResult>),
    Panicked,
}

/// Runs tasks until the node's thread has ended. Unfinished tasks are dropped; the log recovers their effects.
///
/// `sender` leads to `tasks`. `busy_nanos` counts the time that tasks take on this thread.
pub(crate) fn run<L: OrderedStore, S: OrderedStore>(
    applier: Applier<S>,
    tasks: &Receiver<Work>,
    sender: &Weak<Sender<Work>>,
    inbox: &Inbox<L>,
    busy_nanos: &AtomicU64,
) {
    let store = Arc::clone(applier.store());
    let mut scheduler = Scheduler::new(applier);
    thread::scope(|scope| {
        let pool = bulk::start(scope, sender, "node-bulk", bulk::THREADS);
        let readers = LazyCell::new(|| bulk::start(scope, sender, "node-read-ahead", read_ahead::THREADS));
        let mut sync: Option<thread::ScopedJoinHandle<'_, _>> = None;
        let mut damage_polled = Instant::now();
        for turn in (0..TURNS_PER_SLICE).cycle() {
            let received = if scheduler.has_backlog() {
                tasks.recv_timeout(Duration::ZERO)
            } else if scheduler.is_idle() {
                tasks.recv_timeout(DAMAGE_INTERVAL)
            } else {
                tasks.recv_timeout(POLL_INTERVAL)
            };
            let now = Instant::now();
            if turn == 0 || received.is_err() {
                scheduler.apply_slice();
            }
            match received {
                Ok(Work::Run(task)) => scheduler.submit(task, now),
                Ok(Work::Finished(group, done)) => scheduler.end_job(group, done),
                Ok(Work::Panicked) => return inbox.fail(Failure::Panicked("bulk")),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if let Some(finished) = sync.take_if(|sync| sync.is_finished()) {
                let Ok(synced) = finished.join() else {
                    return inbox.fail(Failure::Panicked("flusher"));
                };
                scheduler.end_sync(&synced);
            }
            scheduler.resume(now);
            busy_nanos.fetch_add(scheduler.take_apply_time().as_nanos() as u64, Ordering::Relaxed);
            if now.duration_since(damage_polled) >= DAMAGE_INTERVAL {
                damage_polled = now;
                scheduler.poll_damage();
            }
            if scheduler.jobs().any(|job| pool.send(job).is_err())
                || scheduler.read_jobs().any(|job| readers.send(job).is_err())
            {
                return inbox.fail(Failure::Panicked("bulk"));
            }
            if scheduler.begin_sync() {
                sync = Some(scope.spawn(|| store.sync().map(drop)));
            }
            if !scheduler.results().all(|done| report(inbox, done)) {
                return;
            }
        }
    });
}

/// Reports a task's result to the node. Returns whether the node is still running.
fn report<L: OrderedStore>(inbox: &Inbox<L>, done: TaskResult) -> bool {
    if let TaskResult::Failed {
        error: error @ StorageError::Commit(_),
        ..
    } = done
    {
        // After a failed write, only reopening the store reveals its contents.
        inbox.fail(Failure::State(error));
        return false;
    }
    inbox.put(Incoming::Done(done)).is_ok()
}
