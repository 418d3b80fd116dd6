//! The RocksDB store.

mod compaction_pacing;
mod cursor;
mod damage;
mod document_cache;
mod errors;
mod gaps;
mod ingestion;
mod instance;
mod iterator_pool;
mod key_filter;
mod log_tuning;
mod options;
mod reclamation;
mod record_types;
mod snapshot;
mod tuning;
mod value_files;
mod writer_thread;

use std::any::Any;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use errors::{REPLACE_ADVICE, RESTORE_ADVICE, advise, check_recovered, store_error};
use instance::Instance;
use options::{Kind, create, open};
use pliantdb_core::sync::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{Cache, DB, ErrorKind, Options, ReadOptions, ReadTier, WriteBatch, WriteOptions, properties};
pub use snapshot::{KeptRocksSnapshot, RocksSnapshot};
pub use tuning::Workload;
use value_files::{ValueFiles, is_reference, read_value};

use super::repair::ReadPrefix;
use super::wal::{self, SyncedFile, TornLog};
use super::{Batch, BatchNumber, Change, Durability, Holds, OrderedStore, Repair, StoreError, Tables};
use crate::resources::memory::MemoryPlan;

/// The number of level 0 files at which bulk writers back off. RocksDB delays all writes from 20 files on, or 28 once tuned.
const BACKOFF_LEVEL0_FILES: u64 = 12;

/// Batches with this many changes are written in key order, so that each memtable insert starts its search near the
/// previous one. Smaller batches are too sparse to gain from it.
const MIN_SORTED_CHANGES: usize = 2048;
/// The number of keys that RocksDB looks up together.
const MULTI_GET_KEYS: usize = 32;
/// Idle iterators are released after this many written bytes, so that they never keep several flushed memtables alive.
const ITERATOR_RELEASE_BYTES: u64 = 512 << 10;

/// An [`OrderedStore`] backed by a RocksDB directory.
///
/// There are three kinds. They differ only in how a batch becomes durable:
/// - [`RocksStore::create`], [`RocksStore::open`]: all data of an embedded database, with a write-ahead log (WAL).
/// - [`RocksStore::create_state`], [`RocksStore::open_state`]: the applied state of consensus groups, without a WAL.
///   Batches stay in memory until a sync, or RocksDB itself, flushes them to tables in order. Only this kind keeps
///   working despite damaged files ([`Repair`]).
/// - [`RocksStore::create_log`], [`RocksStore::open_log`]: those groups' Raft logs, with a WAL and little memory.
pub struct RocksStore {
    /// See [`RocksStore::instance`].
    first_instance: Instance,
    kind: Kind,
    memory: MemoryPlan,
    cache: Cache,
    /// Every change to the database that can affect a document must invalidate it.
    documents: document_cache::DocumentCache,
    gaps: Mutex<gaps::Gaps>,
    /// Exists during bulk inserts. It is locked after `written`.
    key_filter: Mutex<Option<key_filter::KeyFilter>>,
    /// Options for normal and for cache-only reads. They are reused, because creating them costs a tenth of a read.
    read_options: ReadOptions,
    cached_read_options: ReadOptions,
    /// The number of the last batch. Locked during a write, so that the numbers follow WAL order.
    written: Mutex<BatchNumber>,
    durable: AtomicU64,
    /// The RocksDB sequence number up to which the WAL is synced.
    synced: AtomicU64,
    /// Persists `synced`. `None` if the store is read-only or has no WAL.
    synced_file: Option<SyncedFile>,
    /// Counted here, because RocksDB's own statistics cost a fifth of a read.
    wal_syncs: AtomicU64,
    wal_bytes: AtomicU64,
    batch_bytes: AtomicU64,
    torn: Vec<TornLog>,
    /// Locked after `written`.
    wal_readahead: Mutex<wal::Readahead>,
    /// Only a log store has them.
    value_files: Option<ValueFiles>,
    reclamation: reclamation::Reclamation,
    tuning: Mutex<tuning::Tuning>,
    /// `None` while the tuning lets compactions be paced.
    urgency: Mutex<Option<compaction_pacing::Urgency>>,
    /// The number of level 0 files at which a log store compacts them.
    log_trigger: AtomicU64,
    /// Declared last, so that it is held until RocksDB is closed.
    held: Option<Arc<dyn Any + Send + Sync>>,
}

/// Sizes and counters of a [`RocksStore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RocksStats {
    /// Bytes in table files.
    pub table_bytes: u64,
    /// Bytes in memtables.
    pub memtable_bytes: u64,
    /// Bytes in the block cache, memtables included.
    pub cache_bytes: u64,
    /// The estimated number of keys.
    pub estimated_keys: u64,
    /// Times the write-ahead log was synced to disk since the store was opened.
    pub wal_syncs: u64,
    /// Bytes written to the write-ahead log since the store was opened.
    pub wal_bytes: u64,
    /// Failed flushes and compactions since the store was opened.
    pub background_errors: u64,
    /// Estimated bytes that compactions have yet to rewrite.
    pub pending_compaction_bytes: u64,
    /// Compactions in progress.
    pub running_compactions: u64,
    /// Open snapshots.
    pub snapshots: u64,
    /// Flushes in progress.
    pub running_flushes: u64,
    /// Whether writes are stalled until a compaction or flush finishes.
    pub is_stalled: bool,
}

impl RocksStats {
    /// Combines a node's state store statistics with those of its log store, whose keys are not counted.
    #[must_use]
    pub(crate) fn with_logs(self, logs: Self) -> Self {
        Self {
            table_bytes: self.table_bytes + logs.table_bytes,
            memtable_bytes: self.memtable_bytes + logs.memtable_bytes,
            cache_bytes: self.cache_bytes + logs.cache_bytes,
            estimated_keys: self.estimated_keys,
            wal_syncs: self.wal_syncs + logs.wal_syncs,
            wal_bytes: self.wal_bytes + logs.wal_bytes,
            background_errors: self.background_errors + logs.background_errors,
            pending_compaction_bytes: self.pending_compaction_bytes + logs.pending_compaction_bytes,
            running_compactions: self.running_compactions + logs.running_compactions,
            snapshots: self.snapshots + logs.snapshots,
            running_flushes: self.running_flushes + logs.running_flushes,
            is_stalled: self.is_stalled || logs.is_stalled,
        }
    }
}

impl RocksStore {
    /// Maximum memtable size of a log store. Two memtables exist during a flush.
    pub(crate) const LOG_BUFFER: usize = options::LOG_BUFFER;

    /// Creates a store in `path`.
    ///
    /// # Errors
    /// As [`RocksStore::open`], and [`StoreError::Engine`] if a store already exists.
    pub fn create(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::Database, create)
    }

    /// Opens the existing store in `path`. It never creates one, because a new store in place of one that lost a file
    /// would be empty and would delete the remaining files.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the store is corrupt, [`StoreError::NoSpace`] on a full disk, otherwise
    /// [`StoreError::Engine`].
    pub fn open(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::Database, open).map_err(advise(RESTORE_ADVICE))
    }

    /// Creates a store for the state of consensus groups in `path`. A crash preserves a prefix of the batches that
    /// includes all synced ones. A sync, or a synced write, flushes the memtables to tables. If that flush fails, the
    /// batch is still visible but not durable.
    ///
    /// # Errors
    /// As [`RocksStore::create`].
    pub fn create_state(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::State, create)
    }

    /// Opens the existing state store in `path`.
    ///
    /// # Errors
    /// As [`RocksStore::open`].
    pub fn open_state(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::State, open).inspect(Self::allow_level0_backlog)
    }

    /// Creates a store for the Raft logs of consensus groups in `path`. It is tuned for appending and prefix
    /// truncation: many range deletions, and small, short-lived memtables.
    ///
    /// # Errors
    /// As [`RocksStore::create`].
    pub fn create_log(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::Log, create)
    }

    /// Opens the existing log store in `path`.
    ///
    /// # Errors
    /// As [`RocksStore::open`].
    pub fn open_log(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_with(path, memory, Kind::Log, open).map_err(advise(REPLACE_ADVICE))
    }

    /// Opens the store in `path` read-only. Nothing in it is changed, and writes fail.
    ///
    /// # Errors
    /// As [`RocksStore::open`].
    pub fn open_read_only(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        Self::open_unchanged(path, memory).map_err(advise(RESTORE_ADVICE))
    }

    fn open_unchanged(path: &Path, memory: MemoryPlan) -> Result<Self, StoreError> {
        let failed = |error| StoreError::Engine(format!("cannot use SYNCED in {}: {error}", path.display()));
        let acknowledged = SyncedFile::read(path).map_err(failed)?;
        record_types::check_logs(path)?;
        let open = |options: &mut Options| DB::open_for_read_only(options, path, false);
        let store = Self::open_db(path, memory, Kind::Database, open)?;
        check_recovered(acknowledged, store.db().latest_sequence_number())?;
        Ok(store)
    }

    fn open_with(
        path: &Path,
        memory: MemoryPlan,
        kind: Kind,
        configure: fn(&mut Options),
    ) -> Result<Self, StoreError> {
        let open = |options: &mut Options| {
            configure(options);
            DB::open(options, path)
        };
        if !kind.has_wal() {
            return Self::open_db(path, memory, kind, open);
        }
        let failed = |error| StoreError::Engine(format!("cannot use SYNCED in {}: {error}", path.display()));
        let acknowledged = SyncedFile::read(path).map_err(failed)?;
        let wal::Repaired { torn, end } = wal::repair(path, acknowledged, kind.recycles_wal())?;
        let mut store = Self::open_db(path, memory, kind, open)?;
        // Opening has flushed the WAL's contents to tables.
        let recovered = store.db().latest_sequence_number();
        // RocksDB must also have recovered every intact batch. Without WAL recycling, it reports unreadable ones
        // itself.
        let end = if kind.recycles_wal() { end } else { 0 };
        check_recovered(acknowledged.max(end), recovered)?;
        let synced_file = SyncedFile::open(path).map_err(failed)?;
        synced_file.write(recovered);
        (store.synced_file, store.torn) = (Some(synced_file), torn);
        if kind == Kind::Log {
            store.value_files = Some(ValueFiles::open(store.db())?);
        }
        Ok(store)
    }

    fn open_db(
        path: &Path,
        memory: MemoryPlan,
        kind: Kind,
        open: impl FnOnce(&mut Options) -> Result<DB, rocksdb::Error>,
    ) -> Result<Self, StoreError> {
        // An LRU cache takes a lock for each block, and its shards are too small for the whole filter of a table.
        let cache = Cache::new_hyper_clock_cache(memory.block_cache(), 0);
        let instance = Instance::open(path, (&cache, memory, kind), open)?;
        let mut cached_read_options = ReadOptions::default();
        cached_read_options.set_read_tier(ReadTier::BlockCache);
        Ok(Self {
            synced: AtomicU64::new(instance.db.latest_sequence_number()),
            first_instance: instance,
            kind,
            memory,
            cache,
            documents: document_cache::DocumentCache::new(memory.document_cache()),
            gaps: Mutex::default(),
            key_filter: Mutex::default(),
            read_options: ReadOptions::default(),
            cached_read_options,
            written: Mutex::new(0),
            durable: AtomicU64::new(0),
            synced_file: None,
            wal_syncs: AtomicU64::new(0),
            wal_bytes: AtomicU64::new(0),
            batch_bytes: AtomicU64::new(0),
            torn: Vec::new(),
            wal_readahead: Mutex::default(),
            value_files: None,
            reclamation: reclamation::Reclamation::default(),
            tuning: Mutex::new(tuning::Tuning::initial(memory)),
            urgency: Mutex::new(Some(compaction_pacing::Urgency::new())),
            log_trigger: AtomicU64::new(tuning::LEVEL0_TRIGGER),
            held: None,
        })
    }

    fn instance(&self) -> &Instance {
        self.first_instance.current()
    }

    fn db(&self) -> &DB {
        &self.instance().db
    }

    /// Keeps `held`, such as the directory lock, alive until the store closes. A store lives as long as it has readers.
    pub(crate) fn hold(&mut self, held: Arc<dyn Any + Send + Sync>) {
        self.held = Some(held);
    }

    /// Lets a log store keep large values in files of their own. Releases up to 0.1.1 cannot read those values.
    pub fn enable_value_files(&self) {
        if let Some(files) = &self.value_files {
            files.enable();
        }
    }

    /// The store's directory. It changes when the store is cleared.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.db().path()
    }

    /// The torn WAL tails that were truncated when the store was opened, newest first.
    #[must_use]
    pub fn torn(&self) -> &[TornLog] {
        &self.torn
    }

    /// Removes the keys of the batch that `write` applies from the caches. Calls must not overlap.
    fn invalidate<T>(&self, batch: &Batch, write: impl FnOnce() -> T) -> T {
        let number = self.documents.version().batch + 1;
        self.gaps.lock().announce(batch, number);
        self.documents.invalidate(batch, write)
    }

    /// Records that everything written so far is durable.
    fn record_synced(&self, written: BatchNumber) {
        let sequence = self.db().latest_sequence_number();
        if let Some(file) = &self.synced_file {
            file.write(sequence);
        }
        self.synced.store(sequence, Ordering::Release);
        self.wal_syncs.fetch_add(1, Ordering::Relaxed);
        self.durable.store(written, Ordering::Release);
    }

    fn read_wal_ahead(&self, written: &Batch, record_bytes: u64) {
        let mut readahead = self.wal_readahead.lock();
        // Each memtable has a WAL file of its own.
        let entries = self
            .db()
            .property_int_value(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE);
        if matches!(entries, Ok(Some(entries)) if entries <= written.len() as u64) {
            *readahead = wal::Readahead::open(self.path());
        }
        readahead.advance(record_bytes);
    }

    /// Flushes the memtables, and records that all batches up to `number` are durable.
    fn flush_up_to(&self, number: BatchNumber) -> Result<(), StoreError> {
        self.flush()?;
        self.durable.fetch_max(number, Ordering::AcqRel);
        Ok(())
    }

    /// Flushes the memtables to table files, so that the next start has no WAL to replay.
    ///
    /// # Errors
    /// Any [`StoreError`]. No data is lost, because the log still has it.
    pub fn flush(&self) -> Result<(), StoreError> {
        let instance = self.instance();
        let flushed = instance.change(DB::flush);
        // Clearing the store ends its flushes, and leaves nothing to flush.
        if std::ptr::eq(instance, self.instance()) {
            flushed
        } else {
            Ok(())
        }
    }

    /// Creates a point-in-time copy of the store in `path`, which must not exist and must be on the same file system.
    /// The memtables are flushed first, and table files are hard-linked.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub(crate) fn checkpoint(&self, path: &Path) -> Result<(), StoreError> {
        // RocksDB lists the tables before it measures the WAL. The copy would lack an ingestion in between, but have
        // the writes that depend on it.
        let _exclusive = self.kind.has_wal().then(|| self.reclamation.file_changes.lock());
        if self.value_files.as_ref().is_some_and(ValueFiles::is_used) {
            return Err(StoreError::Engine(
                "a checkpoint would lack the value files of this log store".to_owned(),
            ));
        }
        let checkpoint = Checkpoint::new(self.db()).map_err(store_error)?;
        checkpoint.create_checkpoint(path).map_err(store_error)
    }

    /// The first key of each table file.
    ///
    /// # Errors
    /// Any [`StoreError`].
    pub(crate) fn file_starts(&self) -> Result<Vec<Vec<u8>>, StoreError> {
        let files = self.db().live_files().map_err(store_error)?;
        Ok(files.into_iter().filter_map(|file| file.start_key).collect())
    }

    /// Returns a key greater than `start`, all stored keys and all keys in `batch`, because RocksDB has no unbounded
    /// range deletion. No other write may happen while it is in use.
    fn past_the_end(&self, batch: &Batch, start: &[u8]) -> Result<Vec<u8>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        let mut iterator = self.db().raw_iterator_opt(options);
        iterator.seek_to_last();
        iterator.status().map_err(store_error)?;
        let put = batch.changes().filter_map(|change| match change {
            Change::Put(key, _) => Some(key),
            Change::Delete(_) | Change::DeleteRange(..) => None,
        });
        let last = put.chain(iterator.key()).fold(start, Ord::max);
        Ok([last, &[0]].concat())
    }

    /// Releases the table files that idle iterators hold. It must be called every few seconds.
    pub fn release_iterators(&self) {
        self.instance().iterators.clear();
    }

    /// The size of all batches since the store was opened.
    pub fn batch_bytes(&self) -> u64 {
        self.batch_bytes.load(Ordering::Relaxed)
    }

    fn level0_files(&self) -> u64 {
        let files = self.db().property_int_value(properties::num_files_at_level(0));
        files.ok().flatten().unwrap_or(0)
    }

    fn blob_bytes(&self) -> u64 {
        let bytes = self.db().property_int_value("rocksdb.live-blob-file-size");
        bytes.ok().flatten().unwrap_or(0)
    }

    /// Returns the current sizes and counters.
    #[must_use]
    pub fn stats(&self) -> RocksStats {
        let property = |name| self.db().property_int_value(name).ok().flatten().unwrap_or(0);
        RocksStats {
            table_bytes: property(properties::TOTAL_SST_FILES_SIZE),
            memtable_bytes: property(properties::CUR_SIZE_ALL_MEM_TABLES),
            cache_bytes: u64::try_from(self.cache.get_usage()).unwrap_or(u64::MAX),
            estimated_keys: property(properties::ESTIMATE_NUM_KEYS),
            wal_syncs: self.wal_syncs.load(Ordering::Relaxed),
            wal_bytes: self.wal_bytes.load(Ordering::Relaxed),
            background_errors: property(properties::BACKGROUND_ERRORS),
            pending_compaction_bytes: property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
            running_compactions: property(properties::NUM_RUNNING_COMPACTIONS),
            snapshots: property(properties::NUM_SNAPSHOTS),
            running_flushes: property(properties::NUM_RUNNING_FLUSHES),
            is_stalled: property(properties::IS_WRITE_STOPPED) != 0,
        }
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // The next start then has less of the logs to replay. They still have everything if this fails.
        if self.kind == Kind::State {
            let _ = self.flush();
        }
    }
}

impl OrderedStore for RocksStore {
    type Snapshot<'a> = RocksSnapshot<'a>;
    type Kept = KeptRocksSnapshot;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        let files = self.value_files.as_ref().map(ValueFiles::reader);
        let instance = self.instance();
        let value = instance.db.get_pinned_opt(key, &self.read_options);
        let value = value.map_err(|error| instance.read_error(ReadPrefix::of(key), error))?;
        value
            .map(|value| read_value(files.as_ref(), key, &value, read))
            .transpose()
    }

    fn get_cached<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<Option<T>>, StoreError> {
        match self.db().get_pinned_opt(key, &self.cached_read_options) {
            Ok(Some(value)) if self.value_files.is_some() && is_reference(&value) => Ok(None),
            Ok(value) => Ok(Some(value.map(|value| read(&value)))),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
            Err(error) => Err(self.instance().read_error(ReadPrefix::of(key), error)),
        }
    }

    fn snapshot(&self) -> RocksSnapshot<'_> {
        RocksSnapshot::take(self, ReadTier::All)
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> KeptRocksSnapshot {
        KeptRocksSnapshot::take(holder)
    }

    fn snapshot_cached(&self) -> RocksSnapshot<'_> {
        RocksSnapshot::take(self, ReadTier::BlockCache)
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        let bytes = batch.size() as u64;
        if self.batch_bytes.fetch_add(bytes, Ordering::Relaxed) % ITERATOR_RELEASE_BYTES + bytes
            >= ITERATOR_RELEASE_BYTES
        {
            self.release_iterators();
        }
        let files = self
            .value_files
            .as_ref()
            .map(|files| files.write(batch, self.durable()));
        let files = files.transpose()?.unwrap_or_default();
        let sorted = (batch.len() >= MIN_SORTED_CHANGES && files.bytes() == 0)
            .then(|| batch.sorted())
            .flatten();
        let unsorted = sorted.is_none().then(|| batch.changes());
        let mut written = self.written.lock();
        self.key_filter.lock().take_if(|filter| !filter.observe(batch));
        // Preallocate to avoid regrowth. 32 bytes are ample for the overhead of a change.
        let mut rocks = WriteBatch::with_capacity_bytes(batch.size() - files.bytes() + 32 * batch.len() + 64);
        if self.kind.has_wal() {
            rocks.put_log_data(wal::synced_note(self.synced.load(Ordering::Acquire)));
        }
        let changes = sorted.into_iter().flatten().chain(unsorted.into_iter().flatten());
        for (position, change) in changes.enumerate() {
            match change {
                Change::Put(key, value) => {
                    rocks.put(key, files.reference(position).as_deref().unwrap_or(value));
                }
                Change::Delete(key) => rocks.delete(key),
                Change::DeleteRange(start, Some(end)) => rocks.delete_range(start, end),
                Change::DeleteRange(start, None) => {
                    rocks.delete_range(start, &self.past_the_end(batch, start)?);
                }
            }
        }
        let mut options = WriteOptions::default();
        if !self.kind.has_wal() {
            options.disable_wal(true);
            let write = |db: &DB| self.invalidate(batch, || db.write_opt(rocks, &options));
            self.instance().change(write)?;
            *written += 1;
            let number = *written;
            drop(written);
            if durability == Durability::Synced {
                self.flush_up_to(number)?;
            }
            return Ok(number);
        }
        // Recovery would take a record without changes for damage.
        if rocks.is_empty() {
            *written += 1;
            if durability == Durability::Synced {
                self.db().flush_wal(true).map_err(store_error)?;
                self.record_synced(*written);
            }
            return Ok(*written);
        }
        rocks.put_log_data(wal::checksum_note(rocks.data()));
        // RocksDB syncs the WAL before it makes a batch visible, so readers never see a write that a crash can undo.
        options.set_sync(durability == Durability::Synced);
        let logged = rocks.size_in_bytes() as u64;
        self.invalidate(batch, || self.db().write_opt(rocks, &options))
            .map_err(store_error)?;
        self.wal_bytes.fetch_add(logged, Ordering::Relaxed);
        if self.kind.recycles_wal() {
            self.read_wal_ahead(batch, logged);
        }
        *written += 1;
        if let Some(value_files) = &self.value_files {
            value_files.commit(batch, &files, *written);
        }
        if durability == Durability::Synced {
            self.record_synced(*written);
        }
        Ok(*written)
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        let written = self.written.lock();
        if !self.kind.has_wal() {
            let number = *written;
            // Let other writers continue during the flush.
            drop(written);
            return self.flush_up_to(number).map(|()| number);
        }
        self.db().flush_wal(true).map_err(store_error)?;
        self.record_synced(*written);
        Ok(*written)
    }

    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }

    fn repair(&self) -> Option<&dyn Repair> {
        (self.kind == Kind::State).then_some(self)
    }

    fn clear(&self) -> Result<(), StoreError> {
        self.replace_instance()
    }

    fn lacks_all(&self, keys: &[Vec<u8>]) -> bool {
        let keys = self.possible_keys(keys);
        // RocksDB returns the values that it finds, and blobs could exhaust the memory.
        let lacks = |keys| {
            self.db()
                .multi_get_opt(keys, &self.read_options)
                .iter()
                .all(|value| matches!(value, Ok(None)))
        };
        self.db().property_int_value("rocksdb.num-blob-files") == Ok(Some(0))
            && self.reclamation.large.lock().is_empty()
            && keys.chunks(MULTI_GET_KEYS).all(lacks)
    }

    fn unflushed(&self) -> u64 {
        let property = self.db().property_int_value(properties::CUR_SIZE_ALL_MEM_TABLES);
        property.ok().flatten().unwrap_or(0)
    }

    fn is_near_write_stall(&self) -> bool {
        let property = |name| self.db().property_int_value(name).ok().flatten().unwrap_or(0);
        // There are two memtables. Writes stop if the second fills up before the first is flushed.
        let is_filling_last_memtable = property(properties::NUM_IMMUTABLE_MEM_TABLE) > 0
            && property(properties::CUR_SIZE_ACTIVE_MEM_TABLE) >= self.memory.write_buffer as u64 / 2;

        is_filling_last_memtable || self.is_level0_crowded()
    }

    fn is_flush_premature(&self) -> bool {
        let active = || {
            self.db()
                .property_int_value(properties::CUR_SIZE_ACTIVE_MEM_TABLE)
        };
        self.tuning.lock().fills_memtables()
            && matches!(active(), Ok(Some(bytes)) if bytes < self.memory.write_buffer as u64 / 8 * 7)
    }

    /// A flush frees the WAL, and lets compaction process the deletions.
    fn make_room(&self) -> Result<(), StoreError> {
        self.trim_value_files(Duration::ZERO).and(self.flush())
    }

    fn written(&self) -> BatchNumber {
        *self.written.lock()
    }

    fn durable(&self) -> BatchNumber {
        self.durable.load(Ordering::Acquire)
    }
}
