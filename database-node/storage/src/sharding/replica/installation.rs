//! Replaces a replica with a received snapshot.
//!
//! Each step is a separate batch, so a crash can occur between any two:
//!
//! 1. A marker replaces the replica's records.
//! 2. The slots are wiped, and the staged chunks are written into them.
//! 3. The snapshot's records replace the marker and the staged chunks.
//!
//! A crash keeps a prefix of the batches, so the steps need no sync between them. A restart finds the old replica, the new
//! one, or the marker together with all staged chunks. In the last case it restarts at step 2.
//!
//! A snapshot that is staged as tables is ingested in step 2. That is durable at once, so the marker and the wipe are synced
//! first. The tables must stay until step 3 is synced; [`super::discard_staged`] then removes them.

use std::sync::Arc;

use pliantdb_core::GroupId;

use super::local_data::delete_local_data;
use super::receiver::StagedTables;
use super::records::{self, Installing};
use super::staging::{self, StagedRecord};
use super::{GroupState, chunk};
use crate::error::StorageError;
use crate::layout::counts::Tallies;
use crate::layout::extent::Extent;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::records::corrupt;
use crate::store::{Batch, BatchNumber, Cursor, Durability, OrderedStore, Snapshot, StoreError, TableId};

/// Whether an installation has started but not finished. The group has no replica until [`install`] finishes it.
///
/// # Errors
/// [`StorageError::Store`].
pub fn is_installing<S: OrderedStore>(store: &S, group: GroupId) -> Result<bool, StorageError> {
    let key = keys::group_record(group, GroupRecord::Installing);
    Ok(store.get(&key, |_| ())?.is_some())
}

/// An installation that proceeds chunk by chunk, so that others can use the store in between. The group has no replica
/// until it completes. If it is dropped, it must be started again.
#[derive(Debug)]
pub struct Installation {
    group: GroupId,
    staged: StagedRecord,
    extent: Extent,
    /// The number of chunks written so far.
    written: u32,
    /// Empty if the chunks are staged as records.
    tables: Vec<TableId>,
    large: Vec<Vec<u8>>,
    tallies: Tallies,
}

impl Installation {
    /// Starts installing the complete staged snapshot, or restarts an installation that a crash interrupted.
    ///
    /// # Errors
    /// As [`install`].
    pub fn begin<S: OrderedStore>(store: &S, group: GroupId) -> Result<Self, StorageError> {
        let snapshot = store.snapshot();
        let staged = StagedRecord::read(&snapshot, group)?.filter(|staged| staged.next.is_none());
        let staged = staged.ok_or(StorageError::NothingStaged(group))?;
        let extent = staged.head.shard.extent()?;
        let tables = StagedTables::read(&snapshot, group)?.unwrap_or_default();
        let mut shards = records::shards(&snapshot, group)?;
        if !is_installing(store, group)? {
            records::check_slots_free(&snapshot, group, extent)?;
            shards.push(staged.head.shard.clone());
            let installing = Installing {
                shards: shards.clone(),
            };
            let mut batch = Batch::default();
            for record in [GroupRecord::Shard, GroupRecord::Metadata, GroupRecord::Position] {
                batch.delete(keys::group_record(group, record));
            }
            // The snapshot is from after the adoption.
            if let Some(released) = records::released(&snapshot, group)?
                && released.extent()?.overlaps(extent)
            {
                batch.delete(keys::group_record(group, GroupRecord::Released));
            }
            batch.put(
                keys::group_record(group, GroupRecord::Installing),
                records::encode_installing(&installing)?,
            );
            write(store, &batch)?;
        }
        let mut batch = Batch::default();
        for shard in shards {
            // A needless tombstone would force the tables into level 0, from where compaction rewrites them.
            for keys in shard.extent()?.keys() {
                if !snapshot
                    .scan_bulk(keys.clone())
                    .is_ok_and(|cursor| cursor.entry().is_none())
                {
                    batch.delete_range(keys);
                }
            }
            delete_local_data(&mut batch, shard.extent()?);
        }
        write(store, &batch)?;
        Ok(Self {
            group,
            staged,
            extent,
            written: 0,
            tables: tables.ids(group),
            large: tables.large,
            tallies: tables.tallies,
        })
    }

    /// Whether all chunks have been written.
    #[must_use]
    pub fn is_written(&self) -> bool {
        self.written >= self.staged.chunks
    }

    /// Writes the next chunk, if one is left.
    ///
    /// # Errors
    /// As [`install`].
    pub fn write_next<S: OrderedStore>(&mut self, store: &S) -> Result<(), StorageError> {
        if self.is_written() {
            return Ok(());
        }
        if let Some(files) = store.tables().filter(|_| !self.tables.is_empty()) {
            store.sync().map_err(StorageError::Commit)?;
            files.ingest(&self.tables)?;
            for key in &self.large {
                files.mark_large(key);
            }
            self.written = self.staged.chunks;
            return Ok(());
        }
        let (group, number) = (self.group, self.written);
        let mut tallies = Tallies::default();
        let put = |bytes: &[u8]| {
            let (header, entries) = chunk::decode(bytes)?;
            chunk::check(&header, &entries, self.extent)?;
            let mut batch = Batch::default();
            for (key, value) in entries {
                batch.put(key, value);
                tallies.add_record(key, value);
            }
            Ok(batch)
        };
        let damaged = |reason: String| corrupt("staged chunk", reason);
        let batch = store.get(&keys::group_chunk(group, number), put)?;
        let batch = batch.unwrap_or_else(|| Err(format!("chunk {number} of group {group} is missing")));
        write(store, &batch.map_err(damaged)?)?;
        self.tallies.merge(tallies);
        self.written += 1;
        Ok(())
    }

    /// Writes the remaining chunks, activates the snapshot and syncs the store.
    ///
    /// # Errors
    /// As [`install`].
    pub fn complete<S: OrderedStore>(self, store: &Arc<S>) -> Result<GroupState<S>, StorageError> {
        let state = self.complete_buffered(store)?;
        store.sync().map_err(StorageError::Commit)?;
        staging::discard_staged(store.as_ref(), state.group())?;
        Ok(state)
    }

    /// [`Installation::complete`] without the sync. The caller must sync the store before it relies on the new position, for
    /// example to discard log entries.
    ///
    /// # Errors
    /// As [`install`].
    pub fn complete_buffered<S: OrderedStore>(
        mut self,
        store: &Arc<S>,
    ) -> Result<GroupState<S>, StorageError> {
        while !self.is_written() {
            self.write_next(store.as_ref())?;
        }
        let group = self.group;
        let mut batch = Batch::default();
        self.staged.head.write(group, &mut batch)?;
        self.tallies.write_totals(&mut batch)?;
        batch.delete(keys::group_record(group, GroupRecord::Installing));
        staging::delete(group, &mut batch);
        write(store.as_ref(), &batch)?;
        let state = GroupState::open(store, group)?;
        state.ok_or_else(|| {
            StoreError::Engine(format!(
                "the replica of group {group} is missing after its installation"
            ))
            .into()
        })
    }
}

/// Installs the complete staged snapshot, or resumes an installation that a crash interrupted, and syncs the store.
///
/// # Errors
/// - [`StorageError::NothingStaged`] if no complete snapshot is staged, and [`StorageError::SlotsTaken`] if another
///   group in the store owns some of its slots. Nothing is changed.
/// - [`StorageError::Store`] and [`StorageError::Commit`]. The call can be retried.
/// - [`StoreError::Corrupt`] if the staged chunks have become corrupt. Destroy the replica and transfer it again.
pub fn install<S: OrderedStore>(store: &Arc<S>, group: GroupId) -> Result<GroupState<S>, StorageError> {
    Installation::begin(store.as_ref(), group)?.complete(store)
}

/// A seeded bug for the simulator: [`install`] without the marker and without syncs, so a crash can leave a partial
/// snapshot that appears complete.
///
/// # Errors
/// As [`install`].
#[cfg(feature = "mistakes")]
pub fn install_unmarked<S: OrderedStore>(
    store: &Arc<S>,
    group: GroupId,
) -> Result<GroupState<S>, StorageError> {
    let staged = StagedRecord::read(&store.snapshot(), group)?.filter(|staged| staged.next.is_none());
    let staged = staged.ok_or(StorageError::NothingStaged(group))?;
    let extent = staged.head.shard.extent()?;
    let mut batch = Batch::default();
    staged.head.write(group, &mut batch)?;
    extent.keys().for_each(|keys| batch.delete_range(keys));
    write(store.as_ref(), &batch)?;
    let tables = store.tables().zip(StagedTables::read(&store.snapshot(), group)?);
    if let Some((files, tables)) = &tables {
        files.ingest(&tables.ids(group))?;
    }
    for number in (0..staged.chunks).filter(|_| tables.is_none()) {
        let put = |bytes: &[u8]| {
            let (_, entries) = chunk::decode(bytes)?;
            let batches = entries.into_iter().map(|(key, value)| {
                let mut batch = Batch::default();
                batch.put(key, value);
                batch
            });
            Ok::<_, String>(batches.collect::<Vec<_>>())
        };
        let batches = store.get(&keys::group_chunk(group, number), put)?;
        let batches = batches.unwrap_or_else(|| Err(format!("chunk {number} is missing")));
        for batch in batches.map_err(|reason| corrupt("staged chunk", reason))? {
            write(store.as_ref(), &batch)?;
        }
    }
    let mut batch = Batch::default();
    staging::delete(group, &mut batch);
    write(store.as_ref(), &batch)?;
    let state = GroupState::open(store, group)?;
    state.ok_or_else(|| {
        StoreError::Engine(format!(
            "the replica of group {group} is missing after its installation"
        ))
        .into()
    })
}

fn write<S: OrderedStore>(store: &S, batch: &Batch) -> Result<BatchNumber, StorageError> {
    store
        .write(batch, Durability::Buffered)
        .map_err(StorageError::Commit)
}
