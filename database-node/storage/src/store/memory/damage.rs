//! Simulates damaged files.

use pliantdb_core::Order;

use super::{MemoryStore, State};
use crate::store::repair::ReadPrefix;
use crate::store::{
    Batch, Cursor, Damage, Durability, KeyRange, OrderedStore, Repair, Snapshot, StoreError, Verified,
};

const REASON: &str = "a simulated file is damaged";

/// A damaged file of a [`MemoryStore`]. It survives a crash, but the store's knowledge of it does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedFile {
    /// The keys that cannot be read.
    pub unreadable: KeyRange,
    /// The range that must be deleted to remove the file. `None` if the store must be cleared.
    pub range: Option<KeyRange>,
}

#[derive(Debug, Default)]
pub(super) struct DamagedFiles {
    files: Vec<DamagedFile>,
    known: Damage,
    version: u64,
}

impl DamagedFiles {
    pub(super) fn at(&self, key: &[u8]) -> Option<DamagedFile> {
        let contains = |file: &&DamagedFile| {
            let KeyRange { start, end } = &file.unreadable;
            **start <= *key && end.as_deref().is_none_or(|end| key < end)
        };
        self.files.iter().find(contains).cloned()
    }

    /// Records a failed read, and returns its error.
    pub(super) fn record_read(&mut self, key: &[u8], file: &DamagedFile) -> StoreError {
        self.record_unreadable(key, REASON);
        self.record_file(file);
        StoreError::Corrupt(REASON.to_owned())
    }

    fn record_unreadable(&mut self, key: &[u8], reason: &str) {
        let range = ReadPrefix::of(key).range();
        if !self.known.unreadable.contains(&range) {
            self.known.unreadable.push(range);
        }
        reason.clone_into(&mut self.known.reason);
        self.version += 1;
    }

    fn record_file(&mut self, file: &DamagedFile) {
        let range = file
            .range
            .clone()
            .filter(|range| !self.known.files.contains(range));
        self.known.files.extend(range);
        self.known.is_total |= file.range.is_none();
        REASON.clone_into(&mut self.known.reason);
        self.version += 1;
    }

    pub(super) fn forget(&mut self) {
        self.known = Damage::default();
        self.version += 1;
    }
}

impl MemoryStore {
    /// Damages a file. The store notices when a read needs it.
    pub fn damage_file(&self, file: DamagedFile) {
        self.faults.write().damaged.files.push(file);
    }

    /// Makes the store notice all its damaged files, as a compaction would.
    pub fn compact(&self) {
        let damaged = &mut self.faults.write().damaged;
        for file in damaged.files.clone() {
            damaged.record_file(&file);
        }
    }

    /// The damaged files, whether or not the store has noticed them.
    #[must_use]
    pub fn damaged_files(&self) -> Vec<DamagedFile> {
        self.faults.read().damaged.files.clone()
    }

    pub(super) fn clear_all(&self) -> Result<(), StoreError> {
        self.check_space()?;
        let mut state = self.state();
        *state = State {
            written: state.written,
            durable: state.written,
            counters: state.counters,
            ..State::default()
        };
        self.files.lock().clear();
        let damaged = &mut self.faults.write().damaged;
        damaged.files.clear();
        damaged.forget();
        Ok(())
    }
}

impl Repair for MemoryStore {
    fn damage_version(&self) -> u64 {
        self.faults.read().damaged.version
    }

    fn damage(&self) -> Option<Damage> {
        Some(self.faults.read().damaged.known.clone()).filter(|damage| !damage.is_empty())
    }

    fn record_unreadable(&self, key: &[u8], reason: &str) {
        self.faults.write().damaged.record_unreadable(key, reason);
    }

    fn forget_unreadable(&self, range: &KeyRange) {
        let damaged = &mut self.faults.write().damaged;
        damaged.known.unreadable.retain(|other| other != range);
        damaged.version += 1;
    }

    fn remove_file(&self, range: &KeyRange) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        batch.delete_range(range.clone());
        self.write(&batch, Durability::Synced)?;
        let damaged = &mut self.faults.write().damaged;
        damaged.files.retain(|file| file.range.as_ref() != Some(range));
        damaged.known.files.retain(|other| other != range);
        damaged.version += 1;
        Ok(())
    }

    fn verify(&self, range: KeyRange, limit: usize) -> Result<Verified, StoreError> {
        let (snapshot, mut bytes) = (self.snapshot(), 0);
        let mut cursor = snapshot.scan(range, Order::Ascending)?;
        while let Some((key, value)) = cursor.entry().filter(|_| bytes < limit) {
            bytes += key.len() + value.len();
            cursor.advance()?;
        }
        let next = cursor.entry().map(|(key, _)| key.to_vec());
        Ok(Verified { bytes, next })
    }
}
