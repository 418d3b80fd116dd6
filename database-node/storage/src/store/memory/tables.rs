//! Tables of the in-memory store. As in RocksDB, they survive a crash that loses earlier batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::sync::Mutex;

use super::{MemoryStore, apply_batch};
use crate::store::{Batch, KeyRange, StoreError, TableId, TableWriter, Tables};

/// Small, so that simulated snapshots have several tables.
const TABLE_BYTES: usize = 6_000;

pub(super) type Files = Arc<Mutex<BTreeMap<TableId, Batch>>>;

struct Writer {
    files: Files,
    owner: u64,
    puts: Batch,
}

impl TableWriter for Writer {
    fn append(&mut self, puts: &Batch) -> Result<(), StoreError> {
        self.puts.append(puts);
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.puts.size() >= TABLE_BYTES
    }

    fn finish(self: Box<Self>, name: u128) -> Result<(), StoreError> {
        self.files.lock().insert(
            TableId {
                owner: self.owner,
                name,
            },
            self.puts,
        );
        Ok(())
    }
}

impl Tables for MemoryStore {
    fn create(&self, owner: u64) -> Result<Box<dyn TableWriter>, StoreError> {
        self.check_space()?;
        Ok(Box::new(Writer {
            files: Arc::clone(&self.files),
            owner,
            puts: Batch::default(),
        }))
    }

    fn list(&self) -> Result<Vec<TableId>, StoreError> {
        Ok(self.files.lock().keys().copied().collect())
    }

    fn remove(&self, table: TableId) -> Result<(), StoreError> {
        self.files.lock().remove(&table);
        Ok(())
    }

    fn ingest(&self, tables: &[TableId]) -> Result<(), StoreError> {
        self.check_space()?;
        let (files, mut puts) = (self.files.lock(), Batch::default());
        for table in tables {
            puts.append(
                files
                    .get(table)
                    .ok_or_else(|| StoreError::Engine(format!("{table:?} is missing")))?,
            );
        }
        let mut state = self.state();
        apply_batch(&mut state.current, &puts);
        apply_batch(&mut state.synced, &puts);
        Ok(())
    }

    fn mark_deleted(&self, _: KeyRange) {}

    fn mark_large(&self, _: &[u8]) {}

    fn stored_bytes(&self, _: &KeyRange) -> u64 {
        0
    }
}
