//! Putting a snapshot that was received in the place of what a replica had.
//!
//! Each step is a batch of its own, so a crash can come between any two:
//!
//! 1. A marker replaces the replica's records.
//! 2. The slots are wiped, and the staged chunks are written into them.
//! 3. The snapshot's records replace the marker and the staged chunks.
//!
//! A crash keeps a prefix of the batches, so the steps need no sync between them. Recovery finds the old replica, the new
//! one, or the marker together with all staged chunks. In the last case it restarts at step 2.

use std::sync::Arc;

use pliantdb_core::GroupId;

use super::beside::forget_beside;
use super::records::{self, Installing};
use super::staging::{self, StagedRecord};
use super::{GroupState, chunk};
use crate::error::StorageError;
use crate::extent::Extent;
use crate::keys::{self, GroupRecord};
use crate::records::corrupt;
use crate::store::{Batch, BatchNumber, Durability, OrderedStore, StoreError};

/// Whether an installation was begun and not finished. Until [`install`] has finished it, there is no replica.
///
/// # Errors
/// [`StorageError::Store`].
pub fn is_installing<S: OrderedStore>(store: &S, group: GroupId) -> Result<bool, StorageError> {
    let key = keys::group_record(group, GroupRecord::Installing);
    Ok(store.get(&key, |_| ())?.is_some())
}

/// An installation that goes on chunk by chunk, so that others can use the store between. Until it is complete there is no
/// replica; one that is dropped is begun again.
#[derive(Debug)]
pub struct Installation {
    group: GroupId,
    staged: StagedRecord,
    extent: Extent,
    /// How many chunks are written.
    written: u32,
}

impl Installation {
    /// Begins to install the complete snapshot that is staged, or begins again with what a crash interrupted.
    ///
    /// # Errors
    /// As [`install`].
    pub fn begin<S: OrderedStore>(store: &S, group: GroupId) -> Result<Self, StorageError> {
        let snapshot = store.snapshot();
        let staged = StagedRecord::read(&snapshot, group)?.filter(|staged| staged.next.is_none());
        let staged = staged.ok_or(StorageError::NothingStaged(group))?;
        let extent = staged.head.shard.extent()?;
        let mut shards = records::shards(&snapshot, group)?;
        if !is_installing(store, group)? {
            records::refuse_taken(&snapshot, group, extent)?;
            shards.push(staged.head.shard.clone());
            let installing = Installing {
                shards: shards.clone(),
            };
            let mut batch = Batch::default();
            for record in [GroupRecord::Shard, GroupRecord::Makeup, GroupRecord::Position] {
                batch.delete(keys::group_record(group, record));
            }
            batch.put(
                keys::group_record(group, GroupRecord::Installing),
                records::encode_installing(&installing)?,
            );
            write(store, &batch)?;
        }
        let mut batch = Batch::default();
        for shard in shards {
            batch.delete_range(shard.extent()?.keys());
            forget_beside(&mut batch, shard.entry.id);
        }
        write(store, &batch)?;
        Ok(Self {
            group,
            staged,
            extent,
            written: 0,
        })
    }

    /// Whether all chunks are written, and it can be completed.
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
        let (group, number) = (self.group, self.written);
        let put = |bytes: &[u8]| {
            let (header, entries) = chunk::decode(bytes)?;
            chunk::check(&header, &entries, self.extent)?;
            let mut batch = Batch::default();
            for (key, value) in entries {
                batch.put(key, value);
            }
            Ok(batch)
        };
        let damaged = |reason: String| corrupt("staged chunk", reason);
        let batch = store.get(&keys::group_chunk(group, number), put)?;
        let batch = batch.unwrap_or_else(|| Err(format!("number {number} of group {group} is missing")));
        write(store, &batch.map_err(damaged)?)?;
        self.written += 1;
        Ok(())
    }

    /// Writes what is left, and puts the snapshot in place. It is synced when this returns.
    ///
    /// # Errors
    /// As [`install`].
    pub fn complete<S: OrderedStore>(self, store: &Arc<S>) -> Result<GroupState<S>, StorageError> {
        let state = self.complete_buffered(store)?;
        store.sync().map_err(StorageError::Commit)?;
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
        batch.delete(keys::group_record(group, GroupRecord::Installing));
        staging::delete(group, &mut batch);
        write(store.as_ref(), &batch)?;
        let state = GroupState::open(store, group)?;
        state.ok_or_else(|| StoreError::Engine(format!("the replica of group {group} is gone")).into())
    }
}

/// Installs the complete snapshot that is staged, or goes on with an installation that a crash interrupted. It is synced
/// when this returns.
///
/// # Errors
/// [`StorageError::NothingStaged`] when no complete snapshot is, [`StorageError::SlotsTaken`] when another group of the
/// store has some of its slots, and nothing is changed then. [`StorageError::Store`] and [`StorageError::Commit`]; this
/// can be called again then. What is staged is [`StoreError::Corrupt`] when it was damaged since: destroy the replica and
/// receive it anew.
pub fn install<S: OrderedStore>(store: &Arc<S>, group: GroupId) -> Result<GroupState<S>, StorageError> {
    Installation::begin(store.as_ref(), group)?.complete(store)
}

/// [`install`] as it would be without a marker and without syncs: a crash can leave half a snapshot that says it is
/// whole. For the simulator to find.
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
    batch.delete_range(extent.keys());
    write(store.as_ref(), &batch)?;
    for number in 0..staged.chunks {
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
        let batches = batches.unwrap_or_else(|| Err(format!("number {number} is missing")));
        for batch in batches.map_err(|reason| corrupt("staged chunk", reason))? {
            write(store.as_ref(), &batch)?;
        }
    }
    let mut batch = Batch::default();
    staging::delete(group, &mut batch);
    write(store.as_ref(), &batch)?;
    let state = GroupState::open(store, group)?;
    state.ok_or_else(|| StoreError::Engine(format!("the replica of group {group} is gone")).into())
}

fn write<S: OrderedStore>(store: &S, batch: &Batch) -> Result<BatchNumber, StorageError> {
    store
        .write(batch, Durability::Buffered)
        .map_err(StorageError::Commit)
}
