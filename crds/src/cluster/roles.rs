//! The server and worker topology.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::cel_seconds;
use crate::{ComputeResources, Duration};

/// Which processes serve clients and run tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Roles {
    /// The database nodes do everything.
    #[default]
    AllInOne,
    /// Stateless servers serve the clients, and stateless workers run queued endpoints and functions.
    ServerWorker,
}

/// The stateless servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Servers {
    /// The number of servers.
    #[serde(default = "number::<2>")]
    #[schemars(range(min = 1, max = 100))]
    pub replicas: i32,

    /// The CPU and memory of each server. The defaults are those of a node. A sixteenth of the memory limit caches responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ComputeResources>,
}

/// The stateless workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.replicas) || !(has(self.min) || has(self.max))").message("set either replicas for a fixed number of workers, or min and max"),
    validation = Rule::new("!has(self.min) || !has(self.max) || self.min <= self.max").message("min cannot be greater than max")
)]
pub struct Workers {
    /// A fixed number of workers. Mutually exclusive with min and max.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub replicas: Option<i32>,

    /// The smallest number of workers. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub min: Option<i32>,

    /// The largest number of workers. Defaults to min. In between, the operator runs as many as the queued and running tasks
    /// can occupy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub max: Option<i32>,

    /// The number of tasks that each worker runs at once. Each function call can use 64Mi of memory.
    #[serde(default = "number::<4>")]
    #[schemars(range(min = 1, max = 1024))]
    pub concurrency: i32,

    /// How long the load must stay lower before workers are removed, up to 1h.
    #[serde(default = "default_scale_down_delay")]
    #[x_kube(validation = Rule::new(format!("{} <= 3600", cel_seconds("self"))).message("scaleDownDelay must be at most 1h"))]
    pub scale_down_delay: Duration,

    /// The CPU and memory of each worker. The defaults are those of a node. Set a CPU limit if workers share machines with nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ComputeResources>,
}

impl Default for Servers {
    fn default() -> Self {
        Self {
            replicas: number::<2>(),
            resources: None,
        }
    }
}

impl Default for Workers {
    fn default() -> Self {
        Self {
            replicas: None,
            min: None,
            max: None,
            concurrency: number::<4>(),
            scale_down_delay: default_scale_down_delay(),
            resources: None,
        }
    }
}

fn number<const N: i32>() -> i32 {
    N
}

fn default_scale_down_delay() -> Duration {
    Duration("5m".into())
}

/// The state of the servers and workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolesStatus {
    /// ServerWorker while the cluster's Service routes to the servers.
    pub current: Roles,
    /// The desired number of servers.
    pub servers: i32,
    /// The number of ready servers.
    pub ready_servers: i32,
    /// The desired number of workers, which follows the load.
    pub workers: i32,
    /// The number of ready workers.
    pub ready_workers: i32,
}
