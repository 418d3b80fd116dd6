//! Predicts the nodes' processor time at the week's peak, and chooses each database's shards and read replicas by it.
//!
//! - `demand`: the requests, and what they cost
//! - `target`: the choice for one database
//! - `projection`: the same cluster with more or fewer nodes
//! - `history`: past usage, and the growth that it predicts
//!
//! A node's *utilisation* is its predicted time divided by its capacity. It is computed twice, with all databases at their
//! read peak and with all at their write peak, and the higher one counts.

mod demand;
mod history;
mod projection;
mod target;

use std::iter::zip;

use serde::{Deserialize, Serialize};

pub(crate) use demand::Costs;
pub use demand::{Demand, Peaks};
pub use history::{History, Sample};
pub use projection::{Projection, Scenario};
pub use target::{Target, TargetChooser};

use crate::{Cluster, Node, NodeState, Shard};

/// The utilisation from which the planner changes a layout for its load. A plan waits for a window, so it must start early.
pub(crate) const BUSY: f64 = 0.3;
/// A shard's log and apply run on one thread each, so one shard cannot use many more cores than these.
const MAX_MILLICORES: u64 = 4_000;
/// A smaller shard without load counts as empty.
const MIN_DATA_BYTES: u64 = 1 << 20;

/// The class of requests that takes most of the busiest node's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    Reads,
    Writes,
}

/// What a plan does to the capacity. The field order is the storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// The load that the cluster can serve afterwards, in percent of that before.
    pub gain_percent: u32,
    pub limited_by: Limit,
}

/// The used share of a node's capacity.
#[must_use]
pub fn cpu_percent(used_millicores: u64, millicores: u64) -> u32 {
    (100 * used_millicores / millicores.clamp(1, MAX_MILLICORES)) as u32
}

/// What the costlier of two peaks takes on a single node.
#[must_use]
pub fn millicores(peaks: Peaks) -> u64 {
    let [first, second] = peaks.map(|demand| demand.read_weight() + demand.write_weight());
    (first.max(second) / 1_000.0).round() as u64
}

impl Node {
    /// Microseconds per second.
    pub(crate) fn capacity(self) -> f64 {
        self.millicores.clamp(1, MAX_MILLICORES) as f64 * 1_000.0
    }

    pub(crate) fn serves_clients(self) -> bool {
        self.state != NodeState::Failed
    }
}

impl Shard {
    pub(crate) fn costs(&self, demand: Demand, nodes: usize) -> Costs {
        demand.costs(self.share, self.replicas().count(), nodes)
    }
}

impl Cluster {
    pub(crate) fn serving_nodes(&self) -> usize {
        self.nodes.iter().filter(|node| node.serves_clients()).count()
    }

    /// Each node's microseconds per second, if the clients connect to the `serving` nodes.
    fn node_costs(&self, serving: &[bool], demand: impl Fn(&Shard) -> Demand) -> Vec<f64> {
        let count = serving.iter().filter(|serves| **serves).count();
        let (mut common, mut own) = (0.0, vec![0.0; serving.len()]);
        for shard in &self.shards {
            let costs = shard.costs(demand(shard), count);
            common += costs.other;
            for node in shard.replicas() {
                own[node] += costs.replica - costs.other;
            }
            own[shard.leader] += costs.leader - costs.replica;
        }
        let cost = |(own, serves): (f64, &bool)| if *serves { common + own } else { 0.0 };
        own.into_iter().zip(serving).map(cost).collect()
    }

    /// The microseconds per second that all nodes together spend on the shards' demand at their read peak.
    #[must_use]
    pub fn total_cost(&self) -> f64 {
        let costs = self.node_costs(&self.serving(), |shard| shard.peaks[0]);
        costs.into_iter().sum()
    }

    fn serving(&self) -> Vec<bool> {
        self.nodes.iter().map(|node| node.serves_clients()).collect()
    }

    /// The highest utilisation, and its cause.
    fn bottleneck(&self, serving: &[bool]) -> Option<(f64, Limit)> {
        let nodes = [0, 1].into_iter().flat_map(|peak| {
            let all = self.node_costs(serving, |shard| shard.peaks[peak]);
            let reads = self.node_costs(serving, |shard| shard.peaks[peak].only_reads());
            let nodes = all.into_iter().zip(reads).zip(&self.nodes);
            nodes.map(|((all, reads), node)| {
                let limit = if reads >= all / 2.0 {
                    Limit::Reads
                } else {
                    Limit::Writes
                };
                (all / node.capacity(), limit)
            })
        });
        nodes
            .filter(|(utilisation, _)| *utilisation > 0.0)
            .max_by(|one, other| one.0.total_cmp(&other.0))
    }
}

/// Whether each node has a replica that is not empty.
fn holders(cluster: &Cluster) -> Vec<bool> {
    let mut holders = vec![false; cluster.nodes.len()];
    let has_data = |shard: &&Shard| shard.bytes >= MIN_DATA_BYTES || shard.peaks != Peaks::default();
    for node in cluster.shards.iter().filter(has_data).flat_map(Shard::replicas) {
        holders[node] = true;
    }
    holders
}

/// Compares two layouts; `None` without any load. Nodes that get their first data count as absent before, because an owner who has
/// just added them compares with the cluster that served the peak.
#[must_use]
pub fn forecast(before: &Cluster, after: &Cluster) -> Option<Forecast> {
    let is_new = zip(holders(before), holders(after)).map(|(held, holds)| holds && !held);
    let served = zip(before.serving(), is_new).map(|(serves, is_new)| serves && !is_new);
    let (old, _) = before.bottleneck(&Vec::from_iter(served))?;
    let (new, limited_by) = after.bottleneck(&after.serving())?;
    Some(Forecast {
        gain_percent: (100.0 * old / new).round() as u32,
        limited_by,
    })
}
