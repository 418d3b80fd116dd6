//! The replicated state of rebalancing: settings, placement policies, the plan with its permit, and running moves.
//!
//! It exists from apply version 2. A move that copies data goes through these states:
//!
//! ```text
//!           Start            Promote              End(Done)
//! Pending ────────> Copying ─────────> Finishing ───────────> Done
//!    ^                 │                   │
//!    └─────────────────┴───────────────────┘  End(Paused), End(Failed)
//! ```
//!
//! While it is copying, the target is only a learner, so rolling back costs no redundancy. `Promote` changes the
//! desired voters, and the group's leader gets there by joint consensus. Moves that copy nothing start in `Finishing`.
//! The target of a new read replica stays a learner.
//!
//! `End(Suspended)` also returns a move to `Pending`, but its learner stays, so that the next `Start` continues the copy.
//!
//! A repack changes no membership, so it ends from `Copying`. While it is suspended, its shard keeps the unfinished segments.

mod apply;
mod command;
mod estimate;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::admin::rebalance::{
    AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES, Approval, MoveKind, MoveReason, MoveState,
};
use pliantdb_core::{DatabaseName, GroupId};
use serde::{Deserialize, Serialize};

pub use command::{MoveEnd, RebalanceCommand};
pub use estimate::{KERNEL, MoveRates};
pub(crate) use estimate::{MOVES_PER_NODE, TRANSFERS_PER_BURST, repack_rates, transfer_cooldown};

use super::{Meta, Mode, Policy};
use crate::ids::NodeId;

/// The attribute of nodes that an operator manages. Their plans need a permit by default.
pub const MANAGED: &str = "pliantdb.dev/managed";

/// The replicated state of rebalancing. Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalancing {
    /// `None` until the user chooses; see [`Meta::approval`].
    approval: Option<Approval>,
    /// The limits on data movement.
    pub limits: MoveLimits,
    /// The policies that differ from the default.
    pub policies: BTreeMap<DatabaseName, Policy>,
    /// Attributes assigned to nodes from outside.
    pub topology: BTreeMap<NodeId, BTreeMap<String, String>>,
    last_plan: u64,
    /// The current plan.
    pub plan: Option<Plan>,
    /// The last few plans that ended, oldest first.
    pub history: Vec<(Plan, PlanEnd)>,
    /// The running moves, at most one per group.
    pub moves: BTreeMap<GroupId, RunningMove>,
    /// The copies of the current plan that wait for its next permit. The checkpoint stores them separately.
    #[serde(skip)]
    pub suspended: BTreeMap<GroupId, RunningMove>,
}

impl Rebalancing {
    /// The running moves that send a snapshot.
    pub fn copies(&self) -> impl Iterator<Item = &Move> + Clone {
        let copying = self.moves.values().filter(|running| running.is_copying());
        copying
            .map(|running| &running.change)
            .filter(|change| !change.is_repack())
    }

    /// An upgraded cluster keeps its limits, because its owner may have chosen them.
    pub(super) fn of_new_cluster(apply_version: u16) -> Self {
        let mut new = Self::default();
        if apply_version >= super::replay_rules::PACING_VERSION {
            (new.limits.bandwidth, new.limits.max_concurrent_moves) = (AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES);
        }
        new
    }
}

/// The limits on data movement. Repair obeys them too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveLimits {
    /// Bytes per second, shared by all moves.
    pub bandwidth: u64,
    /// The maximum number of running moves.
    pub max_concurrent_moves: u32,
    /// How long a node may be unreachable before its replicas are rebuilt elsewhere.
    pub repair_delay: Duration,
}

impl Default for MoveLimits {
    fn default() -> Self {
        Self {
            bandwidth: 32 << 20,
            max_concurrent_moves: 2,
            repair_delay: Duration::from_secs(600),
        }
    }
}

/// The period in which a plan may run, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// No data moves before this time.
    pub not_before_ms: Option<u64>,
    /// No move starts from this time on.
    pub start_cutoff_ms: Option<u64>,
    /// Unfinished transfers stop at this time.
    pub closes_ms: Option<u64>,
}

impl Permit {
    /// Whether data may move.
    #[must_use]
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.not_before_ms.is_none_or(|opens| opens <= now_ms)
            && self.closes_ms.is_none_or(|closes| now_ms < closes)
    }

    /// Whether a move may start.
    #[must_use]
    pub fn allows_start(&self, now_ms: u64) -> bool {
        self.is_open(now_ms) && self.start_cutoff_ms.is_none_or(|cutoff| now_ms < cutoff)
    }
}

/// What a move changes. It extends [`MoveKind`], which is public and exhaustive. The order of variants is the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepKind {
    MoveReplica,
    AddReplica,
    RemoveReplica,
    TransferLeader,
    Split,
    Merge,
    /// Rewrites a shard's segments on each of its replicas. From apply version 11.
    Repack,
    /// This and the next exist from apply version 13.
    AddReadReplica,
    RemoveReadReplica,
}

impl StepKind {
    /// `None` for a repack.
    #[must_use]
    pub fn move_kind(self) -> Option<MoveKind> {
        match self {
            Self::MoveReplica => Some(MoveKind::MoveReplica),
            Self::AddReplica => Some(MoveKind::AddReplica),
            Self::RemoveReplica => Some(MoveKind::RemoveReplica),
            Self::TransferLeader => Some(MoveKind::TransferLeader),
            Self::Split => Some(MoveKind::Split),
            Self::Merge => Some(MoveKind::Merge),
            Self::AddReadReplica => Some(MoveKind::AddReadReplica),
            Self::RemoveReadReplica => Some(MoveKind::RemoveReadReplica),
            Self::Repack => None,
        }
    }
}

/// One change to a group's replicas, leader, slots or segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub group: GroupId,
    /// What changes.
    pub kind: StepKind,
    /// The node that gives up its replica or the leadership.
    pub from: Option<NodeId>,
    /// The node that receives it.
    pub to: Option<NodeId>,
    /// Why the move is needed.
    pub reason: MoveReason,
    /// The bytes to copy, as last measured.
    pub bytes: u64,
}

impl Move {
    #[must_use]
    pub fn is_repack(&self) -> bool {
        self.kind == StepKind::Repack
    }

    /// Whether it copies the shard, to another node or within each replica.
    #[must_use]
    pub fn copies_data(&self) -> bool {
        self.is_repack() || self.copy_target().is_some()
    }

    /// The node that receives a new replica.
    #[must_use]
    pub fn copy_target(&self) -> Option<NodeId> {
        self.to.filter(|_| self.kind != StepKind::TransferLeader)
    }

    /// Whether it may run only under a permit.
    #[must_use]
    pub fn needs_permit(&self) -> bool {
        match self.reason {
            MoveReason::Repair | MoveReason::Drain | MoveReason::ReplicationFactor => false,
            MoveReason::Placement
            | MoveReason::ByteBalance
            | MoveReason::LeaderBalance
            | MoveReason::ShardSize
            | MoveReason::ShardLoad
            | MoveReason::ShardCount
            | MoveReason::SmallShards
            | MoveReason::ReadReplicas
            | MoveReason::FutureSplit => true,
        }
    }
}

/// A move that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningMove {
    /// The log index of the command that started it.
    pub id: u64,
    pub change: Move,
    /// Its index in the current plan.
    pub step: Option<usize>,
    /// The meta leader's wall clock when it started.
    pub started_ms: u64,
    /// The voters and leader to restore on rollback; `None` while it is copying.
    previous: Option<(BTreeSet<NodeId>, NodeId)>,
}

impl RunningMove {
    /// Whether the target is still only a learner. A repack is copying until it ends.
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.previous.is_none()
    }
}

/// Ordered moves that balance the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Increases with each plan.
    pub id: u64,
    /// When it was made.
    pub created_ms: u64,
    /// When its first move started.
    pub started_ms: Option<u64>,
    /// Its explicit permit.
    pub permit: Option<Permit>,
    /// Whether it waits for a new permit, even with automatic approval.
    pub is_cancelled: bool,
    /// Its moves.
    pub steps: Vec<Step>,
    /// The bytes on each node before and after.
    pub nodes: BTreeMap<NodeId, PlannedNode>,
    /// The number of groups when it was made.
    pub groups: usize,
}

impl Plan {
    /// Whether it only prepares later splits, so that the cluster is balanced without it.
    #[must_use]
    pub fn is_preparation(&self) -> bool {
        self.steps
            .iter()
            .all(|step| step.change.reason == MoveReason::FutureSplit)
    }
}

/// A move in a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub change: Move,
    /// Its database, which may be deleted later.
    pub database: DatabaseName,
    /// It stays `Pending` while the move runs.
    pub state: MoveState,
    /// How often the move failed, or lost its suspended copy.
    pub failures: u8,
}

/// The bytes on one node before and after a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedNode {
    /// Its name; the node may be removed later.
    pub name: String,
    /// Before the first move.
    pub bytes_before: u64,
    /// After the last move.
    pub bytes_after: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanEnd {
    /// Every move is done or no longer applies.
    Completed,
    /// The cluster changed.
    Superseded,
    /// A move failed repeatedly.
    Failed,
}

impl Meta {
    /// The state of rebalancing.
    #[must_use]
    pub fn rebalancing(&self) -> &Rebalancing {
        &self.rebalancing
    }

    pub(crate) fn restore_rebalancing(&mut self, rebalancing: Rebalancing) {
        self.rebalancing = rebalancing;
    }

    /// The node that has only a learner of a group so far, for a running or suspended move.
    #[must_use]
    pub fn copy_target(&self, group: GroupId) -> Option<NodeId> {
        let running = self
            .rebalancing
            .moves
            .get(&group)
            .or(self.rebalancing.suspended.get(&group))?;
        running.change.to.filter(|_| running.is_copying())
    }

    /// Whether a node's replica of a group is a copy that waits for the next permit.
    #[must_use]
    pub fn is_suspended_on(&self, group: GroupId, node: NodeId) -> bool {
        self.rebalancing
            .suspended
            .get(&group)
            .is_some_and(|suspended| suspended.change.to == Some(node))
    }

    pub(crate) fn restore_suspended(&mut self, suspended: BTreeMap<GroupId, RunningMove>) {
        self.rebalancing.suspended = suspended;
    }

    /// Whether the voters of existing databases change only by moves.
    #[must_use]
    pub fn is_planner_active(&self) -> bool {
        self.has_rebalancing() && self.mode == Mode::Quorum && self.switch.is_none()
    }

    /// Whether an operator runs the nodes.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.nodes
            .values()
            .any(|node| node.attributes.contains_key(MANAGED))
    }

    /// Whether plans need a permit. A managed cluster must not balance before its operator has said when.
    #[must_use]
    pub fn approval(&self) -> Approval {
        let default = || {
            if self.is_managed() {
                Approval::Manual
            } else {
                Approval::Automatic
            }
        };
        self.rebalancing.approval.unwrap_or_else(default)
    }

    /// The permit under which the current plan runs.
    #[must_use]
    pub fn permit(&self) -> Option<Permit> {
        let plan = self.rebalancing.plan.as_ref().filter(|plan| !plan.is_cancelled)?;
        plan.permit
            .or_else(|| (self.approval() == Approval::Automatic).then(Permit::default))
    }
}
