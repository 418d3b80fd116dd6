//! Frees the disk space of deleted ranges by dropping whole table files.
//!
//! RocksDB drops files regardless of snapshots, and a dropped file may hold the tombstone that hides another file's keys. So
//! files are dropped only when no older snapshot can read the range, and while a new tombstone is in level 0, which RocksDB
//! never drops.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{mem, thread};

use pliantdb_core::sync::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, WriteBatch, WriteOptions};

use super::value_files::SPARE_LIFETIME;
use super::{RocksStore, store_error};
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot, StoreError, Tables};

/// Smaller ranges are left to the regular compactions.
const MIN_BYTES: u64 = 4 << 20;
/// A compaction also rewrites neighbouring data, so it runs only to free at least this fraction of the store.
const COMPACTION_DIVISOR: u64 = 4;
/// After this many calls, a range that always has readers is compacted instead.
const MAX_CALLS: u32 = 64;
/// How long one attempt waits for older snapshots.
const READER_TIMEOUT: Duration = Duration::from_millis(200);

/// Held by snapshots. It has the ranges that they may read, or `None` for all keys.
pub(super) type ReaderGuard = Arc<Option<Vec<KeyRange>>>;

#[derive(Default)]
pub(super) struct Reclamation {
    /// Each with the number of calls that have left it for later.
    pub(super) deleted: Mutex<Vec<(KeyRange, u32)>>,
    /// Keys of ingested tables that must be rewritten, because only a compaction writes blob files.
    pub(super) large: Mutex<Vec<Vec<u8>>>,
    /// Keeps an ingestion from adding files to a range whose files are being dropped, or during a checkpoint with a WAL.
    pub(super) file_changes: Mutex<()>,
    /// Shared by new snapshots.
    current: Mutex<ReaderGuard>,
    older: Mutex<Vec<Weak<Option<Vec<KeyRange>>>>>,
}

impl Reclamation {
    /// Must be called before the snapshot is taken.
    pub(super) fn reader(&self) -> ReaderGuard {
        Arc::clone(&self.current.lock())
    }

    pub(super) fn track(&self, reader: &ReaderGuard) {
        let mut older = self.older.lock();
        older.retain(|reader| reader.strong_count() > 0);
        older.push(Arc::downgrade(reader));
    }

    /// The existing snapshots that can read `range`.
    pub(super) fn readers_of(&self, range: &KeyRange) -> Readers {
        let current = mem::take(&mut *self.current.lock());
        self.track(&current);
        drop(current);
        let can_read = |reader: ReaderGuard| {
            (*reader)
                .as_ref()
                .is_none_or(|own| own.iter().any(|own| own.overlaps(range)))
        };
        let older = self.older.lock();
        Readers(
            older
                .iter()
                .filter(|reader| reader.upgrade().is_some_and(can_read))
                .cloned()
                .collect(),
        )
    }
}

/// The snapshots that existed at one time.
pub(super) struct Readers(Vec<Weak<Option<Vec<KeyRange>>>>);

impl Readers {
    /// Whether all of them end soon.
    pub(super) fn wait(&self) -> bool {
        let start = Instant::now();
        while self.0.iter().any(|reader| reader.strong_count() > 0) {
            if start.elapsed() > READER_TIMEOUT {
                return false;
            }
            thread::sleep(READER_TIMEOUT / 20);
        }
        true
    }
}

impl RocksStore {
    /// Removes the table files that have only keys of `range`. That may uncover older values, unless a later deletion hides them.
    pub(crate) fn drop_files(&self, range: &KeyRange) -> Result<(), StoreError> {
        let Some(end) = &range.end else { return Ok(()) };
        self.documents
            .invalidate_all(|| self.db().delete_file_in_range(&range.start, end))
            .map_err(store_error)
    }

    /// Frees the space of removed replicas, segments and log entries. Those that a snapshot can still read are left for a later call.
    pub fn reclaim(&self) -> Result<(), StoreError> {
        self.release_iterators();
        self.trim_value_files(SPARE_LIFETIME)?;
        self.drop_damaged_files()?;
        // A compaction that meets the damage would fail again.
        if self.tuning.lock().is_blocked() {
            return Ok(());
        }
        let deleted = mem::take(&mut *self.reclamation.deleted.lock());
        for (range, calls) in deleted {
            if calls == MAX_CALLS {
                self.compact_if_large(&range)?;
            } else if !((calls + 1).is_power_of_two() && self.reclaim_range(&range)?) {
                self.reclamation.deleted.lock().push((range, calls + 1));
            }
        }
        let large = self.reclamation.large.lock().pop();
        if let Some(key) = large {
            self.compact(
                &KeyRange::prefixed(&key),
                BottommostLevelCompaction::ForceOptimized,
            );
        }
        Ok(())
    }

    fn reclaim_range(&self, range: &KeyRange) -> Result<bool, StoreError> {
        // Only a compaction tells RocksDB which blobs are garbage.
        let has_blobs = self.blob_bytes() > self.stats().table_bytes.max(MIN_BYTES);
        if self.stored_bytes(range) < MIN_BYTES && !has_blobs {
            return Ok(true);
        }
        if !self.reclamation.readers_of(range).wait() {
            return Ok(false);
        }
        // Dropping files needs a tombstone that bypasses the WAL, whose sequence numbers must have no gaps.
        if self.kind.has_wal() {
            self.compact(range, BottommostLevelCompaction::Skip);
            return Ok(true);
        }
        if !has_blobs {
            let _exclusive = self.reclamation.file_changes.lock();
            let tuning = *self.tuning.lock();
            let is_deferred = tuning.defers_compaction;
            let pause_compactions = |value| {
                if tuning.pauses_compaction() {
                    return Ok(());
                }
                self.db()
                    .set_options(&[("disable_auto_compactions", value)])
                    .map_err(store_error)
            };
            let dropped = pause_compactions("true").and_then(|()| self.drop_files_if_empty(range));
            pause_compactions("false")?;
            // The inputs of a running compaction cannot be dropped, but its outputs can, if no other follows it.
            if !dropped? || (is_deferred && self.stats().running_compactions > 0 && self.is_large(range)) {
                return Ok(false);
            }
        }
        self.compact_if_large(range).map(|()| true)
    }

    fn is_large(&self, range: &KeyRange) -> bool {
        self.stored_bytes(range) > self.stats().table_bytes / COMPACTION_DIVISOR
    }

    fn compact_if_large(&self, range: &KeyRange) -> Result<(), StoreError> {
        if !self.is_large(range) {
            return Ok(());
        }
        // Only this compaction frees the range's blobs, and the plan's next steps may need the space of a dense store.
        let tuning = *self.tuning.lock();
        if tuning.defers_compaction && !tuning.is_dense {
            self.reclamation.deleted.lock().push((range.clone(), MAX_CALLS));
        } else if self.is_empty(range)? {
            self.compact(range, BottommostLevelCompaction::Skip);
        }
        Ok(())
    }

    fn compact(&self, range: &KeyRange, last_level: BottommostLevelCompaction) {
        // On a full disk this reports an error, but takes effect.
        let _ = self.end_deferral();
        let _urgency = super::compaction_pacing::Urgency::new();
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        self.db()
            .compact_range_opt(Some(&range.start), range.end.as_ref(), &options);
    }

    pub(super) fn is_empty(&self, range: &KeyRange) -> Result<bool, StoreError> {
        Ok(self.snapshot().scan_bulk(range.clone())?.entry().is_none())
    }

    /// Returns `false` if it must be retried.
    fn drop_files_if_empty(&self, range: &KeyRange) -> Result<bool, StoreError> {
        match self.cover_if_empty(range)? {
            Some(readers) if readers.wait() => self.drop_files(range).map(|()| true),
            readers => Ok(readers.is_none()),
        }
    }

    /// Puts a tombstone into level 0, and returns the snapshots that must end before the range's files are dropped. Compactions
    /// must be paused until then, so that later writes stay in level 0 too.
    pub(super) fn cover_if_empty(&self, range: &KeyRange) -> Result<Option<Readers>, StoreError> {
        let writes = self.written.lock();
        let (Some(end), true) = (&range.end, self.is_empty(range)?) else {
            return Ok(None);
        };
        let (mut batch, mut options) = (WriteBatch::default(), WriteOptions::default());
        batch.delete_range(&range.start, end);
        options.disable_wal(true);
        self.db().write_opt(batch, &options).map_err(store_error)?;
        drop(writes);
        self.flush()?;
        Ok(Some(self.reclamation.readers_of(range)))
    }
}
