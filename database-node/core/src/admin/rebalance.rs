//! Rebalancing in the admin API, under `/admin/v1/cluster/rebalance`.
//!
//! | Method | Path | Request | Response |
//! |---|---|---|---|
//! | `GET` | `…/rebalance` | | [`RebalanceStatus`] |
//! | `PATCH` | `…/rebalance/settings` | [`SettingsPatch`] | [`Settings`] |
//! | `PUT` | `…/rebalance/plans/{id}/permit` | [`Permit`] | |
//! | `DELETE` | `…/rebalance/plans/{id}/permit` | | |
//! | `POST` | `…/rebalance/plans/{id}/cancel` | | |

use std::fmt;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::boundaries::Boundary;
use super::display;
use crate::DatabaseName;

/// The [`Settings::bandwidth`] that means "automatic": only the nodes' own pacing limits transfers.
pub const AUTOMATIC_BANDWIDTH: u64 = 1 << 40;
/// The [`Settings::max_concurrent_moves`] that means "automatic".
pub const AUTOMATIC_MOVES: u32 = 64;

/// What the cluster is moving, and what it plans to move.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RebalanceStatus {
    /// Whether the planner can run.
    pub state: PlannerState,
    /// Explains `state`.
    pub message: String,
    /// The settings in effect.
    pub settings: Settings,
    /// The current balancing plan. It needs a permit unless approval is automatic.
    pub plan: Option<Plan>,
    /// The last few plans that ended, oldest first.
    pub history: Vec<Plan>,
    /// Moves that need no permit (repair, drains and replication-factor changes), running ones first.
    pub required_moves: Vec<Move>,
    /// Shards that fit no node, are too large and cannot be split, or cannot be repacked.
    pub blocked: Vec<Blocked>,
    /// The current transfer rate of all nodes together.
    pub bytes_per_second: u64,
    /// The current usage of each node.
    pub nodes: Vec<NodeUsage>,
    /// For each database that the current plan splits for the first time, the endpoints that will call every shard. Also the
    /// nodes that spreading over zones leaves with far more than their share.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Whether the planner can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlannerState {
    /// The cluster waits for the upgrade of its nodes. Settings, permits and placement rules are refused.
    Unavailable,
    /// The cluster is in one-leader mode, where every node holds every database.
    Inactive,
    /// The planner waits for a change to finish, for a node, or for database sizes.
    Waiting,
    /// There is a plan, or required moves are pending.
    Planned,
    /// Nothing needs to move. There may be a plan that only prepares later splits.
    Balanced,
    /// Nothing can move, but some shards are [`Blocked`].
    Blocked,
}

/// How data moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// Whether a plan needs a permit.
    pub approval: Approval,
    /// Bytes per second, shared by all moves in the cluster.
    pub bandwidth: u64,
    /// The maximum number of moves that run at once.
    pub max_concurrent_moves: u32,
    /// How long a node may be unreachable before its replicas are rebuilt on other nodes.
    pub repair_delay_seconds: u64,
    /// The size in bytes above which a shard is split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_size: Option<u64>,
}

/// A change of [`Settings`]. Omitted fields keep their value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SettingsPatch {
    /// See [`Settings::approval`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Approval>,
    /// At least 1024.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
    /// From 1 to 63, or [`AUTOMATIC_MOVES`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_concurrent_moves: Option<u32>,
    /// At least 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair_delay_seconds: Option<u64>,
    /// At least 65,536.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_size: Option<u64>,
}

/// Whether a plan needs a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Approval {
    /// A plan without a permit starts at once. This is the default outside Kubernetes.
    Automatic,
    /// A plan runs only under a permit. This is the default under the operator, which sends the permits.
    Manual,
}

/// The period in which a plan may run. Times are in RFC 3339; an omitted time sets no limit.
///
/// A new permit replaces the old one and also governs running moves. It resumes a cancelled plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Permit {
    /// No data moves before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<String>,
    /// No move starts from this time on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_cutoff: Option<String>,
    /// Transfers that are unfinished at this time stop, and resume under the next permit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<String>,
}

/// An ordered list of moves that balances the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// Increases with each plan.
    pub id: u64,
    /// How far the plan is.
    pub phase: Phase,
    /// Why the plan was made.
    pub reason: String,
    /// Why the plan is in its phase, if that is not obvious.
    pub message: Option<String>,
    /// When it was made (RFC 3339).
    pub created: String,
    /// When its first move started (RFC 3339).
    pub started: Option<String>,
    /// Its permit.
    pub permit: Option<Permit>,
    /// Its moves, in order.
    pub moves: Vec<Move>,
    /// The bytes that all moves copy.
    pub bytes_total: u64,
    /// The bytes copied so far. It decreases when a transfer is rolled back.
    pub bytes_moved: u64,
    /// The expected running time of the whole plan.
    pub expected_seconds: u64,
    /// The expected running time of the unfinished moves.
    pub remaining_seconds: u64,
    /// The bytes on each node before and after the plan.
    pub nodes: Vec<PlannedNode>,
    /// What the plan does to the capacity; `None` if the cluster has had no load in the last week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

/// A prediction for the busiest node, with the mix of requests at the week's peak.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Capacity {
    /// The load that the cluster can serve after the plan, divided by the load that its nodes with data can serve before.
    pub expected_gain: f64,
    /// The requests that take most of that node's time after the plan.
    pub limited_by: Limit,
}

impl Capacity {
    /// The gain with one decimal, such as `2.6`.
    #[must_use]
    pub fn rounded_gain(self) -> String {
        format!("{:.1}", self.expected_gain)
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&display::capacity(
            &self.rounded_gain(),
            &format!("{:?}", self.limited_by),
        ))
    }
}

/// A class of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    /// Gets, queries and endpoints that read.
    Reads,
    /// Transactions and endpoints that write.
    Writes,
}

/// How far a plan is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It has no usable permit and has not started.
    Proposed,
    /// Its permit has not opened yet, or no move fits into it.
    Scheduled,
    /// Moves are running.
    Running,
    /// It has started, and waits for the next permit.
    Paused,
    /// All moves are done.
    Completed,
    /// It stays the current plan, and moves nothing until it gets a new permit.
    Cancelled,
    /// The cluster changed, so the plan no longer applies.
    Superseded,
    /// At least one move failed repeatedly. The planner makes a new plan.
    Failed,
}

/// The bytes on one node before and after a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedNode {
    /// The node's name.
    pub name: String,
    /// Before the first move.
    pub bytes_before: u64,
    /// After the last move.
    pub bytes_after: u64,
}

/// One change to the replicas, the leader or the slots of a shard, or a repack.
///
/// A repack rewrites each replica on its own node. It is a [`MoveKind::MoveReplica`] without `from` and `to`, because older
/// programs reject unknown kinds. The JSON has the further field `step`: `Repack`, or else the same as `kind`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// The database.
    pub database: DatabaseName,
    /// The shard's slots when the move starts, such as `4-7` or `3.25..3.5`. `None` if it is the whole database.
    pub slots: Option<String>,
    /// For a split, the start of the new shard.
    pub split_at: Option<Boundary>,
    /// What changes.
    pub kind: MoveKind,
    /// The node that gives up its replica or the leadership.
    pub from: Option<String>,
    /// The node that receives it.
    pub to: Option<String>,
    /// Why the move is needed.
    pub reason: MoveReason,
    /// How far the move is.
    pub state: MoveState,
    /// Why a pending move cannot start, and the fix.
    pub message: Option<String>,
    /// The bytes to copy: keys and values before compression.
    pub bytes: u64,
    /// The bytes copied so far.
    pub bytes_moved: u64,
    /// The expected running time with the whole bandwidth.
    pub expected_seconds: u64,
}

impl Move {
    /// Whether it rewrites the shard's replicas in place.
    #[must_use]
    pub fn is_repack(&self) -> bool {
        self.kind == MoveKind::MoveReplica && self.from.is_none() && self.to.is_none()
    }

    /// `Repack`, or else the name of its kind.
    #[must_use]
    pub fn step(&self) -> String {
        if self.is_repack() {
            "Repack".to_owned()
        } else {
            format!("{:?}", self.kind)
        }
    }
}

impl Serialize for Move {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let optional = usize::from(self.slots.is_some()) + usize::from(self.split_at.is_some());
        let mut fields = serializer.serialize_struct("Move", 11 + optional)?;
        fields.serialize_field("database", &self.database)?;
        if self.slots.is_some() {
            fields.serialize_field("slots", &self.slots)?;
        }
        if self.split_at.is_some() {
            fields.serialize_field("splitAt", &self.split_at)?;
        }
        fields.serialize_field("step", &self.step())?;
        fields.serialize_field("kind", &self.kind)?;
        fields.serialize_field("from", &self.from)?;
        fields.serialize_field("to", &self.to)?;
        fields.serialize_field("reason", &self.reason)?;
        fields.serialize_field("state", &self.state)?;
        fields.serialize_field("message", &self.message)?;
        fields.serialize_field("bytes", &self.bytes)?;
        fields.serialize_field("bytesMoved", &self.bytes_moved)?;
        fields.serialize_field("expectedSeconds", &self.expected_seconds)?;
        fields.end()
    }
}

/// What a move changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveKind {
    /// Copies a replica to one node, then removes it from another. Without nodes, it is a repack: see [`Move`].
    MoveReplica,
    /// Adds a replica.
    AddReplica,
    /// Removes a replica.
    RemoveReplica,
    /// Transfers leadership. Copies no data.
    TransferLeader,
    /// Divides a shard into two parts on the same nodes. Copies no data.
    Split,
    /// Joins a shard to the previous one, which is on the same nodes. Copies no data.
    Merge,
    /// Copies the shard to a node that then serves its reads, but does not vote.
    AddReadReplica,
    /// Removes such a copy.
    RemoveReadReplica,
}

/// Why a move is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveReason {
    /// A replica is missing, or its node has been unreachable for the repair delay.
    Repair,
    /// The source node is draining.
    Drain,
    /// The database has more replicas than its replication factor.
    ReplicationFactor,
    /// The replicas violate the database's placement rule.
    Placement,
    /// The source node holds more than its share of the bytes.
    ByteBalance,
    /// The source node leads more than its share of the databases.
    LeaderBalance,
    /// The shard is larger than the shard size.
    ShardSize,
    /// The load at the week's peak needs more shards, or another node for this one.
    ShardLoad,
    /// The database has fewer shards than its minimum.
    ShardCount,
    /// Two adjacent shards are so small that they are merged, or a shard's segments are repacked into one.
    SmallShards,
    /// The shard should have more or fewer read replicas.
    ReadReplicas,
    /// A repack gives a large shard two segments, so that its next split need not wait for one.
    FutureSplit,
}

/// How far a move is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveState {
    /// Not started, suspended, or rolled back.
    Pending,
    /// The target is fetching a snapshot or catching up.
    Copying,
    /// The membership or the leader is changing, or a split or merge is running.
    Finishing,
    /// Finished.
    Done,
    /// No longer applicable, for example because the database was deleted.
    Skipped,
    /// Rolled back after repeated failures.
    Failed,
}

/// A shard that fits no node, is too large and cannot be split, or cannot be repacked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// The database.
    pub database: DatabaseName,
    /// The cause and the fix. It names the slots if the database has several shards.
    pub message: String,
}

/// The current usage of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeUsage {
    /// The node's name.
    pub name: String,
    /// The bytes of its voters and read replicas, before compression.
    pub bytes: u64,
    /// The disk space that it can still use, if it has reported.
    pub free_bytes: Option<u64>,
    /// The number of its voters and read replicas.
    pub replicas: usize,
    /// The number of shards that it is assigned to lead.
    pub leaders: usize,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repack_has_a_kind_that_older_programs_know() {
        let repack = json!({
            "database": "shop", "slots": "3.25..4", "step": "Repack", "kind": "MoveReplica", "from": null, "to": null,
            "reason": "ShardSize", "state": "Copying", "message": null, "bytes": 3, "bytesMoved": 2, "expectedSeconds": 1,
        });
        let mut parsed: Move = serde_json::from_value(repack.clone()).unwrap();
        assert_eq!(json!(parsed), repack);
        (parsed.from, parsed.to) = (Some("a".into()), Some("b".into()));
        assert_eq!(json!(parsed)["step"], "MoveReplica");
    }
}
