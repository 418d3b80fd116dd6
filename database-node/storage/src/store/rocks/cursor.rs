//! A scan of a RocksDB snapshot, which jumps over the [`gaps`](super::gaps) that earlier scans have found.

use pliantdb_core::Order;
use rocksdb::{DBRawIterator, ErrorKind, ReadOptions};

use super::snapshot::RocksSnapshot;
use crate::store::repair::ReadPrefix;
use crate::store::{Cursor, KeyRange, StoreError};

/// An iterator stops after this many consecutive deleted or overwritten keys. Only then does a scan look for a gap, so other
/// scans take no lock.
pub(super) const MAX_SKIPS: u64 = 128;
/// A scan reports at most this many new gaps. It crosses further ones key by key, which is faster the first time.
const MAX_NEW_GAPS: u8 = 32;

/// A position in a [`RocksSnapshot`].
pub struct RocksCursor<'a> {
    snapshot: &'a RocksSnapshot<'a>,
    prefix: ReadPrefix,
    /// `None` if a gap reaches the end of the range.
    iterator: Option<DBRawIterator<'a>>,
    order: Order,
    /// The keys that the cursor has not passed, because a stopped iterator forgets its position. `None` if it never stops.
    remaining: Option<KeyRange>,
    new_gaps: u8,
    /// The current value, if it is in a file of its own.
    resolved: Option<Vec<u8>>,
}

impl<'a> RocksCursor<'a> {
    pub(super) fn open(
        snapshot: &'a RocksSnapshot<'a>,
        range: KeyRange,
        order: Order,
    ) -> Result<Self, StoreError> {
        let mut cursor = Self::new(snapshot, snapshot.stopping_options(), &range, order);
        cursor.remaining = Some(range);
        cursor.settle().map(|()| cursor)
    }

    /// A scan that reads every block of its range, and fills no cache.
    pub(super) fn open_bulk(snapshot: &'a RocksSnapshot<'a>, range: &KeyRange) -> Result<Self, StoreError> {
        let mut options = snapshot.options();
        options.fill_cache(false);
        let mut cursor = Self::new(snapshot, options, range, Order::Ascending);
        cursor.settle().map(|()| cursor)
    }

    fn new(snapshot: &'a RocksSnapshot<'a>, options: ReadOptions, range: &KeyRange, order: Order) -> Self {
        Self {
            snapshot,
            prefix: ReadPrefix::of(&range.start),
            iterator: Some(snapshot.iterator(options, range, order)),
            order,
            remaining: None,
            new_gaps: 0,
            resolved: None,
        }
    }

    /// Completes a move of the iterator.
    fn settle(&mut self) -> Result<(), StoreError> {
        // A failed iterator is invalid too.
        if let Some(iterator) = &self.iterator
            && !iterator.valid()
            && let Err(error) = iterator.status()
        {
            let resumed = self.resume(error);
            resumed.map_err(|error| self.snapshot.instance.read_error(self.prefix, error))?;
        }
        if let Some(files) = &self.snapshot.files {
            let item = self.iterator.as_ref().and_then(|iterator| iterator.item());
            self.resolved = item.map_or(Ok(None), |(key, stored)| files.resolve(key, stored))?;
        }
        Ok(())
    }

    /// Replaces an iterator that has stopped at [`MAX_SKIPS`] with one at the next key.
    #[cold]
    fn resume(&mut self, error: rocksdb::Error) -> Result<(), rocksdb::Error> {
        let (snapshot, order) = (self.snapshot, self.order);
        let Some(mut range) = self.remaining.clone().filter(|_| has_stopped(&error)) else {
            return Err(error);
        };
        if self.new_gaps < MAX_NEW_GAPS {
            let mut gap = range.clone();
            let Some(key) = self.first_key(range.clone())? else {
                snapshot.report_gap(gap);
                self.iterator = None;
                return Ok(());
            };
            match order {
                Order::Ascending => (range.start, gap.end) = (key.clone(), Some(key)),
                Order::Descending => {
                    gap.start = [key.as_slice(), &[0]].concat();
                    range.end = Some(gap.start.clone());
                }
            }
            snapshot.report_gap(gap);
            let iterator = snapshot.iterator(snapshot.stopping_options(), &range, order);
            if self.iterator.insert(iterator).valid() {
                return Ok(());
            }
        }
        self.remaining = None;
        let iterator = snapshot.iterator(snapshot.options(), &range, order);
        self.iterator.insert(iterator).status()
    }

    /// Searches the parts of `range` between the known gaps.
    fn first_key(&mut self, mut range: KeyRange) -> Result<Option<Vec<u8>>, rocksdb::Error> {
        let (snapshot, order) = (self.snapshot, self.order);
        let mut has_jumped = false;
        let found = loop {
            let part = snapshot.first_unknown(&range, order);
            has_jumped |= match order {
                Order::Ascending => part.start != range.start,
                Order::Descending => part.end != range.end,
            };
            if part.is_empty() {
                break None;
            }
            let iterator = snapshot.iterator(snapshot.options(), &part, order);
            iterator.status()?;
            match (iterator.key(), order, part.end) {
                (Some(key), ..) => break Some(key.to_vec()),
                (None, Order::Ascending, None) => break None,
                (None, Order::Ascending, Some(end)) => range.start = end,
                (None, Order::Descending, _) => range.end = Some(part.start),
            }
        };
        self.new_gaps += u8::from(!has_jumped);
        Ok(found)
    }
}

/// Whether an iterator has stopped at [`MAX_SKIPS`]. A cache miss has the same kind of error.
pub(super) fn has_stopped(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete && error.as_ref().contains("Too many internal keys skipped")
}

impl Cursor for RocksCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        let (key, stored) = self.iterator.as_ref()?.item()?;
        Some((key, self.resolved.as_deref().unwrap_or(stored)))
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        let Some(iterator) = &mut self.iterator else {
            return Ok(());
        };
        if let Some(remaining) = &mut self.remaining
            && let Some(key) = iterator.key()
        {
            match self.order {
                Order::Ascending => {
                    key.clone_into(&mut remaining.start);
                    remaining.start.push(0);
                }
                Order::Descending => key.clone_into(remaining.end.get_or_insert_default()),
            }
        }
        // Both do nothing past the end.
        match self.order {
            Order::Ascending => iterator.next(),
            Order::Descending => iterator.prev(),
        }
        self.settle()
    }
}
