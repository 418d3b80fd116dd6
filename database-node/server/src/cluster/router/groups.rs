//! The router's state for each group.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pliantdb_cluster::META;
use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::routing::{Failure, LeaderCache};
use pliantdb_core::sync::{Mutex, MutexGuard, RwLock};
use pliantdb_core::{GroupId, Timestamp};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::DatabaseState;
use pliantdb_storage::internal::shard::{Locks, Monitor};
use tokio::sync::oneshot;

use super::demand::DemandCounters;
use super::read_queue::ReadQueue;
use super::shards::target::check_read;
use super::shards::{DeclaredCache, RecentKeys};
use crate::execution::keyed_locks::KeyedLocks;
use crate::execution::work::Work;

/// The reads that wait for the next read index.
pub(super) type WaitingReads = ReadQueue<oneshot::Sender<Result<(), Failure>>>;

pub(crate) struct Group {
    pub(crate) id: GroupId,
    hints: Mutex<Hints>,
    /// `Some` while this node has a replica.
    database: RwLock<Option<AsyncDatabase>>,
    /// The monitor of the latest local replica, even while a split or merge reopens it.
    monitor: RwLock<Arc<Monitor>>,
    /// Whether the local replica lags so far that reads must not wait for it.
    pub(super) is_lagging: AtomicBool,
    pub(super) lease_reads: WaitingReads,
    pub(super) quorum_reads: WaitingReads,
    /// Held while this node coordinates a schema change.
    pub(super) schema_change: tokio::sync::Mutex<()>,
    /// The writes that wait for a transaction's lock, by the hash of its key.
    pub(super) lock_queues: KeyedLocks<u64>,
    /// Only a database's first group uses this and the next.
    pub(super) declared: DeclaredCache,
    pub(super) demand: DemandCounters,
    pub(super) recent_keys: Mutex<RecentKeys>,
}

/// What responses have shown about a group.
#[derive(Default)]
pub(super) struct Hints {
    pub(super) leaders: LeaderCache,
    /// The highest log position in any response of the local replica.
    pub(super) position: Option<LogPosition>,
}

impl Group {
    fn new(id: GroupId) -> Self {
        Self {
            id,
            hints: Mutex::default(),
            database: RwLock::default(),
            monitor: RwLock::default(),
            is_lagging: AtomicBool::default(),
            lease_reads: ReadQueue::new(),
            quorum_reads: ReadQueue::new(),
            lock_queues: KeyedLocks::new(),
            declared: DeclaredCache::default(),
            demand: DemandCounters::default(),
            recent_keys: Mutex::default(),
            schema_change: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn database(&self) -> Option<AsyncDatabase> {
        self.database.read().clone()
    }

    /// Every node has a replica of the meta group, although it is not a database.
    pub(crate) fn has_replica(&self) -> bool {
        self.id == META || self.database.read().is_some()
    }

    pub(super) fn state(&self) -> Option<DatabaseState> {
        self.database()?.blocking().shard()?.state().ok()
    }

    pub(super) fn locks(&self) -> Arc<Locks> {
        self.monitor.read().status().locks
    }

    pub(super) fn last_write(&self) -> Timestamp {
        self.monitor.read().last_write()
    }

    /// Whether the local replica has all slots that a read needs.
    pub(super) fn serves(&self, work: &Work) -> bool {
        self.database().is_some_and(|database| {
            database
                .blocking()
                .shard()
                .is_some_and(|shard| check_read(shard, work).is_ok())
        })
    }

    pub(super) fn hints(&self) -> MutexGuard<'_, Hints> {
        self.hints.lock()
    }

    /// Raises the highest known position to `at`, and returns it.
    pub(super) fn record_position(&self, at: Option<LogPosition>) -> Option<LogPosition> {
        let mut hints = self.hints();
        // Index before term: an entry of an earlier term can be applied after a read in a later term, and still follows it.
        hints.position = hints
            .position
            .into_iter()
            .chain(at)
            .max_by_key(|at| (at.incarnation, at.index, at.term));
        hints.position
    }
}

/// The groups that have a local replica or have been requested.
#[derive(Default)]
pub(crate) struct Groups {
    groups: RwLock<HashMap<GroupId, Arc<Group>>>,
    /// Once set, no database is kept.
    is_closed: AtomicBool,
}

impl Groups {
    /// Returns a group's state, creating it if necessary.
    pub(crate) fn get(&self, id: GroupId) -> Arc<Group> {
        let known = self.groups.read().get(&id).cloned();
        known.unwrap_or_else(|| {
            Arc::clone(
                self.groups
                    .write()
                    .entry(id)
                    .or_insert_with(|| Arc::new(Group::new(id))),
            )
        })
    }

    /// Sets or removes the database of a group's local replica.
    pub(crate) fn set_database(&self, id: GroupId, database: Option<AsyncDatabase>) {
        let group = self.get(id);
        if let Some(shard) = database.as_ref().and_then(|database| database.blocking().shard()) {
            *group.monitor.write() = Arc::clone(shard.monitor());
        }
        let mut held = group.database.write();
        // Checked under the lock, because `close` sets the flag before it clears the databases.
        let before = std::mem::replace(&mut *held, database.filter(|_| !self.is_closed()));
        drop(held);
        drop(before);
    }

    /// Releases all databases permanently.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        for (group, _) in self.local() {
            self.set_database(group.id, None);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// The groups with a local replica.
    pub(crate) fn local(&self) -> Vec<(Arc<Group>, AsyncDatabase)> {
        let groups = self.groups.read();
        groups
            .values()
            .filter_map(|group| Some((Arc::clone(group), group.database()?)))
            .collect()
    }

    /// Forgets the groups that have no local replica and are no longer wanted.
    pub(crate) fn retain(&self, is_wanted: impl Fn(GroupId) -> bool) {
        self.groups
            .write()
            .retain(|id, group| is_wanted(*id) || group.has_replica());
    }
}
