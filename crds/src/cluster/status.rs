//! The status of a `PliantCluster`.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    CapacitySummary, Mode, OperationKind, Quantity, RebalanceSummary, RepairSummary, RestoreStatus,
    RolesStatus, ScrubSummary,
};

/// The observed state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantClusterStatus {
    /// The generation of the spec that this status describes. If it is less than metadata.generation, the operator has
    /// not reconciled the latest spec yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready, Progressing, Degraded and others, each with a reason and a message. docs/reference/conditions.md lists them all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// The number of nodes, ready or not.
    #[serde(default)]
    pub nodes: i32,

    /// The number of ready nodes.
    #[serde(default)]
    pub ready_nodes: i32,

    /// The cluster ID. Once it is set, no node bootstraps a new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,

    /// The apply version that the nodes last reported. Below 11, they upgrade only by restarting together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_version: Option<i32>,

    /// The replication mode, and any mode switch or leader change in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<ModeStatus>,

    /// The leader, in OneLeader mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,

    /// The cluster's members, as reported by the database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub members: Vec<Member>,

    /// The servers and workers, while there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<RolesStatus>,

    /// The progress or result of spec.promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<PromotionStatus>,

    /// The progress or result of spec.bootstrap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,

    /// The state of rebalancing, in Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceSummary>,

    /// The cluster's size, its use, and what changes next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<CapacitySummary>,

    /// The last scrub, which verifies the checksums of all replicas and compares their contents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_scrub: Option<ScrubSummary>,

    /// The last 16 repairs of damaged data, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["number"]))]
    pub repairs: Vec<RepairSummary>,

    /// Operations that wait for a maintenance window or for approval. A rebalancing plan is listed until it ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub pending_operations: Vec<PendingOperation>,

    /// The current or next maintenance window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_window: Option<UpcomingWindow>,

    /// The most recently closed maintenance window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_window: Option<PastWindow>,

    /// The image that the nodes run, or will run after their next restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,

    /// The size that every volume has reached, excluding node groups that set their own size. spec.storage.size cannot
    /// be less than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_size: Option<Quantity>,

    /// The client URL inside the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,

    /// The label selector of the nodes' pods, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
}

/// The replication mode and the progress of a switch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ModeStatus {
    /// The current mode. During a switch, this is the old mode.
    pub current: Mode,
    /// The mode in the spec, or its default.
    pub desired: Mode,
    /// True while the cluster is in OneLeader mode only because it has never had a quorum. Its switch to Quorum mode needs
    /// no maintenance window.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provisional: bool,
    /// The phase of the mode switch or leader change in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<SwitchPhase>,
    /// The ID of the current or most recent switch. Each attempt gets a new ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch_id: Option<i64>,
    /// The number of replication groups that have completed the switch, out of the total, such as 2/3. There is one
    /// group per shard, plus the meta group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The number of mode changes so far. It ties a maintenance decision to the next mode switch only. Leader changes
    /// do not count.
    #[serde(default)]
    pub changes: i64,
    /// The number of forced failovers across all databases, by forced promotion or by spec.failover. Each may have lost
    /// unreplicated writes.
    #[serde(default)]
    pub forced: i64,
}

/// The phase of a mode switch or leader change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SwitchPhase {
    /// The switch is in progress.
    Running,
    /// The switch was aborted and is rolling back.
    Aborting,
}

/// A cluster member, as reported by the database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// The node name, which is also the name of its pod.
    pub name: String,
    /// The node's role in replication.
    pub role: Role,
    /// The node's state.
    pub state: MemberState,
    /// The number of changes by which the node trails the leader, rounded down to 0, 1000, 10000 and so on. To avoid
    /// flapping, the value drops only once the lag is below half of it.
    #[serde(default)]
    pub lag: i64,
    /// The PliantDB version of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The zone of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// A node's role in replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Role {
    /// The only node that acknowledges writes.
    Leader,
    /// A member of the quorum that acknowledges writes.
    Voter,
    /// A follower that replicates without voting on writes.
    Replica,
}

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MemberState {
    /// The node is working normally.
    Active,
    /// The node is being drained before its removal.
    Leaving,
    /// The node is unreachable.
    Silent,
    /// A replica on the node has stopped after an error.
    Halted,
}

/// The progress or result of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PromotionStatus {
    /// The value of spec.promotion.request that this status describes.
    pub request: String,
    /// The phase of the promotion.
    pub phase: PromotionPhase,
    /// What the promotion is waiting for, or its result.
    pub message: String,
}

/// The phase of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PromotionPhase {
    /// The promotion cannot start yet.
    Waiting,
    /// The promotion is in progress.
    Running,
    /// The promotion has completed.
    Done,
    /// The request was rejected.
    Refused,
}

/// An operation that is waiting for a maintenance window or for approval.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PendingOperation {
    /// The name to use in spec.maintenance.decisions.
    pub name: String,
    /// The kind of operation.
    pub kind: OperationKind,
    /// What the operation changes, and why.
    pub reason: String,
    /// The expected duration in seconds.
    pub expected_seconds: i64,
    /// The bytes that a rebalancing plan copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// The state of a rebalancing plan or a change of size, if nextWindow does not explain it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When the operation may start. Absent if it is cancelled, if no window is long enough, or for the reason in
    /// message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_window: Option<Time>,
    /// Whether the operation is cancelled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

/// The current or next maintenance window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpcomingWindow {
    /// When the window opens or opened.
    pub opens: Time,
    /// When the window closes. Absent if it stays open for more than eight days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<Time>,
    /// Whether the window is open.
    #[serde(default)]
    pub open: bool,
    /// The names of the configured windows that were merged into this one.
    pub windows: Vec<String>,
    /// The operations started in this window so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub begun: Vec<String>,
}

/// A maintenance window that has closed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastWindow {
    /// When the window opened.
    pub opened: Time,
    /// When the window closed.
    pub closed: Time,
    /// The operations started in this window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// The operations that were still pending when the window closed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
}

/// The condition types of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConditionType {
    /// Every node serves requests.
    Ready,
    /// The operator is applying the spec, or is waiting for Kubernetes to do so.
    Progressing,
    /// A problem that needs human intervention keeps the cluster from matching the spec.
    Degraded,
    /// The cluster is in the mode of the spec.
    ModeReached,
    /// A pending operation fits into no maintenance window. Present only if windows are defined.
    WindowTooShort,
    /// A shard cannot be split further, cannot be repacked, or fits no node. Present only while it is true.
    ShardsBlocked,
    /// A disk is expected to fill before anything may relieve it. Present only while it is true.
    DiskFillsBeforeWindow,
}

impl fmt::Display for ConditionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
