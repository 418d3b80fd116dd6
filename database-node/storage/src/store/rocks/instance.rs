//! An open RocksDB database. A store has one, until it is cleared.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use rocksdb::{Cache, DB, InfoLogger, LogLevel, Options};

use super::damage::{DamageLog, check_tables_are_listed};
use super::errors::{classify, explain_wal_corruption};
use super::iterator_pool::IteratorPool;
use super::options::{self, Kind};
use super::{RocksStore, record_types, store_error, tuning};
use crate::resources::memory::MemoryPlan;
use crate::store::repair::ReadPrefix;
use crate::store::{StoreError, generations};

/// RocksDB reports the failures of its background jobs only in its log, after these words.
const FLUSH_FAILED: &str = "Waiting after background flush error: ";
const COMPACTION_FAILED: &str = "Waiting after background compaction error: ";
const FAILURE_END: &str = ", Accumulated background error counts";
/// A compaction that has filled the disk is repeated after this long even without more space, because deletions need one.
const FULL_DISK_BACKOFF: Duration = Duration::from_secs(60);

pub(super) struct Instance {
    pub(super) db: Arc<DB>,
    pub(super) iterators: IteratorPool,
    pub(super) health: Arc<Health>,
    /// The instance that has replaced this one. This one stays open without its files, because snapshots may still borrow it.
    successor: OnceLock<Box<Instance>>,
}

/// The errors that an instance has met. Only a state store acts on them; RocksDB stops the other kinds by itself.
#[derive(Default)]
pub(super) struct Health {
    pub(super) damage: DamageLog,
    /// The error of a background job after which no write can succeed.
    failure: OnceLock<StoreError>,
    /// When a compaction last filled the disk, and the free space after it.
    full_disk: Mutex<Option<(Instant, Option<u64>)>>,
    db: OnceLock<Weak<DB>>,
}

impl Health {
    fn observe_log(&self, level: LogLevel, line: &str) {
        if !matches!(level, LogLevel::Warn | LogLevel::Error | LogLevel::Fatal) {
            return;
        }
        tracing::debug!(line, "RocksDB logged a problem");
        let error_after = |words| {
            let (_, rest) = line.split_once(words)?;
            let text = rest.split_once(FAILURE_END).map_or(rest, |(text, _)| text);
            Some(classify(text.to_owned()))
        };
        match (error_after(FLUSH_FAILED), error_after(COMPACTION_FAILED)) {
            (None, Some(StoreError::Corrupt(reason))) => self.damage.record_failed_compaction(&reason),
            (None, Some(StoreError::NoSpace(_))) => *self.full_disk.lock() = Some((Instant::now(), None)),
            (None, None) => {}
            (Some(error), _) | (None, Some(error)) => self.fail(error),
        }
    }

    /// Whether compactions must pause. RocksDB would fill the disk again every second, and make the log's writes fail.
    pub(super) fn awaits_space(&self, free: u64) -> bool {
        let mut full_disk = self.full_disk.lock();
        full_disk.take_if(|(at, before)| {
            let before = *before.get_or_insert(free);
            free > before + before / 4 || at.elapsed() > FULL_DISK_BACKOFF
        });
        full_disk.is_some()
    }

    /// Wakes the writers that would otherwise wait for the failed job forever.
    fn fail(&self, error: StoreError) {
        if self.failure.set(error).is_err() {
            return;
        }
        let db = self.db.get().cloned().unwrap_or_default();
        // RocksDB's own thread must not become the database's last owner, as it could by dropping this thread's result.
        thread::spawn(move || {
            if let Some(db) = db.upgrade() {
                db.cancel_all_background_work(false);
            }
        });
    }
}

impl Instance {
    pub(super) fn open(
        path: &Path,
        (cache, memory, kind): (&Cache, MemoryPlan, Kind),
        open: impl FnOnce(&mut Options) -> Result<DB, rocksdb::Error>,
    ) -> Result<Self, StoreError> {
        record_types::check_manifest(path)?;
        if kind == Kind::State && path.join("CURRENT").exists() {
            check_tables_are_listed(path, memory)?;
        }
        let mut options = options::options(cache, memory, kind).map_err(store_error)?;
        let health = Arc::new(Health::default());
        if kind == Kind::State {
            let health = Arc::clone(&health);
            let observe = move |level, line: &str| health.observe_log(level, line);
            options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, observe));
        }
        let db = Arc::new(open(&mut options).map_err(|error| explain_wal_corruption(store_error(error)))?);
        health.db.get_or_init(|| Arc::downgrade(&db));
        Ok(Self {
            iterators: IteratorPool::new(Arc::clone(&db)),
            db,
            health,
            successor: OnceLock::new(),
        })
    }

    /// The instance that is in use: this one, or its last successor.
    pub(super) fn current(&self) -> &Self {
        let mut instance = self;
        while let Some(successor) = instance.successor.get() {
            instance = successor;
        }
        instance
    }

    /// Converts the error of a read, and records any damage that it shows.
    #[cold]
    pub(super) fn read_error(&self, prefix: ReadPrefix, error: rocksdb::Error) -> StoreError {
        let error = store_error(error);
        if let StoreError::Corrupt(reason) = &error {
            self.health.damage.record(Some(prefix), reason);
        }
        error
    }

    pub(super) fn check_writable(&self) -> Result<(), StoreError> {
        self.health.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Runs a write or a flush. If a failed background job ends it, the result has that job's error.
    pub(super) fn change(
        &self,
        change: impl FnOnce(&DB) -> Result<(), rocksdb::Error>,
    ) -> Result<(), StoreError> {
        self.check_writable()?;
        change(&self.db).or_else(|error| self.check_writable().and(Err(store_error(error))))
    }

    /// Frees the disk space of a replaced instance, whose directory has been moved to `directory`. Its reads then fail.
    fn retire(&self, directory: &Path) -> std::io::Result<()> {
        self.iterators.clear();
        for entry in fs::read_dir(directory)? {
            let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
            // RocksDB keeps its files open, so removing them would free nothing.
            if metadata.is_file() && metadata.nlink() == 1 {
                File::options().write(true).open(path)?.set_len(0)?;
            }
        }
        fs::remove_dir_all(directory)
    }
}

impl RocksStore {
    /// Continues with an empty database in a new directory, and deletes the old one.
    pub(super) fn replace_instance(&self) -> Result<(), StoreError> {
        let old = self.instance();
        // This frees the memtables.
        old.change(DB::flush)?;
        let failed = |error| {
            classify(format!(
                "cannot replace the store {}: {error}",
                old.db.path().display()
            ))
        };
        let path = generations::begin_next(old.db.path()).map_err(failed)?;
        let new = Instance::open(&path, (&self.cache, self.memory, self.kind), |options| {
            options::create(options);
            DB::open(options, &path)
        })?;
        {
            let _ingestions = self.reclamation.file_changes.lock();
            let _writes = self.written.lock();
            self.documents.invalidate_all(|| {
                old.successor.get_or_init(|| Box::new(new));
            });
            self.key_filter.lock().take();
        }
        *self.tuning.lock() = tuning::Tuning::initial(self.memory);
        self.reclamation.deleted.lock().clear();
        self.reclamation.large.lock().clear();
        old.db.cancel_all_background_work(true);
        // Until this is durable, a restart returns to the old database, so nothing may be written to the new one.
        let retired = generations::retire(old.db.path()).map_err(failed)?;
        old.retire(&retired).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Batch, Durability, OrderedStore};

    #[test]
    fn compactions_pause_after_filling_the_disk_until_it_has_more_space() {
        let health = Health::default();
        assert!(!health.awaits_space(100));
        let line = format!("{COMPACTION_FAILED}IO error: No space left on device{FAILURE_END}: 1");
        health.observe_log(LogLevel::Error, &line);
        assert_eq!(
            [100, 110, 200, 100].map(|free| health.awaits_space(free)),
            [true, true, false, false]
        );
    }

    #[test]
    fn failed_flush_fails_the_sync_and_later_writes() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        let store = RocksStore::create_state(&path, MemoryPlan::for_limit(0)).unwrap();
        let mut batch = Batch::default();
        batch.put("key", "value");
        store.write(&batch, Durability::Buffered).unwrap();
        // A directory takes the name of each table that the flush could write.
        for number in 1..100 {
            fs::create_dir(path.join(format!("{number:06}.sst"))).unwrap();
        }
        let error = store.sync().unwrap_err();
        assert!(error.to_string().contains("Is a directory"), "{error}");
        assert_eq!(store.write(&batch, Durability::Buffered), Err(error));
    }
}
