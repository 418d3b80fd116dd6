//! The storage engine interface: ordered keys, atomic batches, snapshots and explicit durability.

mod batch;
pub(crate) mod encrypted;
pub(crate) mod generations;
pub(crate) mod key_prefixes;
mod memory;
mod overlaid;
mod repair;
mod rocks;
mod sequential;
mod tables;
mod wal;

use std::sync::Arc;

pub use batch::{Batch, Change};
pub use encrypted::EncryptedStore;
pub use memory::{Counters, DamagedFile, Fault, MemorySnapshot, MemoryStore};
pub(crate) use overlaid::{Overlaid, Overlay};
use pliantdb_core::Order;
pub use repair::{Damage, Repair, Verified};
pub use rocks::Workload;
pub use rocks::{RocksStats, RocksStore};
pub(crate) use sequential::SequentialReader;
pub(crate) use tables::LARGE_VALUE;
pub use tables::Tables;
pub(crate) use tables::{TableId, TableWriter};
pub(crate) use wal::TornLog;

/// Why a store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Stored bytes are missing, fail their checksum or are invalid.
    #[error("the stored data is corrupt: {0}")]
    Corrupt(String),
    /// A record was written by a later version. It is intact, but this build cannot read it.
    #[error(
        "a record of kind {kind} has version {found}, but this build supports versions up to {supported}; \
         run the version that wrote it, or a later one"
    )]
    NewerRecord {
        /// The kind of record.
        kind: &'static str,
        /// The record's version.
        found: u8,
        /// The newest supported version.
        supported: u8,
    },
    /// The disk is full. The batch is not acknowledged, and may or may not have been stored.
    #[error("the disk is full: {0}")]
    NoSpace(String),
    /// Any other failure of the engine or the disk below it.
    #[error("the storage engine failed: {0}")]
    Engine(String),
}

/// The sequence number of a batch, counting from 1 since the store was opened. 0 means none.
pub type BatchNumber = u64;

/// Whether a write returns once it is visible, or only once it is also durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Visible immediately. A crash may lose it until a later sync.
    Buffered,
    /// Visible once it and all earlier batches are durable.
    Synced,
}

/// The half-open key range `start..end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound, or `None` if unbounded.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Every key that begins with `prefix`.
    #[must_use]
    pub fn prefixed(prefix: &[u8]) -> Self {
        // The upper bound is the prefix with its last byte below 0xff incremented.
        let mut end = prefix.to_vec();
        let end = loop {
            match end.pop() {
                Some(0xff) => {}
                Some(last) => {
                    end.push(last + 1);
                    break Some(end);
                }
                None => break None,
            }
        };
        Self {
            start: prefix.to_vec(),
            end,
        }
    }

    /// The keys that start with `base` followed by `prefix`, and whose part after `base` follows `after` in `order`.
    #[must_use]
    pub(crate) fn listed(base: &[u8], prefix: &str, after: Option<&str>, order: Order) -> Self {
        let mut range = Self::prefixed(&[base, prefix.as_bytes()].concat());
        if let Some(after) = after {
            let after = [base, after.as_bytes()].concat();
            match order {
                // Appending a zero byte gives the key's immediate successor.
                Order::Ascending => range.start = range.start.max([after.as_slice(), &[0]].concat()),
                Order::Descending => range.end = Some(range.end.map_or(after.clone(), |end| end.min(after))),
            }
        }
        range
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let starts_before_end =
            |one: &Self, other: &Self| other.end.as_ref().is_none_or(|end| one.start < *end);
        starts_before_end(self, other) && starts_before_end(other, self)
    }

    /// Whether the range contains no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// An ordered map of byte strings with explicit durability.
pub trait OrderedStore: Send + Sync + 'static {
    /// An immutable view of the store.
    type Snapshot<'a>: Snapshot
    where
        Self: 'a;

    /// A snapshot that keeps its store open.
    type Kept: Snapshot + Send + Sync + 'static;

    /// Passes the latest value of `key` to `read` without copying it. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] on a checksum mismatch, otherwise [`StoreError::Engine`].
    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError>;

    /// Like [`OrderedStore::get`], but returns `None` if the read would need disk I/O.
    ///
    /// # Errors
    /// As [`OrderedStore::get`].
    fn get_cached<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<Option<T>>, StoreError> {
        self.get(key, read).map(Some)
    }

    /// Takes a snapshot, which later writes do not affect.
    fn snapshot(&self) -> Self::Snapshot<'_>;

    /// Takes an owned snapshot, which keeps `holder` and its store alive.
    fn keep(holder: Arc<dyn Holds<Self>>) -> Self::Kept
    where
        Self: Sized;

    /// Takes a snapshot whose reads fail if they would need disk I/O.
    fn snapshot_cached(&self) -> Self::Snapshot<'_> {
        self.snapshot()
    }

    /// Writes a batch and returns its number.
    ///
    /// # Errors
    /// Any [`StoreError`]. The batch is then not visible, but may reappear after a crash.
    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError>;

    /// Makes all batches written so far durable, and returns the number of the last one.
    ///
    /// # Errors
    /// Any [`StoreError`].
    fn sync(&self) -> Result<BatchNumber, StoreError>;

    /// Checks distinct, ascending keys at once, which is faster than reading each. `true` means that none has a value.
    /// `false` says nothing.
    fn lacks_all(&self, _keys: &[Vec<u8>]) -> bool {
        false
    }

    /// The approximate number of bytes in memtables and the WAL that have yet to be flushed to tables.
    fn unflushed(&self) -> u64 {
        0
    }

    /// Whether flushes or compactions are so far behind that more bulk writes would soon block every writer. A bulk writer
    /// should back off while this is true.
    fn is_near_write_stall(&self) -> bool {
        false
    }

    /// Whether bulk writes will soon fill the memtable. A sync now would write a smaller table, which costs more compactions.
    fn is_flush_premature(&self) -> bool {
        false
    }

    /// Reclaims the disk space that can be freed quickly.
    ///
    /// # Errors
    /// Any [`StoreError`]. No data is lost.
    fn make_room(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// `None` if the store accepts only batches.
    fn tables(&self) -> Option<&dyn Tables> {
        None
    }

    /// `None` if the store stops at a damaged file.
    fn repair(&self) -> Option<&dyn Repair> {
        None
    }

    /// Durably deletes all keys, tables and damage of a store that has [`OrderedStore::repair`]. No write may run meanwhile.
    /// The reads of earlier snapshots may fail afterwards.
    fn clear(&self) -> Result<(), StoreError> {
        Err(StoreError::Engine("the store cannot be cleared".to_owned()))
    }

    /// Converts puts into their stored form, for a table. This may write a buffered batch.
    fn encrypt(&self, puts: Batch) -> Result<Batch, StoreError> {
        Ok(puts)
    }

    /// The number of the last batch written.
    fn written(&self) -> BatchNumber;

    /// The number of the last batch that is known to be durable, as are all earlier ones.
    fn durable(&self) -> BatchNumber;
}

/// An owner of a store: the store itself, or a wrapper around it.
pub trait Holds<S>: Send + Sync + 'static {
    /// The store.
    fn held(&self) -> &S;
}

impl<S: OrderedStore> Holds<S> for S {
    fn held(&self) -> &S {
        self
    }
}

/// An immutable view of a store.
pub trait Snapshot {
    /// A position in a scan.
    type Cursor<'a>: Cursor
    where
        Self: 'a;

    /// Passes the value of `key` to `read` without copying it. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// As [`OrderedStore::get`].
    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError>;

    /// Starts a scan of `range` at its first key, or at its last for descending order.
    ///
    /// # Errors
    /// As [`OrderedStore::get`].
    fn scan(&self, range: KeyRange, order: Order) -> Result<Self::Cursor<'_>, StoreError>;

    /// An ascending scan that does not fill the cache.
    fn scan_bulk(&self, range: KeyRange) -> Result<Self::Cursor<'_>, StoreError> {
        self.scan(range, Order::Ascending)
    }

    /// Promises to read only `ranges` from now on, so that the store can free deleted data elsewhere.
    fn restrict(&mut self, _ranges: Vec<KeyRange>) {}

    /// How many more keys the snapshot has in `range` than the stored counters know of.
    fn uncounted_keys(&self, _range: &KeyRange) -> Result<i64, StoreError> {
        Ok(0)
    }

    /// All keys with these prefixes, if they are few and the store finds them faster than by a scan of each prefix.
    fn few_keys(&self, _prefixes: &[Vec<u8>]) -> Result<Option<Vec<Vec<u8>>>, StoreError> {
        Ok(None)
    }

    /// May remove prefixes that no key starts with. The engine does not call it.
    ///
    /// # Errors
    /// As [`OrderedStore::get`].
    fn discard_unused(&self, _prefixes: &mut Vec<Vec<u8>>) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Point reads from a store or a snapshot.
pub(crate) trait PointReader {
    /// Passes the value of `key` to `read`. Returns `None` if the key does not exist.
    fn read<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError>;
}

impl<S: OrderedStore> PointReader for S {
    fn read<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.get(key, read)
    }
}

/// Adapts a snapshot to [`PointReader`].
pub(crate) struct SnapshotReader<'s, S>(pub(crate) &'s S);

impl<S: Snapshot> PointReader for SnapshotReader<'_, S> {
    fn read<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.0.get(key, read)
    }
}

/// A position in a scan.
pub trait Cursor {
    /// The current key and value, or `None` past the end.
    fn entry(&self) -> Option<(&[u8], &[u8])>;

    /// Moves to the next key in scan order.
    ///
    /// # Errors
    /// As [`OrderedStore::get`].
    fn advance(&mut self) -> Result<(), StoreError>;
}

#[cfg(test)]
mod tests {
    use super::KeyRange;

    #[test]
    fn a_prefix_ends_where_the_next_begins() {
        assert_eq!(KeyRange::prefixed(b"ab").end, Some(b"ac".to_vec()));
        assert_eq!(KeyRange::prefixed(b"a\xff\xff").end, Some(b"b".to_vec()));
        assert_eq!(KeyRange::prefixed(b"\xff").end, None);
        assert_eq!(KeyRange::prefixed(b"").end, None);
    }
}
