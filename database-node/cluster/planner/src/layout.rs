//! The cluster as it will be after the moves planned so far.

use std::collections::BTreeSet;

use crate::cost::{RuleSummary, Slot};
use crate::disks::{Disks, Metric};
use crate::ranking::Ranking;
use crate::utilisation::Utilisation;
use crate::{Cluster, NodeState, Obstacle, space_needed};

/// Added to the size of each replica, so that tiny shards are balanced by count.
pub(crate) const REPLICA_OVERHEAD: u64 = 64 << 10;

/// The order in which the planned moves must fit into their targets' free space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveOrder {
    AsPlanned,
    Any,
}

/// The replicas that the plan adds to a node.
#[derive(Clone, Copy, Default)]
struct Incoming {
    bytes: u128,
    largest_staging: u64,
}

pub(crate) struct Layout<'a> {
    pub cluster: &'a Cluster,
    pub disks: Disks,
    pub ranking: Ranking,
    pub utilisation: Utilisation,
    pub moved_for_load: BTreeSet<usize>,
    voters: Vec<Vec<usize>>,
    summaries: Vec<RuleSummary>,
    incoming: Vec<Incoming>,
    order: MoveOrder,
}

impl<'a> Layout<'a> {
    pub fn new(cluster: &'a Cluster, order: MoveOrder) -> Self {
        let disks = Disks::new(cluster);
        let summaries: Vec<_> = cluster.rules.iter().map(RuleSummary::new).collect();
        let mut weights = disks.used.clone();
        for &voter in cluster.shards.iter().flat_map(|shard| &shard.voters) {
            weights[voter] += u128::from(REPLICA_OVERHEAD);
        }
        Self {
            cluster,
            ranking: Ranking::new(
                cluster,
                &summaries,
                weights,
                disks.capacities(disks.preferred_metric()),
            ),
            disks,
            utilisation: Utilisation::new(cluster),
            moved_for_load: BTreeSet::new(),
            voters: cluster.shards.iter().map(|shard| shard.voters.clone()).collect(),
            summaries,
            incoming: vec![Incoming::default(); cluster.nodes.len()],
            order,
        }
    }

    pub fn set_metric(&mut self, metric: Metric) {
        self.ranking.set_capacities(self.disks.capacities(metric));
    }

    pub fn voters(&self, shard: usize) -> &[usize] {
        &self.voters[shard]
    }

    pub fn weight(&self, shard: usize) -> f64 {
        self.cluster.shards[shard].bytes as f64 + REPLICA_OVERHEAD as f64
    }

    pub fn is_active(&self, node: usize) -> bool {
        self.cluster.nodes[node].state == NodeState::Active
    }

    pub fn is_eligible(&self, shard: usize, node: usize) -> bool {
        self.cluster.rules[self.cluster.shards[shard].rule].nodes[node].is_eligible
    }

    /// Whether `node` had a replica of `shard` before the plan.
    pub fn is_original(&self, shard: usize, node: usize) -> bool {
        self.cluster.shards[shard].voters.contains(&node)
    }

    /// Whether `node` has the data of `shard`, so that it can become a voter without a copy.
    pub fn has_copy(&self, shard: usize, node: usize) -> bool {
        self.cluster.shards[shard].replicas().any(|holder| holder == node)
    }

    pub fn has_moved(&self, shard: usize) -> bool {
        self.voters[shard]
            .iter()
            .any(|&voter| !self.is_original(shard, voter))
    }

    pub fn slot(&self, shard: usize, holder: Option<usize>) -> Slot<'_> {
        self.slot_among(shard, &self.voters[shard], holder)
    }

    pub fn slot_among<'s>(&'s self, shard: usize, voters: &'s [usize], holder: Option<usize>) -> Slot<'s> {
        let rule = self.cluster.shards[shard].rule;
        Slot::new(&self.cluster.rules[rule], self.summaries[rule], voters, holder)
    }

    pub fn has_space(&self, shard: usize, node: usize) -> bool {
        self.has_space_within(shard, node, 100)
    }

    /// Whether the replica fits into `percent` of the free space.
    pub fn has_space_within(&self, shard: usize, node: usize, percent: u128) -> bool {
        let Some(free) = self.cluster.nodes[node].free_bytes else {
            return true;
        };
        let bytes = self.cluster.shards[shard].bytes;
        let incoming = self.incoming[node];
        // The peak is highest if the largest replica arrives last.
        let staged = match self.order {
            MoveOrder::AsPlanned => staging(bytes),
            MoveOrder::Any => staging(bytes).max(incoming.largest_staging),
        };
        let peak = incoming.bytes + u128::from(bytes) + u128::from(staged);
        peak * 100 <= u128::from(free) * percent || self.has_copy(shard, node)
    }

    /// Why the search for a target of `shard` failed.
    pub fn obstacle(&self, shard: usize) -> Obstacle {
        let slot = self.slot(shard, None);
        if (0..self.cluster.nodes.len()).any(|node| self.is_active(node) && slot.admits(node)) {
            Obstacle::NoSpace
        } else {
            Obstacle::NoEligibleNode
        }
    }

    pub fn add(&mut self, shard: usize, node: usize) {
        let bytes = self.cluster.shards[shard].bytes;
        self.voters[shard].push(node);
        self.utilisation.add(node, shard, 1.0);
        self.disks.used[node] += u128::from(bytes);
        self.ranking
            .add_weight(node, i128::from(bytes) + i128::from(REPLICA_OVERHEAD));
        if !self.has_copy(shard, node) {
            let incoming = &mut self.incoming[node];
            incoming.bytes += u128::from(bytes);
            incoming.largest_staging = incoming.largest_staging.max(staging(bytes));
        }
    }

    /// Releases space only if the plan itself had put the replica there.
    pub fn remove(&mut self, shard: usize, node: usize) {
        let bytes = self.cluster.shards[shard].bytes;
        self.voters[shard].retain(|&voter| voter != node);
        self.utilisation.add(node, shard, -1.0);
        self.disks.used[node] -= u128::from(bytes);
        self.ranking
            .add_weight(node, -i128::from(bytes) - i128::from(REPLICA_OVERHEAD));
        if !self.has_copy(shard, node) {
            self.incoming[node].bytes -= u128::from(bytes);
        }
    }

    pub fn relocate(&mut self, shard: usize, from: usize, to: usize) {
        self.remove(shard, from);
        self.add(shard, to);
    }
}

/// The space that a replica needs only while it arrives.
fn staging(bytes: u64) -> u64 {
    space_needed(bytes) - bytes
}
