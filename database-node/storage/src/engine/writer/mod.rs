//! The writer thread, which performs group commit.

pub(crate) mod ingestion;
mod repack;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use pliantdb_core::sync::{Mutex, RwLock};
use pliantdb_core::{ChangeOutcome, Clock, Command, DatabaseName, KeyStatus, Operation, Outcome, Subslot};

use crate::directory::disk_space::DiskSpace;
use crate::engine::progress::Progress;
use crate::engine::proposer::{Done, LocalWriter, Proposer};
use crate::error::StorageError;
use crate::machine::log_clock::LogClock;
use crate::machine::repack::RepackProgress;
use crate::machine::{CommandResult, StateMachine};
use crate::store::{Batch, OrderedStore, StoreError};
use ingestion::TableSource;

/// How many writes can be queued for the writer. Further writes are rejected or block the caller.
pub const QUEUE_CAPACITY: usize = 4096;

/// Maximum number of commands in one batch.
const BATCH_COMMANDS: usize = 1024;
/// A batch takes no more commands once it reaches this size.
const BATCH_BYTES: usize = 8 << 20;
/// An upper bound on the bytes that a command adds to its payload in the WAL and in a table.
const COMMAND_OVERHEAD: usize = 128;
/// Interval between checks of whether writes can resume.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Statistics of one group commit.
#[derive(Debug, Clone, Copy)]
pub struct Commit {
    /// The commands in the batch, rejected ones included.
    pub commands: usize,
    /// The documents and keys written or deleted.
    pub changes: usize,
    /// How long applying and syncing took.
    pub duration: Duration,
}

/// Called for every commit, on the writer thread.
pub(crate) type Observer = Box<dyn Fn(Commit) + Send>;

/// Called once, on the writer thread, when the storage fails permanently.
pub(crate) type OnFailure = Box<dyn FnOnce(StorageError) + Send>;

enum Request {
    /// An operation to timestamp and apply.
    Operation { operation: Operation, done: Done },
    /// Node-local, rebuildable data, written as is.
    Local {
        batch: Batch,
        generation: u64,
        done: SyncSender<Result<(), StorageError>>,
    },
    /// The tables of a view build.
    Ingest {
        source: TableSource,
        done: SyncSender<Result<(), StorageError>>,
    },
    /// The next operation of a database's repack.
    Repack {
        database: DatabaseName,
        done: SyncSender<Result<Option<RepackProgress>, StorageError>>,
    },
}

/// The handle for submitting operations to the writer thread.
pub(crate) struct Writer {
    /// `None` once closed.
    queue: RwLock<Option<SyncSender<Request>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    pub(crate) disk: Arc<DiskSpace>,
    health: Arc<Mutex<Option<StorageError>>>,
}

impl Writer {
    pub(crate) fn start<S: OrderedStore>(
        machine: StateMachine<S>,
        disk: Arc<DiskSpace>,
        progress: Arc<Progress>,
        log_clock: Arc<LogClock>,
        observer: Observer,
        on_failure: OnFailure,
    ) -> std::io::Result<Self> {
        let (queue, requests) = sync_channel(QUEUE_CAPACITY);
        let health = Arc::new(Mutex::new(None));
        let clock = Clock::after(machine.applied().timestamp);
        let committer = Committer {
            machine,
            disk: Arc::clone(&disk),
            progress,
            clock,
            log_clock,
            health: Arc::clone(&health),
            observer,
            space_error: None,
            rejected_since_reclaim: false,
            written_since_reclaim: true,
            last_reclaim: None,
            on_failure: Some(on_failure),
            failed: None,
        };
        let thread = std::thread::Builder::new()
            .name("writer".to_owned())
            .spawn(move || committer.run(&requests))?;
        Ok(Self {
            queue: RwLock::new(Some(queue)),
            thread: Mutex::new(Some(thread)),
            disk,
            health,
        })
    }

    /// Queues a request, blocking while the queue is full.
    fn send(&self, request: Request) -> Result<(), StorageError> {
        // Do not hold the lock while blocked, or `close` would wait for it.
        let queue = self.queue.read().clone();
        let queue = queue.ok_or(StorageError::Closed)?;
        queue.send(request).map_err(|_| StorageError::Closed)
    }

    /// See [`repack::advance`].
    pub(crate) fn advance_repack(
        &self,
        database: &DatabaseName,
    ) -> Result<Option<RepackProgress>, StorageError> {
        let (database, (done, outcome)) = (database.clone(), sync_channel(1));
        self.send(Request::Repack { database, done })?;
        outcome.recv().map_err(|_| StorageError::Closed)?
    }

    /// See [`ingestion::ingest`].
    pub(crate) fn ingest(&self, source: TableSource) -> Result<(), StorageError> {
        let (done, outcome) = sync_channel(1);
        self.send(Request::Ingest { source, done })?;
        outcome.recv().map_err(|_| StorageError::Closed)?
    }

    /// Whether the caller is running on the writer thread, as callbacks do.
    pub(crate) fn is_writer_thread(&self) -> bool {
        let thread = self.thread.lock();
        thread
            .as_ref()
            .is_some_and(|thread| thread.thread().id() == std::thread::current().id())
    }

    /// The reason why writes currently fail, if they do.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.health.lock().clone()
    }

    /// Stops accepting operations, commits the queued ones, and joins the thread.
    pub(crate) fn close(&self) {
        *self.queue.write() = None;
        let thread = self.thread.lock().take();
        // If the last handle is dropped in a callback, this is the writer thread, which cannot join itself.
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!("the writer thread panicked");
        }
    }
}

impl Proposer for Writer {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        let queue = self.queue.read();
        let queue = queue.as_ref().ok_or(StorageError::Closed)?;
        match queue.try_send(Request::Operation { operation, done }) {
            Ok(()) => Ok(Ok(())),
            Err(TrySendError::Full(Request::Operation { operation, done })) => Ok(Err((operation, done))),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => Err(StorageError::Closed),
        }
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        self.send(Request::Operation { operation, done })
    }

    fn shard_starts(&self) -> Option<Vec<Subslot>> {
        Some(vec![Subslot::ZERO])
    }
}

impl LocalWriter for Writer {
    fn standalone(&self) -> Option<&Writer> {
        Some(self)
    }

    fn write_local(&self, batch: Batch, generation: u64) -> Result<(), StorageError> {
        let (done, outcome) = sync_channel(1);
        self.send(Request::Local {
            batch,
            generation,
            done,
        })?;
        outcome.recv().map_err(|_| StorageError::Closed)?
    }
}

/// The state of the writer thread.
struct Committer<S> {
    machine: StateMachine<S>,
    disk: Arc<DiskSpace>,
    progress: Arc<Progress>,
    clock: Clock,
    log_clock: Arc<LogClock>,
    health: Arc<Mutex<Option<StorageError>>>,
    observer: Observer,
    /// The result of the free space check for the last group, if it failed.
    space_error: Option<StorageError>,
    /// Whether a write was rejected for lack of space since the last reclaim. A large write can fail while small ones
    /// succeed.
    rejected_since_reclaim: bool,
    /// Whether anything was written since the last reclaim.
    written_since_reclaim: bool,
    last_reclaim: Option<Instant>,
    on_failure: Option<OnFailure>,
    /// Set by a failed commit whose effect only reopening the store can determine.
    failed: Option<StorageError>,
}

impl<S: OrderedStore> Committer<S> {
    fn run(mut self, requests: &Receiver<Request>) {
        loop {
            let first = if self.is_healthy() || self.failed.is_some() {
                requests.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                requests.recv_timeout(PROBE_INTERVAL)
            };
            match first {
                Ok(first) => self.commit(gather(first, requests)),
                Err(RecvTimeoutError::Timeout) => self.probe(),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Commits a group of requests with one fsync, then completes each.
    fn commit(&mut self, requests: Vec<Request>) {
        if let Some(failed) = &self.failed {
            for request in requests {
                match request {
                    Request::Operation { done, .. } => complete(done, Err(failed.clone())),
                    Request::Local { done, .. } | Request::Ingest { done, .. } => {
                        drop(done.send(Err(failed.clone())));
                    }
                    Request::Repack { done, .. } => drop(done.send(Err(failed.clone()))),
                }
            }
            return;
        }
        let mut budget = self.disk.budget(self.machine.store().unflushed());
        self.space_error = match &mut budget {
            Ok(budget) => budget.charge(0, false).err(),
            Err(error) => Some(error.clone()),
        };
        let (mut commands, mut callbacks) = (
            Vec::with_capacity(requests.len()),
            Vec::with_capacity(requests.len()),
        );
        let (mut locals, mut repacks, mut ingestions) = (Vec::new(), Vec::new(), Vec::new());
        let now_ms = self.log_clock.now_ms();
        for request in requests {
            let (operation, done) = match request {
                Request::Operation { operation, done } => (operation, done),
                Request::Ingest { source, done } => {
                    ingestions.push((source, done));
                    continue;
                }
                Request::Repack { database, done } => {
                    repacks.push((database, done));
                    continue;
                }
                Request::Local {
                    batch,
                    generation,
                    done,
                } => {
                    // Reads depend on local data and must work on a nearly full disk, so it may use part of the
                    // reserve.
                    let charged = match &mut budget {
                        Ok(budget) => budget.charge(batch.size(), true),
                        Err(error) => Err(error.clone()),
                    };
                    match charged {
                        Ok(()) => locals.push((batch, generation, done)),
                        // Fails only if the caller is gone.
                        Err(full) => drop(done.send(Err(full))),
                    }
                    continue;
                }
            };
            let is_delete = operation.frees();
            let charged = match &mut budget {
                Ok(budget) => budget.charge(operation.size() + COMMAND_OVERHEAD, is_delete),
                Err(error) => Err(error.clone()),
            };
            if let Err(full) = charged {
                self.rejected_since_reclaim = true;
                complete(done, Err(full));
                continue;
            }
            commands.push(Command::new(self.clock.next(now_ms), operation));
            callbacks.push(done);
        }
        for (source, done) in ingestions {
            drop(done.send(self.write(|machine| ingestion::ingest(machine, source))));
        }
        for (batch, generation, done) in locals {
            // Fails only if the caller is gone.
            let _ = done.send(self.write(|machine| machine.write_local(&batch, generation)));
        }
        if !commands.is_empty() {
            self.apply(&commands, callbacks);
        } else if self.failed.is_none() {
            self.set_health(self.space_error.clone());
        }
        for (database, done) in repacks {
            let disk = Arc::clone(&self.disk);
            drop(done.send(self.write(|machine| repack::advance(machine, &disk, &database))));
        }
        self.reclaim_space();
    }

    /// Makes a write that is not a command.
    fn write<T>(
        &mut self,
        write: impl FnOnce(&mut StateMachine<S>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(failed) = self.failed.clone() {
            return Err(failed);
        }
        let written = write(&mut self.machine);
        if let Err(error @ StorageError::Commit(_)) = &written {
            self.fail(error.clone());
        }
        written
    }

    /// While writes are being rejected, asks the store to reclaim space: at most once per interval, and only after
    /// changes.
    fn reclaim_space(&mut self) {
        let is_due = (self.space_error.is_some() || self.rejected_since_reclaim)
            && self.written_since_reclaim
            && self.last_reclaim.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if is_due {
            (
                self.written_since_reclaim,
                self.rejected_since_reclaim,
                self.last_reclaim,
            ) = (false, false, Some(Instant::now()));
            if let Err(error) = self.machine.store().make_room() {
                tracing::debug!(%error, "failed to reclaim disk space");
            }
        }
    }

    /// Applies commands as one batch and completes each.
    fn apply(&mut self, commands: &[Command], callbacks: Vec<Done>) {
        // An earlier write in the same group may have failed permanently.
        if let Some(failed) = self.failed.clone() {
            for done in callbacks {
                complete(done, Err(failed.clone()));
            }
            return;
        }
        let start = Instant::now();
        match self.machine.apply(commands) {
            Ok(results) => {
                self.written_since_reclaim = true;
                // Deletes can succeed while other writes are still rejected.
                self.set_health(self.space_error.clone());
                let changed = commands.iter().zip(&results).filter(|(_, result)| result.is_ok());
                let changed = changed.filter_map(|(command, _)| command.operation.database());
                self.progress.advance(self.machine.synced(), changed);
                let changes = results.iter().map(count_changes).sum();
                let commit = Commit {
                    commands: commands.len(),
                    changes,
                    duration: start.elapsed(),
                };
                run_callback(|| (self.observer)(commit));
                for (done, result) in callbacks.into_iter().zip(results) {
                    complete(done, result.map_err(StorageError::from));
                }
            }
            // Retry one by one, so that one unreadable document does not fail unrelated writes in the batch.
            Err(StorageError::Store(_)) if commands.len() > 1 => {
                for (command, done) in commands.iter().zip(callbacks) {
                    self.apply(std::slice::from_ref(command), vec![done]);
                }
            }
            Err(error) => {
                match &error {
                    // Nothing was written, and only that document may be affected.
                    StorageError::Store(_) => self.probe(),
                    _ => self.fail(error.clone()),
                }
                for done in callbacks {
                    complete(done, Err(error.clone()));
                }
            }
        }
    }

    /// Checks whether writes can resume, without waiting for a client write. A node that was taken out of service for
    /// lack of space receives no writes, and would otherwise never recover.
    fn probe(&mut self) {
        self.reclaim_space();
        let budget = self.disk.check(self.machine.store().unflushed());
        self.space_error = budget.clone().err();
        match budget.and_then(|()| self.machine.probe()) {
            Ok(()) => self.set_health(None),
            Err(error) => self.fail(error),
        }
    }

    /// Records a write failure.
    ///
    /// A full disk is transient: RocksDB resumes once there is space, and discards the failed write together with its
    /// WAL file. Any other write or fsync failure is permanent. The kernel may have dropped the dirty pages, so a later
    /// success would prove nothing (PostgreSQL's "fsyncgate" of 2018). The WAL may also hold a batch that this process
    /// reported as failed. Only replaying the WAL determines what is stored.
    fn fail(&mut self, error: StorageError) {
        match error {
            StorageError::Commit(reason) if !matches!(reason, StoreError::NoSpace(_)) => {
                let failed = StorageError::Failed(reason);
                self.failed = Some(failed.clone());
                self.set_health(Some(failed.clone()));
                if let Some(on_failure) = self.on_failure.take() {
                    on_failure(failed);
                }
            }
            error => self.set_health(Some(error)),
        }
    }

    fn is_healthy(&self) -> bool {
        self.health.lock().is_none()
    }

    fn set_health(&self, failure: Option<StorageError>) {
        let mut health = self.health.lock();
        match (&*health, &failure) {
            (None, Some(error)) => tracing::error!(%error, "rejecting writes"),
            (Some(_), None) => tracing::info!("accepting writes again"),
            _ => {}
        }
        *health = failure;
    }
}

fn complete(done: Done, result: Result<Outcome, StorageError>) {
    run_callback(|| done(result));
}

/// Runs a user callback and contains any panic, because all other writes depend on this thread.
fn run_callback(callback: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(callback)).is_err() {
        tracing::error!("a callback panicked on the writer thread");
    }
}

impl Request {
    /// Approximate number of bytes written.
    fn size(&self) -> usize {
        match self {
            Self::Operation { operation, .. } => operation.size(),
            Self::Local { batch, .. } => batch.size(),
            Self::Ingest { .. } | Self::Repack { .. } => 0,
        }
    }
}

/// Collects `first` and the requests already queued behind it, up to the batch limits.
fn gather(first: Request, requests: &Receiver<Request>) -> Vec<Request> {
    let mut bytes = first.size();
    let mut group = vec![first];
    while group.len() < BATCH_COMMANDS && bytes < BATCH_BYTES {
        let Ok(next) = requests.try_recv() else { break };
        bytes += next.size();
        group.push(next);
    }
    group
}

/// The number of documents and keys that a command changed.
fn count_changes(result: &CommandResult) -> usize {
    match result {
        Ok(Outcome::Transacted(changes)) => changes
            .iter()
            .filter(|change| !matches!(change, ChangeOutcome::Checked))
            .count(),
        Ok(Outcome::Key(key)) => usize::from(key.status != KeyStatus::Unchanged),
        Ok(Outcome::Done) | Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use pliantdb_core::{
        Body, DatabaseName, DocumentAction, DocumentChange, Precondition, SlotCount, Timestamp,
    };

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{BatchNumber, Durability, Holds, MemorySnapshot, MemoryStore};

    fn progress() -> Arc<Progress> {
        Arc::new(Progress::new(Timestamp::ZERO))
    }

    fn log_clock() -> Arc<LogClock> {
        Arc::new(LogClock::after(Timestamp::ZERO))
    }

    /// A store in which the document `damaged` cannot be read.
    #[derive(Default)]
    struct Damaged(MemoryStore);

    impl OrderedStore for Damaged {
        type Snapshot<'a> = MemorySnapshot;
        type Kept = MemorySnapshot;

        fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
            if key.ends_with(b"damaged") {
                return Err(StoreError::Corrupt("injected by the test".to_owned()));
            }
            self.0.get(key, read)
        }

        fn snapshot(&self) -> MemorySnapshot {
            self.0.snapshot()
        }

        fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
            holder.held().snapshot()
        }

        fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
            self.0.write(batch, durability)
        }

        fn sync(&self) -> Result<BatchNumber, StoreError> {
            self.0.sync()
        }

        fn written(&self) -> BatchNumber {
            self.0.written()
        }

        fn durable(&self) -> BatchNumber {
            self.0.durable()
        }
    }

    #[test]
    fn corrupt_document_fails_only_its_own_writes() {
        let machine = StateMachine::open(Arc::new(Damaged::default())).unwrap();
        let disk = Arc::new(DiskSpace::new(
            std::env::temp_dir(),
            Some(0),
            MemoryPlan::for_limit(0),
        ));
        let writer = Writer::start(
            machine,
            disk,
            progress(),
            log_clock(),
            Box::new(|_| {}),
            Box::new(|_| {}),
        )
        .unwrap();
        let database = DatabaseName::default_database();
        let create = Operation::CreateDatabase {
            name: database.clone(),
            slots: SlotCount::default(),
        };
        writer.execute(create).unwrap();
        let (sender, results) = channel();
        let ids = ["a", "damaged", "b", "c", "damaged", "d"];
        for id in ids {
            let sender = sender.clone();
            let (collection, id) = ("c".parse().unwrap(), id.parse().unwrap());
            let put = Operation::Transact {
                database: database.clone(),
                changes: vec![DocumentChange {
                    collection,
                    id,
                    precondition: Precondition::None,
                    action: DocumentAction::Put {
                        body: Body::parse(b"1".to_vec()).unwrap(),
                        emitted: Vec::new(),
                    },
                }],
            };
            writer
                .submit(put, Box::new(move |result| sender.send(result.is_ok()).unwrap()))
                .unwrap();
        }
        drop(sender);
        assert_eq!(results.iter().collect::<Vec<_>>(), ids.map(|id| id != "damaged"));
        assert_eq!(writer.failure(), None, "the writer stays healthy");
        writer.close();
    }

    /// A store whose next write fails with the given error.
    #[derive(Default)]
    struct Failing(MemoryStore, Mutex<Option<StoreError>>);

    impl OrderedStore for Failing {
        type Snapshot<'a> = MemorySnapshot;
        type Kept = MemorySnapshot;

        fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
            self.0.get(key, read)
        }

        fn snapshot(&self) -> MemorySnapshot {
            self.0.snapshot()
        }

        fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
            holder.held().snapshot()
        }

        fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
            match self.1.lock().take() {
                Some(error) => Err(error),
                None => self.0.write(batch, durability),
            }
        }

        fn sync(&self) -> Result<BatchNumber, StoreError> {
            self.0.sync()
        }

        fn written(&self) -> BatchNumber {
            self.0.written()
        }

        fn durable(&self) -> BatchNumber {
            self.0.durable()
        }
    }

    fn create(name: &str) -> Operation {
        Operation::CreateDatabase {
            name: name.parse().unwrap(),
            slots: SlotCount::default(),
        }
    }

    fn start(store: &Arc<Failing>) -> (Writer, Receiver<StorageError>) {
        let machine = StateMachine::open(Arc::clone(store)).unwrap();
        let disk = Arc::new(DiskSpace::new(
            std::env::temp_dir(),
            Some(0),
            MemoryPlan::for_limit(0),
        ));
        let (failures, failed) = channel();
        let on_failure = Box::new(move |error| failures.send(error).unwrap());
        let writer = Writer::start(
            machine,
            disk,
            progress(),
            log_clock(),
            Box::new(|_| {}),
            on_failure,
        )
        .unwrap();
        (writer, failed)
    }

    #[test]
    fn failed_commit_disables_writes_permanently() {
        let store = Arc::new(Failing::default());
        let (writer, failed) = start(&store);
        writer.execute(create("a")).unwrap();
        let reason = StoreError::Engine("fsync: input/output error".to_owned());
        *store.1.lock() = Some(reason.clone());
        assert_eq!(
            writer.execute(create("b")),
            Err(StorageError::Commit(reason.clone()))
        );
        let permanent = StorageError::Failed(reason);
        assert_eq!(failed.recv(), Ok(permanent.clone()));
        // Wait past the probe interval. The store would accept writes again, but the writer must not try.
        std::thread::sleep(PROBE_INTERVAL + Duration::from_millis(200));
        assert_eq!(writer.execute(create("c")), Err(permanent.clone()));
        assert_eq!(writer.failure(), Some(permanent));
        writer.close();
        assert!(failed.recv().is_err(), "the failure is reported once");
    }

    #[test]
    fn panicking_callback_does_not_stop_the_writer() {
        let (writer, failed) = start(&Arc::new(Failing::default()));
        writer
            .submit(create("a"), Box::new(|_| panic!("injected by the test")))
            .unwrap();
        writer.execute(create("b")).unwrap();
        writer.close();
        assert!(failed.recv().is_err());
    }

    #[test]
    fn writes_resume_after_a_full_disk() {
        let store = Arc::new(Failing::default());
        let (writer, failed) = start(&store);
        let reason = StoreError::NoSpace("injected by the test".to_owned());
        *store.1.lock() = Some(reason.clone());
        assert_eq!(writer.execute(create("a")), Err(StorageError::Commit(reason)));
        writer.execute(create("a")).unwrap();
        assert_eq!(writer.failure(), None);
        writer.close();
        assert!(failed.recv().is_err());
    }
}
