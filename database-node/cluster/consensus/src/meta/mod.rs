//! The meta group's state machine: the nodes, the mode, and the desired placement of each group. Every node has a
//! replica.
//!
//! Commands record facts and requests. The `desired_state` module derives each group's desired replicas from them, and
//! advances the epoch when those change. The supervisor reconciles the groups towards that state. Everything it needs
//! after a crash is stored here.

mod admission;
mod apply;
mod capacity;
mod command;
mod default_mode;
mod desired_state;
mod filters;
mod integrity;
mod placement;
mod read_replicas;
mod rebalancing;
mod recovery;
mod replay_rules;
mod resharding;
mod shards;
#[cfg(test)]
mod tests;
mod upgrade_gate;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_core::access::Accounts;
use pliantdb_storage::internal::group::Shard;
use serde::{Deserialize, Serialize};

pub use admission::{ALLOWS_UNENCRYPTED, AUTHENTICATES, JOIN_REFUSED};
use capacity::Capacity;
pub use capacity::PlanDetails;
pub(crate) use capacity::higher_peaks;
pub use command::{Consent, Force, MetaCommand, MetaOutcome, MetaRejection};
pub use integrity::{Finding, Integrity, IntegrityCommand, Repair, Scrub, ShardCheck, Verdict};
pub use placement::{MACHINE, Policy, Rule, ZONE};
use read_replicas::ReadReplicas;
pub use rebalancing::{
    KERNEL, MANAGED, Move, MoveEnd, MoveLimits, MoveRates, Permit, Plan, PlanEnd, PlannedNode,
    RebalanceCommand, Rebalancing, RunningMove, Step, StepKind,
};
pub(crate) use rebalancing::{MOVES_PER_NODE, TRANSFERS_PER_BURST, repack_rates, transfer_cooldown};
use recovery::Recovery;
pub use recovery::{NewRestore, Restore, RestoreCommand, RestorePhase};
pub use resharding::{
    DEFAULT_SHARD_SIZE, MIN_SHARD_SIZE, ReshardCommand, Resharding, StepShard, Transfer, TransferPhase,
    min_width, width,
};
pub use shards::{InvalidLayout, Layout, MAX_SHARDED_SLOTS, MAX_SHARDS, ShardMap};
pub use upgrade_gate::UpgradePending;
pub use usage::RecordedUsage;

use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::membership::Members;

pub const META: GroupId = GroupId::new(0);

/// The replicated state of the meta group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    cluster: u128,
    nodes: BTreeMap<NodeId, NodeRecord>,
    last_node: u32,
    groups: BTreeMap<GroupId, GroupRecord>,
    last_group: u64,
    mode: Mode,
    switch: Option<Switch>,
    epoch: Epoch,
    failover: Failover,
    /// See [`Meta::unarmed_since`].
    unarmed_since: Option<u64>,
    replication_factor: u8,
    /// Set when a group has too few voters to tolerate another node loss, until all groups have recovered.
    is_under_replicated: bool,
    apply_version: u16,
    accounts: Accounts,
    /// Encoded by the checkpoint, after the fields of apply version 1.
    #[serde(skip)]
    rebalancing: Rebalancing,
    /// Likewise, from apply version 3.
    #[serde(skip)]
    resharding: Resharding,
    /// Likewise, from apply version 10.
    #[serde(skip)]
    recovery: Recovery,
    /// Likewise, from apply version 12.
    #[serde(skip)]
    has_default_mode: bool,
    #[serde(skip)]
    integrity: Integrity,
    /// This and the next likewise, from apply version 13.
    #[serde(skip)]
    read_replicas: ReadReplicas,
    #[serde(skip)]
    capacity: Capacity,
    /// Likewise, from apply version 14.
    #[serde(skip)]
    usage: RecordedUsage,
}

/// The replication mode, which determines when a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// One node acknowledges writes after its own sync. All other nodes are learners.
    OneLeader {
        /// The leader of all databases.
        leader: NodeId,
    },
    /// A write is acknowledged once a majority of its group's voters have persisted it.
    Quorum,
}

/// The failures that an acknowledged write survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// Any failure except the loss of the leader's disk or a forced failover, which reports its losses.
    Leader,
    /// The loss of any minority of each group's voters.
    Majority,
}

/// A mode or leader change in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// The epoch in which the switch began, which identifies it.
    pub id: Epoch,
    /// The target mode.
    pub to: Mode,
    /// Whether the switch was aborted and the groups are rolling back.
    pub is_aborting: bool,
}

/// How a failed leader is replaced in one-leader mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failover {
    /// An administrator promotes another node.
    Manual,
    /// The leader serves only while it holds a lease granted by a majority of the meta group. Another node takes over
    /// when the lease expires. Requires three nodes.
    Automatic {
        /// How long after the last lease renewal another node takes over.
        delay: Duration,
    },
}

/// A member node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The name that it joined with, unique among current members.
    pub name: String,
    /// Its join token, which makes repeated join requests idempotent.
    pub token: u128,
    /// Its attributes: zone, region, address and any that the user sets.
    pub attributes: BTreeMap<String, String>,
    /// Whether it is active or draining.
    pub state: NodeState,
    /// The highest command version that it can apply.
    pub apply_version: u16,
}

/// Whether a node should host replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node may host replicas.
    Active,
    /// The node keeps serving until its replicas have moved to other nodes.
    Draining,
}

/// The desired state of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// The shard that it stores; `None` for the meta group.
    pub shard: Option<Shard>,
    /// Its current incarnation.
    pub incarnation: Incarnation,
    /// The desired replicas, at most one per node.
    pub replicas: BTreeMap<NodeId, ReplicaId>,
    /// The nodes of the desired voters.
    pub voters: BTreeSet<NodeId>,
    /// The node of the desired leader.
    pub leader: NodeId,
    /// The epoch of this desired state.
    pub epoch: Epoch,
    /// The latest epoch whose desired state the group was observed to have reached.
    pub settled: Epoch,
    /// The members at creation, which start with an empty log instead of waiting for a snapshot. Empty for a group that
    /// was converted from a standalone database.
    pub initial_members: Members,
    /// The last forced failover.
    pub forced: Option<Forced>,
    /// The other replicas of the previous incarnation, until the forced replica is confirmed. They no longer
    /// participate, but one of them is forced instead if that replica is lost.
    pub superseded: BTreeMap<NodeId, ReplicaId>,
    /// Incarnations that were forced and then abandoned before confirmation. They never served a request.
    pub abandoned: BTreeSet<Incarnation>,
    /// Replicas that are no longer desired but may hold data that others need, until the group settles. A node that
    /// becomes desired again reuses its replica.
    retiring: BTreeMap<NodeId, ReplicaId>,
    /// The latest replica generation assigned on each node.
    generations: BTreeMap<NodeId, u32>,
}

/// A forced failover, in which a group continues from a single replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forced {
    /// The surviving replica.
    pub replica: ReplicaId,
    /// The epoch of the decision.
    pub epoch: Epoch,
    /// The replica's last log entry as known at the decision. Later entries on other replicas are lost.
    pub fork: EntryId,
    /// The incarnation that its log comes from.
    pub from: Incarnation,
    /// Whether the replica was seen to lead, with no reachable replica having a longer log. Until then it serves no
    /// requests, and another replica can be forced instead.
    pub is_confirmed: bool,
}

impl Meta {
    /// Creates the state of a new single-node cluster.
    #[must_use]
    pub fn bootstrap(cluster: u128, first_node: NodeRecord) -> Self {
        let apply_version = first_node.apply_version;
        let node = NodeId::FIRST;
        let mut meta = Self {
            cluster,
            nodes: BTreeMap::from([(node, first_node)]),
            last_node: node.get(),
            groups: BTreeMap::new(),
            last_group: 0,
            mode: Mode::OneLeader { leader: node },
            switch: None,
            epoch: Epoch::default(),
            failover: Failover::Manual,
            unarmed_since: Some(0),
            replication_factor: 3,
            is_under_replicated: false,
            apply_version,
            accounts: Accounts::default(),
            rebalancing: Rebalancing::of_new_cluster(apply_version),
            resharding: Resharding::default(),
            recovery: Recovery::default(),
            has_default_mode: false,
            integrity: Integrity::default(),
            read_replicas: ReadReplicas::default(),
            capacity: Capacity::default(),
            usage: RecordedUsage::default(),
        };
        meta.add_group(META, None);
        meta
    }

    /// The highest group or database id ever assigned.
    #[must_use]
    pub fn last_group(&self) -> u64 {
        self.last_group
    }

    /// The cluster id.
    #[must_use]
    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.nodes
    }

    /// The groups, the meta group included.
    #[must_use]
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupRecord> {
        &self.groups
    }

    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&GroupRecord> {
        self.groups.get(&group)
    }

    /// The current mode. It changes when a switch completes.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The switch in progress.
    #[must_use]
    pub fn switch(&self) -> Option<Switch> {
        self.switch
    }

    /// The latest epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The failover policy.
    #[must_use]
    pub fn failover(&self) -> Failover {
        self.failover
    }

    /// The meta log index that the leader must apply before automatic failover may replace it; `None` once failover is
    /// armed.
    #[must_use]
    pub fn unarmed_since(&self) -> Option<u64> {
        self.unarmed_since
    }

    /// The default number of replicas per group in quorum mode.
    #[must_use]
    pub fn replication_factor(&self) -> u8 {
        self.replication_factor
    }

    /// The command version that leaders may write. Every node can apply it.
    #[must_use]
    pub fn apply_version(&self) -> u16 {
        self.apply_version
    }

    /// The users, roles and API keys.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Whether the group existed and was deleted. A plan reserves ids for groups that do not exist yet.
    pub(crate) fn is_deleted(&self, group: GroupId) -> bool {
        group.get() <= self.last_group
            && !self.groups.contains_key(&group)
            && !self.planned_groups().contains(&group)
    }

    /// The current durability guarantee. It is `Majority` only while every group provides it and no switch is in
    /// progress.
    #[must_use]
    pub fn guarantee(&self) -> Guarantee {
        // A forced group has a single copy until it has settled again.
        let is_replicated =
            |record: &GroupRecord| record.forced.is_none_or(|forced| record.settled >= forced.epoch);
        match (self.mode, self.switch) {
            (Mode::Quorum, None) if !self.is_under_replicated && self.groups.values().all(is_replicated) => {
                Guarantee::Majority
            }
            _ => Guarantee::Leader,
        }
    }

    /// The leader and the failover delay, in one-leader mode with automatic failover. That leader needs a lease.
    #[must_use]
    pub fn leased_leader(&self) -> Option<(NodeId, Duration)> {
        match (self.mode, self.failover) {
            (Mode::OneLeader { leader }, Failover::Automatic { delay }) => Some((leader, delay)),
            _ => None,
        }
    }

    /// The target of the switch in progress, or the current mode if there is none or it is aborting.
    #[must_use]
    pub fn target_mode(&self) -> Mode {
        match self.switch {
            Some(switch) if !switch.is_aborting => switch.to,
            _ => self.mode,
        }
    }

    /// The nodes that are not draining.
    fn active(&self) -> impl Iterator<Item = NodeId> {
        let active = self
            .nodes
            .iter()
            .filter(|(_, node)| node.state == NodeState::Active);
        active.map(|(id, _)| *id)
    }
}

impl GroupRecord {
    /// The desired voters.
    #[must_use]
    pub fn voter_replicas(&self) -> BTreeSet<ReplicaId> {
        let voters = self.voters.iter().filter_map(|node| self.replicas.get(node));
        voters.copied().collect()
    }

    /// The desired learners.
    #[must_use]
    pub fn learner_replicas(&self) -> BTreeSet<ReplicaId> {
        let learners = self
            .replicas
            .iter()
            .filter(|(node, _)| !self.voters.contains(node));
        learners.map(|(_, replica)| *replica).collect()
    }

    /// The desired or retiring replica on a node.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas
            .get(&node)
            .or_else(|| self.retiring.get(&node))
            .copied()
    }

    /// Whether a replica may be forced: it is desired, retiring, or superseded by an unconfirmed forced failover.
    #[must_use]
    pub fn can_recover_from(&self, replica: ReplicaId) -> bool {
        let node = replica.node();
        self.replica_on(node) == Some(replica) || self.superseded.get(&node) == Some(&replica)
    }

    /// Whether `incarnation` preceded the last forced failover or was abandoned since.
    #[must_use]
    pub fn is_previous_incarnation(&self, incarnation: Incarnation) -> bool {
        self.forced.is_some_and(|forced| forced.from == incarnation) || self.abandoned.contains(&incarnation)
    }

    /// The last forced failover, if it is not confirmed yet.
    #[must_use]
    pub fn unconfirmed(&self) -> Option<Forced> {
        self.forced.filter(|forced| !forced.is_confirmed)
    }

    /// Whether the group was observed to have reached its desired state.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.settled == self.epoch
    }

    /// Whether `members` are the desired members.
    #[must_use]
    pub fn is_satisfied_by(&self, members: &Members) -> bool {
        !members.is_joint()
            && members.voters == self.voter_replicas()
            && members.learners == self.learner_replicas()
    }
}
