//! Per-group state on this node, and the databases of the local replicas.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::node::{Freshness, LogPosition, Refusal};
use pliantdb_core::sync::{Mutex, MutexGuard, RwLock};
use pliantdb_core::{GroupId, Position};
use pliantdb_storage::group::GroupState;
use pliantdb_storage::{Apis, AsyncDatabase, StateStore};

use super::barrier::ReadBatcher;
use super::proposer::{GroupProposer, NodeLink};
use crate::schemas::Schemas;

/// The leader and log position of a group, as last seen in responses.
#[derive(Debug, Default)]
pub(super) struct GroupHints(Mutex<Latest>);

#[derive(Debug, Default)]
struct Latest {
    leader: Option<NodeId>,
    /// The highest log position in any response on this node.
    position: Option<LogPosition>,
}

impl GroupHints {
    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.0.lock()
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.latest().leader
    }

    pub(super) fn set_leader(&self, leader: Option<NodeId>) {
        self.latest().leader = leader;
    }

    pub(super) fn record_position(&self, at: LogPosition) {
        let mut latest = self.latest();
        latest.position = max_position(latest.position, Some(at));
    }

    /// The term of the highest position; 0 before the first response.
    pub(super) fn term(&self) -> u64 {
        self.latest().position.map_or(0, |position| position.term)
    }

    /// Records the leader hint from a refusal.
    pub(super) fn record_refusal(&self, refusal: &Refusal) {
        if let Refusal::NotLeader { leader } = refusal {
            self.set_leader(*leader);
        }
    }
}

pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) hints: Arc<GroupHints>,
    lease_reads: ReadBatcher,
    quorum_reads: ReadBatcher,
    /// Whether the local replica lags so far that reads must not wait for it.
    pub(super) is_lagging: AtomicBool,
    /// `Some` while this node has a replica.
    database: RwLock<Option<AsyncDatabase>>,
}

impl Group {
    fn new(id: GroupId) -> Self {
        Self {
            id,
            hints: Arc::default(),
            lease_reads: ReadBatcher::default(),
            quorum_reads: ReadBatcher::default(),
            is_lagging: AtomicBool::default(),
            database: RwLock::default(),
        }
    }

    pub(super) fn database(&self) -> Option<AsyncDatabase> {
        let database = self.database.read();
        database.clone()
    }

    fn set_database(&self, database: Option<AsyncDatabase>) {
        let mut held = self.database.write();
        let before = std::mem::replace(&mut *held, database);
        drop(held);
        drop(before);
    }

    pub(super) const fn read_batcher(&self, freshness: Freshness) -> &ReadBatcher {
        match freshness {
            Freshness::Quorum => &self.quorum_reads,
            _ => &self.lease_reads,
        }
    }

    /// A position that covers every response from this node. It includes `committed`, because a read sees everything
    /// that is applied, which may be more than it waited for.
    pub(super) fn position(&self, committed: Option<LogPosition>) -> Option<Position> {
        max_position(self.hints.latest().position, committed).map(|position| position_of(self.id, position))
    }
}

fn max_position(one: Option<LogPosition>, other: Option<LogPosition>) -> Option<LogPosition> {
    // Index before term: an entry of an earlier term can be applied after a read in a later term, and still follows it.
    let positions = one.into_iter().chain(other);
    positions.max_by_key(|position| (position.incarnation, position.index, position.term))
}

/// Converts a log position to the form that clients see.
pub(super) fn position_of(group: GroupId, position: LogPosition) -> Position {
    Position {
        group,
        incarnation: position.incarnation.to_parts(),
        term: position.term,
        index: position.index,
    }
}

/// The groups that have a local replica or have been requested.
pub(super) struct Groups {
    apis: Arc<Apis>,
    schemas: Arc<Schemas>,
    link: Arc<OnceLock<NodeLink>>,
    groups: RwLock<HashMap<GroupId, Arc<Group>>>,
    /// Once set, no database is opened.
    is_closed: AtomicBool,
}

impl Groups {
    pub(super) fn new(apis: Apis, schemas: Arc<Schemas>, link: Arc<OnceLock<NodeLink>>) -> Self {
        Self {
            apis: Arc::new(apis),
            schemas,
            link,
            groups: RwLock::default(),
            is_closed: AtomicBool::default(),
        }
    }

    /// Releases all databases permanently.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        for (group, _) in self.local() {
            group.set_database(None);
        }
    }

    /// Returns a group's state, creating it if necessary.
    pub(super) fn get(&self, id: GroupId) -> Arc<Group> {
        let known = {
            let groups = self.groups.read();
            groups.get(&id).cloned()
        };
        known.unwrap_or_else(|| {
            let mut groups = self.groups.write();
            Arc::clone(groups.entry(id).or_insert_with(|| Arc::new(Group::new(id))))
        })
    }

    /// The groups with a local replica.
    pub(super) fn local(&self) -> Vec<(Arc<Group>, AsyncDatabase)> {
        let groups = self.groups.read();
        let groups = groups.values();
        groups
            .filter_map(|group| Some((Arc::clone(group), group.database()?)))
            .collect()
    }

    /// Forgets the groups that have no local replica and are no longer wanted.
    pub(super) fn retain(&self, is_wanted: impl Fn(GroupId) -> bool) {
        let mut groups = self.groups.write();
        groups.retain(|id, group| is_wanted(*id) || group.database().is_some());
    }

    fn open(&self, state: &GroupState<StateStore>) -> Result<(), pliantdb_core::Error> {
        let group = self.get(state.group());
        let proposer = GroupProposer {
            group: group.id,
            hints: Arc::clone(&group.hints),
            link: Arc::clone(&self.link),
        };
        let database = state.database(Arc::new(proposer), Arc::clone(&self.apis))?;
        self.schemas.register_with(&database)?;
        group.set_database(Some(AsyncDatabase::from(database)));
        // Checked afterwards, because `close` sets the flag before it clears the databases.
        if self.is_closed.load(Ordering::SeqCst) {
            group.set_database(None);
        }
        Ok(())
    }
}

/// Opens a database for each local replica.
pub(super) struct ReplicaWatcher(pub(super) Arc<Groups>);

impl StateObserver<StateStore> for ReplicaWatcher {
    fn opened(&mut self, state: &GroupState<StateStore>) {
        if let Err(error) = self.0.open(state) {
            tracing::error!(group = %state.group(), %error, "Failed to open the local replica as a database");
        }
    }

    fn closing(&mut self, group: GroupId) {
        self.0.get(group).set_database(None);
    }
}
