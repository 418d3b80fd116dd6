//! The full database interface on top of a replica, whose state the group's log changes. Also the maintenance calls
//! that a node makes for it, which a standalone storage runs by itself.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{Error, Message};

use crate::embedded::apis::Apis;
use crate::embedded::database::Database;
use crate::engine::proposer::Proposer;
use crate::engine::{housekeeping, recount};
use crate::error::StorageError;
use crate::sharding::replica::GroupState;
use crate::store::encrypted::StateStore;

impl GroupState<StateStore> {
    /// Returns the shard's database. The shard must cover all of its slots. Reads see what this replica has applied.
    /// Writes go to `proposer` and become visible here once applied. `apis` handles its custom APIs.
    ///
    /// The database closes when this state is dropped, which must happen before the replica is removed or replaced by a
    /// snapshot. All its handles, waiters and readers then get [`StorageError::Closed`], and never see the data of a
    /// later replica. Its snapshots remain readable. While a handle exists, further calls return the same database with
    /// its original `proposer`.
    ///
    /// # Errors
    /// [`StorageError::InvalidShard`] if the shard covers only part of the database, and [`StorageError::InvalidApi`]
    /// if an API cannot be registered.
    pub fn database(&self, proposer: Arc<dyn Proposer>, apis: Arc<Apis>) -> Result<Database, StorageError> {
        let shard = self.shard();
        if !shard.is_whole() {
            return Err(StorageError::InvalidShard(format!(
                "the shard has only the slots {:?} of the database {:?}, which has {} slots, so it cannot serve the whole database",
                shard.range(),
                shard.database,
                shard.entry.slots.get()
            )));
        }
        self.shard_database(proposer, apis)
    }

    /// Like [`GroupState::database`], for any shard. The result serves only the shard's own slots.
    #[doc(hidden)]
    pub fn shard_database(
        &self,
        proposer: Arc<dyn Proposer>,
        apis: Arc<Apis>,
    ) -> Result<Database, StorageError> {
        apis.check()?;
        let shard = self.shard();

        let (name, id) = (shard.database.clone(), shard.entry.id);
        Ok(Database::without_storage(self.engine(proposer), apis, name, id))
    }
}

/// Maintenance that a node runs for each of its replicas. A [`crate::Storage`] runs it by itself.
impl Database {
    /// Delivers a message from another node to this node's subscribers only, and returns their count.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], and [`Error::Closed`] if the replica was removed.
    pub fn deliver(&self, message: &Message) -> Result<u64, Error> {
        self.entry()?;
        self.engine.deliver(self.name(), message)
    }

    /// Notifies this node's subscribers that `count` messages from other nodes, possibly for them, were lost. Returns
    /// the number of subscribers.
    ///
    /// # Errors
    /// As [`Database::deliver`].
    pub fn notify_messages_lost(&self, count: u64) -> Result<u64, Error> {
        self.entry()?;
        self.engine.notify_messages_lost(self.name(), count)
    }

    /// Updates this node's lazy views and partial reduce results ahead of the next query. Call it on every node, every
    /// few seconds.
    pub fn refresh(&self) {
        if self.entry().is_ok()
            && let Ok(state) = self.engine.state(self.name())
        {
            self.engine.views().refresh_eager_views(&state);
            self.engine.views().update_lazy_views(self.name(), &state);
        }
    }

    /// Counts the documents that have no counter yet. Call it on every node, every few seconds.
    #[doc(hidden)]
    pub fn complete_counts(&self, keep_running: &dyn Fn() -> bool) -> Result<(), StorageError> {
        recount::complete_counts(&self.engine, self.entry()?, keep_running)
    }

    /// Whether a view whose code this process has is waiting to be built. If so, call [`Database::build_views`] on
    /// the group's leader soon.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], and [`Error::Closed`] if the replica was removed.
    pub fn has_views_to_build(&self) -> Result<bool, Error> {
        self.entry()?;
        self.engine.views().has_views_to_build(self.name())
    }

    /// Like [`Database::has_views_to_build`], for the indexes and conversions of the declared schema.
    #[doc(hidden)]
    #[must_use]
    pub fn has_declared_builds(&self) -> bool {
        self.engine
            .state(self.name())
            .is_ok_and(|state| state.metadata.declared_builds().next().is_some())
    }

    /// Continues the builds of views for about the time `turn`, or until `keep_running` returns `false`. Call it on the group's
    /// leader. Returns whether another call would continue them at once.
    #[must_use]
    pub fn build_views(&self, turn: Duration, keep_running: &dyn Fn() -> bool) -> bool {
        self.entry().is_ok()
            && !self.engine.monitor.status().is_loading
            && self.engine.views().build_views(turn, keep_running)
    }

    /// Proposes the removal of expired values, changes older than `retention` and expired request ids. Call it on the group's
    /// leader every few seconds.
    ///
    /// # Errors
    /// The error of the first failed proposal. The next call does the remaining work.
    pub fn run_maintenance(&self, retention: Duration) -> Result<(), StorageError> {
        self.entry()?;
        if self.engine.monitor.status().is_loading {
            return Ok(());
        }
        let state = self.engine.state(self.name());
        let state = state.map_err(|_| StorageError::UnknownDatabase(self.name().clone()))?;
        housekeeping::propose_due(&self.engine, self.name(), &state, retention)
    }
}
