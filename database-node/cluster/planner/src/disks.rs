//! Disk sizes, and whether to balance bytes or utilisation.

use crate::{Cluster, NodeState};

/// What a node's level measures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Bytes,
    Utilisation,
}

/// Above either limit, balancing aims at even utilisation.
const SIZE_RATIO_PREFERS_UTILISATION: f64 = 1.5;
const FULLNESS_PREFERS_UTILISATION: f64 = 0.85;
/// Above either limit, even bytes no longer count as balanced.
const SIZE_RATIO_REQUIRES_UTILISATION: f64 = 1.8;
const FULLNESS_REQUIRES_UTILISATION: f64 = 0.9;
const FILLING: f64 = 0.7;

pub(crate) struct Disks {
    /// The bytes of each node's replicas in the planned layout.
    pub used: Vec<u128>,
    /// Used plus free bytes before the plan. `None` if unknown or if the node is not active.
    sizes: Vec<Option<f64>>,
    /// The largest size divided by the smallest.
    size_ratio: f64,
}

impl Disks {
    pub fn new(cluster: &Cluster) -> Self {
        let mut used = vec![0; cluster.nodes.len()];
        for shard in &cluster.shards {
            for &voter in &shard.voters {
                used[voter] += u128::from(shard.bytes);
            }
        }
        let sizes: Vec<_> = (cluster.nodes.iter().zip(cluster.bytes_by_node()))
            .map(|(node, held)| {
                let free = node.free_bytes.filter(|_| node.state == NodeState::Active)?;
                Some((u128::from(held) + u128::from(free)).max(1) as f64)
            })
            .collect();
        let known = || sizes.iter().flatten().copied();
        let size_ratio = known().fold(1.0, f64::max) / known().fold(f64::INFINITY, f64::min);
        Self {
            used,
            sizes,
            size_ratio,
        }
    }

    /// What each node's weight is divided by. A disk of unknown size counts as average.
    pub fn capacities(&self, metric: Metric) -> Vec<f64> {
        let known = self.sizes.iter().flatten().count();
        if metric == Metric::Bytes || known == 0 {
            return vec![1.0; self.sizes.len()];
        }
        let mean = self.sizes.iter().flatten().sum::<f64>() / known as f64;
        self.sizes.iter().map(|size| size.unwrap_or(mean)).collect()
    }

    pub fn preferred_metric(&self) -> Metric {
        if self.differ_in_size() || self.any_fuller_than(FULLNESS_PREFERS_UTILISATION) {
            Metric::Utilisation
        } else {
            Metric::Bytes
        }
    }

    pub fn accept_even_bytes(&self) -> bool {
        self.size_ratio <= SIZE_RATIO_REQUIRES_UTILISATION
            && !self.any_fuller_than(FULLNESS_REQUIRES_UTILISATION)
    }

    pub fn differ_in_size(&self) -> bool {
        self.size_ratio > SIZE_RATIO_PREFERS_UTILISATION
    }

    pub fn is_nearly_full(&self, node: usize) -> bool {
        self.is_fuller_than(node, FULLNESS_REQUIRES_UTILISATION)
    }

    /// Whether the disk is so full that it should receive only what evens out the disks.
    pub fn is_filling(&self, node: usize) -> bool {
        self.is_fuller_than(node, FILLING)
    }

    /// Whether it would be with `bytes` more.
    pub fn would_be_filling(&self, node: usize, bytes: u64) -> bool {
        self.sizes[node].is_some_and(|size| (self.used[node] + u128::from(bytes)) as f64 > size * FILLING)
    }

    fn any_fuller_than(&self, fraction: f64) -> bool {
        (0..self.sizes.len()).any(|node| self.is_fuller_than(node, fraction))
    }

    fn is_fuller_than(&self, node: usize, fraction: f64) -> bool {
        self.sizes[node].is_some_and(|size| self.used[node] as f64 > size * fraction)
    }
}
