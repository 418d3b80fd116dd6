//! Rebalancing: its settings and summary in a `PliantCluster`, and `PliantRebalance`, the record of one plan.
#![allow(clippy::duplicated_attributes, reason = "printer columns repeat their types")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::cel_seconds;
use crate::{Duration, Quantity};

/// How data moves between the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rebalance {
    /// Whether a plan needs manual approval. Repair and scale-in never do.
    #[serde(default)]
    pub approval: Approval,

    /// Bytes per second, shared by all moves in the cluster, including repair and scale-in. At least 1Ki. If unset, the
    /// nodes pace moves automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(
        validation = Rule::new("!quantity(self).isLessThan(quantity('1Ki'))")
            .message("bandwidth must be at least 1Ki (bytes per second); to stop rebalancing, set approval to Manual")
    )]
    pub bandwidth: Option<Quantity>,

    /// The maximum number of moves that run at once, from 1 to 63. If unset or 64, it is automatic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub max_concurrent_moves: Option<i32>,

    /// How long a node may be unreachable before its replicas are rebuilt on other nodes. At least 10s.
    #[serde(default = "default_repair_delay")]
    #[x_kube(validation = Rule::new(format!("{} >= 10", cel_seconds("self"))).message("repairDelay must be at least 10s"))]
    pub repair_delay: Duration,

    /// The size above which a shard is split in Quorum mode, before compression. At least 64Ki. Splits and merges are part
    /// of rebalancing plans.
    #[serde(default = "default_shard_size")]
    #[x_kube(validation = Rule::new("!quantity(self).isLessThan(quantity('64Ki'))").message("shardSize must be at least 64Ki"))]
    pub shard_size: Quantity,
}

impl Default for Rebalance {
    fn default() -> Self {
        Self {
            approval: Approval::default(),
            bandwidth: None,
            max_concurrent_moves: None,
            repair_delay: default_repair_delay(),
            shard_size: default_shard_size(),
        }
    }
}

fn default_shard_size() -> Quantity {
    Quantity("1Gi".into())
}

fn default_repair_delay() -> Duration {
    Duration("10m".into())
}

/// Whether a plan needs manual approval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Approval {
    /// A plan runs in the next maintenance window that allows Rebalance, or at once if there are no windows.
    #[default]
    Automatic,
    /// A plan runs only after `kubectl pliant approve`.
    Manual,
}

/// The planner's state, and the moves that are not part of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RebalanceSummary {
    /// Unavailable (the nodes do not support rebalancing yet), Waiting, Planned, Balanced or Blocked.
    pub state: String,
    /// Explains the state.
    pub message: String,
    /// The bandwidth and the number of concurrent moves that are in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<String>,
    /// The first 20 warnings, such as a node that spreading over zones leaves with far more than its share.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The name of the PliantRebalance of the current plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The number of moves that wait for neither a window nor approval: repair, scale-in and changes of the replication
    /// factor.
    #[serde(default)]
    pub required_move_count: i64,
    /// The first 20 of those moves, running ones first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_moves: Vec<Move>,
    /// The number of shards that fit no node, are too large and cannot be split, or cannot be repacked.
    #[serde(default)]
    pub blocked_count: i64,
    /// The first 20 of those shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<BlockedDatabase>,
}

/// A database with a shard that fits no node, is too large and cannot be split, or cannot be repacked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
pub struct BlockedDatabase {
    /// The database.
    pub database: String,
    /// The cause and the fix.
    pub message: String,
}

/// Identifies the plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantRebalance",
    namespaced,
    derive = "PartialEq",
    doc = "One rebalancing plan of a PliantCluster and its progress. The operator writes it; editing it has no effect. Use kubectl pliant approve, defer and cancel.",
    status = "PliantRebalanceStatus",
    shortname = "plr",
    category = "pliant",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.cluster",
        description = "The PliantCluster"
    ),
    printcolumn(
        name = "Phase",
        type_ = "string",
        json_path = ".status.phase",
        description = "The phase of the plan"
    ),
    printcolumn(
        name = "Moves",
        type_ = "integer",
        json_path = ".status.movesTotal",
        description = "The number of moves"
    ),
    printcolumn(
        name = "Progress",
        type_ = "string",
        json_path = ".status.progress",
        description = "The bytes copied and the total"
    ),
    printcolumn(
        name = "Gain",
        type_ = "string",
        json_path = ".status.capacity.expectedGain",
        description = "The expected capacity after the plan, as a multiple of that before",
        priority = 1
    ),
    printcolumn(
        name = "Window",
        type_ = "string",
        json_path = ".status.notBefore",
        description = "When the plan may run"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.reason",
        description = "Why the plan was made",
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
pub struct PliantRebalanceSpec {
    /// The PliantCluster, in the same namespace.
    pub cluster: String,
    /// The plan's id, which increases with each plan of the cluster.
    pub plan: i64,
}

impl PliantRebalanceSpec {
    /// The name of the `PliantRebalance`.
    pub fn object_name(&self) -> String {
        format!("{}-{}", self.cluster, self.operation())
    }

    /// The plan's name in `status.pendingOperations` of the cluster, without the suffix that identifies the cluster.
    pub fn operation(&self) -> String {
        format!("rebalance-{}", self.plan)
    }
}

/// The plan and its progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PliantRebalanceStatus {
    /// The phase of the plan.
    pub phase: RebalancePhase,
    /// Why the plan was made.
    pub reason: String,
    /// What the plan does to the capacity. Absent if the cluster has had no load in the last week.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<PlanCapacity>,
    /// For each database that the plan splits for the first time, the endpoints that will call every shard. Also the
    /// nodes that spreading over zones leaves with far more than their share.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Why the plan is in its phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When the first move started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started: Option<Time>,
    /// The start of the current or next period in which the plan may run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Time>,
    /// The end of that period. Unfinished transfers resume in the next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closes: Option<Time>,
    /// The bytes that all moves copy or repack, before compression.
    pub bytes_total: i64,
    /// The bytes copied so far. It decreases when a transfer is rolled back.
    pub bytes_moved: i64,
    /// bytesMoved and bytesTotal with units.
    pub progress: String,
    /// The current transfer rate.
    pub bytes_per_second: i64,
    /// The expected running time of the whole plan.
    pub expected_seconds: i64,
    /// The expected running time of the unfinished moves.
    pub remaining_seconds: i64,
    /// The number of maintenance windows that the unfinished moves are expected to need, including an open one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub windows_needed: Option<i64>,
    /// The number of moves.
    pub moves_total: i64,
    /// The number of finished moves.
    pub moves_done: i64,
    /// The moves, in order. A plan with more than 100 lists 100: running ones first, then failed and pending ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
    /// The bytes on each node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeBytes>,
}

/// A prediction for the busiest node, with the mix of requests at the week's peak.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlanCapacity {
    /// The load that the cluster can serve after the plan, divided by the load that its nodes with data can serve before, such as "2.6".
    pub expected_gain: String,
    /// Reads or Writes: the requests that take most of that node's time after the plan.
    pub limited_by: String,
}

/// The phase of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RebalancePhase {
    /// The plan has not started and is not scheduled.
    #[default]
    Proposed,
    /// The plan waits for its window.
    Scheduled,
    /// Moves are running.
    Running,
    /// The plan has started and waits for the next window.
    Paused,
    /// All moves are done.
    Completed,
    /// A user cancelled the plan. Approving it resumes it.
    Cancelled,
    /// The cluster changed, so the plan no longer applies.
    Superseded,
    /// A move failed repeatedly. The nodes make a new plan.
    Failed,
}

impl RebalancePhase {
    /// Whether the plan can never run again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Superseded | Self::Failed)
    }
}

/// One change to the replicas, the leader, the slots or the segments of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// The database.
    pub database: String,
    /// The shard's slots when the move starts, such as 4-7 or 3.25..3.5. Absent if it is the whole database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<String>,
    /// MoveReplica, AddReplica, RemoveReplica, AddReadReplica, RemoveReadReplica, TransferLeader, Split, Merge or Repack, which rewrites each replica on its node.
    pub kind: String,
    /// The node that gives up its replica or the leadership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The node that receives it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Repair, Drain, ReplicationFactor, Placement, ByteBalance, LeaderBalance, ShardSize, ShardLoad, ShardCount,
    /// SmallShards, ReadReplicas or FutureSplit. A Repack has the reason of the split that it prepares, FutureSplit if that split is not
    /// planned yet, and otherwise SmallShards.
    pub reason: String,
    /// Pending, Copying, Finishing, Done, Skipped or Failed.
    pub state: String,
    /// Why a pending move cannot start, and the fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The bytes to copy.
    pub bytes: i64,
    /// The bytes copied so far.
    pub bytes_moved: i64,
}

/// The bytes on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeBytes {
    /// The node.
    pub name: String,
    /// Before the first move.
    pub bytes_before: i64,
    /// After the moves so far.
    pub bytes: i64,
    /// After the last move.
    pub bytes_after: i64,
}
