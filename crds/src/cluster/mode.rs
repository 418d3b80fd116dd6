//! Replication modes, failover and promotion.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;
use crate::duration::cel_seconds;

/// The replication mode. Defaults to Quorum with 3 or more nodes, else OneLeader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Mode {
    /// The leader acknowledges a write once it is on its own disk. The other nodes replicate asynchronously.
    OneLeader,
    /// A write is acknowledged once a majority of the voters has it on disk. Tolerates the loss of any one node.
    Quorum,
}

/// How a failed leader is replaced in OneLeader mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// Manual: an administrator promotes a node with `kubectl pliant promote`. Automatic: the other nodes choose a new
    /// leader after the delay, and acknowledged writes that the old leader had not yet replicated are lost.
    #[serde(default)]
    pub policy: FailoverPolicy,

    /// How long the leader must be unreachable before an automatic failover, from 3s to 24h.
    #[serde(default = "default_delay")]
    #[x_kube(
        validation = Rule::new(format!("{0} >= 3 && {0} <= 86400", cel_seconds("self"))).message("delay must be from 3s to 24h")
    )]
    pub delay: Duration,
}

impl Default for Failover {
    fn default() -> Self {
        Self {
            policy: FailoverPolicy::default(),
            delay: default_delay(),
        }
    }
}

/// How a failover is triggered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FailoverPolicy {
    /// By an administrator.
    #[default]
    Manual,
    /// By the other nodes. Requires at least two nodes besides the leader.
    Automatic,
}

fn default_delay() -> Duration {
    Duration("30s".into())
}

/// A one-time request to change the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Promotion {
    /// A unique identifier of this request, such as a timestamp. Each request runs once and reports its result in
    /// status.promotion. Change the identifier to make a new request.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[A-Za-z0-9]([A-Za-z0-9._:-]*[A-Za-z0-9])?$")
    )]
    pub request: String,

    /// The node to promote, such as quickstart-1. Leave it unset in Quorum mode, which has no single leader. There, a
    /// request with `force` recovers the databases that have permanently lost a majority of their voters from the
    /// surviving replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub node: Option<String>,

    /// Forces the promotion without waiting for the old leader, whose unreplicated writes are lost. If unset, the node
    /// catches up first and no data is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<ForceMode>,
}

/// The precondition of a forced promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ForceMode {
    /// The old leader's process has stopped. The operator proceeds only after Kubernetes confirms this.
    OldLeaderIsGone,
    /// The old leader may still be acknowledging writes. Those writes are lost too.
    AcceptSplitBrain,
}
