//! The embedded storage: a directory of databases.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{DatabaseName, Error, Operation, Outcome, Schema, SlotCount, StorageConnection};

use crate::directory::DataDirectory;
use crate::directory::disk_space::DiskSpace;
use crate::directory::id::directory_id;
use crate::embedded::apis::Apis;
use crate::embedded::database::Database;
use crate::embedded::tuner::Tuner;
use crate::encryption::{KeyVault, SecretKey};
use crate::engine::Engine;
use crate::engine::housekeeping::Housekeeper;
use crate::engine::proposer::Proposer;
use crate::engine::standalone::Standalone;
pub use crate::engine::writer::Commit;
use crate::error::StorageError;
use crate::layout::accounts::SharedAccounts;
use crate::layout::catalog::DatabaseId;
use crate::reads::feed_history::FeedHistory;
use crate::resources::memory::{self, MemoryPlan};
use crate::store::encrypted::{StateStore, with_encryption};
use crate::store::{OrderedStore, RocksStats, RocksStore, TornLog};

/// The default retention of the change log.
pub const CHANGE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// How to open a [`Storage`].
#[derive(Default)]
pub struct Options {
    /// Fail if the directory does not exist, instead of creating it.
    pub must_exist: bool,
    /// Bytes that must stay free on the disk for writes to be accepted, in addition to unflushed data. The default is 5
    /// % of the file system, clamped to between 64 MiB and 1 GiB, but never less than four write buffers. Deletes may
    /// use three quarters of it.
    pub min_free_space: Option<u64>,
    /// The process's memory limit in bytes, by default [`memory::limit`]. [`MemoryPlan`] describes the storage's share.
    pub memory_limit: Option<u64>,
    /// The master key of an encrypted directory, or the key to encrypt a new directory with. `None` disables
    /// encryption.
    pub encryption: Option<Arc<dyn KeyVault>>,
    /// How long changes are retained for feeds to resume from, by default one day. Lazy views are updated before
    /// changes are trimmed. A lazy view whose schema has not been opened for longer than this is rebuilt.
    pub change_retention: Option<Duration>,
    /// Called for every commit, on the writer thread. It must not block.
    pub observer: Option<Box<dyn Fn(Commit) + Send>>,
    /// Called once, on the writer thread, when a failed commit disables writes until the directory is reopened
    /// ([`StorageError::Failed`]). It must not block.
    pub on_failure: Option<Box<dyn FnOnce(StorageError) + Send>>,
    /// The handlers of custom APIs.
    pub apis: Apis,
}

/// An open data directory with its databases. Clones share it; the last one to be dropped closes it.
#[derive(Clone)]
pub struct Storage {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) engine: Arc<Engine<StateStore>>,
    standalone: Standalone<StateStore>,
    pub(crate) apis: Arc<Apis>,
    housekeeper: Housekeeper,
    tuner: Tuner,
    /// The directory's id, once a feed has been read.
    origin: OnceLock<u128>,
    /// Declared last, so that the directory lock outlives the store.
    directory: DataDirectory,
}

impl Inner {
    /// Wakes the housekeeper to check for views to build.
    pub(crate) fn wake_housekeeper(&self) {
        self.housekeeper.wake();
    }

    /// The first call blocks on the disk.
    pub(crate) fn feed_history(&self, database: DatabaseId) -> FeedHistory {
        // A full disk must not stop reads. Without a stored id, the cursors expire when the storage is reopened.
        let read = || directory_id(self.directory.path()).unwrap_or_else(|_| rand::random());
        FeedHistory::new(database, *self.origin.get_or_init(read), 0)
    }

    fn close(&self) {
        // Close first, so that waiters and view builds stop.
        self.engine.progress.close();
        // The housekeeper may be waiting for the writer, so the writer must not join it. If the last handle is dropped
        // in a writer callback, the threads exit on their own.
        if self.standalone.writer.is_writer_thread() {
            self.housekeeper.request_stop();
        } else {
            self.housekeeper.stop();
        }
        self.tuner.stop();
        self.standalone.close();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}

/// Sizes and counters of a [`Storage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// RocksDB statistics.
    pub store: RocksStats,
    /// Bytes free on the disk.
    pub disk_free: u64,
    /// Bytes that must stay free for writes to be accepted.
    pub disk_reserve: u64,
    /// The number of live message subscriptions.
    pub subscriptions: u64,
}

impl Storage {
    pub(crate) fn start(
        mut directory: DataDirectory,
        key: Option<&SecretKey>,
        options: Options,
    ) -> Result<Self, StorageError> {
        let memory = MemoryPlan::for_limit(options.memory_limit.unwrap_or_else(memory::limit));
        let memory = memory.on_disk(DiskSpace::total(directory.path())?);
        let store = if directory.is_new() {
            RocksStore::create(&directory.state(), memory)?
        } else {
            RocksStore::open(&directory.state(), memory)?
        };
        crate::directory::upgrade::raise_format(&mut directory)?;
        let store = with_encryption(store, key)?;
        let path = directory.path().to_owned();
        let disk = DiskSpace::new(path.clone(), options.min_free_space, memory);
        let observer = options.observer.unwrap_or_else(|| Box::new(|_| {}));
        let on_failure = options.on_failure.unwrap_or_else(|| Box::new(|_| {}));
        let standalone = Standalone::start(Arc::new(store), disk, observer, on_failure)?;
        let engine = Arc::clone(&standalone.engine);
        if directory.is_new() {
            engine.create_database(&DatabaseName::default_database(), SlotCount::default())?;
            directory.finish()?;
        }
        for (database, state) in engine.databases() {
            if !state.segments.filling().is_empty() {
                tracing::warn!(%database, "A repack was interrupted, and its partial copy takes space; `pliant-node repack` resumes it");
            }
        }
        let tuner = Tuner::start(Arc::clone(&engine.store), Arc::clone(&standalone.disk))
            .map_err(|error| StorageError::io("start the tuning thread for", &path, error))?;
        let retention = options.change_retention.unwrap_or(CHANGE_RETENTION);
        let housekeeper = Housekeeper::start(Arc::clone(&engine), retention)
            .map_err(|error| StorageError::io("start the maintenance thread for", &path, error))?;
        Ok(Self {
            inner: Arc::new(Inner {
                engine,
                standalone,
                apis: Arc::new(options.apis),
                housekeeper,
                tuner,
                origin: OnceLock::new(),
                directory,
            }),
        })
    }

    pub(super) fn standalone(&self) -> &Standalone<StateStore> {
        &self.inner.standalone
    }

    pub(crate) fn from_inner(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    /// Creates a database without a schema. Its number of `slots` cannot be changed later.
    ///
    /// # Errors
    /// [`StorageError::Rejected`] if the name is taken, otherwise as [`Storage::execute`].
    pub fn create(&self, name: &DatabaseName, slots: SlotCount) -> Result<Database, StorageError> {
        self.inner.engine.create_database(name, slots)?;
        self.get(name)
    }

    /// Returns the database `name`, with the schema that it was last opened with.
    ///
    /// # Errors
    /// [`StorageError::UnknownDatabase`].
    pub fn get(&self, name: &DatabaseName) -> Result<Database, StorageError> {
        let catalog = self.inner.engine.catalog.read();
        match catalog.get(name) {
            Some(state) => Ok(Database::new(
                Arc::clone(&self.inner),
                name.clone(),
                state.entry.id,
            )),
            None => Err(StorageError::UnknownDatabase(name.clone())),
        }
    }

    /// Returns the name and views of a database's schema, if it has one.
    ///
    /// # Errors
    /// [`StorageError::UnknownDatabase`].
    pub fn schema(&self, name: &DatabaseName) -> Result<Option<SchemaOffer>, StorageError> {
        self.inner
            .engine
            .schema(name)
            .map_err(|_| StorageError::UnknownDatabase(name.clone()))
    }

    /// The users, roles and API keys. They are changed by [`Operation::ChangeAccounts`].
    #[must_use]
    pub fn accounts(&self) -> Arc<SharedAccounts> {
        Arc::clone(&self.inner.standalone.accounts)
    }

    /// The names of all databases, in order.
    #[must_use]
    pub fn names(&self) -> Vec<DatabaseName> {
        let catalog = self.inner.engine.catalog.read();
        catalog.databases().map(|(name, _)| name.clone()).collect()
    }

    /// Commits one operation and waits until it is on disk.
    ///
    /// # Errors
    /// - [`StorageError::Rejected`]: the operation was executed and changed nothing.
    /// - [`StorageError::DiskFull`], [`StorageError::Closed`]: it was not executed.
    /// - [`StorageError::Commit`]: the commit failed. It is not visible, but may reappear when the directory is
    ///   reopened. Unless the cause was a full disk, every later write fails with [`StorageError::Failed`].
    pub fn execute(&self, operation: Operation) -> Result<Outcome, StorageError> {
        self.inner.standalone.writer.execute(operation)
    }

    /// Queues one operation without blocking. The writer thread calls `done` with the result that [`Storage::execute`]
    /// would return. `done` must not block.
    ///
    /// # Errors
    /// [`StorageError::Busy`] if [`crate::internal::QUEUE_CAPACITY`] operations are queued, or [`StorageError::Closed`]. `done`
    /// is dropped in both cases.
    pub fn submit(
        &self,
        operation: Operation,
        done: impl FnOnce(Result<Outcome, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let submitted = self
            .inner
            .standalone
            .writer
            .try_submit(operation, Box::new(done))?;
        submitted.map_err(|_| StorageError::Busy)
    }

    /// Checks whether the storage currently accepts writes.
    ///
    /// # Errors
    /// [`StorageError::Failed`], [`StorageError::DiskFull`], or the error of the last commit.
    pub fn writable(&self) -> Result<(), StorageError> {
        let Standalone {
            writer, disk, engine, ..
        } = &self.inner.standalone;
        let failure = writer.failure();
        if !matches!(failure, Some(StorageError::Failed(_))) {
            disk.check(engine.store.unflushed())?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// The storage's time in milliseconds since the Unix epoch, which expiry times and request ids are compared with.
    /// It equals the wall clock, or is later if the wall clock was once ahead.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.inner.engine.log_clock.now_ms()
    }

    /// Returns the current sizes and counters.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the free space cannot be measured.
    pub fn stats(&self) -> Result<Stats, StorageError> {
        let (disk_free, disk_reserve) = self.inner.standalone.disk.measure()?;
        Ok(Stats {
            store: self.inner.engine.store.inner().stats(),
            disk_free,
            disk_reserve,
            subscriptions: self.inner.engine.broker.subscriptions(),
        })
    }

    /// The torn WAL tails that were truncated when the directory was opened after a crash. As far as can be determined,
    /// their writes were never acknowledged (docs/decisions/0006-torn-log.md). Copies are kept for this crash and the
    /// last few before it.
    #[must_use]
    pub fn torn_logs(&self) -> &[TornLog] {
        self.inner.engine.store.inner().torn()
    }

    /// Stops accepting writes, commits the queued ones, ends subscriptions, and flushes the memtables so that the next
    /// start is fast. Reads still work. The directory is unlocked when the last clone is dropped.
    ///
    /// # Errors
    /// [`StorageError::Store`] if the flush fails, which loses no data. [`StorageError::Failed`] if the storage had
    /// already failed. Nothing is flushed in that case, because only the WAL is authoritative.
    pub fn close(&self) -> Result<(), StorageError> {
        self.inner.close();
        if let Some(failed @ StorageError::Failed(_)) = self.inner.standalone.writer.failure() {
            return Err(failed);
        }
        Ok(self.inner.engine.store.inner().flush()?)
    }

    pub(crate) fn engine(&self) -> &Engine<StateStore> {
        &self.inner.engine
    }

    pub(crate) fn directory(&self) -> &DataDirectory {
        &self.inner.directory
    }

    fn define<S: Schema>(&self, name: DatabaseName) -> Result<Database, Error> {
        let database = self.get(&name)?;
        database.define_schema::<S>()?;
        Ok(database)
    }
}

impl StorageConnection for Storage {
    type Database = Database;

    fn create_database<S: Schema>(&self, name: &str) -> Result<Database, Error> {
        let name: DatabaseName = name.parse()?;
        self.inner.engine.create_database(&name, SlotCount::default())?;
        self.define::<S>(name)
    }

    fn database<S: Schema>(&self, name: &str) -> Result<Database, Error> {
        self.define::<S>(name.parse()?)
    }

    fn delete_database(&self, name: &str) -> Result<(), Error> {
        self.inner.engine.delete_database(&name.parse()?)
    }

    fn databases(&self) -> Result<Vec<DatabaseName>, Error> {
        Ok(self.names())
    }
}
