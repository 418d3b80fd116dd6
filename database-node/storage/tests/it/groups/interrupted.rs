//! A store with crash injection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pliantdb_storage::internal::store::{
    Batch, BatchNumber, Durability, Holds, MemorySnapshot, MemoryStore, OrderedStore, StoreError, Tables,
};

/// Allows a set number of writes and syncs, then fails them all until it is restarted.
#[derive(Debug)]
pub(super) struct InterruptibleStore {
    pub(super) store: MemoryStore,
    remaining: AtomicUsize,
}

impl Default for InterruptibleStore {
    fn default() -> Self {
        Self {
            store: MemoryStore::default(),
            remaining: AtomicUsize::new(usize::MAX),
        }
    }
}

impl InterruptibleStore {
    pub(super) fn interrupt_after(&self, writes: usize) {
        self.remaining.store(writes, Ordering::Relaxed);
    }

    /// Simulates a restart that keeps the first `batches` unsynced batches.
    pub(super) fn crash_keeping(&self, batches: usize) {
        self.store.crash_keeping(batches);
        self.remaining.store(usize::MAX, Ordering::Relaxed);
    }

    fn consume_write(&self) -> Result<(), StoreError> {
        let remaining = self.remaining.load(Ordering::Relaxed);
        let remaining = remaining.checked_sub(1);
        let remaining = remaining.ok_or_else(|| StoreError::Engine("interrupted".to_owned()))?;
        self.remaining.store(remaining, Ordering::Relaxed);
        Ok(())
    }
}

impl OrderedStore for InterruptibleStore {
    type Snapshot<'a> = MemorySnapshot;
    type Kept = MemorySnapshot;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.store.get(key, read)
    }

    fn snapshot(&self) -> MemorySnapshot {
        self.store.snapshot()
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
        holder.held().snapshot()
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        self.consume_write()?;
        self.store.write(batch, durability)
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.consume_write()?;
        self.store.sync()
    }

    fn tables(&self) -> Option<&dyn Tables> {
        self.store.tables()
    }

    fn written(&self) -> BatchNumber {
        self.store.written()
    }

    fn durable(&self) -> BatchNumber {
        self.store.durable()
    }
}
