//! Disk use and load in the admin API: `GET /admin/v1/cluster/capacity` responds with a [`CapacityStatus`].
//!
//! Its parameter `remove` is a comma-separated list of nodes, in the order in which they would leave the cluster.
//! Nodes forward these types, so the order of their fields is part of the protocol between them.

use serde::{Deserialize, Serialize};

use crate::DatabaseName;

/// The apply version from which a cluster reports its capacity.
pub const CAPACITY_APPLY_VERSION: u16 = 14;

/// For this long, all growth may go to one disk, as that of a new database does until a plan splits it.
const CONCENTRATED_SECONDS: u64 = 6 * 3_600;

/// What the cluster uses, what it has used, and what it will use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CapacityStatus {
    /// All members.
    pub nodes: Vec<NodeCapacity>,
    /// Empty in one-leader mode.
    pub databases: Vec<DatabaseCapacity>,
    /// Up to 35 days, oldest first. The last sample is the present.
    pub history: Vec<Sample>,
    /// The expected growth, by increasing time.
    pub forecast: Vec<Growth>,
    /// The time until the first disk is full, if that is within the forecast.
    pub full_in_seconds: Option<u64>,
    /// By increasing number of nodes. Empty in one-leader mode, and until all databases are measured.
    pub projections: Vec<Projection>,
    /// What limits the CPU capacity of the largest projection.
    pub cpu_limit: Option<String>,
    /// What keeps the data from spreading over the nodes of the largest projection.
    pub disk_limit: Option<String>,
    /// How many nodes have ever joined.
    pub joins: u32,
}

/// One node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeCapacity {
    /// The node's name.
    pub name: String,
    /// `None` without a recent report.
    pub disk: Option<Disk>,
    /// The share of its CPU capacity that it uses now. `None` without a recent report.
    pub cpu_percent: Option<u32>,
    /// The largest shard that the node votes in and that may still be split. `None` in one-leader mode.
    pub largest_shard: Option<LargestShard>,
}

/// A shard, and the space for the repack that precedes its split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LargestShard {
    /// Its database.
    pub database: DatabaseName,
    /// The disk space of one replica.
    pub disk_bytes: u64,
    /// The free space that the repack needs, less what a running repack has taken.
    pub repack_bytes: u64,
}

/// The file system of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    /// Its total size.
    pub size_bytes: u64,
    /// The used space at which the node rejects writes: the size less the node's reserve.
    pub usable_bytes: u64,
    /// The used space.
    pub used_bytes: u64,
}

impl Disk {
    /// The used share of the usable space.
    #[must_use]
    pub fn percent(self) -> u32 {
        (self.used_bytes.saturating_mul(100) / self.usable_bytes.max(1)).min(100) as u32
    }
}

/// One database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseCapacity {
    /// The database's name.
    pub name: DatabaseName,
    /// The size of one copy, before compression.
    pub bytes: u64,
    /// The number of its shards.
    pub shards: usize,
    /// What its requests would cost on a single node at the week's peak, in thousandths of a core.
    pub peak_millicores: u64,
}

/// The cluster at one time, and its peaks since the previous sample.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// The time.
    pub unix_seconds: u64,
    /// The number of members.
    pub nodes: u32,
    /// The disk space that one copy of all data takes.
    pub data_bytes: u64,
    /// The use of the fullest disk.
    pub disk_percent: u32,
    /// The highest `data_bytes`.
    pub peak_data_bytes: u64,
    /// The highest CPU use of any node.
    pub peak_cpu_percent: u32,
    /// The highest cost of all requests on a single node. `None` if some were not counted.
    pub peak_load_millicores: Option<u64>,
}

/// A point of the forecast.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Growth {
    /// The time from now.
    pub seconds: u64,
    /// How much [`Sample::data_bytes`] grows until then.
    pub bytes: u64,
}

/// The cluster with some number of nodes, once plans have rebalanced it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Projection {
    /// The number of nodes.
    pub nodes: u32,
    /// The CPU use of the busiest node at the week's peak.
    pub cpu_percent: u32,
    /// The used space of the fullest disk with today's data, without read replicas.
    pub disk_bytes: u64,
}

impl CapacityStatus {
    /// The projection for a number of nodes.
    #[must_use]
    pub fn projection(&self, nodes: u32) -> Option<&Projection> {
        self.projections
            .iter()
            .find(|projection| projection.nodes == nodes)
    }

    /// By which factor the data grows within some time.
    #[must_use]
    pub fn growth_factor(&self, seconds: u64) -> f64 {
        let data = self.history.last().map_or(0, |sample| sample.data_bytes);
        1.0 + self.growth(seconds) / data.max(1) as f64
    }

    /// The bytes that a disk with `used` bytes is expected to hold after some time.
    #[must_use]
    pub fn used_after(&self, used: u64, seconds: u64) -> u64 {
        let concentrated = used as f64 + self.growth(seconds.min(CONCENTRATED_SECONDS));
        concentrated.max(used as f64 * self.growth_factor(seconds)) as u64
    }

    /// The time until a disk with `used` bytes reaches `limit`, if that is within the forecast.
    #[must_use]
    pub fn seconds_until(&self, used: u64, limit: u64) -> Option<u64> {
        let is_reached = |seconds| self.used_after(used, seconds) >= limit;
        let (mut early, mut late) = (0, self.forecast.last().map_or(0, |growth| growth.seconds));
        if !is_reached(late) {
            return None;
        }
        while early < late {
            match early.midpoint(late) {
                middle if is_reached(middle) => late = middle,
                middle => early = middle + 1,
            }
        }
        Some(late)
    }

    fn growth(&self, seconds: u64) -> f64 {
        let mut before = Growth::default();
        for point in &self.forecast {
            if seconds < point.seconds {
                let part = (seconds - before.seconds) as f64 / (point.seconds - before.seconds) as f64;
                return before.bytes as f64 + part * (point.bytes as f64 - before.bytes as f64);
            }
            before = *point;
        }
        before.bytes as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_gets_all_early_growth_and_its_share_of_later_growth() {
        let status = CapacityStatus {
            history: vec![Sample {
                data_bytes: 4_000,
                ..Sample::default()
            }],
            forecast: vec![Growth {
                seconds: 100 * 3_600,
                bytes: 1_000,
            }],
            ..CapacityStatus::default()
        };
        assert_eq!(
            [0, 2, 12, 100, 999].map(|hours| status.used_after(1_000, hours * 3_600)),
            [1_000, 1_020, 1_060, 1_250, 1_250]
        );
        let hours = [900, 1_020, 1_250, 1_251].map(|limit| Some(status.seconds_until(1_000, limit)? / 3_600));
        assert_eq!(hours, [Some(0), Some(2), Some(100), None]);
    }
}
