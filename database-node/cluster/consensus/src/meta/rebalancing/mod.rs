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

mod apply;
mod command;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::admin::rebalance::{Approval, MoveKind, MoveReason, MoveState};
use pliantdb_core::{DatabaseName, GroupId};
use serde::{Deserialize, Serialize};

pub use command::{MoveEnd, RebalanceCommand};

use super::{Meta, Mode, Policy};
use crate::ids::NodeId;

/// The apply version that introduces rebalancing.
pub const REBALANCING_VERSION: u16 = 2;

/// The attribute of nodes that an operator manages. Their plans need a permit by default.
pub const MANAGED: &str = "pliantdb.dev/managed";

/// The slowest pace of an installation, in bytes per second, so that small databases finish quickly at any bandwidth.
const MIN_INSTALL_RATE: u64 = 8 << 20;
/// The fastest that a node is assumed to install a staged snapshot, in bytes per second.
const MAX_EXPECTED_INSTALL_RATE: u64 = 128 << 20;
/// The time that the membership changes of one move are assumed to take.
const MOVE_OVERHEAD: Duration = Duration::from_secs(1);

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

impl MoveLimits {
    /// The bytes per second at which a move's target installs its staged snapshot. The installation writes all data a
    /// second time, so without a limit it would disturb clients more than the transfer does.
    pub(crate) fn install_rate(&self) -> u64 {
        self.bandwidth.saturating_mul(2).max(MIN_INSTALL_RATE)
    }

    /// The expected running time of moves that copy these numbers of bytes.
    #[must_use]
    pub fn duration(&self, moves: impl IntoIterator<Item = u64>) -> Duration {
        let moves = moves.into_iter();
        let (count, bytes) = moves.fold((0_u32, 0.0), |(count, sum), bytes| {
            (count + 1, sum + bytes as f64)
        });
        // Copies share the bandwidth; installs and membership changes run in parallel.
        let parallel = f64::from(count.min(self.max_concurrent_moves).max(1));
        let install_rate = self.install_rate().min(MAX_EXPECTED_INSTALL_RATE) as f64;
        let finishing = bytes / install_rate + f64::from(count) * MOVE_OVERHEAD.as_secs_f64();
        let seconds = bytes / self.bandwidth as f64 + finishing / parallel;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }
}

/// The period in which a plan may run, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// No data moves before this time.
    pub not_before_ms: Option<u64>,
    /// No move starts from this time on.
    pub start_cutoff_ms: Option<u64>,
    /// Unfinished transfers are rolled back at this time.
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

/// One change to a group's replicas or leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub group: GroupId,
    /// What changes.
    pub kind: MoveKind,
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
    /// The node that receives a new replica.
    #[must_use]
    pub fn copy_target(&self) -> Option<NodeId> {
        self.to.filter(|_| self.kind != MoveKind::TransferLeader)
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
            | MoveReason::SmallShards => true,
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
    /// Whether the target is still only a learner.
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

/// A move in a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub change: Move,
    /// Its database, which may be deleted later.
    pub database: DatabaseName,
    /// It stays `Pending` while the move runs.
    pub state: MoveState,
    /// How often the move failed.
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

    /// Whether every node can apply rebalancing commands.
    #[must_use]
    pub fn supports_rebalancing(&self) -> bool {
        self.apply_version >= REBALANCING_VERSION
    }

    /// Whether the voters of existing databases change only by moves.
    #[must_use]
    pub fn is_planner_active(&self) -> bool {
        self.supports_rebalancing() && self.mode == Mode::Quorum && self.switch.is_none()
    }

    /// Whether plans need a permit. A managed cluster must not balance before its operator has said when.
    #[must_use]
    pub fn approval(&self) -> Approval {
        let is_managed = || {
            self.nodes
                .values()
                .any(|node| node.attributes.contains_key(MANAGED))
        };
        let default = || {
            if is_managed() {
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
