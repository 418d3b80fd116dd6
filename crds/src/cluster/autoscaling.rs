//! The limits within which a cluster sizes itself, and its capacity in the status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::duration::cel_seconds;
use crate::{Duration, OperationKind, Quantity};

/// The limits and targets for the number of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Autoscaling {
    /// The most nodes. The fewest are those of nodes or nodeGroups. Nodes are added in multiples of the number of zones.
    #[schemars(range(min = 3, max = 100))]
    pub max_nodes: i32,

    /// How full the fullest disk may get, from 30 to 85. Volumes grow at this percentage too.
    #[serde(default = "default_disk_percent")]
    #[schemars(range(min = 30, max = 85))]
    pub target_disk_percent: i32,

    /// How much of its CPU limit the busiest node may use at the week's peak, from 30 to 90. A limit counts up to four
    /// cores, which is also the default.
    #[serde(default = "default_cpu_percent")]
    #[schemars(range(min = 30, max = 90))]
    pub target_cpu_percent: i32,

    /// For how long fewer nodes must have sufficed before any is removed, such as 12h or 7d. At most 30d.
    #[serde(default = "default_scale_in_after")]
    #[x_kube(
        validation = Rule::new(format!("{0} >= 60 && {0} <= 2592000", cel_seconds("self")))
            .message("scaleInAfter must be from 1m to 30d, such as 12h or 7d")
    )]
    pub scale_in_after: Duration,
}

impl Default for Autoscaling {
    fn default() -> Self {
        Self {
            max_nodes: 100,
            target_disk_percent: default_disk_percent(),
            target_cpu_percent: default_cpu_percent(),
            scale_in_after: default_scale_in_after(),
        }
    }
}

fn default_disk_percent() -> i32 {
    70
}

fn default_cpu_percent() -> i32 {
    60
}

fn default_scale_in_after() -> Duration {
    Duration("7d".into())
}

/// The cluster's size, its use, and what changes next.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct CapacitySummary {
    /// The number of nodes that the cluster should have now.
    pub nodes: i32,
    /// The size that the largest volumes should have now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_size: Option<Quantity>,
    /// The use of the fullest disk. At 100, the node rejects writes. It follows changes of two points or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_percent: Option<i32>,
    /// The CPU use of the busiest node at the week's peak, once the cluster is balanced. Only in Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_cpu_percent: Option<i32>,
    /// When the first disk is expected to be full at its present size, if that is within 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_at: Option<Time>,
    /// The next change of the size. It is also in status.pendingOperations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextChange>,
    /// Why a target is missed, or why a change has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The changes that the operator would make if storage.maxSize and autoscaling were set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recommendations: Vec<String>,
}

/// A change of the cluster's size.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct NextChange {
    /// GrowVolumes, AddNodes or RemoveNodes.
    pub action: OperationKind,
    /// Its cause and its expected effect.
    pub reason: String,
    /// When it starts. Absent if it has started, or waits for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Time>,
}
