//! The applier thread. It never syncs: syncs run on a second thread, one at a time, while other groups' tasks continue.

mod scheduler;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_cluster::Applier;
use pliantdb_cluster::applier::{Task, TaskResult};
use pliantdb_storage::StorageError;
use pliantdb_storage::store::OrderedStore;

use crate::failure::Failure;
use crate::inbox::{Inbox, Incoming};
use scheduler::Scheduler;

/// How often an otherwise idle applier checks on a running sync or a postponed snapshot write.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Runs tasks until the node's thread has ended. Unfinished tasks are dropped; the log recovers their effects.
pub(crate) fn run<L: OrderedStore, S: OrderedStore>(
    applier: Applier<S>,
    tasks: &Receiver<Task>,
    inbox: &Inbox<L>,
) {
    let store = Arc::clone(applier.store());
    let mut scheduler = Scheduler::new(applier);
    thread::scope(|scope| {
        let mut sync: Option<thread::ScopedJoinHandle<'_, _>> = None;
        loop {
            let received = if scheduler.is_idle() {
                tasks.recv().map_err(RecvTimeoutError::from)
            } else {
                tasks.recv_timeout(POLL_INTERVAL)
            };
            let now = Instant::now();
            match received {
                Ok(task) => scheduler.submit(task, now),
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
