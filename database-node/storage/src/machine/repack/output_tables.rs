//! One table file for each output of a repack.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pliantdb_core::sync::Mutex;

use crate::store::{
    Batch, Change, KeyRange, LARGE_VALUE, OrderedStore, StoreError, TableId, TableWriter, Tables,
};

/// Followed by a segment's key prefix, it gives an owner that no group id reaches.
const OWNER_TAG: u64 = 0xc000;
const NAME: u128 = 1;

/// Removes the unfinished tables of a deleted range. A failure leaves them until the next start.
pub(crate) fn remove_output_tables(files: &dyn Tables, range: &KeyRange) {
    for table in files.list().unwrap_or_default() {
        let [_, _, prefix @ ..] = table.owner.to_be_bytes();
        if table.owner >> 48 == OWNER_TAG && range.overlaps(&KeyRange::prefixed(&prefix)) {
            let _ = files.remove(table);
        }
    }
}

#[derive(Default)]
pub(super) struct OutputTables {
    /// By owner. The lock only lets threads share the replica.
    writers: Mutex<BTreeMap<u64, Box<dyn TableWriter>>>,
    is_sealed: bool,
    /// Each table's owner, and the key of one of its large values.
    owners: BTreeMap<u64, Option<Vec<u8>>>,
}

impl OutputTables {
    /// The puts of each output must be in ascending order.
    pub(super) fn append(
        &mut self,
        store: &impl OrderedStore,
        files: &dyn Tables,
        puts: &Batch,
    ) -> Result<(), StoreError> {
        let mut parts = BTreeMap::<u64, Batch>::new();
        // Growing by doubling would copy each part again.
        let expected = puts.size().checked_div(self.owners.len()).unwrap_or(0) / 4 * 5;
        for change in puts.changes() {
            if let Change::Put(key, value) = change {
                let owner = key
                    .iter()
                    .take(6)
                    .fold(OWNER_TAG, |owner, byte| (owner << 8) | u64::from(*byte));
                let part = parts.entry(owner).or_default();
                if part.is_empty() {
                    part.reserve(0, expected);
                }
                part.put(key, value);
                if value.len() >= LARGE_VALUE {
                    self.owners.insert(owner, Some(key.to_vec()));
                }
            }
        }
        let mut writers = self.writers.lock();
        for (owner, puts) in parts {
            self.owners.entry(owner).or_default();
            let writer = match writers.entry(owner) {
                Entry::Occupied(writer) => writer.into_mut(),
                Entry::Vacant(vacant) => vacant.insert(files.create_in_background(owner)?),
            };
            writer.append(&store.encrypt(puts)?)?;
        }
        Ok(())
    }

    /// Starts to complete and sync the tables in the background. Nothing may be appended afterwards.
    pub(super) fn seal(&mut self) {
        self.is_sealed = true;
        self.writers
            .lock()
            .values_mut()
            .for_each(|writer| writer.begin_finish(NAME));
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    pub(super) fn ingest(&mut self, files: &dyn Tables) -> Result<(), StoreError> {
        // A slow run ends without notice.
        self.seal();
        let (writers, mut tables) = (std::mem::take(&mut *self.writers.lock()), Vec::new());
        for (owner, writer) in writers {
            writer.finish(NAME)?;
            tables.push(TableId { owner, name: NAME });
        }
        files.ingest(&tables)?;
        self.owners
            .values()
            .flatten()
            .for_each(|key| files.mark_large(key));
        Ok(())
    }

    /// Ingested data stays. A file that cannot be removed now is removed at the next start.
    pub(super) fn remove(self, files: &dyn Tables) {
        drop(self.writers);
        for table in files.list().unwrap_or_default() {
            if self.owners.contains_key(&table.owner) {
                let _ = files.remove(table);
            }
        }
    }
}
