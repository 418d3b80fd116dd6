//! Measures the logical size of a shard: the bytes that a snapshot of it transfers.
//!
//! RocksDB's own estimates are compressed, omit blob files and lag behind range deletions, so they cannot predict the
//! duration of a throttled transfer.

use pliantdb_core::Order;

use super::Shard;
use crate::error::StorageError;
use crate::keys;
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot};

/// A scan that proceeds in steps and holds no snapshot between them. Concurrent writes make the result approximate.
#[derive(Debug)]
pub struct SizeScan {
    remaining: KeyRange,
    bytes: u64,
}

impl SizeScan {
    /// Starts a scan.
    ///
    /// # Errors
    /// [`StorageError::InvalidShard`].
    pub fn new(shard: &Shard) -> Result<Self, StorageError> {
        Ok(Self {
            remaining: shard.extent()?.keys(),
            bytes: 0,
        })
    }

    /// Reads about `limit` bytes. Returns the size once the scan is complete.
    ///
    /// # Errors
    /// [`StorageError::Store`].
    pub fn step(&mut self, store: &impl OrderedStore, limit: usize) -> Result<Option<u64>, StorageError> {
        let snapshot = store.snapshot();
        let mut cursor = snapshot.scan(self.remaining.clone(), Order::Ascending)?;
        let mut read = 0;
        while let Some((key, value)) = cursor.entry() {
            if read > limit {
                self.remaining.start = key.to_vec();
                return Ok(None);
            }
            let size = key.len() + value.len();
            read += size;
            if keys::is_replicated(key) {
                self.bytes += size as u64;
            }
            cursor.advance()?;
        }
        Ok(Some(self.bytes))
    }
}
