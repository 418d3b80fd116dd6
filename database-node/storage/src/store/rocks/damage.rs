//! Tracks a state store's damaged files, and removes them.
//!
//! RocksDB has no call that removes one file. It can only drop all files within a key range, and none in level 0.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use pliantdb_core::sync::Mutex;
use rocksdb::{Cache, DB, InfoLogger, LogLevel, ReadOptions};

use super::instance::Instance;
use super::options::{Kind, options};
use super::reclamation::Readers;
use super::{RocksStore, store_error};
use crate::resources::memory::MemoryPlan;
use crate::store::repair::ReadPrefix;
use crate::store::{Batch, Damage, Durability, KeyRange, OrderedStore, Repair, StoreError, Verified};

/// A verification caches only the indexes of the files that it is reading.
const VERIFICATION_CACHE_BYTES: usize = 8 << 20;
const VERIFICATION_OPEN_FILES: i32 = 64;

/// All instances share it, so that a store's version also changes when the store is cleared.
static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);

#[derive(Default)]
pub(super) struct DamageLog {
    version: AtomicU64,
    findings: Mutex<Findings>,
    /// The removals that wait only for these snapshots. Later ones cannot read the files.
    covered: Mutex<Vec<(KeyRange, Readers)>>,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Findings {
    reason: String,
    unreadable: Vec<KeyRange>,
    /// The numbers of the damaged table files.
    tables: BTreeSet<u64>,
    is_total: bool,
    has_failed_compaction: bool,
    /// The ranges whose keys are deleted, and whose files are to be dropped.
    removals: Vec<KeyRange>,
}

/// The number of the table file that a message or a path names.
fn table_number(text: &str) -> Option<u64> {
    let (before, _) = text.rsplit_once(".sst")?;
    before.rsplit_once('/')?.1.parse().ok()
}

impl DamageLog {
    fn update(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = self.findings.lock();
        let before = findings.clone();
        change(&mut findings);
        if findings.tables.is_empty() && !findings.is_total {
            findings.has_failed_compaction = false;
            if findings.unreadable.is_empty() {
                findings.reason.clear();
            }
        }
        if *findings != before {
            self.version
                .store(NEXT_VERSION.fetch_add(1, Ordering::Relaxed), Ordering::Release);
        }
    }

    /// Records the error of a read, or of another operation that may name a table file.
    pub(super) fn record(&self, read: Option<ReadPrefix>, reason: &str) {
        self.update(|findings| {
            findings.add(reason);
            let range = read.map(ReadPrefix::range);
            let range = range.filter(|range| !findings.unreadable.contains(range));
            findings.unreadable.extend(range);
        });
    }

    pub(super) fn record_failed_compaction(&self, reason: &str) {
        self.update(|findings| {
            findings.add(reason);
            findings.has_failed_compaction = true;
            // The keys of a blob file are unknown.
            findings.is_total |= table_number(reason).is_none();
        });
    }

    /// A store whose files cannot be opened a second time would not survive a restart.
    fn record_failed_open(&self, error: &StoreError) {
        let StoreError::Corrupt(reason) = error else {
            return tracing::warn!(%error, "cannot open the state store to verify its files");
        };
        self.update(|findings| {
            findings.add(reason);
            findings.is_total = true;
        });
    }

    /// Whether compactions must pause. RocksDB would repeat a failed one forever, and it drops no file that one is reading.
    pub(super) fn blocks_compaction(&self) -> bool {
        let findings = self.findings.lock();
        findings.has_failed_compaction || !findings.removals.is_empty()
    }
}

impl Findings {
    fn add(&mut self, reason: &str) {
        if self.reason.is_empty() {
            reason.clone_into(&mut self.reason);
        }
        self.tables.extend(table_number(reason));
    }
}

impl Instance {
    /// The key ranges of the damaged tables. It forgets those that no longer exist.
    fn damaged_tables(&self) -> Vec<KeyRange> {
        let (log, mut ranges) = (&self.health.damage, Vec::new());
        let mut gone = log.findings.lock().tables.clone();
        if gone.is_empty() {
            return ranges;
        }
        let mut is_total = false;
        for file in self.db.live_files().unwrap_or_default() {
            if !table_number(&file.name).is_some_and(|number| gone.remove(&number)) {
                continue;
            }
            match (file.start_key, file.end_key) {
                (Some(start), Some(last)) if file.level > 0 => ranges.push(KeyRange {
                    start,
                    end: Some([&last[..], &[0]].concat()),
                }),
                _ => is_total = true,
            }
        }
        log.update(|findings| {
            findings.tables.retain(|number| !gone.contains(number));
            findings.is_total |= is_total;
        });
        ranges
    }
}

impl RocksStore {
    /// Drops the files that [`Repair::remove_file`] has marked, once the tuning has paused compactions.
    pub(super) fn drop_damaged_files(&self) -> Result<(), StoreError> {
        let instance = self.instance();
        let removals = instance.health.damage.findings.lock().removals.clone();
        if removals.is_empty() || !self.tuning.lock().is_blocked() || self.stats().running_compactions > 0 {
            return Ok(());
        }
        for range in removals {
            let _exclusive = self.reclamation.file_changes.lock();
            let mut covered = instance.health.damage.covered.lock();
            let readers = match covered.iter().position(|(other, _)| *other == range) {
                Some(index) => Ok(Some(covered.swap_remove(index).1)),
                None => self.cover_if_empty(&range),
            };
            let is_stuck = match readers {
                // A new replica has taken the range, and must be discarded first.
                Ok(None) => false,
                Ok(Some(readers)) if !readers.wait() => {
                    covered.push((range, readers));
                    continue;
                }
                Ok(Some(_)) => {
                    self.drop_files(&range)?;
                    instance.damaged_tables().contains(&range)
                }
                Err(StoreError::Corrupt(_)) => true,
                Err(error) => return Err(error),
            };
            instance.health.damage.update(|findings| {
                findings.removals.retain(|other| *other != range);
                findings.is_total |= is_stuck;
            });
        }
        Ok(())
    }
}

/// Opens the flushed data of a state store read-only, without its cache, which would hide damage to a cached block.
fn open_uncached(path: &Path, memory: MemoryPlan) -> Result<DB, StoreError> {
    let cache = Cache::new_lru_cache(VERIFICATION_CACHE_BYTES);
    let mut options = options(&cache, memory, Kind::State).map_err(store_error)?;
    options.set_max_open_files(VERIFICATION_OPEN_FILES);
    options.set_max_file_opening_threads(1);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    DB::open_for_read_only(&options, path, false).map_err(store_error)
}

/// Rejects a store whose MANIFEST has lost its end. RocksDB would accept it, and delete the tables that it no longer lists.
pub(super) fn check_tables_are_listed(path: &Path, memory: MemoryPlan) -> Result<(), StoreError> {
    let files = open_uncached(path, memory)?.live_files().map_err(store_error)?;
    let listed: BTreeSet<u64> = files.iter().filter_map(|file| table_number(&file.name)).collect();
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let found: BTreeSet<u64> = entries
        .filter_map(|entry| table_number(entry.path().to_str()?))
        .collect();
    match listed.difference(&found).next() {
        Some(missing) if found.last() > listed.last() => Err(StoreError::Corrupt(format!(
            "the MANIFEST in {} lists the missing table {missing}, and none of the newest tables",
            path.display()
        ))),
        _ => Ok(()),
    }
}

fn read_range(db: &DB, range: KeyRange, limit: usize) -> Result<Verified, rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    options.fill_cache(false);
    if let Some(end) = range.end {
        options.set_iterate_upper_bound(end);
    }
    let (mut iterator, mut bytes) = (db.raw_iterator_opt(options), 0);
    iterator.seek(range.start);
    while let Some((key, value)) = iterator.item().filter(|_| bytes < limit) {
        bytes += key.len() + value.len();
        iterator.next();
    }
    let next = iterator.key().map(<[u8]>::to_vec);
    iterator.status().map(|()| Verified { bytes, next })
}

impl Repair for RocksStore {
    fn damage_version(&self) -> u64 {
        self.instance().health.damage.version.load(Ordering::Acquire)
    }

    fn damage(&self) -> Option<Damage> {
        let instance = self.instance();
        let files = instance.damaged_tables();
        let findings = instance.health.damage.findings.lock().clone();
        let damage = Damage {
            reason: findings.reason,
            unreadable: findings.unreadable,
            files,
            is_total: findings.is_total,
        };
        (!damage.is_empty()).then_some(damage)
    }

    fn record_unreadable(&self, key: &[u8], reason: &str) {
        self.instance()
            .health
            .damage
            .record(Some(ReadPrefix::of(key)), reason);
    }

    fn forget_unreadable(&self, range: &KeyRange) {
        let log = &self.instance().health.damage;
        log.update(|findings| findings.unreadable.retain(|other| other != range));
    }

    fn remove_file(&self, range: &KeyRange) -> Result<(), StoreError> {
        let log = &self.instance().health.damage;
        if log.findings.lock().removals.contains(range) {
            return Ok(());
        }
        let mut batch = Batch::default();
        batch.delete_range(range.clone());
        self.write(&batch, Durability::Buffered)?;
        log.update(|findings| findings.removals.push(range.clone()));
        Ok(())
    }

    fn verify(&self, range: KeyRange, bytes: usize) -> Result<Verified, StoreError> {
        let (instance, prefix) = (self.instance(), ReadPrefix::of(&range.start));
        // A compaction could otherwise delete a file that the second database is about to read.
        instance.db.disable_file_deletions().map_err(store_error)?;
        let open = || open_uncached(instance.db.path(), self.memory);
        // The first attempt may have met a change of the MANIFEST.
        let verified = open()
            .or_else(|_| open())
            .map_err(|error| {
                instance.health.damage.record_failed_open(&error);
                // The open store can still read the range.
                StoreError::Engine(error.to_string())
            })
            .and_then(|db| read_range(&db, range, bytes).map_err(|error| instance.read_error(prefix, error)));
        instance.db.enable_file_deletions().map_err(store_error)?;
        verified
    }
}

#[cfg(test)]
mod tests;
