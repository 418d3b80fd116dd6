//! The scrubs and repairs in the status of a `PliantCluster`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// A scrub that has finished.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScrubSummary {
    /// Counts from 1.
    pub number: i64,
    /// When it finished.
    pub finished: Time,
    /// The number of replicas that were damaged, or differed from the others.
    pub faulty_replicas: i32,
    /// The number of those that it could not repair.
    pub unrepaired_replicas: i32,
    /// The number of replicas that were unavailable.
    pub unchecked_replicas: i32,
    /// What it checked, found and repaired.
    pub message: String,
}

/// A node has rebuilt its damaged replicas from other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepairSummary {
    /// Counts from 1.
    pub number: i64,
    /// The node that had the damage.
    pub node: String,
    /// What it found and rebuilt, and when.
    pub message: String,
}
