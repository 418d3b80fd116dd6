//! Background maintenance: builds views, and removes expired values, old changes and old request ids.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Operation, Order, Timestamp};

use crate::engine::views::BUILD_TURN;
use crate::engine::{Engine, recount};
use crate::error::StorageError;
use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::machine::DEDUP_WINDOW_MS;
use crate::reads::feed::Changes;
use crate::reads::values;
use crate::store::{Cursor, OrderedStore, Snapshot};

/// Interval between scans for expired values.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between the steps of a throttled conversion, and between attempts at a declared index.
const BUILD_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between purges of old request ids.
const REQUEST_PURGE_INTERVAL: Duration = Duration::from_secs(60);
/// The change log is trimmed this many times per retention period, which sets the retention's granularity.
const TRIMS_PER_RETENTION: u32 = 24;
/// Maximum number of values that one command removes.
const EXPIRY_BATCH: usize = 16_000;
/// Maximum number of such commands per scan. Remaining values stay invisible until the next scan removes them.
const MAX_EXPIRY_BATCHES: usize = 100;

/// The maintenance thread.
pub(crate) struct Housekeeper {
    wake: SyncSender<()>,
    is_stopped: Arc<AtomicBool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Housekeeper {
    pub(crate) fn start<S: OrderedStore>(
        engine: Arc<Engine<S>>,
        retention: Duration,
    ) -> std::io::Result<Self> {
        let (wake, wakeups) = sync_channel(1);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&is_stopped);
        let thread = std::thread::Builder::new()
            .name("housekeeper".to_owned())
            .spawn(move || run(&engine, retention, &wakeups, &stopped))?;
        Ok(Self {
            wake,
            is_stopped,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Wakes the thread to check for views to build.
    pub(crate) fn wake(&self) {
        // Fails only if a wakeup is already pending or the thread has stopped.
        let _ = self.wake.try_send(());
    }

    /// Tells the thread to exit after its current step.
    pub(crate) fn request_stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.wake();
    }

    /// Stops the thread and waits for its current step to finish.
    pub(crate) fn stop(&self) {
        self.request_stop();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the housekeeper panicked");
        }
    }
}

fn run<S: OrderedStore>(
    engine: &Engine<S>,
    retention: Duration,
    wakeups: &Receiver<()>,
    is_stopped: &AtomicBool,
) {
    let keep_running = || !is_stopped.load(Ordering::Acquire);
    let trim_interval = (retention / TRIMS_PER_RETENTION).max(Duration::from_millis(10));
    let interval = EXPIRY_INTERVAL.min(trim_interval);
    let (mut expired, mut trimmed, mut purged) = (Instant::now(), Instant::now(), Instant::now());
    while keep_running() {
        let can_continue = engine.views().build_views(BUILD_TURN, &keep_running);
        let is_busy = engine
            .databases()
            .iter()
            .any(|(_, state)| state.metadata.declared_builds().next().is_some());
        match wakeups.recv_timeout(if can_continue {
            Duration::ZERO
        } else if is_busy {
            interval.min(BUILD_INTERVAL)
        } else {
            interval
        }) {
            Ok(()) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let run_if_due =
            |is_due: bool, task: &dyn Fn(&DatabaseName, &StoredDatabase) -> Result<(), StorageError>| {
                for (name, state) in is_due.then(|| engine.databases()).into_iter().flatten() {
                    match task(&name, &state) {
                        // The database was deleted, or writes are being rejected. The next run retries.
                        Ok(())
                        | Err(
                            StorageError::Rejected(_) | StorageError::Closed | StorageError::DiskFull { .. },
                        ) => {}
                        Err(error) => {
                            tracing::warn!(database = %name, %error, "failed to remove expired data");
                        }
                    }
                }
                is_due
            };
        if run_if_due(expired.elapsed() >= EXPIRY_INTERVAL, &|name, state| {
            engine.views().refresh_eager_views(state);
            remove_expired(engine, name, state)?;
            recount::complete_counts(engine, state.entry, &keep_running)
        }) {
            expired = Instant::now();
        }
        if run_if_due(trimmed.elapsed() >= trim_interval, &|name, state| {
            trim(engine, name, state, retention)
        }) {
            trimmed = Instant::now();
        }
        if run_if_due(purged.elapsed() >= REQUEST_PURGE_INTERVAL, &|name, state| {
            purge_request_ids(engine, name, state)
        }) {
            purged = Instant::now();
        }
    }
}

/// Proposes the removal of expired values, old changes and old request ids.
pub(crate) fn propose_due<S: OrderedStore>(
    engine: &Engine<S>,
    name: &DatabaseName,
    state: &StoredDatabase,
    retention: Duration,
) -> Result<(), StorageError> {
    remove_expired(engine, name, state)?;
    trim(engine, name, state, retention)?;
    purge_request_ids(engine, name, state)
}

fn remove_expired<S: OrderedStore>(
    engine: &Engine<S>,
    name: &DatabaseName,
    state: &StoredDatabase,
) -> Result<(), StorageError> {
    for _ in 0..MAX_EXPIRY_BATCHES {
        let (snapshot, state) = engine.snapshot_with(state.clone())?;
        let limit = EXPIRY_BATCH / state.segments.active().len().max(1);
        let keys = values::expired(&snapshot, &state.segments, engine.log_clock.now_ms(), limit)?;
        drop(snapshot);
        let count = keys.len();
        if count > 0 {
            let database = name.clone();
            engine.propose(Operation::ExpireKeys { database, keys })?;
        }
        if count < limit {
            break;
        }
    }
    Ok(())
}

/// Trims changes that are older than `retention`, if there are any.
fn trim<S: OrderedStore>(
    engine: &Engine<S>,
    name: &DatabaseName,
    state: &StoredDatabase,
    retention: Duration,
) -> Result<(), StorageError> {
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    let before = Timestamp::at_millis(engine.log_clock.now_ms().saturating_sub(retention));
    // Start after the trimmed changes, to avoid scanning their tombstones.
    let before_first = Timestamp::from_bits(state.metadata.changes_from.bits().saturating_sub(1));
    let (snapshot, stored) = engine.snapshot_with(state.clone())?;
    let oldest = Changes::after(&snapshot, &stored.segments, before_first)?.next()?;
    drop(snapshot);
    if oldest.is_some_and(|oldest| oldest.timestamp < before) {
        // Otherwise a lazy view that was not queried within the retention period would need a rebuild.
        engine.views().update_lazy_views(name, state);
        let database = name.clone();
        engine.propose(Operation::TrimChanges { database, before })?;
    }
    Ok(())
}

/// Purges the ids of requests that are old enough to be rejected as expired, if there are any.
fn purge_request_ids<S: OrderedStore>(
    engine: &Engine<S>,
    name: &DatabaseName,
    state: &StoredDatabase,
) -> Result<(), StorageError> {
    let before = engine.log_clock.now_ms().saturating_sub(DEDUP_WINDOW_MS);
    let (snapshot, stored) = engine.snapshot_with(state.clone())?;
    for segment in stored.segments.iter() {
        let range = keys::requests_before(state.entry.id, segment, before);
        if snapshot.scan(range, Order::Ascending)?.entry().is_some() {
            let database = name.clone();
            engine.propose(Operation::ForgetRequests { database, before })?;
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use pliantdb_core::{
        Body, Change, ChangeAction, Command, Error, Expiry, FeedStart, KeyAction, KeyCondition, Number,
        Request, RequestId, Response, SlotCount, WriteAction,
    };

    use super::*;
    use crate::directory::disk_space::DiskSpace;
    use crate::engine::standalone::Standalone;
    use crate::layout::records;
    use crate::machine::StateMachine;
    use crate::resources::memory::MemoryPlan;
    use crate::store::MemoryStore;

    /// How far ahead of the wall clock the tests stamp commits: one day.
    const SKEW_MS: u64 = 24 * 60 * 60 * 1000;

    fn start(store: &Arc<MemoryStore>) -> Arc<Engine<MemoryStore>> {
        let disk = DiskSpace::new(std::env::temp_dir(), Some(0), MemoryPlan::for_limit(0));
        let (observer, on_failure) = (Box::new(|_| {}), Box::new(|_| {}));
        let standalone = Standalone::start(Arc::clone(store), disk, observer, on_failure);
        standalone.unwrap().engine
    }

    #[test]
    fn purges_old_request_ids_and_writes_nothing_when_idle() {
        let (name, store) = (DatabaseName::default_database(), Arc::new(MemoryStore::default()));
        let wall_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let mut machine = StateMachine::open(Arc::clone(&store)).unwrap();
        let mut apply = |millis, operation| {
            let command = Command::new(Timestamp::at_millis(millis), operation);
            machine.apply(&[command]).unwrap().remove(0).unwrap();
        };
        let create = Operation::CreateDatabase {
            name: name.clone(),
            slots: SlotCount::default(),
        };
        apply(wall_ms, create);
        for millis in [wall_ms + 1, wall_ms + 2, wall_ms + DEDUP_WINDOW_MS + 60_000] {
            let write = WriteAction::ChangeKey {
                namespace: "n".parse().unwrap(),
                key: format!("k{millis}").parse().unwrap(),
                action: KeyAction::Increment { by: Number::from(1) },
            };
            let id = RequestId::new(millis, millis.into());
            apply(millis, Operation::write(name.clone(), write, Some(id)));
        }
        let engine = start(&store);
        let state = engine.state(&name).unwrap();
        let remembered = || {
            let (snapshot, mut count) = (store.snapshot(), 0);
            for segment in state.segments.iter() {
                let all = keys::requests_before(state.entry.id, segment, u64::MAX);
                let mut cursor = snapshot.scan(all, Order::Ascending).unwrap();
                while cursor.entry().is_some() {
                    count += 1;
                    cursor.advance().unwrap();
                }
            }
            count
        };
        let commands = || {
            let applied = store.get(&keys::APPLIED, records::decode_applied).unwrap();
            applied.unwrap().unwrap().index
        };
        assert_eq!((remembered(), commands()), (3, 4));
        for _ in 0..2 {
            purge_request_ids(&engine, &name, &state).unwrap();
            assert_eq!(
                (remembered(), commands()),
                (1, 5),
                "the second purge proposes nothing"
            );
        }
        engine.close();
    }

    #[test]
    fn expiry_works_after_the_wall_clock_was_ahead() {
        let name = DatabaseName::default_database();
        let store = Arc::new(MemoryStore::default());
        let create = Operation::CreateDatabase {
            name: name.clone(),
            slots: SlotCount::default(),
        };
        let wall_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let ahead = Timestamp::at_millis(wall_ms + SKEW_MS);
        let mut machine = StateMachine::open(Arc::clone(&store)).unwrap();
        machine.apply(&[Command::new(ahead, create)]).unwrap()[0]
            .clone()
            .unwrap();
        let engine = start(&store);
        let execute = |request: Request| engine.execute(&name, request, None);
        let (namespace, key) = ("n".parse().unwrap(), "k".parse().unwrap());
        let set = Request::ChangeKey {
            namespace,
            key,
            action: KeyAction::Set {
                value: Body::parse(b"1".to_vec()).unwrap(),
                expiry: Expiry::After(Duration::from_millis(300)),
                condition: KeyCondition::Always,
            },
        };
        let insert = || {
            let (collection, id, body) = ("c".parse().unwrap(), None, Body::parse(b"1".to_vec()).unwrap());
            let action = ChangeAction::Insert { id, body };
            Request::Transact(vec![Change { collection, action }])
        };
        let get = || Request::GetKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
        };
        let stored_values = || {
            let state = engine.state(&name).unwrap();
            let far = values::expired(&store.snapshot(), &state.segments, u64::MAX, 10);
            far.unwrap().len()
        };
        execute(insert()).unwrap();
        let page = |from| {
            execute(Request::Changes {
                from,
                limit: 10,
                wait: Duration::ZERO,
            })
        };
        let Ok(Response::Changes(first)) = page(FeedStart::Now) else {
            panic!()
        };
        execute(set).unwrap();
        assert!(matches!(execute(get()), Ok(Response::Value(Some(_)))));
        sleep(Duration::from_millis(400));
        assert!(
            matches!(execute(get()), Ok(Response::Value(None))),
            "the value has expired"
        );
        let clean_up = |retention| {
            let state = engine.state(&name).unwrap();
            remove_expired(&engine, &name, &state).unwrap();
            trim(&engine, &name, &state, retention).unwrap();
        };
        assert_eq!(stored_values(), 1);
        clean_up(Duration::from_secs(60));
        assert_eq!(stored_values(), 0, "the value is removed");
        assert!(
            page(FeedStart::After(first.next)).is_ok(),
            "still within the retention period"
        );
        clean_up(Duration::from_millis(100));
        assert_eq!(page(FeedStart::After(first.next)), Err(Error::CursorExpired));
        engine.close();
    }
}
