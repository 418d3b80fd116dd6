//! What a node's router needs from a replica for transactions and reads across shards.

use std::ops::Range;
use std::sync::Arc;

use pliantdb_core::{
    CollectionName, DocumentId, Error, Freshness, Order, Query, Rejection, Subslot, Timestamp, ViewId,
    ViewPolicy,
};

use crate::embedded::database::Database;
use crate::engine::monitor::Monitor;
use crate::engine::point_in_time::{CapturedState, PointInTime};
use crate::error::StorageError;
use crate::layout::catalog::DatabaseState;
use crate::layout::extent::Extent;
use crate::layout::partitioner::Partitioner;
use crate::layout::{keys, records};
use crate::machine::Scope;
use crate::reads::declared::limit::{INLINE_BYTES, Limit};
use crate::reads::reading;
use crate::sharding::cross_shard::export::{archive_backlog, is_archive_idle};
use crate::sharding::cross_shard::{
    ArchiveRead, BlockPage, DocumentKey, Observation, ShardRead, ShardSnapshot, StoredKeys, loaded_blocks,
    observe,
};
use crate::store::encrypted::StateStore;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, OrderedStore, Snapshot, StoreError};

/// The shard behind a [`Database`]. Its methods fail with [`Error::Closed`] once the replica is removed.
#[derive(Clone, Copy)]
pub struct ShardReplica<'d>(&'d Database, Extent);

impl Database {
    /// `None` unless this is a group's replica.
    #[doc(hidden)]
    #[must_use]
    pub fn shard(&self) -> Option<ShardReplica<'_>> {
        match self.engine.scope {
            Scope::Shard { extent, .. } => Some(ShardReplica(self, extent)),
            Scope::Storage => None,
        }
    }
}

impl<'d> ShardReplica<'d> {
    #[must_use]
    pub fn slots(self) -> Range<Subslot> {
        self.1.range()
    }

    #[must_use]
    pub fn is_whole(self) -> bool {
        self.1.is_whole()
    }

    #[must_use]
    pub fn monitor(self) -> &'d Arc<Monitor> {
        &self.0.engine.monitor
    }

    pub fn state(self) -> Result<DatabaseState, Error> {
        Ok(self.0.state()?.state)
    }

    #[must_use]
    pub fn has_document_slot(self, collection: &CollectionName, id: &DocumentId) -> bool {
        self.is_whole()
            || self
                .state()
                .is_ok_and(|state| self.slots().contains(&state.slot_of(collection, id)))
    }

    /// Whether this replica has indexed all of the shard's documents for a view.
    pub fn is_view_built(self, view: ViewId) -> Result<bool, Error> {
        Ok(self.0.engine.views().is_view_built(self.0.entry()?.id, view))
    }

    /// Reads the revisions and unique keys of documents. May block.
    pub fn stored_keys(self, documents: &[DocumentKey]) -> Result<Vec<StoredKeys>, Error> {
        let (state, snapshot) = (self.0.state()?, self.0.engine.store.snapshot());
        let state = state.at(&snapshot).map_err(StorageError::from)?;
        let read = |(collection, id): &DocumentKey| {
            let revision =
                reading::get_at(&snapshot, &state, collection, id)?.map(|document| document.revision);
            let mut stored = StoredKeys {
                revision,
                keys: Vec::new(),
            };
            for view in state
                .metadata
                .eager_views(collection)
                .filter(|view| view.definition.policy == ViewPolicy::Unique)
            {
                let mut key = keys::view(
                    state.entry.id,
                    state.segment_of(collection, id),
                    Space::Emitted,
                    view.id,
                    id.as_str().len(),
                );
                key.extend_from_slice(id.as_str().as_bytes());
                stored.keys.extend(
                    snapshot
                        .get(&key, records::decode_emitted)?
                        .transpose()?
                        .map(|keys| (view.id, keys)),
                );
            }
            Ok::<_, StoreError>(stored)
        };
        Ok(documents
            .iter()
            .map(read)
            .collect::<Result<_, _>>()
            .map_err(StorageError::from)?)
    }

    /// Whether a decision is older than `millis` since the Unix epoch. May block.
    pub fn has_decisions_before(self, millis: u64) -> Result<bool, Error> {
        let (state, snapshot) = (self.0.state()?, self.0.engine.store.snapshot());
        for segment in state.at(&snapshot).map_err(StorageError::from)?.segments.iter() {
            let range = keys::dated_before(state.entry.id, segment, Space::Decisions, millis);
            if snapshot
                .scan(range, Order::Ascending)
                .map_err(StorageError::from)?
                .entry()
                .is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The number of blocks that a restore has loaded into each of the shard's slots. May block.
    pub fn loaded_blocks(self) -> Result<Vec<u64>, Error> {
        loaded_blocks(self.0.engine.store.as_ref(), self.monitor(), self.1)
    }

    /// The timestamp up to which the shard's writes are archived, if later ones await the archiver. May block.
    pub fn archive_backlog(self) -> Result<Option<Timestamp>, Error> {
        archive_backlog(self.0.engine.store.as_ref(), self.monitor(), self.1)
    }

    /// Whether the shard has recorded `timeline` without a gap since `after`, and has no write that awaits the archiver. May block.
    pub fn is_archive_idle(self, timeline: u64, after: Timestamp) -> Result<bool, Error> {
        is_archive_idle(
            self.0.engine.store.as_ref(),
            self.monitor(),
            self.1,
            timeline,
            after,
        )
    }

    /// Reads a page of archived writes, once the replica is resolved far enough. The inner error says why writes are missing.
    /// May block.
    pub fn read_archive(self, read: &ArchiveRead) -> Result<Result<BlockPage, String>, Error> {
        read.execute(self.0.engine.store.as_ref(), self.monitor(), self.1)
    }

    /// Reads the shard as it is now. May block.
    pub fn observe(self, read: ShardRead, max_bytes: usize) -> Result<Observation, Error> {
        self.observe_with(
            || self.0.engine.store.snapshot(),
            read,
            (max_bytes, &Limit::blocking()),
        )
    }

    /// Like [`ShardReplica::observe`], but returns `None` rather than read from the disk, work for long or fail.
    #[must_use]
    pub fn try_observe(self, read: ShardRead) -> Option<Observation> {
        self.observe_with(
            || self.0.engine.store.snapshot_cached(),
            read,
            (INLINE_BYTES, &Limit::inline()),
        )
        .ok()
        .filter(|observation| {
            !matches!(
                observation.response,
                crate::sharding::cross_shard::ShardResponse::TooLarge
            )
        })
    }

    fn observe_with<S: Snapshot>(
        self,
        take: impl FnOnce() -> S,
        read: ShardRead,
        limits: (usize, &Limit),
    ) -> Result<Observation, Error> {
        let (engine, id) = (&self.0.engine, self.0.entry()?.id);
        let take = || {
            // If the views change before the snapshot is taken, the observation is valid at no timestamp.
            let state = engine.state(self.0.name())?;
            let (snapshot, captured) = engine.take_snapshot(id, take)?;
            let point = state
                .at(&snapshot)
                .map_err(|error| Error::from(StorageError::from(error)))
                .and_then(|state| {
                    PointInTime::with_state(&snapshot, (state.into_owned(), captured.synced), captured)
                });
            // A replica that was removed meanwhile has no records.
            self.0.entry()?;
            Ok((snapshot, point?))
        };
        observe(&engine.monitor, take, read, limits)
    }

    /// Opens the shard's part of a snapshot across shards. It first updates the view of `query`, and fails with
    /// [`Rejection::ViewBuilding`] if the query must wait. May block if there is a query.
    pub fn open_snapshot(self, query: Option<&Query>) -> Result<ShardSnapshot<StateStore>, Error> {
        let (engine, name, id) = (&self.0.engine, self.0.name(), self.0.entry()?.id);
        match query.map(|query| engine.views().prepare_view(name, query)) {
            // The snapshot computes what could not be stored.
            None | Some(Ok(()) | Err(Error::DiskFull(_))) => {}
            Some(Err(error)) => return Err(error),
        }
        let snapshot = ShardSnapshot::open(&engine.store, &engine.monitor, name, id, || CapturedState {
            known: engine.schemas.versions(id),
            declared: Arc::clone(&engine.declared),
            synced: engine.progress.applied(),
            now_ms: engine.log_clock.now_ms(),
            scope: engine.scope,
        })?;
        match query.filter(|query| query.freshness != Freshness::Stale && snapshot.is_building(query)) {
            Some(query) => Err(Rejection::ViewBuilding {
                collection: query.collection.clone(),
                view: query.view.clone(),
            }
            .into()),
            None => Ok(snapshot),
        }
    }
}
