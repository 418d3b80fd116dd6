//! An in-memory store that loses unsynced writes in a simulated crash.

mod damage;
mod map;
mod tables;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use damage::DamagedFile;
use damage::DamagedFiles;
use map::{Map, Position};
use pliantdb_core::Order;
use pliantdb_core::sync::{Mutex, MutexGuard, RwLock};

use super::{
    Batch, BatchNumber, Change, Cursor, Durability, Holds, KeyRange, OrderedStore, Repair, Snapshot,
    StoreError, Tables,
};

/// An in-memory [`OrderedStore`] for tests and simulation. [`MemoryStore::crash`] simulates a power failure, and
/// [`MemoryStore::set_fault`] a full or faulty disk.
#[derive(Debug, Default)]
pub struct MemoryStore {
    state: Mutex<State>,
    faults: Arc<RwLock<Faults>>,
    reads: AtomicU64,
    files: tables::Files,
}

#[derive(Debug, Default)]
struct Faults {
    injected: Fault,
    damaged: DamagedFiles,
}

/// A simulated disk fault.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    #[default]
    None,
    /// The disk is full: writes and syncs fail with [`StoreError::NoSpace`] and change nothing.
    NoSpace,
    /// Becomes [`Fault::NoSpace`] after a number of further writes and syncs.
    NoSpaceAfter {
        /// How many more succeed.
        batches: u64,
    },
    /// Reading any key with this prefix fails with [`StoreError::Corrupt`].
    Corrupt {
        /// The prefix.
        prefix: Vec<u8>,
    },
}

/// Operation counts of a [`MemoryStore`] since its creation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Point reads, excluding reads through snapshots.
    pub reads: u64,
    /// Batches written.
    pub batches: u64,
    /// Bytes of keys and values written.
    pub bytes: u64,
    /// Syncs, both explicit and as part of a synced write.
    pub syncs: u64,
}

#[derive(Debug, Default)]
struct State {
    current: Map,
    /// The state that survives a crash.
    synced: Map,
    /// The batches written since the last sync, in order.
    unsynced: Vec<Batch>,
    written: BatchNumber,
    durable: BatchNumber,
    counters: Counters,
}

impl State {
    fn sync(&mut self) -> BatchNumber {
        self.unsynced.clear();
        self.synced = self.current.clone();
        self.durable = self.written;
        self.counters.syncs += 1;
        self.durable
    }
}

fn apply_batch(map: &mut Map, batch: &Batch) {
    for change in batch.changes() {
        match change {
            Change::Put(key, value) => map.insert(key, value),
            Change::Delete(key) => map.remove(key),
            Change::DeleteRange(start, end) => map.remove_range(start, end),
        }
    }
}

impl MemoryStore {
    /// Discards all unsynced batches.
    pub fn crash(&self) {
        self.crash_keeping(0);
    }

    /// Discards all unsynced batches except the first `batches`, which reached the disk without a sync. Those become
    /// durable.
    pub fn crash_keeping(&self, batches: usize) {
        let mut state = self.state();
        let State { synced, unsynced, .. } = &mut *state;
        let kept = batches.min(unsynced.len());
        for batch in unsynced.iter().take(kept) {
            apply_batch(synced, batch);
        }
        unsynced.clear();
        state.current = state.synced.clone();
        state.durable += kept as u64;
        state.written = state.durable;
        self.faults.write().damaged.forget();
    }

    /// The number of batches that a crash could lose.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.state().unsynced.len()
    }

    /// Injects a fault, which also affects existing snapshots. [`Fault::None`] clears it.
    pub fn set_fault(&self, fault: Fault) {
        self.faults.write().injected = fault;
    }

    /// Returns the operation counts.
    #[must_use]
    pub fn counters(&self) -> Counters {
        Counters {
            reads: self.reads.load(Ordering::Relaxed),
            ..self.state().counters
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn check_space(&self) -> Result<(), StoreError> {
        match &mut self.faults.write().injected {
            Fault::NoSpaceAfter { batches } if *batches > 0 => {
                *batches -= 1;
                Ok(())
            }
            Fault::NoSpace | Fault::NoSpaceAfter { .. } => {
                Err(StoreError::NoSpace("simulated by the in-memory store".to_owned()))
            }
            Fault::None | Fault::Corrupt { .. } => Ok(()),
        }
    }
}

/// Fails if the injected fault or a damaged file corrupts this key's value.
fn check_intact(faults: &RwLock<Faults>, key: &[u8]) -> Result<(), StoreError> {
    let current = faults.read();
    if matches!(&current.injected, Fault::Corrupt { prefix } if key.starts_with(prefix)) {
        let key = key.escape_ascii();
        return Err(StoreError::Corrupt(format!(
            "the value of the key \"{key}\" is damaged"
        )));
    }
    let file = current.damaged.at(key);
    drop(current);
    file.map_or(Ok(()), |file| Err(faults.write().damaged.record_read(key, &file)))
}

impl OrderedStore for MemoryStore {
    type Snapshot<'a> = MemorySnapshot;
    type Kept = MemorySnapshot;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.snapshot().get(key, read)
    }

    fn snapshot(&self) -> MemorySnapshot {
        MemorySnapshot {
            map: self.state().current.clone(),
            faults: Arc::clone(&self.faults),
        }
    }

    fn keep(holder: Arc<dyn Holds<Self>>) -> MemorySnapshot {
        holder.held().snapshot()
    }

    fn write(&self, batch: &Batch, durability: Durability) -> Result<BatchNumber, StoreError> {
        self.check_space()?;
        let mut state = self.state();
        apply_batch(&mut state.current, batch);
        state.unsynced.push(batch.clone());
        state.written += 1;
        state.counters.batches += 1;
        state.counters.bytes += batch.size() as u64;
        if durability == Durability::Synced {
            state.sync();
        }
        Ok(state.written)
    }

    fn sync(&self) -> Result<BatchNumber, StoreError> {
        self.check_space()?;
        Ok(self.state().sync())
    }

    fn tables(&self) -> Option<&dyn Tables> {
        Some(self)
    }

    fn repair(&self) -> Option<&dyn Repair> {
        Some(self)
    }

    fn clear(&self) -> Result<(), StoreError> {
        self.clear_all()
    }

    fn written(&self) -> BatchNumber {
        self.state().written
    }

    fn durable(&self) -> BatchNumber {
        self.state().durable
    }
}

/// A snapshot of a [`MemoryStore`].
#[derive(Debug)]
pub struct MemorySnapshot {
    map: Map,
    faults: Arc<RwLock<Faults>>,
}

impl Snapshot for MemorySnapshot {
    type Cursor<'a> = MemoryCursor<'a>;

    fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, StoreError> {
        check_intact(&self.faults, key)?;
        Ok(self.map.get(key).map(read))
    }

    fn scan(&self, range: KeyRange, order: Order) -> Result<MemoryCursor<'_>, StoreError> {
        let (start, end) = self.map.positions(&range);
        let cursor = MemoryCursor {
            snapshot: self,
            // A range may end before it starts.
            start: start.min(end),
            end,
            order,
        };
        cursor.check()?;
        Ok(cursor)
    }
}

/// A position in a [`MemorySnapshot`].
#[derive(Debug)]
pub struct MemoryCursor<'a> {
    snapshot: &'a MemorySnapshot,
    /// The bounds of the unread entries.
    start: Position,
    end: Position,
    order: Order,
}

impl MemoryCursor<'_> {
    /// Fails if the current value is corrupt.
    fn check(&self) -> Result<(), StoreError> {
        self.entry()
            .map_or(Ok(()), |(key, _)| check_intact(&self.snapshot.faults, key))
    }
}

impl Cursor for MemoryCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        let map = &self.snapshot.map;
        let position = match self.order {
            _ if self.start >= self.end => return None,
            Order::Ascending => self.start,
            Order::Descending => map.previous(self.end),
        };
        map.entry(position)
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        let map = &self.snapshot.map;
        if self.start < self.end {
            match self.order {
                Order::Ascending => self.start = map.next(self.start),
                Order::Descending => self.end = map.previous(self.end),
            }
        }
        self.check()
    }
}
