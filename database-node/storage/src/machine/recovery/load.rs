//! Fills a shard from the blocks of a backup.
//!
//! Large base blocks are ingested as tables. That is durable at once, so after a crash a replica may have the data of entries that
//! it has yet to apply again, and may even pass it on in a snapshot. This is harmless, because loading a base block depends only on
//! the slot's [`LoadProgress`], and because no other block precedes one.

use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::layout::catalog::DatabaseMetadata;
use crate::layout::counts::{Tallies, Tally};
use crate::layout::keys::{self, Space};
use crate::layout::records;
use crate::machine::{Applier, Scope};
use crate::recovery::block;
use crate::sharding::cross_shard::ShardOutcome;
use crate::sharding::extent::Extent;
use crate::store::{
    Batch, Change, KeyRange, LARGE_VALUE, OrderedStore, Snapshot, StoreError, TableId, Tables,
};

const KIND: &str = "restore progress";
/// A smaller block is not worth the syncs of a table.
const MIN_TABLE_BYTES: usize = 256 << 10;

/// A slot's progress. It stays after the restore, so that delayed entries change nothing.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LoadProgress {
    pub(crate) blocks: u64,
    is_finished: bool,
    has_archived_writes: bool,
    last_base_key: Vec<u8>,
    /// The loaded documents. The replica's own counters may include those of later blocks, if it came from a snapshot.
    tallies: Tallies,
}

impl LoadProgress {
    pub(crate) fn read_all(snapshot: &impl Snapshot, extent: Extent) -> Result<Vec<Self>, StoreError> {
        let read = |slot| {
            let progress = snapshot.get(&progress_key(extent, slot), Self::decode)?;
            progress.transpose().map(Option::unwrap_or_default)
        };
        extent.range().map(read).collect()
    }

    fn decode(value: &[u8]) -> Result<Self, StoreError> {
        records::decode(KIND, value)
    }

    pub(super) fn is_loading(&self) -> bool {
        self.blocks > 0 && !self.is_finished
    }

    /// Returns `false` unless the batch has only puts that follow everything in the slot.
    fn add_base(&mut self, puts: &Batch) -> bool {
        let mut last = self.last_base_key.as_slice();
        for change in puts.changes() {
            match change {
                Change::Put(key, value) if last < key => self.tallies.add_record(key, value),
                _ => return false,
            }
            last = change.key();
        }
        self.last_base_key = last.to_vec();
        !self.has_archived_writes
    }
}

fn progress_key(extent: Extent, slot: u16) -> [u8; 7] {
    keys::slot_record(extent.database.id, slot, Space::Restore)
}

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn load(
        &mut self,
        extent: Extent,
        slot: u16,
        number: u64,
        is_base: bool,
        compressed: &[u8],
    ) -> Result<ShardOutcome, StorageError> {
        let (Scope::Shard { group, .. }, Ok(())) = (self.scope, extent.check_slot(slot)) else {
            return Ok(ShardOutcome::Conflict);
        };
        let mut progress = self.load_progress(extent, slot)?;
        if progress.is_finished || number < progress.blocks {
            return Ok(ShardOutcome::Done(self.applied.timestamp));
        }
        if number > progress.blocks {
            return Ok(missing(slot, progress.blocks));
        }
        let invalid = |reason: &str| {
            ShardOutcome::Refused(format!(
                "block {number} of slot {slot} is invalid: {reason}; verify the backup"
            ))
        };
        let plain = block::decompress(compressed);
        let batch = match plain.and_then(|plain| block::to_batch(&plain, extent.database.id, slot)) {
            Ok(batch) => batch,
            Err(error) => return Ok(invalid(&error.to_string())),
        };
        if is_base && !progress.add_base(&batch) {
            return Ok(invalid("it does not continue the slot's base in key order"));
        }
        match self.pending.store().tables() {
            // The group's own id may own a table of an incoming snapshot.
            Some(tables) if is_base && batch.size() >= MIN_TABLE_BYTES => {
                self.ingest(tables, !group.get(), batch)
                    .map_err(StorageError::Commit)?;
            }
            _ => self.add_changes(&batch, (!is_base).then_some(&mut progress.tallies))?,
        }
        let mut counters = Batch::default();
        progress.tallies.write_totals(&mut counters)?;
        self.add_changes(&counters, None)?;
        (progress.blocks, progress.has_archived_writes) = (number + 1, !is_base);
        self.pending
            .put(progress_key(extent, slot), records::encode(KIND, &progress)?);
        self.recovery.is_loading = true;
        Ok(ShardOutcome::Done(self.applied.timestamp))
    }

    fn load_progress(&self, extent: Extent, slot: u16) -> Result<LoadProgress, StoreError> {
        let progress = self
            .pending
            .get(&progress_key(extent, slot), LoadProgress::decode)?;
        Ok(progress.unwrap_or_default())
    }

    fn ingest(&mut self, tables: &dyn Tables, owner: u64, puts: Batch) -> Result<(), StoreError> {
        let (store, table) = (self.pending.store(), TableId { owner, name: 1 });
        let puts = store.encrypt(puts)?;
        // The table must not outlast the replica's creation or its data key in a crash.
        if !self.recovery.is_synced {
            store.sync()?;
            self.recovery.is_synced = true;
        }
        let mut writer = tables.create(owner)?;
        writer.append(&puts)?;
        writer.finish(table.name)?;
        let ingested = tables.ingest(&[table]);
        ingested.and(tables.remove(table))?;
        let is_large =
            |change: &Change<'_>| matches!(change, Change::Put(_, value) if value.len() >= LARGE_VALUE);
        if let Some(large) = puts.changes().find(is_large) {
            tables.mark_large(large.key());
        }
        Ok(())
    }

    fn add_changes(&mut self, batch: &Batch, mut tallies: Option<&mut Tallies>) -> Result<(), StoreError> {
        self.pending.reserve(batch.len(), 0, batch.size());
        for change in batch.changes() {
            let key = change.key();
            if let Some(tallies) = tallies.as_deref_mut()
                && keys::is_in(key, &[Space::Documents])
            {
                let old = self.pending.get(key, |value| Ok(value.len()))?;
                let new = match change {
                    Change::Put(_, value) => Some(value.len()),
                    _ => None,
                };
                tallies.add(key, Tally::of_change(key, old, new));
            }
            match change {
                Change::Put(_, value) => self.pending.put(key, value),
                Change::Delete(_) => self.pending.delete(key),
                Change::DeleteRange(_, end) => self.pending.delete_range(KeyRange {
                    start: key.to_vec(),
                    end: end.map(<[u8]>::to_vec),
                }),
            }
        }
        Ok(())
    }

    pub(super) fn finish_restore(
        &mut self,
        extent: Extent,
        blocks: &[u64],
        metadata: &DatabaseMetadata,
    ) -> Result<ShardOutcome, StorageError> {
        let slots = extent.database.slots.get();
        if blocks.len() != usize::from(slots) {
            return Ok(ShardOutcome::Refused(format!(
                "`blocks` has {} elements, but the database has {slots} slots; pass one for each slot",
                blocks.len()
            )));
        }
        let expected = (0..slots)
            .zip(blocks.iter().copied())
            .filter(|(slot, _)| extent.range().contains(slot));
        for (slot, blocks) in expected.clone() {
            let progress = self.load_progress(extent, slot)?;
            if progress.is_finished {
                return Ok(ShardOutcome::Done(self.applied.timestamp));
            }
            if progress.blocks < blocks {
                return Ok(missing(slot, progress.blocks));
            }
            if progress.blocks > blocks {
                return Ok(ShardOutcome::Refused(format!(
                    "slot {slot} has loaded {} blocks instead of {blocks}; delete the database, and restore it again",
                    progress.blocks
                )));
            }
        }
        for (slot, blocks) in expected {
            let progress = LoadProgress {
                blocks,
                is_finished: true,
                ..LoadProgress::default()
            };
            self.pending
                .put(progress_key(extent, slot), records::encode(KIND, &progress)?);
        }
        for range in block::obsolete_ranges(extent.database, extent.range(), metadata) {
            self.pending.delete_range(range);
        }
        let name = self.shard_database().ok_or(StorageError::Closed)?.0.clone();
        self.set_metadata(&name, extent.database, metadata.clone())?;
        self.recovery.is_loading = false;
        Ok(ShardOutcome::Done(self.applied.timestamp))
    }
}

fn missing(slot: u16, number: u64) -> ShardOutcome {
    ShardOutcome::Gone(format!("slot {slot} lacks block {number}; resume the restore"))
}
