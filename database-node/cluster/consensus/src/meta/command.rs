//! The meta group's commands and their results.

use std::collections::BTreeMap;

use pliantdb_core::access::AccountsChange;
use pliantdb_core::{DatabaseName, GroupId, Rejection, SlotCount};
use serde::{Deserialize, Serialize};

use super::{Failover, IntegrityCommand, Layout, Mode, RebalanceCommand, ReshardCommand, RestoreCommand};
use crate::ids::{EntryId, Epoch, NodeId, ReplicaId};

/// A change to the meta group's state. Add new variants at the end: their order is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaCommand {
    AddNode {
        name: String,
        /// A random token that the node generates once. A repeated token identifies the same node.
        token: u128,
        attributes: BTreeMap<String, String>,
        /// The highest command version that it can apply.
        apply_version: u16,
    },
    /// Updates the apply version that a node supports.
    SetApplyVersion {
        node: NodeId,
        /// The highest command version that it can apply.
        apply_version: u16,
    },
    /// Starts or cancels the drain of a node.
    SetDraining { node: NodeId, is_draining: bool },
    /// Removes a node that is drained or permanently lost.
    RemoveNode {
        node: NodeId,
        /// Whether the node is lost with its data. It must never return.
        is_lost: bool,
    },
    /// Creates a database with one shard.
    CreateDatabase { name: DatabaseName, slots: SlotCount },
    /// Starts a mode or leader change.
    Switch {
        /// The target mode.
        to: Mode,
    },
    /// Aborts the switch in progress.
    AbortSwitch {
        /// The id of the switch.
        switch: Epoch,
    },
    /// Records that a group has reached its desired state.
    Settled {
        group: GroupId,
        /// The epoch of that desired state.
        epoch: Epoch,
    },
    /// Sets the failover policy.
    SetFailover(Failover),
    /// Sets the default number of replicas per group in quorum mode.
    SetReplicationFactor(u8),
    /// Replaces a replica that lost its log or data with a new generation on the same node.
    ReplaceReplica { group: GroupId, replica: ReplicaId },
    /// Forces a failover: each listed group continues from one replica, and entries that it lacks are lost.
    Force(Force),
    /// Forces another replica of the previous incarnation, because the forced one is unreachable or has a shorter log.
    /// The abandoned incarnation acknowledged no writes.
    ForceAnother {
        group: GroupId,
        /// The epoch of the failover to replace. The command is rejected if that was confirmed or replaced since.
        epoch: Epoch,
        replica: ReplicaId,
        /// Its last log entry.
        fork: EntryId,
        /// The leader of one-leader mode, if it is unreachable. The replica's node then leads instead.
        lost_leader: Option<NodeId>,
    },
    /// Confirms a forced failover, so that the forced replica may serve requests.
    ConfirmForce {
        group: GroupId,
        /// The epoch in which it was forced.
        epoch: Epoch,
    },
    /// Enables automatic failover, once the leader is known to honour the lease.
    ArmFailover {
        /// The meta log index that the leader had to apply.
        as_of: u64,
    },
    /// Deletes a database and all its data.
    DeleteDatabase { name: DatabaseName },
    /// Changes users, roles or API keys.
    ChangeAccounts(AccountsChange),
    /// Replaces a node's attributes.
    SetAttributes {
        node: NodeId,
        /// The complete new set.
        attributes: BTreeMap<String, String>,
    },
    /// Changes placement or rebalancing, from apply version 2.
    Rebalance(RebalanceCommand),
    /// Creates a database with a given layout, from apply version 3.
    CreateShardedDatabase { name: DatabaseName, layout: Layout },
    /// Splits or merges shards, from apply version 3.
    Reshard(ReshardCommand),
    /// Restores a database or accounts, from apply version 10.
    Restore(RestoreCommand),
    /// Starts the switch to quorum mode, unless [`Self::OverrideDefaultMode`] came first. From apply version 12.
    EnterDefaultMode,
    /// Records that the administrator chooses the mode from now on. From apply version 12.
    OverrideDefaultMode,
    /// Starts a scrub, or records one or a repair. From apply version 12.
    Integrity(IntegrityCommand),
}

/// The parameters of a forced failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Force {
    /// The epoch on which the decision was based. The command is rejected if the epoch has changed since, for example
    /// because a switch began or ended.
    pub as_of: Epoch,
    /// The highest epoch that groups may have seen, possibly from an earlier incarnation of the meta group.
    pub max_seen_epoch: Epoch,
    /// The new leader; `None` in quorum mode.
    pub leader: Option<NodeId>,
    /// The surviving replica of each group, and its last log entry.
    pub survivors: BTreeMap<GroupId, (ReplicaId, EntryId)>,
    /// Why the failover is allowed.
    pub consent: Consent,
}

/// The justification for a forced failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// The old leader's process is known to have stopped.
    ProcessGone,
    /// The old leader's lease has expired.
    LeaseExpired,
    /// The administrator accepts that the old leader may keep acknowledging writes that will be lost.
    AcceptSplitBrain,
}

impl MetaCommand {
    /// The only group that this command can change, if it is limited to one. This ignores a switch that the command may
    /// have completed.
    pub(crate) fn single_affected_group(&self, outcome: &MetaOutcome) -> Option<GroupId> {
        match (self, outcome) {
            (
                Self::Settled { group, .. }
                | Self::ReplaceReplica { group, .. }
                | Self::ConfirmForce { group, .. },
                _,
            ) => Some(*group),
            (Self::CreateDatabase { .. }, MetaOutcome::Group(group)) => Some(*group),
            _ => None,
        }
    }
}

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaOutcome {
    /// The command was applied.
    Done,
    /// The node that joined.
    Node(NodeId),
    /// The group that was created.
    Group(GroupId),
    /// The id of the switch that started.
    Switch(Epoch),
    /// The number of the scrub that started.
    Scrub(u64),
}

/// Why a command was rejected. A rejected command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetaRejection {
    /// There is no such node.
    #[error("node {0} does not exist")]
    UnknownNode(NodeId),
    /// There is no such group.
    #[error("group {0} does not exist")]
    UnknownGroup(GroupId),
    #[error(
        "the name {name:?} is already used by node {node}; remove that node first, or choose another name"
    )]
    NameTaken { name: String, node: NodeId },
    /// Another database has the name.
    #[error("database {0} already exists")]
    DatabaseExists(DatabaseName),
    /// There is no such database.
    #[error("database {0} does not exist")]
    UnknownDatabase(DatabaseName),
    /// The change to users, roles or API keys is invalid.
    #[error(transparent)]
    Accounts(#[from] Rejection),
    #[error("switch {0} is in progress; wait for it to finish, or abort it")]
    SwitchInProgress(Epoch),
    /// The switch is not in progress.
    #[error("switch {0} is not in progress")]
    NoSuchSwitch(Epoch),
    /// Nothing would change.
    #[error("the cluster is already in the requested state")]
    NothingToDo,
    #[error("{what} needs {needed} active nodes, but would have {found}")]
    TooFewNodes {
        /// The feature that needs the nodes.
        what: String,
        /// The number required.
        needed: usize,
        /// The number available.
        found: usize,
    },
    /// The node is the leader of one-leader mode.
    #[error("node {0} is the leader; promote another node first")]
    IsLeader(NodeId),
    /// The node is not drained yet.
    #[error("node {node} still holds {groups} groups; drain it first, or remove it as lost")]
    HoldsGroups {
        node: NodeId,
        /// The number of groups with a replica on it.
        groups: usize,
    },
    /// The replica is not, or is no longer, a member of the group.
    #[error("{replica} is not a replica of group {group}")]
    UnknownReplica { group: GroupId, replica: ReplicaId },
    /// The command was based on an outdated epoch.
    #[error(
        "the cluster changed from epoch {as_of} to {now} while the request was in progress; check its status \
         and retry"
    )]
    Outdated {
        /// The epoch on which the command was based.
        as_of: Epoch,
        /// The current epoch.
        now: Epoch,
    },
    /// A value is invalid, or a precondition is not met.
    #[error("{0}")]
    Invalid(String),
}
