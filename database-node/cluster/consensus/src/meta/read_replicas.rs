//! Read replicas, from apply version 13: learners that stay in a group of quorum mode, so that their nodes serve reads locally.
//!
//! Plans add and remove them. Nothing depends on one, so every change that it would obstruct drops it at once.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::admin::shards::ReadReplicaCount;
use pliantdb_core::{DatabaseName, GroupId};
use serde::{Deserialize, Serialize};

use super::{GroupRecord, Meta, MetaRejection, NodeState, PlanEnd};
use crate::ids::NodeId;

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReplicas {
    /// The number per shard, for the databases whose owner has chosen one.
    counts: BTreeMap<DatabaseName, u16>,
    /// A copy that is still in progress is not listed.
    nodes: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

impl Meta {
    pub(crate) fn read_replica_state(&self) -> &ReadReplicas {
        &self.read_replicas
    }

    pub(crate) fn restore_read_replicas(&mut self, state: ReadReplicas) {
        self.read_replicas = state;
    }

    /// A database's `readReplicas`.
    #[must_use]
    pub fn read_replica_count(&self, database: &DatabaseName) -> ReadReplicaCount {
        self.read_replicas.counts.get(database).copied().into()
    }

    /// The nodes with a read replica of a group.
    pub fn read_replicas(&self, group: GroupId) -> impl Iterator<Item = NodeId> + Clone {
        self.read_replicas
            .nodes
            .get(&group)
            .into_iter()
            .flatten()
            .copied()
    }

    #[must_use]
    pub fn is_read_replica(&self, group: GroupId, node: NodeId) -> bool {
        self.read_replicas(group).any(|other| other == node)
    }

    /// The nodes with a voter or a read replica of a group.
    pub fn serving_nodes(&self, group: GroupId) -> impl Iterator<Item = NodeId> + Clone {
        let voters = self.group(group).into_iter().flat_map(|record| &record.voters);
        voters.copied().chain(self.read_replicas(group))
    }

    pub(super) fn set_read_replica_count(
        &mut self,
        database: &DatabaseName,
        count: Option<u16>,
    ) -> Result<(), MetaRejection> {
        if self.database(database).is_none() {
            return Err(MetaRejection::UnknownDatabase(database.clone()));
        }
        let before = match count {
            Some(count) => self.read_replicas.counts.insert(database.clone(), count),
            None => self.read_replicas.counts.remove(database),
        };
        if before != count {
            self.end_plan(PlanEnd::Superseded);
        }
        Ok(())
    }

    pub(super) fn add_read_replica(&mut self, group: GroupId, node: NodeId) {
        self.read_replicas.nodes.entry(group).or_default().insert(node);
    }

    pub(super) fn remove_read_replica(&mut self, group: GroupId, node: NodeId) {
        self.read_replicas.nodes.entry(group).or_default().remove(&node);
    }

    pub(super) fn drop_read_replicas(&mut self, node: NodeId) {
        for nodes in self.read_replicas.nodes.values_mut() {
            nodes.remove(&node);
        }
        self.end_plan(PlanEnd::Superseded);
    }

    pub(super) fn forget_read_replica_count(&mut self, database: &DatabaseName) {
        self.read_replicas.counts.remove(database);
    }

    /// Whether a node may have a read replica of a group.
    pub(super) fn allows_read_replica(&self, group: GroupId, record: &GroupRecord, node: NodeId) -> bool {
        let is_forbidden = |database| self.read_replicas.counts.get(database) == Some(&0);
        let is_active = self
            .nodes
            .get(&node)
            .is_some_and(|node| node.state == NodeState::Active);
        // After a forced failover, every replica needs a new copy, and the voters need theirs first.
        let is_recovering = record.forced.is_some_and(|forced| record.settled < forced.epoch);
        self.is_planner_active()
            && is_active
            && self.policy_of(record).allows(node)
            && !record.voters.contains(&node)
            && record.shard.as_ref().is_some_and(|shard| !is_forbidden(&shard.database))
            && !is_recovering
            // A split or merge waits for every replica.
            && self.transfer_of(group).is_none()
    }

    /// Runs after every command.
    pub(super) fn prune_read_replicas(&mut self) {
        let mut groups = std::mem::take(&mut self.read_replicas.nodes);
        groups.retain(|group, nodes| {
            let record = self.group(*group);
            nodes.retain(|node| record.is_some_and(|record| self.allows_read_replica(*group, record, *node)));
            !nodes.is_empty()
        });
        self.read_replicas.nodes = groups;
    }
}
