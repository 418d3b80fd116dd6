//! RocksDB snapshots.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use pliantdb_core::Order;
use pliantdb_core::sync::Mutex;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::{DBRawIterator, ReadOptions, ReadTier};
use self_cell::self_cell;

use super::RocksStore;
use super::cursor::{MAX_SKIPS, RocksCursor, has_stopped};
use super::document_cache::{Bucket, DocumentCache, Version};
use super::gaps::Gaps;
use super::instance::Instance;
use super::reclamation::ReaderGuard;
use super::value_files::{Reader, ValueFiles, read_value};
use crate::store::repair::ReadPrefix;
use crate::store::{Holds, KeyRange, OrderedStore, Snapshot, StoreError, key_prefixes};

/// With more keys, a merged scan is faster, because it can stop at the end of a page.
const FEW_KEYS: usize = 64;
/// A cache-only read must be quick, so it fails rather than step over more deleted or overwritten keys.
const MAX_CACHED_SKIPS: u64 = 1000;

/// By default, RocksDB counts every key comparison in thread-local storage, which costs 6 % of a point read.
fn disable_perf_counters() {
    thread_local!(static IS_DISABLED: Cell<bool> = const { Cell::new(false) });
    if !IS_DISABLED.replace(true) {
        set_perf_stats(PerfStatsLevel::Disable);
    }
}

/// A snapshot of a [`RocksStore`].
pub struct RocksSnapshot<'a> {
    pub(super) instance: &'a Instance,
    /// Shared by all point reads.
    get_options: OnceLock<ReadOptions>,
    snapshot: rocksdb::Snapshot<'a>,
    /// Whether reads may go to disk, or only to the cache.
    tier: ReadTier,
    reader: ReaderGuard,
    documents: &'a DocumentCache,
    gaps: &'a Mutex<Gaps>,
    version: Version,
    pub(super) files: Option<Reader<'a>>,
}

impl<'a> RocksSnapshot<'a> {
    pub(super) fn take(store: &'a RocksStore, tier: ReadTier) -> Self {
        // These must precede the snapshot.
        let files = store.value_files.as_ref().map(ValueFiles::reader);
        let (reader, version) = (store.reclamation.reader(), store.documents.version());
        let instance = store.instance();
        Self {
            instance,
            get_options: OnceLock::new(),
            snapshot: instance.db.snapshot(),
            tier,
            reader,
            documents: &store.documents,
            gaps: &store.gaps,
            version,
            files,
        }
    }

    /// An iterator at the first key of `range` in `order`.
    pub(super) fn iterator(
        &self,
        mut options: ReadOptions,
        range: &KeyRange,
        order: Order,
    ) -> DBRawIterator<'_> {
        // If the upper bound is below the start, RocksDB returns an empty scan and no error.
        options.set_total_order_seek(true);
        if let Some(end) = &range.end {
            options.set_iterate_upper_bound(end.as_slice());
        }
        if order == Order::Descending {
            options.set_iterate_lower_bound(range.start.as_slice());
        }
        let mut iterator = self.snapshot.raw_iterator_opt(options);
        match order {
            Order::Ascending => iterator.seek(&range.start),
            // Seeks to the last key below the upper bound.
            Order::Descending => iterator.seek_to_last(),
        }
        iterator
    }

    /// See [`Gaps::first_unknown`].
    pub(super) fn first_unknown(&self, range: &KeyRange, order: Order) -> KeyRange {
        if self.documents.is_current(self.version) {
            self.gaps.lock().first_unknown(range, order, self.version)
        } else {
            range.clone()
        }
    }

    /// Reports a range in which this snapshot has no key.
    pub(super) fn report_gap(&self, range: KeyRange) {
        if self.documents.is_current(self.version) {
            self.gaps.lock().report(range, self.version);
        }
    }

    /// The options of an iterator that stops at [`MAX_SKIPS`].
    pub(super) fn stopping_options(&self) -> ReadOptions {
        let mut options = self.options();
        options.set_max_skippable_internal_keys(MAX_SKIPS);
        options
    }

    pub(super) fn options(&self) -> ReadOptions {
        disable_perf_counters();
        let mut options = ReadOptions::default();
        options.set_read_tier(self.tier);
        if self.tier == ReadTier::BlockCache {
            options.set_max_skippable_internal_keys(MAX_CACHED_SKIPS);
        }
        options
    }
}

impl Snapshot for RocksSnapshot<'_> {
    type Cursor<'a>
        = RocksCursor<'a>
    where
        Self: 'a;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        let bucket = self
            .documents
            .bucket(key, self.version)
            .filter(|_| self.files.is_none());
        if let Some(record) = bucket.as_ref().and_then(Bucket::get) {
            return Ok(record.get(key.len()..).map(read));
        }
        // Another thread may have created the options.
        disable_perf_counters();
        let options = self.get_options.get_or_init(|| {
            let mut options = self.options();
            options.set_snapshot(&self.snapshot);
            options
        });
        let value = self.instance.db.get_pinned_opt(key, options);
        let value = value.map_err(|error| self.instance.read_error(ReadPrefix::of(key), error))?;
        if let (Some(bucket), Some(value)) = (bucket, &value) {
            bucket.insert(value);
        }
        value
            .map(|value| read_value(self.files.as_ref(), key, &value, read))
            .transpose()
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<RocksCursor<'_>, StoreError> {
        RocksCursor::open(self, range, order)
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<RocksCursor<'_>, StoreError> {
        RocksCursor::open_bulk(self, &range)
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        // Another thread may have created the iterator.
        disable_perf_counters();
        // Without a bound, a seek visits the range deletions that follow its prefix. A view contains none, and its end lets
        // lookups share an iterator.
        let last_view = prefixes
            .iter()
            .max()
            .and_then(|last| last.get(..key_prefixes::VIEW_PREFIX_BYTES));
        let Some(end) = last_view.and_then(|view| KeyRange::prefixed(view).end) else {
            return Ok(prefixes.is_empty().then(Vec::new));
        };
        let options = || {
            let mut options = self.stopping_options();
            options.set_prefix_same_as_start(true);
            options
        };
        let seek = |iterator: &mut DBRawIterator<'_>| seek_prefixes(iterator, prefixes);
        let found = if self.tier == ReadTier::BlockCache {
            let state = (&self.snapshot, self.documents.settled_bulk_changes());
            self.instance.iterators.read(state, end, options, seek)
        } else {
            let mut options = options();
            options.set_iterate_upper_bound(end);
            seek(&mut self.snapshot.raw_iterator_opt(options))
        };
        match found {
            Ok(found) => Ok(found),
            // A scan can jump over the deleted entries.
            Err((_, error)) if has_stopped(&error) => Ok(None),
            Err((prefix, error)) => Err(self.instance.read_error(prefix, error)),
        }
    }
}

fn seek_prefixes(
    iterator: &mut DBRawIterator<'_>,
    prefixes: &[Vec<u8>],
) -> Result<Option<Vec<Vec<u8>>>, (ReadPrefix, rocksdb::Error)> {
    let mut found = Vec::new();
    for prefix in prefixes {
        if key_prefixes::entry_prefix(prefix) != Some(prefix) {
            return Ok(None);
        }
        // One iterator serves all prefixes, and the Bloom filters spare it most files.
        iterator.seek(prefix);
        while let Some(key) = iterator.key().filter(|key| key.starts_with(prefix)) {
            if found.len() == FEW_KEYS {
                return Ok(None);
            }
            found.push(key.to_vec());
            iterator.next();
        }
        iterator
            .status()
            .map_err(|error| (ReadPrefix::of(prefix), error))?;
    }
    Ok(Some(found))
}

self_cell!(
    struct OwnedSnapshot {
        owner: Arc<dyn Holds<RocksStore>>,
        #[covariant]
        dependent: RocksSnapshot,
    }
);

/// An owned snapshot of a [`RocksStore`], which keeps the store open.
pub struct KeptRocksSnapshot(OwnedSnapshot);

impl KeptRocksSnapshot {
    pub(super) fn take(holder: Arc<dyn Holds<RocksStore>>) -> Self {
        Self(OwnedSnapshot::new(holder, |holder| holder.held().snapshot()))
    }
}

impl Snapshot for KeptRocksSnapshot {
    type Cursor<'a> = RocksCursor<'a>;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.0.borrow_dependent().get(key, read)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<RocksCursor<'_>, StoreError> {
        self.0.borrow_dependent().scan(range, order)
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<RocksCursor<'_>, StoreError> {
        self.0.borrow_dependent().scan_bulk(range)
    }

    fn restrict(&mut self, ranges: Vec<KeyRange>) {
        let reader = Arc::new(Some(ranges));
        self.0.borrow_owner().held().reclamation.track(&reader);
        self.0.with_dependent_mut(|_, snapshot| snapshot.reader = reader);
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        self.0.borrow_dependent().few_keys(prefixes)
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric};

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability};

    #[test]
    fn lookup_does_not_visit_later_range_deletions() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        let prefixes = [vec![0, 0, 0, 1, 0, 0, 4, 0, 0, 0, 1, 0x15, 1]];
        let (entry, mut batch) = ([prefixes[0].as_slice(), b"id"].concat(), Batch::default());
        batch.put(&entry, b"0");
        for number in 0..1000 {
            batch.delete_range(KeyRange::prefixed(format!("a{number:04}a").as_bytes()));
        }
        // RocksDB compares each range deletion that it visits with this key.
        batch.put(b"z", b"0");
        store.write(&batch, Durability::Buffered).unwrap();
        let comparisons = || {
            let mut context = PerfContext::default();
            context.reset();
            assert_eq!(
                store.snapshot().few_keys(&prefixes).unwrap(),
                Some(vec![entry.clone()])
            );
            context.metric(PerfMetric::UserKeyComparisonCount)
        };
        assert_eq!(comparisons(), 0, "a thread's first read disables the counters");
        set_perf_stats(PerfStatsLevel::EnableCount);
        let count = comparisons();
        assert!((1..100).contains(&count), "{count}");
    }
}
