//! What the operator reports of a cluster.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Mode, Quantity, RebalanceSummary, Work};

/// What the operator last saw of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantClusterStatus {
    /// The generation of the spec that this status speaks of. Smaller than metadata.generation: the operator
    /// has not yet seen the newest spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready, Progressing, Degraded and others, each with a reason and a message. docs/conditions.md lists them all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// How many nodes there are, ready or not.
    #[serde(default)]
    pub nodes: i32,

    /// How many nodes serve requests.
    #[serde(default)]
    pub ready_nodes: i32,

    /// The number of the database cluster, as its nodes know it. Once it is known, no node ever founds another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,

    /// Who acknowledges writes, and the change of that which is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<ModeStatus>,

    /// The node that acknowledges writes, in the mode OneLeader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,

    /// The nodes as the cluster knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub members: Vec<Member>,

    /// What came of spec.promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<PromotionStatus>,

    /// The state of rebalancing, in the mode Quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<RebalanceSummary>,

    /// Operations that wait for a maintenance window or for approval. A rebalancing plan is listed until it ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub pending_operations: Vec<PendingOperation>,

    /// The maintenance window that is open, or opens next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_window: Option<UpcomingWindow>,

    /// The maintenance window that was open last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_window: Option<PastWindow>,

    /// The image that the nodes run, or will run after their next restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,

    /// The size that every volume has reached, not counting node groups with a size of their own. spec.storage.size
    /// cannot go below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_size: Option<Quantity>,

    /// Where applications inside the Kubernetes cluster reach the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,

    /// The label selector of the nodes' pods, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
}

/// Who acknowledges writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ModeStatus {
    /// The mode of the cluster. During a change, the one before.
    pub current: Mode,
    /// The mode that the spec asks for.
    pub desired: Mode,
    /// How the change of the mode or of the leader is that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<SwitchPhase>,
    /// The number of that change, or of the last: each attempt has another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch_id: Option<i64>,
    /// How many databases have come to where they are to be, and how many there are, as 2/3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// How often the mode has changed. A decision about a change of the mode is for the next one alone, however often the
    /// leader changes before.
    #[serde(default)]
    pub changes: i64,
    /// How often, of all databases together, one went on without what only nodes had that were gone: by a forced promotion, or
    /// as spec.failover says.
    #[serde(default)]
    pub forced: i64,
}

/// How a change of the mode or of the leader is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SwitchPhase {
    /// It goes on.
    Running,
    /// It was given up, and everything goes back to where it was.
    Aborting,
}

/// A node as the cluster knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// Its name, which is that of its pod.
    pub name: String,
    /// What it does for the cluster.
    pub role: Role,
    /// How it is.
    pub state: MemberState,
    /// By how many changes it is behind the leader, in steps: 0 for fewer than 1000, then 1000, 10000 and so on. It comes
    /// down from a step at half of it.
    #[serde(default)]
    pub lag: i64,
    /// The version that it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The zone that it runs in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// What a node does for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Role {
    /// It alone acknowledges writes.
    Leader,
    /// It votes on what is acknowledged.
    Voter,
    /// It follows.
    Replica,
}

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MemberState {
    /// It takes part.
    Active,
    /// Others take over what it has, so that it can go.
    Leaving,
    /// The cluster does not hear it.
    Silent,
    /// A replica of it has stopped.
    Halted,
}

/// What came of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PromotionStatus {
    /// The request that this speaks of.
    pub request: String,
    /// How it is.
    pub phase: PromotionPhase,
    /// What is waited for, or what came of it.
    pub message: String,
}

/// How a promotion is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PromotionPhase {
    /// It cannot begin yet.
    Waiting,
    /// It goes on.
    Running,
    /// The node leads.
    Done,
    /// It was refused.
    Refused,
}

/// Work that waits for a maintenance window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PendingOperation {
    /// Its name, by which spec.maintenance.decisions knows it.
    pub name: String,
    /// What kind of work it is.
    pub kind: Work,
    /// What is to be done and why.
    pub reason: String,
    /// How long it is expected to take.
    pub expected_seconds: i64,
    /// The bytes that a rebalancing plan copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// The state of a rebalancing plan, if nextWindow does not explain it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// When it may begin. Absent if it was cancelled, if no window can hold it, or for the reason in message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_window: Option<Time>,
    /// Whether its owner has cancelled it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
}

/// A maintenance window that is open or opens next.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpcomingWindow {
    /// When it opens, or has opened.
    pub opens: Time,
    /// When it closes; nothing when that is more than eight days later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<Time>,
    /// Whether it is open.
    #[serde(default)]
    pub open: bool,
    /// The names of the windows that it is made of.
    pub windows: Vec<String>,
    /// The work that was begun in it so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub begun: Vec<String>,
}

/// A maintenance window that has closed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastWindow {
    /// When it opened.
    pub opened: Time,
    /// When it closed.
    pub closed: Time,
    /// The work that was begun in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub done: Vec<String>,
    /// The work that still waited when it closed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<String>,
}

/// The conditions that a cluster carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConditionType {
    /// True: every node serves requests.
    Ready,
    /// True: the operator is on its way to what the spec says, or waits for Kubernetes to get there.
    Progressing,
    /// True: something keeps the cluster from what the spec says and needs a person.
    Degraded,
    /// True: the cluster is in the mode that the spec asks for.
    ModeReached,
    /// True: work waits that no maintenance window can hold. Only where there are windows.
    WindowTooShort,
}

impl fmt::Display for ConditionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
