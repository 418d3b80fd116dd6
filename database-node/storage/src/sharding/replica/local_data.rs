//! Node-local data derived from a replica, outside the group's log: lazy view entries and partial reduce results. It
//! can be rebuilt, and is removed with the replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use pliantdb_core::sync::RwLock;
use pliantdb_core::{Timestamp, ViewId};

use super::records::Head;
use crate::engine::proposer::LocalWriter;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, SharedCatalog, StoredDatabase, ViewRecord};
use crate::layout::extent::Extent;
use crate::layout::location::EntryLocation::Local;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{location, records};
use crate::reads::feed::Changes;
use crate::sharding::cross_shard::Locks;
use crate::store::{Batch, Durability, OrderedStore, Snapshot, StoreError};

/// Writes local data for as long as the replica exists.
#[derive(Debug)]
pub(super) struct LocalData<S> {
    store: Arc<S>,
    catalog: SharedCatalog,
    is_closed: RwLock<bool>,
}

impl<S> LocalData<S> {
    pub(super) fn new(store: &Arc<S>, catalog: &SharedCatalog) -> Self {
        Self {
            store: Arc::clone(store),
            catalog: catalog.clone(),
            is_closed: RwLock::new(false),
        }
    }

    /// Waits for writes in progress and rejects all later ones.
    pub(super) fn close(&self) {
        *self.is_closed.write() = true;
    }

    /// Runs `run` with local writes blocked. Removing a view needs this, because a later write to it would never be
    /// cleaned up. So does every entry of a repack.
    pub(super) fn pause<T>(&self, run: impl FnOnce() -> T) -> T {
        let _paused = self.is_closed.write();
        run()
    }
}

impl<S: OrderedStore> LocalWriter for LocalData<S> {
    fn write_local(&self, batch: Batch, generation: u64) -> Result<(), StorageError> {
        // Hold the lock until the write is done. A write after `close` could land in another replica's keys.
        let is_closed = self.is_closed.read();
        if *is_closed {
            return Err(StorageError::Closed);
        }
        let Some(first) = batch.change(0) else {
            return Ok(());
        };
        self.catalog.read().check_local_write(first.key(), generation)?;
        let written = self.store.write(&batch, Durability::Buffered);
        written.map(|_| ()).map_err(StorageError::Commit)
    }
}

/// Deletes a shard's node-local data that is stored outside its segments.
pub(in crate::sharding) fn delete_local_data(batch: &mut Batch, extent: Extent) {
    for range in location::possible_local_ranges(extent) {
        batch.delete_range(range);
    }
}

/// Adjusts the lazy views of a closed replica to a handover. Those of packed segments stay in place, for their new shard.
pub(in crate::sharding) fn hand_over(
    snapshot: &impl Snapshot,
    before: &Head,
    after: &Head,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    let state = StoredDatabase::new(
        SegmentMap::read(snapshot, before.shard.extent()?)?,
        before.metadata.clone(),
    );
    let (old, new) = (
        &state.segments,
        SegmentMap::read(snapshot, after.shard.extent()?)?,
    );
    let locks = Locks::load(snapshot, &state)?;
    let prepares = locks.transactions().map(|(_, prepared_at)| prepared_at);
    advance_positions(
        snapshot,
        &state,
        prepares.fold(after.position.timestamp, Timestamp::min),
        batch,
    )?;
    delete_removed_views(batch, old, &before.metadata, &after.metadata);
    // The original segments share their entries, which cannot be divided or extended.
    let shared = location::originals(old)
        .next()
        .filter(|_| location::originals(old).ne(location::originals(&new)));
    // An adoption aborts the recipient's repack.
    for segment in shared.iter().chain(old.filling()) {
        for range in location::local_ranges(old.database(), Local.of(old, *segment)) {
            batch.delete_range(range);
        }
    }
    Ok(())
}

/// Moves each position up to the next change, or to `resolved`. Otherwise the old position of an idle shard would make a merged
/// shard repeat the other one's changes, or rebuild the view if those are trimmed.
fn advance_positions(
    snapshot: &impl Snapshot,
    state: &StoredDatabase,
    resolved: Timestamp,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    for view in state.metadata.rust_views() {
        if let Some(up_to) = location::position(snapshot, &state.segments, view.id)?
            && state.metadata.changes_from.bits() <= up_to.bits().saturating_add(1)
        {
            let next = Changes::after(snapshot, &state.segments, up_to)?.next()?;
            let unchanged = next.map_or(resolved, |next| {
                resolved.min(Timestamp::from_bits(next.timestamp.bits() - 1))
            });
            let position = records::encode_lazy_view(up_to.max(unchanged))?;
            location::position_keys(&state.segments, view.id).for_each(|key| batch.put(key, &position));
        }
    }
    Ok(())
}

/// Deletes the local data of the view versions that are in `before` but not in `after`.
pub(super) fn delete_removed_views(
    batch: &mut Batch,
    map: &SegmentMap,
    before: &DatabaseMetadata,
    after: &DatabaseMetadata,
) {
    for removed in versions(before).difference(&versions(after)) {
        Local
            .ranges(map, *removed)
            .for_each(|range| batch.delete_range(range));
        location::position_keys(map, *removed).for_each(|key| batch.delete(key));
    }
}

/// The view versions that serve queries or are being built.
fn versions(metadata: &DatabaseMetadata) -> BTreeSet<ViewId> {
    let versions = |record: &ViewRecord| [Some(record.id), record.previous];
    metadata.views.iter().flat_map(versions).flatten().collect()
}
