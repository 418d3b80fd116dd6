use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::channel;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    APPLY_VERSION, Body, Command, DocumentAction, DocumentChange, Operation, Precondition, SlotCount,
    Timestamp,
};
use pliantdb_storage::internal::group::{Chunk, GroupState, LogEntry, Position, Shard};
use pliantdb_storage::internal::shard::{Entry, RepackOperation, ShardCommand, ShardOperation};
use pliantdb_storage::internal::store::{
    Batch, BatchNumber, Durability, Fault, Holds, MemorySnapshot, MemoryStore, StoreError,
};
use pliantdb_storage::internal::{DatabaseEntry, DatabaseId};

use super::scheduler::{MAX_BACKOFF, MAX_FLUSH_DELAY};
use super::*;
use crate::failure::Stopped;

const MOVING: GroupId = GroupId::new(1);
const NEIGHBOUR: GroupId = GroupId::new(2);
/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A store in which each sync blocks until the test releases it. Dropping the sender makes syncs panic.
struct GatedStore {
    inner: MemoryStore,
    releases: Mutex<Receiver<()>>,
    syncs: AtomicUsize,
    is_near_write_stall: AtomicBool,
    is_flush_premature: AtomicBool,
    is_cold: AtomicBool,
}

impl GatedStore {
    fn new() -> (Arc<Self>, Sender<()>) {
        let (release, releases) = channel();
        let store = Self {
            inner: MemoryStore::default(),
            releases: Mutex::new(releases),
            syncs: AtomicUsize::new(0),
            is_near_write_stall: AtomicBool::new(false),
            is_flush_premature: AtomicBool::new(false),
            is_cold: AtomicBool::new(false),
        };
        (Arc::new(store), release)
    }
}

impl OrderedStore for GatedStore {
    type Snapshot<'a> = MemorySnapshot;
    type Kept = MemorySnapshot;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        if self.is_cold.load(Ordering::SeqCst) {
            thread::sleep(read_ahead::SLOW_READ);
        }
        self.inner.get(key, read)
    }

    fn get_cached<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<Option<T>>, StoreError> {
        (!self.is_cold.load(Ordering::SeqCst))
            .then(|| self.get(key, read))
            .transpose()
    }

    fn snapshot(&self) -> MemorySnapshot {
        self.inner.snapshot()
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
        holder.held().snapshot()
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        let number = self.inner.write(batch, Durability::Buffered)?;
        if durability == Durability::Synced {
            self.sync()?;
        }
        Ok(number)
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        let releases = self.releases.lock();
        releases.recv().unwrap();
        self.inner.sync()
    }

    fn is_near_write_stall(&self) -> bool {
        self.is_near_write_stall.load(Ordering::SeqCst)
    }

    fn is_flush_premature(&self) -> bool {
        self.is_flush_premature.load(Ordering::SeqCst)
    }

    fn written(&self) -> BatchNumber {
        self.inner.written()
    }

    fn durable(&self) -> BatchNumber {
        self.inner.durable()
    }
}

fn shard(group: GroupId) -> Shard {
    Shard {
        database: format!("db-{group}").parse().unwrap(),
        entry: DatabaseEntry {
            id: DatabaseId::new(group.get().try_into().unwrap()).unwrap(),
            slots: SlotCount::default(),
        },
        first_slot: 0,
        end_slot: SlotCount::default().get(),
    }
}

fn create(group: GroupId) -> Task {
    Task::Create {
        group,
        shard: shard(group),
        position: Position::default(),
        is_packed: true,
    }
}

fn apply(group: GroupId, index: u64) -> Task {
    let entries = vec![
        LogEntry {
            index,
            term: 1,
            command: None,
            config: None,
        }
        .into(),
    ];
    Task::Apply { group, entries }
}

/// The tasks that stage and install a snapshot of `MOVING` at index 100.
fn installation() -> [Task; 4] {
    let group = MOVING;
    let position = Position {
        index: 100,
        ..Position::default()
    };
    let source = GroupState::create(&Arc::new(MemoryStore::default()), group, shard(group), position);
    let chunk: Chunk = source.unwrap().snapshot().chunk(&[], 1024).unwrap();
    [
        Task::Stage {
            group,
            snapshot: 1,
            number: 0,
            chunk,
        },
        Task::Install { group },
        Task::InstallChunk { group },
        Task::CompleteInstall { group },
    ]
}

fn describe(done: &TaskResult) -> String {
    match done {
        TaskResult::Applied { group, position, .. } => format!("applied {group} at {}", position.index),
        TaskResult::Staged { group, .. } => format!("staged {group}"),
        TaskResult::Installing { group, .. } => format!("installing {group}"),
        TaskResult::Installed { group, position, .. } => format!("installed {group} at {}", position.index),
        TaskResult::Destroyed { group } => format!("destroyed {group}"),
        TaskResult::Flushed { durable } => format!("flushed {:?}", durable.values()),
        other => format!("{other:?}"),
    }
}

/// An applier thread with the groups `MOVING` and `NEIGHBOUR`.
struct Running {
    store: Arc<GatedStore>,
    release: Sender<()>,
    tasks: Arc<Sender<Work>>,
    inbox: Arc<Inbox<MemoryStore>>,
    thread: thread::JoinHandle<()>,
}

impl Running {
    fn start() -> Self {
        let (store, release) = GatedStore::new();
        let (applier, _) = Applier::open(Arc::clone(&store), APPLY_VERSION, ()).unwrap();
        let (tasks, received) = channel();
        let tasks = Arc::new(tasks);
        let sender = Arc::downgrade(&tasks);
        let inbox = Arc::new(Inbox::new(2, 100));
        let results = Arc::clone(&inbox);
        let running = Self {
            store,
            release,
            tasks,
            inbox,
            thread: thread::spawn(move || run(applier, &received, &sender, &results, &AtomicU64::new(0))),
        };
        running.submit([create(MOVING), create(NEIGHBOUR)]);
        running
    }

    fn submit(&self, tasks: impl IntoIterator<Item = Task>) {
        tasks
            .into_iter()
            .for_each(|task| self.tasks.send(Work::Run(task)).unwrap());
    }

    /// Waits for exactly these results.
    #[track_caller]
    fn expect(&self, expected: &[&str]) {
        let (mut results, began) = (Vec::new(), Instant::now());
        while results.len() < expected.len() && began.elapsed() < TIMEOUT {
            let mut taken = Vec::new();
            self.inbox
                .take(&mut taken, POLL_INTERVAL, crate::inbox::WakeOn::Anything)
                .unwrap();
            results.extend(taken.iter().map(|incoming| match incoming {
                Incoming::Done(done) => describe(done),
                _ => panic!("the applier sends only results"),
            }));
        }
        assert_eq!(results, expected);
    }

    fn position_after_crash(self, group: GroupId) -> Option<u64> {
        drop(self.tasks);
        self.thread.join().unwrap();
        self.store.inner.crash();
        let (_, found) = Applier::open(self.store, APPLY_VERSION, ()).unwrap();
        found.positions.get(&group).map(|position| position.index)
    }
}

#[test]
fn other_groups_are_applied_while_an_installation_syncs() {
    let applier = Running::start();
    applier.submit(installation());
    applier.expect(&["staged 1", "installing 1", "installing 1"]);
    applier.submit([apply(MOVING, 101), apply(NEIGHBOUR, 1)]);
    applier.expect(&["applied 2 at 1"]);

    applier.release.send(()).unwrap();
    applier.expect(&["installed 1 at 100", "applied 1 at 101"]);
    assert_eq!(applier.store.syncs.load(Ordering::SeqCst), 1);
    assert_eq!(applier.position_after_crash(MOVING), Some(100));
}

#[test]
fn a_running_flush_delays_no_task_and_does_not_cover_later_ones() {
    let applier = Running::start();
    let third = GroupId::new(3);
    applier.submit([apply(MOVING, 1), Task::Flush, Task::Destroy { group: MOVING }]);
    applier.submit([create(third), apply(third, 1), apply(NEIGHBOUR, 1)]);
    applier.expect(&["applied 1 at 1", "applied 3 at 1", "applied 2 at 1"]);

    applier.release.send(()).unwrap();
    applier.expect(&["flushed [1, 0]"]);
    applier.submit([apply(NEIGHBOUR, 2)]);
    applier.expect(&["applied 2 at 2"]);

    applier.release.send(()).unwrap();
    applier.expect(&["destroyed 1"]);
    assert_eq!(applier.position_after_crash(MOVING), None);
}

#[test]
fn a_failed_sync_stops_the_node() {
    let applier = Running::start();
    applier.submit([Task::Destroy { group: MOVING }, apply(NEIGHBOUR, 1)]);
    applier.expect(&["applied 2 at 1"]);
    applier.store.inner.set_fault(Fault::NoSpace);
    applier.release.send(()).unwrap();
    applier.thread.join().unwrap();
    let ended = applier.inbox.stop_reason();
    assert!(
        matches!(ended, Some(Stopped::Failed(Failure::State(_)))),
        "{ended:?}"
    );
}

#[test]
fn a_panicking_sync_stops_the_node() {
    let applier = Running::start();
    applier.submit([Task::Flush]);
    drop(applier.release);
    applier.thread.join().unwrap();
    let failure = Failure::Panicked("flusher");
    assert_eq!(applier.inbox.stop_reason(), Some(Stopped::Failed(failure)));
}

fn scheduler(now: Instant) -> (Scheduler<GatedStore>, Arc<GatedStore>) {
    let (store, _) = GatedStore::new();
    let (applier, _) = Applier::open(Arc::clone(&store), APPLY_VERSION, ()).unwrap();
    let mut scheduler = Scheduler::new(applier);
    scheduler.submit(create(MOVING), now);
    scheduler.submit(create(NEIGHBOUR), now);
    (scheduler, store)
}

fn results(scheduler: &mut Scheduler<GatedStore>) -> Vec<String> {
    for job in scheduler.jobs().collect::<Vec<_>>() {
        scheduler.end_job(job.blocks, (job.run)());
    }
    scheduler.results().map(|done| describe(&done)).collect()
}

#[test]
fn waiting_tasks_share_one_sync_and_finish_in_start_order() {
    let now = Instant::now();
    let (mut scheduler, _) = scheduler(now);
    scheduler.submit(Task::Flush, now);
    scheduler.submit(Task::Destroy { group: NEIGHBOUR }, now);
    scheduler.submit(Task::Destroy { group: MOVING }, now);
    assert!(scheduler.begin_sync() && !scheduler.begin_sync());
    scheduler.end_sync(&Ok(()));
    assert_eq!(
        results(&mut scheduler),
        ["flushed [0, 0]", "destroyed 2", "destroyed 1"]
    );
    assert!(scheduler.is_idle());
}

#[test]
fn snapshot_writes_back_off_near_a_write_stall_for_a_bounded_time() {
    let now = Instant::now();
    let (mut scheduler, store) = scheduler(now);
    let [stage, install, install_chunk, _] = installation();
    store.is_near_write_stall.store(true, Ordering::SeqCst);
    for task in [stage, install, apply(NEIGHBOUR, 1)] {
        scheduler.submit(task, now);
    }
    scheduler.resume(now + MAX_BACKOFF / 2);
    assert_eq!(results(&mut scheduler), ["applied 2 at 1"]);

    let later = now + MAX_BACKOFF;
    scheduler.resume(later);
    assert_eq!(results(&mut scheduler), ["staged 1"], "the job blocks its group");
    scheduler.resume(later);
    assert_eq!(results(&mut scheduler), ["installing 1"]);

    scheduler.submit(install_chunk, later);
    scheduler.resume(later);
    assert!(results(&mut scheduler).is_empty());
    store.is_near_write_stall.store(false, Ordering::SeqCst);
    scheduler.resume(later);
    assert_eq!(results(&mut scheduler), ["installing 1"]);
    assert!(scheduler.is_idle());
}

#[test]
fn flush_waits_for_a_full_memtable_or_its_deadline() {
    for is_filled in [true, false] {
        let now = Instant::now();
        let (mut scheduler, store) = scheduler(now);
        store.is_flush_premature.store(true, Ordering::SeqCst);
        scheduler.submit(Task::Flush, now);
        scheduler.submit(apply(MOVING, 1), now);
        scheduler.resume(now + MAX_FLUSH_DELAY / 2);
        assert!(!scheduler.begin_sync() && !scheduler.is_idle());

        store.is_flush_premature.store(!is_filled, Ordering::SeqCst);
        scheduler.resume(if is_filled { now } else { now + MAX_FLUSH_DELAY });
        assert!(scheduler.begin_sync());
        scheduler.end_sync(&Ok(()));
        assert_eq!(results(&mut scheduler), ["applied 1 at 1", "flushed [1, 0]"]);
        assert!(scheduler.is_idle());
    }
}

#[test]
fn other_groups_are_applied_between_the_slices_of_a_backlog() {
    let now = Instant::now();
    let (mut scheduler, _store) = scheduler(now);
    let entries = (1..=130)
        .map(|index| {
            LogEntry {
                index,
                term: 1,
                command: None,
                config: None,
            }
            .into()
        })
        .collect();
    scheduler.submit(
        Task::Apply {
            group: MOVING,
            entries,
        },
        now,
    );
    scheduler.submit(apply(MOVING, 131), now);
    scheduler.apply_slice();
    scheduler.submit(apply(NEIGHBOUR, 1), now);
    while scheduler.has_backlog() {
        scheduler.apply_slice();
        scheduler.resume(now);
    }
    let results: Vec<_> = scheduler.results().map(|done| describe(&done)).collect();
    let expected = [(1, 32), (2, 1), (1, 64), (1, 96), (1, 128), (1, 130), (1, 131)];
    assert_eq!(
        results,
        expected.map(|(group, index)| format!("applied {group} at {index}"))
    );
}

#[test]
fn other_groups_are_applied_between_the_steps_of_a_repack() {
    let now = Instant::now();
    let (mut scheduler, _store) = scheduler(now);
    let step = |index| Entry {
        log: LogEntry {
            index,
            term: 1,
            command: None,
            config: None,
        },
        shard_command: Some(Box::new(ShardCommand {
            version: pliantdb_core::SEGMENTS_VERSION,
            timestamp: pliantdb_core::Timestamp::at_millis(index),
            operation: ShardOperation::Repack(RepackOperation::Step { bytes: 1 }),
        })),
    };
    scheduler.submit(
        Task::Apply {
            group: MOVING,
            entries: vec![step(1), step(2)],
        },
        now,
    );
    scheduler.apply_slice();
    scheduler.submit(apply(NEIGHBOUR, 1), now);
    scheduler.apply_slice();
    let results: Vec<_> = scheduler.results().map(|done| describe(&done)).collect();
    assert_eq!(results, ["applied 1 at 1", "applied 2 at 1", "applied 1 at 2"]);
}

fn puts(group: GroupId, index: u64) -> Task {
    let changes = ["a", "b", "c"].map(|id| DocumentChange {
        collection: "notes".parse().unwrap(),
        id: id.parse().unwrap(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::of(&1).unwrap(),
            emitted: Vec::new(),
        },
    });
    let operation = Operation::Transact {
        database: shard(group).database,
        changes: changes.into(),
    };
    let command = Some(Command::new(Timestamp::from_bits(index), operation));
    let entries = vec![
        LogEntry {
            index,
            term: 1,
            command,
            config: None,
        }
        .into(),
    ];
    Task::Apply { group, entries }
}

#[test]
fn uncached_records_are_loaded_in_parallel_while_other_groups_apply() {
    let (store, _release) = GatedStore::new();
    let (applier, _) = Applier::open(Arc::clone(&store), APPLY_VERSION, ()).unwrap();
    let (mut scheduler, now) = (Scheduler::new(applier), Instant::now());
    let mut run = |tasks: Vec<Task>| {
        tasks.into_iter().for_each(|task| scheduler.submit(task, now));
        scheduler.resume(now);
        let results: Vec<_> = scheduler.results().map(|done| describe(&done)).collect();
        (results, scheduler.read_jobs().collect::<Vec<_>>())
    };
    let (results, jobs) = run(vec![create(MOVING), create(NEIGHBOUR), puts(MOVING, 1)]);
    assert_eq!((results, jobs.len()), (vec!["applied 1 at 1".to_owned()], 0));

    store.is_cold.store(true, Ordering::SeqCst);
    let (results, jobs) = run(vec![puts(MOVING, 2), puts(MOVING, 3)]);
    assert_eq!(
        (results.len(), jobs.len()),
        (2, 0),
        "the first slow reads are samples"
    );
    let (results, mut jobs) = run(vec![puts(MOVING, 4), apply(MOVING, 5), apply(NEIGHBOUR, 1)]);
    assert_eq!((results, jobs.len()), (vec!["applied 2 at 1".to_owned()], 3));
    while let Some(job) = jobs.pop() {
        assert!(run(Vec::new()).0.is_empty());
        (job.run)();
    }
    assert_eq!(run(Vec::new()).0, ["applied 1 at 4", "applied 1 at 5"]);
}
