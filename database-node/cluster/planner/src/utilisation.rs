//! The nodes' utilisation while voters move. Leaders are balanced afterwards, so each voter carries an equal part of the leader's cost.

use crate::Cluster;
use crate::capacity::BUSY;

/// A shard is *hot* if one voter takes this much of a node. Byte balance spreads the others well enough.
const HOT: f64 = 0.02;
/// Up to this utilisation, byte balance may give a node hot shards, and load balance takes none away. The distance to [`BUSY`]
/// absorbs noise.
pub(crate) const NEARLY_BUSY: f64 = 0.9 * BUSY;

/// Costs are by peak.
pub(crate) struct Utilisation {
    /// What a voter of each shard adds to its node.
    voter_costs: Vec<[f64; 2]>,
    node_costs: Vec<[f64; 2]>,
    capacities: Vec<f64>,
    mean_capacity: f64,
}

impl Utilisation {
    pub fn new(cluster: &Cluster) -> Self {
        let (nodes, mut common) = (cluster.serving_nodes(), [0.0; 2]);
        let voter_costs = cluster.shards.iter().map(|shard| {
            let replicas = (shard.voters.len() + shard.wanted_read_replicas).min(nodes);
            [0, 1].map(|peak| {
                let costs = shard.peaks[peak].costs(shard.share, replicas, nodes);
                let without_voter = if replicas >= nodes {
                    costs.replica
                } else {
                    costs.other
                };
                common[peak] += without_voter;
                let leading = (costs.leader - costs.replica) / shard.voters.len().max(1) as f64;
                (costs.replica - without_voter + leading).max(0.0)
            })
        });
        let voter_costs = voter_costs.collect();
        let capacities: Vec<_> = cluster.nodes.iter().map(|node| node.capacity()).collect();
        let mut utilisation = Self {
            voter_costs,
            node_costs: vec![common; cluster.nodes.len()],
            mean_capacity: capacities.iter().sum::<f64>() / capacities.len().max(1) as f64,
            capacities,
        };
        for (index, shard) in cluster.shards.iter().enumerate() {
            for &voter in &shard.voters {
                utilisation.add(voter, index, 1.0);
            }
        }
        utilisation
    }

    /// Adds `count` voters of a shard to a node.
    pub fn add(&mut self, node: usize, shard: usize, count: f64) {
        self.node_costs[node] = self.costs_with(node, shard, count);
    }

    fn costs_with(&self, node: usize, shard: usize, count: f64) -> [f64; 2] {
        [0, 1].map(|peak| self.node_costs[node][peak] + self.voter_costs[shard][peak] * count)
    }

    pub fn of(&self, node: usize) -> f64 {
        higher(self.node_costs[node]) / self.capacities[node]
    }

    /// What a node would have with `count` more voters of a shard.
    pub fn with(&self, node: usize, shard: usize, count: f64) -> f64 {
        higher(self.costs_with(node, shard, count)) / self.capacities[node]
    }

    /// What one voter takes of an average node.
    pub fn weight(&self, shard: usize) -> f64 {
        higher(self.voter_costs[shard]) / self.mean_capacity
    }

    pub fn is_hot(&self, shard: usize) -> bool {
        self.weight(shard) >= HOT
    }

    /// Whether a move for even bytes leaves the load as even as it was.
    pub fn permits(&self, shard: usize, from: usize, to: usize) -> bool {
        !self.is_hot(shard) || self.with(to, shard, 1.0) <= self.of(from).max(NEARLY_BUSY)
    }
}

fn higher([reads, writes]: [f64; 2]) -> f64 {
    reads.max(writes)
}
