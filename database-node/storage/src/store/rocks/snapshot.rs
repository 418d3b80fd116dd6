//! RocksDB snapshots and cursors.

use std::sync::Arc;

use pliantdb_core::Order;
use rocksdb::{DBRawIterator, ReadOptions, ReadTier};
use self_cell::self_cell;

use super::reclamation::ReaderGuard;
use super::{RocksStore, store_error};
use crate::layout::keys;
use crate::store::{Cursor, Holds, KeyRange, OrderedStore, Snapshot, StoreError};

/// With more keys, a merged scan is faster, because it can stop at the end of a page.
const FEW_KEYS: usize = 64;
/// A cache-only read must be quick, so it fails rather than step over more deleted or overwritten keys.
const MAX_CACHED_SKIPS: u64 = 1000;

/// A snapshot of a [`RocksStore`].
pub struct RocksSnapshot<'a> {
    pub(super) snapshot: rocksdb::Snapshot<'a>,
    /// Whether reads may go to disk, or only to the cache.
    pub(super) tier: ReadTier,
    pub(super) reader: ReaderGuard,
}

impl RocksSnapshot<'_> {
    fn cursor(
        &self,
        mut options: ReadOptions,
        range: KeyRange,
        order: Order,
    ) -> Result<RocksCursor<'_>, StoreError> {
        // If the upper bound is below the start, RocksDB returns an empty scan and no error.
        options.set_total_order_seek(true);
        if let Some(end) = range.end {
            options.set_iterate_upper_bound(end);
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
        iterator.status().map_err(store_error)?;
        Ok(RocksCursor { iterator, order })
    }

    fn options(&self) -> ReadOptions {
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
        let value = self.snapshot.get_pinned_opt(key, self.options());
        Ok(value.map_err(store_error)?.map(|value| read(&value)))
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<RocksCursor<'_>, StoreError> {
        self.cursor(self.options(), range, order)
    }

    fn scan_bulk(&self, range: KeyRange) -> Result<RocksCursor<'_>, StoreError> {
        let mut options = self.options();
        options.fill_cache(false);
        self.cursor(options, range, Order::Ascending)
    }

    fn few_keys(&self, prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        let mut options = self.options();
        options.set_prefix_same_as_start(true);
        // Without a bound, a seek visits the range deletions that follow its prefix.
        if let Some(end) = prefixes
            .iter()
            .max()
            .and_then(|last| KeyRange::prefixed(last).end)
        {
            options.set_iterate_upper_bound(end);
        }
        let mut iterator = self.snapshot.raw_iterator_opt(options);
        let mut found = Vec::new();
        for prefix in prefixes {
            if keys::entry_prefix(prefix) != Some(prefix) {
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
            iterator.status().map_err(store_error)?;
        }
        Ok(Some(found))
    }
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

/// A position in a [`RocksSnapshot`].
pub struct RocksCursor<'a> {
    iterator: DBRawIterator<'a>,
    order: Order,
}

impl Cursor for RocksCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        if self.iterator.valid() {
            match self.order {
                Order::Ascending => self.iterator.next(),
                Order::Descending => self.iterator.prev(),
            }
        }
        // A failed iterator is also invalid, so check its status.
        if self.iterator.valid() {
            Ok(())
        } else {
            self.iterator.status().map_err(store_error)
        }
    }
}
