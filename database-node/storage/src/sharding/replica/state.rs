//! A group's replica: its creation, opening and removal.

use std::sync::{Arc, Weak};

use pliantdb_core::GroupId;
use pliantdb_core::sync::Mutex;

use super::GroupSnapshot;
use super::local_data::{LocalData, delete_local_data};
use super::records::{self, Head};
use crate::engine::progress::Progress;
use crate::engine::proposer::Proposer;
use crate::engine::{Engine, EngineParts};
use crate::error::StorageError;
use crate::layout::catalog::{Catalog, DatabaseMetadata, SharedCatalog, StoredDatabase};
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::layout::segment::Descriptor;
use crate::layout::segment_map::SegmentMap;
use crate::layout::shard::{Position, Shard};
use crate::machine::Scope;
use crate::machine::log_clock::LogClock;
use crate::machine::recovery::RecoveryState;
use crate::machine::repack::{RunWriter, SegmentStatus, remove_output_tables, stray_tables};
use crate::sharding::cross_shard::{Locks, Monitor};
use crate::store::{Batch, BatchNumber, Durability, KeyRange, OrderedStore};

/// A group's replica in a store: its shard's data and its applied log position.
///
/// The same entries produce the same bytes on every replica, however they are batched. While the replica is open,
/// nothing else may write the group's records or data.
#[derive(Debug)]
pub struct GroupState<S> {
    pub(super) store: Arc<S>,
    pub(super) group: GroupId,
    pub(super) shard: Shard,
    pub(super) extent: Extent,
    /// Always equal to the entry of `catalog`.
    pub(super) stored: StoredDatabase,
    pub(super) position: Position,
    /// Contains only the shard's database. Shared with readers.
    pub(super) catalog: SharedCatalog,
    pub(super) progress: Arc<Progress>,
    pub(super) log_clock: Arc<LogClock>,
    pub(in crate::sharding) monitor: Arc<Monitor>,
    /// Writes node-local data, until this replica is dropped.
    pub(super) local_data: Arc<LocalData<S>>,
    /// The database's engine, while a handle to it exists.
    pub(super) engine: Mutex<Weak<Engine<S>>>,
    /// `None` after a failed batch, which may have changed it.
    pub(super) recovery: Option<RecoveryState>,
    pub(super) last_batch: BatchNumber,
    pub(super) runs: RunWriter,
}

impl<S> Drop for GroupState<S> {
    /// After this, the group's keys may be wiped and reused by another replica.
    fn drop(&mut self) {
        self.progress.close();
        self.monitor.close();
        self.local_data.close();
        let engine = self.engine.lock();
        if let Some(engine) = engine.upgrade() {
            engine.broker.close(None);
        }
    }
}

impl<S: OrderedStore> GroupState<S> {
    /// Lists the groups that have a replica, or a staged or partly installed snapshot, in the store, in order.
    ///
    /// # Errors
    /// [`StorageError::Store`].
    pub fn list(store: &S) -> Result<Vec<GroupId>, StorageError> {
        Ok(records::groups(&store.snapshot())?)
    }

    /// Creates a replica with an empty shard at `position`. The write is buffered.
    ///
    /// # Errors
    /// [`StorageError::GroupExists`] if the group already has a replica, and [`StorageError::SlotsTaken`] if another
    /// group in the store owns some of the slots. Also [`StorageError::InvalidShard`], [`StorageError::Store`] and
    /// [`StorageError::Commit`]. Nothing is changed on error.
    pub fn create(
        store: &Arc<S>,
        group: GroupId,
        shard: Shard,
        position: Position,
    ) -> Result<Self, StorageError> {
        if shard.range().is_empty() {
            return Err(StorageError::InvalidShard(format!(
                "a shard of the database {:?} has the empty slot range {:?}",
                shard.database,
                shard.range()
            )));
        }
        Self::create_for_cluster(store, group, shard, position, false)
    }

    /// Like [`GroupState::create`], but the shard may have no slots yet. With `is_packed` or a fractional boundary, it starts as
    /// one packed segment. All replicas of the group must agree on that.
    pub fn create_for_cluster(
        store: &Arc<S>,
        group: GroupId,
        shard: Shard,
        position: Position,
        is_packed: bool,
    ) -> Result<Self, StorageError> {
        let extent = shard.extent()?;
        let snapshot = store.snapshot();
        if !records::shards(&snapshot, group)?.is_empty() {
            return Err(StorageError::GroupExists(group));
        }
        records::check_slots_free(&snapshot, group, extent)?;
        drop(snapshot);
        let head = Head {
            shard,
            metadata: DatabaseMetadata::default(),
            position,
        };
        let mut batch = Batch::default();
        head.write(group, &mut batch)?;
        let segments = if is_packed || !extent.range().start.is_whole() || !extent.range().end.is_whole() {
            SegmentMap::packed(extent)
        } else {
            SegmentMap::new(extent, Vec::new(), Vec::new())?
        };
        for segment in segments.iter().filter(|segment| segment.is_packed()) {
            batch.put(
                keys::descriptor(extent.database.id, segment),
                Descriptor::active(segment).encode()?,
            );
        }
        let status = SegmentStatus::read(store.as_ref(), &segments)?;
        let written = store.write(&batch, Durability::Buffered);
        let last_batch = written.map_err(StorageError::Commit)?;
        let stored = StoredDatabase::new(segments, DatabaseMetadata::default());
        let derived = (Locks::default(), RecoveryState::default(), status);
        Ok(Self::from_head(store, group, head, stored, derived, last_batch))
    }

    /// Opens an existing replica. Returns `None` if there is none, including while a snapshot is being installed
    /// ([`super::is_installing`]).
    ///
    /// # Errors
    /// [`StorageError::Store`], and [`StorageError::InvalidShard`].
    pub fn open(store: &Arc<S>, group: GroupId) -> Result<Option<Self>, StorageError> {
        // Read before `store.written()`, so that the batch number covers everything that was read.
        let snapshot = store.snapshot();
        let Some(head) = Head::read(&snapshot, group)? else {
            return Ok(None);
        };
        let stored = head.stored(&snapshot)?;
        let deletions = stray_tables(store.as_ref(), &stored)?;
        if !deletions.is_empty() {
            store
                .write(&deletions, Durability::Buffered)
                .map_err(StorageError::Commit)?;
        }
        let derived = (
            Locks::load(&snapshot, &stored)?,
            RecoveryState::read(&snapshot, &stored.segments)?,
            SegmentStatus::read(store.as_ref(), &stored.segments)?,
        );
        Ok(Some(Self::from_head(
            store,
            group,
            head,
            stored,
            derived,
            store.written(),
        )))
    }

    fn from_head(
        store: &Arc<S>,
        group: GroupId,
        head: Head,
        stored: StoredDatabase,
        (locks, recovery, segments): (Locks, RecoveryState, SegmentStatus),
        last_batch: BatchNumber,
    ) -> Self {
        let mut catalog = Catalog::default();
        catalog.insert(head.shard.database.clone(), stored.clone());
        let catalog = SharedCatalog::new(catalog);
        let monitor = Arc::new(Monitor::new(head.position.timestamp, locks, &recovery, segments));
        Self {
            store: Arc::clone(store),
            group,
            shard: head.shard,
            extent: stored.segments.extent(),
            stored,
            progress: Arc::new(Progress::new(monitor.status().resolved())),
            monitor,
            log_clock: Arc::new(LogClock::after(head.position.timestamp)),
            position: head.position,
            local_data: Arc::new(LocalData::new(store, &catalog)),
            catalog,
            engine: Mutex::default(),
            recovery: Some(recovery),
            runs: RunWriter::new(last_batch),
            last_batch,
        }
    }

    /// The group id.
    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    pub fn segments(&self) -> Arc<SegmentStatus> {
        self.monitor.status().segments
    }

    /// The shard that the group owns.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The applied log position.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// The database's schema and views as of the applied position.
    pub fn metadata(&self) -> Arc<DatabaseMetadata> {
        Arc::clone(&self.stored.metadata)
    }

    /// The last batch written for this group. Once it is durable ([`OrderedStore::durable`]), so is the position. For a
    /// newly opened replica, this is the last batch of the whole store.
    pub fn last_batch(&self) -> BatchNumber {
        self.last_batch
    }

    /// Removes the replica and any staged or partly installed snapshot. The write is buffered.
    ///
    /// # Errors
    /// [`StorageError::Store`], [`StorageError::InvalidShard`] and [`StorageError::Commit`]. Nothing is changed on
    /// error.
    pub fn destroy(store: &Arc<S>, group: GroupId) -> Result<BatchNumber, StorageError> {
        let mut batch = Batch::default();
        let mut shards = records::shards(&store.snapshot(), group)?;
        shards.extend(records::released(&store.snapshot(), group)?);
        for shard in &shards {
            shard.extent()?.keys().for_each(|keys| batch.delete_range(keys));
            delete_local_data(&mut batch, shard.extent()?);
        }
        batch.delete_range(KeyRange::prefixed(&keys::group(group)));
        let number = store
            .write(&batch, Durability::Buffered)
            .map_err(StorageError::Commit)?;
        if let Some(tables) = store.tables() {
            for shard in shards {
                for keys in shard.extent()?.keys() {
                    remove_output_tables(tables, &keys);
                    tables.mark_deleted(keys);
                }
            }
        }
        Ok(number)
    }

    /// Takes a snapshot of the shard for transfer to another replica.
    pub fn snapshot(&self) -> GroupSnapshot<S> {
        let head = Head {
            shard: self.shard.clone(),
            metadata: (*self.metadata()).clone(),
            position: self.position.clone(),
        };
        GroupSnapshot::take(&self.store, self.group, head)
    }
}

impl<S: OrderedStore> GroupState<S> {
    /// Returns the replica's engine. At most one exists, because two would update the same views.
    pub(crate) fn engine(&self, proposer: Arc<dyn Proposer>) -> Arc<Engine<S>> {
        let mut engine = self.engine.lock();
        if let Some(engine) = engine.upgrade() {
            return engine;
        }
        let (group, extent) = (self.group, self.extent);
        let new = Arc::new(Engine::new(EngineParts {
            store: Arc::clone(&self.store),
            scope: Scope::Shard { group, extent },
            proposer,
            local: Arc::clone(&self.local_data) as _,
            catalog: self.catalog.clone(),
            progress: Arc::clone(&self.progress),
            log_clock: Arc::clone(&self.log_clock),
            monitor: Arc::clone(&self.monitor),
        }));
        *engine = Arc::downgrade(&new);
        new
    }
}
