//! Sorted files that are built beside a store and then added to it whole.

use super::{Batch, KeyRange, StoreError};

/// A cursor pins a block in every slot, so values of this size must not stay in blocks.
pub(crate) const LARGE_VALUE: usize = 256 << 10;

/// Names a table that has not been ingested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId {
    /// An owner writes one table at a time.
    pub owner: u64,
    /// Unique among its owner's tables.
    pub name: u128,
}

/// Bulk operations that bypass a store's batches. They are durable at once, even if earlier batches are not.
pub trait Tables {
    /// Starts a table.
    fn create(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError>;

    /// Starts a table that compaction will soon rewrite, so that speed matters more than size.
    fn create_fast(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        self.create(owner)
    }

    /// Starts a table for a caller that clients wait for. Another thread may write it, so an error can be reported late.
    fn create_in_background(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        self.create(owner)
    }

    /// The memory that a caller may use to sort a table's records.
    fn sort_bytes(&self) -> usize {
        1 << 20
    }

    /// May include tables that were never finished.
    fn list(&self) -> Result<Vec<TableId>, StoreError>;

    /// Removes a table from the list. Its ingested data stays.
    fn remove(&self, table: TableId) -> Result<(), StoreError>;

    /// Adds tables with disjoint key ranges atomically. They stay listed, so that the call can be repeated.
    fn ingest(&self, tables: &[TableId]) -> Result<(), StoreError>;

    /// Writes and ingests one table without pauses. `puts` is as for [`TableWriter::append`], and must not be empty.
    /// Only a failure or a crash leaves the table listed.
    fn ingest_batch(&self, owner: u64, puts: &Batch, _lz4_shrinks_it: bool) -> Result<(), StoreError> {
        let (mut writer, table) = (self.create(owner)?, TableId { owner, name: 1 });
        writer.append(puts)?;
        writer.finish(table.name)?;
        let ingested = self.ingest(&[table]);
        ingested.and(self.remove(table))
    }

    /// Notes that a range was deleted, and that its disk space should be freed soon.
    fn mark_deleted(&self, range: KeyRange);

    /// Notes that the ingested table with this key has large values, which should soon move out of its blocks.
    fn mark_large(&self, key: &[u8]);

    /// The approximate disk space of a range, without unflushed writes and large values.
    fn stored_bytes(&self, range: &KeyRange) -> u64;
}

/// An unfinished table.
pub trait TableWriter: Send {
    /// Appends puts in ascending key order. They must have passed [`super::OrderedStore::encrypt`].
    fn append(&mut self, puts: &Batch) -> Result<(), StoreError>;

    /// Whether the table has reached the store's file size.
    fn is_full(&self) -> bool;

    /// Lets a background writer start on [`TableWriter::finish`], which must follow with the same name. It may be repeated.
    fn begin_finish(&mut self, _name: u128) {}

    /// Syncs the table, which must not be empty. It replaces any other of this name.
    fn finish(self: Box<Self>, name: u128) -> Result<(), StoreError>;
}
