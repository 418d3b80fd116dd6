//! A group's replica, and applying its log.

use std::sync::{Arc, Weak};

use pliantdb_core::access::Accounts;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{APPLY_VERSION, GroupId};

use super::local_data::{LocalData, delete_local_data, delete_removed_views};
use super::records::{self, Head};
use super::{GroupSnapshot, LogEntry, Position, Shard};
use crate::engine::Engine;
use crate::engine::progress::Progress;
use crate::error::StorageError;
use crate::layout::catalog::{Catalog, DatabaseMetadata, DatabaseState, SharedCatalog};
use crate::layout::keys::{self, GroupRecord};
use crate::machine::log_clock::LogClock;
use crate::machine::recovery::RecoveryState;
use crate::machine::{Applied, Applier, CommandResult, Scope};
use crate::sharding::cross_shard::{Entry, EntryResult, Locks, Monitor, ShardCommand};
use crate::sharding::extent::Extent;
use crate::store::{Batch, BatchNumber, Durability, KeyRange, OrderedStore};

/// A group's replica in a store: its shard's data and its applied log position.
///
/// The same entries produce the same bytes on every replica, however they are batched. While the replica is open,
/// nothing else may write the group's records or data.
#[derive(Debug)]
pub struct GroupState<S> {
    pub(super) store: Arc<S>,
    pub(super) group: GroupId,
    shard: Shard,
    pub(super) extent: Extent,
    position: Position,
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
    recovery: Option<RecoveryState>,
    last_batch: BatchNumber,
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
        if shard.slots().is_empty() {
            return Err(StorageError::InvalidShard(format!(
                "a shard of the database {:?} has the empty slot range {:?}",
                shard.database,
                shard.slots()
            )));
        }
        Self::create_for_cluster(store, group, shard, position)
    }

    /// Like [`GroupState::create`], but the shard may have no slots yet.
    #[doc(hidden)]
    pub fn create_for_cluster(
        store: &Arc<S>,
        group: GroupId,
        shard: Shard,
        position: Position,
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
        let written = store.write(&batch, Durability::Buffered);
        let last_batch = written.map_err(StorageError::Commit)?;
        Ok(Self::from_head(
            store,
            group,
            head,
            extent,
            Locks::default(),
            RecoveryState::default(),
            last_batch,
        ))
    }

    /// Opens an existing replica. Returns `None` if there is none, including while a snapshot is being installed
    /// ([`super::is_installing`]).
    ///
    /// # Errors
    /// [`StorageError::Store`], and [`StorageError::InvalidShard`].
    pub fn open(store: &Arc<S>, group: GroupId) -> Result<Option<Self>, StorageError> {
        // Read before `store.written()`, so that the batch number covers everything that was read.
        let head = Head::read(&store.snapshot(), group)?;
        let Some(head) = head else { return Ok(None) };
        let extent = head.shard.extent()?;
        let locks = Locks::load(&store.snapshot(), extent, &head.metadata)?;
        let recovery = RecoveryState::read(&store.snapshot(), extent)?;
        Ok(Some(Self::from_head(
            store,
            group,
            head,
            extent,
            locks,
            recovery,
            store.written(),
        )))
    }

    fn from_head(
        store: &Arc<S>,
        group: GroupId,
        head: Head,
        extent: Extent,
        locks: Locks,
        recovery: RecoveryState,
        last_batch: BatchNumber,
    ) -> Self {
        let mut catalog = Catalog::default();
        let state = DatabaseState {
            entry: head.shard.entry,
            makeup: Arc::new(head.metadata),
        };
        catalog.insert(head.shard.database.clone(), state);
        let catalog = SharedCatalog::new(catalog);
        let monitor = Arc::new(Monitor::new(head.position.timestamp, locks, &recovery));
        Self {
            store: Arc::clone(store),
            group,
            shard: head.shard,
            extent,
            progress: Arc::new(Progress::new(monitor.status().resolved())),
            monitor,
            log_clock: Arc::new(LogClock::after(head.position.timestamp)),
            position: head.position,
            local_data: Arc::new(LocalData::new(store, &catalog)),
            catalog,
            engine: Mutex::default(),
            recovery: Some(recovery),
            last_batch,
        }
    }

    /// The group id.
    pub fn group(&self) -> GroupId {
        self.group
    }

    #[doc(hidden)]
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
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
        let catalog = self.catalog.read();
        metadata_of(&catalog, &self.shard)
    }
    #[doc(hidden)]
    #[deprecated(note = "renamed to `metadata`")]
    pub fn makeup(&self) -> Arc<DatabaseMetadata> {
        self.metadata()
    }

    /// The last batch written for this group. Once it is durable ([`OrderedStore::durable`]), so is the position. For a
    /// newly opened replica, this is the last batch of the whole store.
    pub fn last_batch(&self) -> BatchNumber {
        self.last_batch
    }

    /// Applies entries as one atomic, buffered batch. Returns each command's result, or `None` for an entry without a
    /// command. A rejected command only advances the position.
    ///
    /// # Errors
    /// [`StorageError::EntryOrder`] if the indexes do not continue the position without a gap, [`StorageError::Store`]
    /// if the store cannot be read, and [`StorageError::Commit`] if it cannot be written. Also
    /// [`StorageError::UnknownApplyVersion`] and [`StorageError::TimestampOrder`]. Nothing is applied on error.
    pub fn apply(&mut self, entries: &[LogEntry]) -> Result<Vec<Option<CommandResult>>, StorageError> {
        self.apply_up_to(APPLY_VERSION, entries)
    }

    /// Like [`GroupState::apply`], but treats apply versions above `max_version` as unknown.
    ///
    /// # Errors
    /// As [`GroupState::apply`].
    pub fn apply_up_to(
        &mut self,
        max_version: u16,
        entries: &[LogEntry],
    ) -> Result<Vec<Option<CommandResult>>, StorageError> {
        let results = self.apply_all(max_version, false, entries.iter().map(|entry| (entry, None)))?;
        let results = results.into_iter().map(|result| match result {
            Some(EntryResult::Command(result)) => Some(result),
            _ => None,
        });
        Ok(results.collect())
    }

    /// Like [`GroupState::apply_up_to`], including the entries of transactions across shards.
    ///
    /// # Errors
    /// As [`GroupState::apply`].
    #[doc(hidden)]
    pub fn apply_entries(
        &mut self,
        max_version: u16,
        entries: &[Entry],
    ) -> Result<Vec<Option<EntryResult>>, StorageError> {
        self.apply_all(
            max_version,
            true,
            entries
                .iter()
                .map(|entry| (&entry.log, entry.shard_command.as_deref())),
        )
    }

    fn apply_all<'e>(
        &mut self,
        max_version: u16,
        has_router: bool,
        entries: impl ExactSizeIterator<Item = (&'e LogEntry, Option<&'e ShardCommand>)>,
    ) -> Result<Vec<Option<EntryResult>>, StorageError> {
        if entries.len() == 0 {
            return Ok(Vec::new());
        }
        let (accounts, store) = (Accounts::default(), self.store.as_ref());
        let (group, extent) = (self.group, self.extent);
        let applied = Applied {
            index: self.position.index,
            timestamp: self.position.timestamp,
        };
        let scope = Scope::Shard { group, extent };
        // This method is the catalog's only writer (see below).
        let catalog = self.catalog.read();
        let mut applier = Applier::new(store, scope, max_version, &catalog, &accounts, applied);
        (applier.locks, applier.has_router) = (self.monitor.status().locks, has_router);
        applier.recovery = match self.recovery.take() {
            Some(recovery) => recovery,
            None => RecoveryState::read(&store.snapshot(), extent)?,
        };
        // The keys that a restore loads are not tracked.
        let tracks_keys = !extent.is_whole() && !applier.recovery.is_loading;
        let mut position = self.position.clone();
        let mut writes = Vec::new();
        let mut results = Vec::with_capacity(entries.len());
        for (entry, shard_command) in entries {
            let expected = position.index.saturating_add(1);
            if entry.index != expected {
                return Err(StorageError::EntryOrder {
                    found: entry.index,
                    expected,
                });
            }
            let (start, capture) = (applier.pending.length(), applier.begin_capture());
            let (result, written_at) = applier.apply_entry(extent, entry.command.as_ref(), shard_command)?;
            writes.extend(written_at.map(|at| (at, start..applier.pending.length())));
            if let Some((capture, at)) = capture.zip(written_at) {
                applier.finish_capture(extent, &capture, entry.command.as_ref(), at)?;
            }
            results.push(result);
            (position.index, position.term) = (entry.index, entry.term);
            if let Some(config) = &entry.config {
                position.config.clone_from(config);
            }
        }
        position.timestamp = applier.applied.timestamp;
        let Applier {
            mut pending,
            changed,
            locks,
            mut recovery,
            ..
        } = applier;
        recovery.archive.write_headers(&mut pending, extent.database.id)?;
        let mut batch = pending.into_counted_batch()?;
        drop(catalog);
        debug_assert!(
            self.owns(&batch),
            "the log of group {group} changed keys outside its shard"
        );
        let last_write = writes.iter().map(|(at, _)| *at).max();
        self.monitor.announce(&batch, &writes, tracks_keys);
        let mut changes_views = false;
        match changed {
            None => self.commit(&mut batch, position)?,
            Some(changed) => {
                let (before, after) = (self.metadata(), metadata_of(&changed, &self.shard));
                changes_views = before.views != after.views;
                if changes_views {
                    self.monitor.announce(&batch, &writes, false);
                }
                delete_removed_views(&mut batch, extent, &before, &after);
                let (local_data, catalog) = (Arc::clone(&self.local_data), self.catalog.clone());
                local_data.pause(|| {
                    self.commit(&mut batch, position)?;
                    *catalog.write() = changed;
                    Ok::<_, StorageError>(())
                })?;
            }
        }
        self.log_clock.advance_to(self.position.timestamp);
        self.monitor.record(batch, writes, changes_views);
        let resolved = self.monitor.publish(self.position.timestamp, locks, &recovery);
        self.recovery = Some(recovery);
        self.progress
            .advance(resolved, last_write.map(|_| &self.shard.database).into_iter());
        Ok(results)
    }

    /// Sets only [`Position::config`], for example for a forced membership change. The write is buffered.
    ///
    /// # Errors
    /// [`StorageError::Commit`], in which case nothing is changed.
    pub fn set_config(&mut self, config: Vec<u8>) -> Result<(), StorageError> {
        let position = Position {
            config,
            ..self.position.clone()
        };
        self.commit(&mut Batch::default(), position)
    }

    /// Writes a batch together with the resulting position.
    fn commit(&mut self, batch: &mut Batch, position: Position) -> Result<(), StorageError> {
        let key = keys::group_record(self.group, GroupRecord::Position);
        batch.put(key, records::encode_position(&position)?);
        let written = self.store.write(batch, Durability::Buffered);
        self.last_batch = written.map_err(StorageError::Commit)?;
        self.position = position;
        Ok(())
    }

    /// Whether a batch changes only the group's keys.
    fn owns(&self, batch: &Batch) -> bool {
        let own = [KeyRange::prefixed(&keys::group(self.group)), self.extent.keys()];
        batch
            .changes()
            .all(|change| own.iter().any(|range| change.is_within(range)))
    }

    /// Removes the replica and any staged or partly installed snapshot. The write is buffered.
    ///
    /// # Errors
    /// [`StorageError::Store`], [`StorageError::InvalidShard`] and [`StorageError::Commit`]. Nothing is changed on
    /// error.
    pub fn destroy(store: &Arc<S>, group: GroupId) -> Result<BatchNumber, StorageError> {
        let mut batch = Batch::default();
        if let Some(released) = records::released(&store.snapshot(), group)? {
            batch.delete_range(released.extent()?.keys());
        }
        let shards = records::shards(&store.snapshot(), group)?;
        for shard in &shards {
            batch.delete_range(shard.extent()?.keys());
            delete_local_data(&mut batch, shard.extent()?);
        }
        batch.delete_range(KeyRange::prefixed(&keys::group(group)));
        let number = store
            .write(&batch, Durability::Buffered)
            .map_err(StorageError::Commit)?;
        if let Some(tables) = store.tables() {
            for shard in shards {
                tables.mark_deleted(shard.extent()?.keys());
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

fn metadata_of(catalog: &Catalog, shard: &Shard) -> Arc<DatabaseMetadata> {
    let state = catalog.get(&shard.database);
    state.map(|state| Arc::clone(&state.makeup)).unwrap_or_default()
}
