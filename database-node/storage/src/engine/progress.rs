//! The state machine's applied timestamp, and change notifications.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pliantdb_core::sync::{Condvar, Mutex, MutexGuard};
use pliantdb_core::{DatabaseName, Timestamp};
use tokio::sync::Notify;

/// Tracks the timestamp up to which every commit is durably applied, and whether the state machine is closed. On a shard,
/// that is [`crate::engine::monitor::Status::resolved`].
#[derive(Debug)]
pub(crate) struct Progress {
    state: Mutex<State>,
    is_closed: AtomicBool,
}

#[derive(Debug)]
struct State {
    applied: Timestamp,
    /// A notifier and a watcher count for each watched database.
    notifiers: HashMap<DatabaseName, (Arc<Notifier>, usize)>,
}

/// Wakes all watchers of one database.
#[derive(Debug, Default)]
struct Notifier {
    version: Mutex<u64>,
    condvar: Condvar,
    notify: Notify,
}

impl Notifier {
    fn version(&self) -> MutexGuard<'_, u64> {
        self.version.lock()
    }

    fn notify_all(&self) {
        *self.version() += 1;
        self.condvar.notify_all();
        self.notify.notify_waiters();
    }
}

impl Progress {
    pub(crate) fn new(applied: Timestamp) -> Self {
        Self {
            state: Mutex::new(State {
                applied,
                notifiers: HashMap::new(),
            }),
            is_closed: AtomicBool::new(false),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn applied(&self) -> Timestamp {
        self.state().applied
    }

    /// Records that everything up to `applied` is applied, and wakes the watchers of the `changed` databases.
    pub(crate) fn advance<'n>(&self, applied: Timestamp, changed: impl Iterator<Item = &'n DatabaseName>) {
        let mut state = self.state();
        state.applied = applied;
        if state.notifiers.is_empty() {
            return;
        }
        let changed: BTreeSet<_> = changed.collect();
        changed
            .into_iter()
            .filter_map(|name| state.notifiers.get(name))
            .for_each(|(notifier, _)| notifier.notify_all());
    }

    /// Signals that no more commands will be applied.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.state()
            .notifiers
            .values()
            .for_each(|(notifier, _)| notifier.notify_all());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Starts watching a database for changes.
    pub(crate) fn watch(self: &Arc<Self>, name: &DatabaseName) -> Watch {
        let mut state = self.state();
        let (notifier, watches) = state.notifiers.entry(name.clone()).or_default();
        *watches += 1;
        let notifier = Arc::clone(notifier);
        let seen_version = *notifier.version();
        drop(state);
        Watch {
            progress: Arc::clone(self),
            name: name.clone(),
            notifier,
            seen_version,
        }
    }
}

/// Waits for changes to one database. A caller that creates the watch before reading misses no change.
pub(crate) struct Watch {
    progress: Arc<Progress>,
    name: DatabaseName,
    notifier: Arc<Notifier>,
    seen_version: u64,
}

impl Watch {
    /// Waits until the database has changed since the watch was created or last returned. Returns `false` on timeout or
    /// close.
    pub(crate) fn wait(&mut self, timeout: Duration) -> bool {
        let start = Instant::now();
        let mut version = self.notifier.version();
        while *version == self.seen_version && !self.progress.is_closed() {
            let Some(remaining) = timeout
                .checked_sub(start.elapsed())
                .filter(|remaining| !remaining.is_zero())
            else {
                return false;
            };
            version = self.notifier.condvar.wait(version, Some(remaining));
        }
        let has_changed = *version != self.seen_version;
        self.seen_version = *version;
        has_changed && !self.progress.is_closed()
    }

    /// [`Watch::wait`], without blocking the thread.
    pub(crate) async fn wait_async(&mut self, timeout: Duration) -> bool {
        let changed = async {
            loop {
                // Register before checking, so that no notification is missed.
                let notified = self.notifier.notify.notified();
                let version = *self.notifier.version();
                if version != self.seen_version || self.progress.is_closed() {
                    return version;
                }
                notified.await;
            }
        };
        let Ok(version) = tokio::time::timeout(timeout, changed).await else {
            return false;
        };
        let has_changed = version != self.seen_version;
        self.seen_version = version;
        has_changed && !self.progress.is_closed()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut state = self.progress.state();
        if let Entry::Occupied(mut notifier) = state.notifiers.entry(self.name.clone()) {
            notifier.get_mut().1 -= 1;
            if notifier.get().1 == 0 {
                notifier.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_only_watchers_of_changed_databases() {
        let progress = Arc::new(Progress::new(Timestamp::ZERO));
        let (a, b): (DatabaseName, DatabaseName) = ("a".parse().unwrap(), "b".parse().unwrap());
        let mut watch_a = progress.watch(&a);
        let mut watch_b = progress.watch(&b);
        let at = Timestamp::from_bits;
        progress.advance(at(1), [&a, &a].into_iter());
        assert!(watch_a.wait(Duration::ZERO));
        assert!(!watch_a.wait(Duration::ZERO), "a change is reported once");
        assert!(!watch_b.wait(Duration::ZERO));
        progress.advance(at(2), [&b].into_iter());
        assert!(!watch_a.wait(Duration::from_millis(1)) && watch_b.wait(Duration::ZERO));
        assert_eq!(progress.applied(), at(2));

        let waiting = std::thread::spawn(move || watch_a.wait(Duration::from_secs(60)));
        progress.advance(at(3), [&b].into_iter());
        std::thread::sleep(Duration::from_millis(20));
        assert!(!waiting.is_finished());
        progress.advance(at(4), [&a].into_iter());
        assert!(waiting.join().unwrap());

        let mut another = progress.watch(&b);
        drop(watch_b);
        progress.close();
        assert!(!another.wait(Duration::from_secs(60)), "closed");
        drop(another);
        assert!(progress.state().notifiers.is_empty());
    }
}
