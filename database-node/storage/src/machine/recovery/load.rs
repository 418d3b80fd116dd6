//! Fills a shard from the blocks of a backup.
//!
//! Large base blocks are ingested as tables. That is durable at once, so after a crash a replica may have the data of entries that
//! it has yet to apply again, and may even pass it on in a snapshot. This is harmless, because loading a base block depends only on
//! the segment's [`LoadProgress`], and because no other block precedes one.

use std::sync::Arc;

use pliantdb_core::Subslot;

use super::progress::LoadProgress;
use crate::error::StorageError;
use crate::layout::block::segment_layout::{SegmentLayout, divides};
use crate::layout::catalog::{DatabaseId, DatabaseMetadata, StoredDatabase};
use crate::layout::counts::{Tallies, Tally};
use crate::layout::segment::{Descriptor, Segment};
use crate::layout::segment_map::SegmentMap;
use crate::layout::{block, keys};
use crate::machine::transactions::operation::ShardOutcome;
use crate::machine::{Applier, Scope};
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Change, KeyRange, LARGE_VALUE, OrderedStore, StoreError, Tables};

/// A smaller block is not worth the syncs of a table.
const MIN_TABLE_BYTES: usize = 256 << 10;

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn create_segments(
        &mut self,
        current: &SegmentMap,
        boundaries: &[Subslot],
    ) -> Result<ShardOutcome, StorageError> {
        let (extent, database) = (current.extent(), current.database());
        let Some(first) = current.iter().next() else {
            return Ok(ShardOutcome::Conflict);
        };
        if LoadProgress::read(&self.pending, database, first)?.is_some() {
            return Ok(ShardOutcome::Done(self.applied.timestamp));
        }
        if *current != SegmentMap::packed(extent)
            || !divides(boundaries, &extent.range(), extent.database.slots)
        {
            return Ok(ShardOutcome::Refused(format!(
                "the shard with the slots {:?} cannot be divided at {boundaries:?}; delete the database, and restore it again",
                extent.range()
            )));
        }
        let layout = SegmentLayout {
            boundaries: boundaries.to_vec(),
            is_packed: true,
        };
        let segments = SegmentMap::new(extent, layout.segments(extent.database.slots), Vec::new())?;
        // The first has the id of the segment that it replaces.
        for segment in segments.iter() {
            self.pending.put(
                keys::descriptor(database, segment),
                Descriptor::active(segment).encode()?,
            );
            self.put_progress(database, segment, &LoadProgress::default())?;
        }
        let (name, state) = self.shard_database().ok_or(StorageError::Closed)?;
        let (name, state) = (
            name.clone(),
            StoredDatabase::new(segments, Arc::clone(&state.metadata)),
        );
        self.catalog_mut().insert(name, state);
        self.recovery.is_loading = true;
        Ok(ShardOutcome::Done(self.applied.timestamp))
    }

    pub(super) fn load(
        &mut self,
        segments: &SegmentMap,
        slot: Subslot,
        number: u64,
        is_base: bool,
        compressed: &[u8],
    ) -> Result<ShardOutcome, StorageError> {
        let (Scope::Shard { group, .. }, Some(segment)) = (self.scope, segments.get(slot)) else {
            return Ok(ShardOutcome::Conflict);
        };
        let database = segments.database();
        let Some(mut progress) = self.load_progress(database, segment)? else {
            return Ok(missing(segment, 0));
        };
        if !progress.is_finished && slot != segment.range().start {
            return Ok(ShardOutcome::Refused(format!(
                "`slot` is {slot}, which is within the segment {:?}; pass the segment's start",
                segment.range()
            )));
        }
        if progress.is_finished || progress.has(number) {
            return Ok(ShardOutcome::Done(self.applied.timestamp));
        }
        if !progress.accepts(number, is_base && segment.is_packed()) {
            return Ok(missing(segment, progress.blocks));
        }
        let invalid = |reason: &str| {
            ShardOutcome::Refused(format!(
                "block {number} of slot {slot} is invalid: {reason}; verify the backup"
            ))
        };
        let batch = match block::decompress_to_batch(compressed, database, segment) {
            Ok(batch) => batch,
            Err(error) => return Ok(invalid(&error.to_string())),
        };
        if !is_base {
            progress.add_archived();
        } else if !progress.add_base(number, &batch) {
            return Ok(invalid("it does not continue the segment's base in key order"));
        }
        // A table must not reach the store before the descriptor of its segment.
        let is_stored = !self.pending.has_changed(&keys::descriptor(database, segment));
        match self.pending.store().tables().filter(|_| is_stored) {
            // The group's own id may own a table of an incoming snapshot.
            Some(tables) if is_base && batch.size() >= MIN_TABLE_BYTES => {
                // RocksDB stores a block uncompressed unless it shrinks by an eighth.
                let lz4_shrinks_it = compressed.len() < batch.size() / 8 * 7;
                self.ingest(tables, !group.get(), batch, lz4_shrinks_it)
                    .map_err(StorageError::Commit)?;
            }
            _ => self.add_changes(&batch, (!is_base).then_some(&mut progress.tallies))?,
        }
        let mut counters = Batch::default();
        progress.tallies.write_totals(&mut counters)?;
        self.add_changes(&counters, None)?;
        self.put_progress(database, segment, &progress)?;
        self.recovery.is_loading = true;
        Ok(ShardOutcome::Done(self.applied.timestamp))
    }

    /// `None` if the segments have not been created, or if a forced failover has lost that entry.
    fn load_progress(
        &self,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<Option<LoadProgress>, StoreError> {
        let progress = LoadProgress::read(&self.pending, database, segment)?;
        Ok(progress.or_else(|| (!segment.is_packed()).then(LoadProgress::default)))
    }

    fn put_progress(
        &mut self,
        database: DatabaseId,
        segment: Segment,
        progress: &LoadProgress,
    ) -> Result<(), StoreError> {
        let (key, value) = progress.record(database, segment)?;
        self.pending.put(key, value);
        Ok(())
    }

    fn ingest(
        &mut self,
        tables: &dyn Tables,
        owner: u64,
        puts: Batch,
        lz4_shrinks_it: bool,
    ) -> Result<(), StoreError> {
        let store = self.pending.store();
        let puts = store.encrypt(puts)?;
        // The table must not outlast the replica's creation or its data key in a crash.
        if !self.recovery.is_synced {
            store.sync()?;
            self.recovery.is_synced = true;
        }
        tables.ingest_batch(owner, &puts, lz4_shrinks_it)?;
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
        segments: &SegmentMap,
        blocks: &[u64],
        metadata: &DatabaseMetadata,
    ) -> Result<ShardOutcome, StorageError> {
        let (extent, database) = (segments.extent(), segments.database());
        let mut loaded = Vec::new();
        for segment in segments.iter() {
            match self.load_progress(database, segment)? {
                None => return Ok(missing(segment, 0)),
                Some(progress) if progress.is_finished => {
                    return Ok(ShardOutcome::Done(self.applied.timestamp));
                }
                Some(progress) => loaded.push((segment, progress)),
            }
        }
        let (first, count) = if segments.iter().any(Segment::is_packed) {
            (0, loaded.len())
        } else {
            (
                usize::from(extent.range().start.slot()),
                usize::from(extent.database.slots.get()),
            )
        };
        if blocks.len() != count {
            return Ok(ShardOutcome::Refused(format!(
                "`blocks` has {} elements, but there are {count} segments; pass one for each",
                blocks.len()
            )));
        }
        for ((segment, progress), &blocks) in loaded.iter().zip(blocks.iter().skip(first)) {
            if progress.blocks < blocks {
                return Ok(missing(*segment, progress.blocks));
            }
            if progress.count() > blocks {
                return Ok(ShardOutcome::Refused(format!(
                    "the segment {:?} has loaded {} blocks instead of {blocks}; delete the database, and restore it again",
                    segment.range(),
                    progress.count()
                )));
            }
        }
        for (segment, progress) in loaded {
            self.put_progress(database, segment, &LoadProgress::finished(progress.blocks))?;
        }
        for range in block::obsolete_ranges(database, segments.active(), metadata) {
            self.pending.delete_range(range);
        }
        let name = self.shard_database().ok_or(StorageError::Closed)?.0.clone();
        self.set_metadata(&name, extent.database, metadata.clone())?;
        self.recovery.is_loading = false;
        Ok(ShardOutcome::Done(self.applied.timestamp))
    }
}

fn missing(segment: Segment, number: u64) -> ShardOutcome {
    ShardOutcome::Gone(format!(
        "the segment {:?} lacks block {number}; resume the restore",
        segment.range()
    ))
}
