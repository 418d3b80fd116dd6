//! Symmetry reduction: merges states that differ only by swapping the two shards, or nodes 1 and 2.

use crate::state::{NODES, Nodes, State, Target};

impl State {
    /// The smallest state equivalent to this one.
    pub fn canonical(self, shards_are_symmetric: bool) -> Self {
        let renamed = self.renamed();
        let (one, other) = (
            self.ordered(shards_are_symmetric),
            renamed.ordered(shards_are_symmetric),
        );
        one.min(other)
    }

    fn ordered(mut self, shards_are_symmetric: bool) -> Self {
        let key = |state: &Self, shard: usize| (state.meta.incarnations[shard], state.shards[shard]);
        if shards_are_symmetric && key(&self, 0) > key(&self, 1) {
            self.shards.swap(0, 1);
            self.meta.incarnations.swap(0, 1);
            self.meta.failovers.swap(0, 1);
            self.meta.confirmed.swap(0, 1);
        }
        self
    }

    /// Swaps nodes 1 and 2.
    fn renamed(mut self) -> Self {
        self.up = nodes(self.up);
        self.joined = nodes(self.joined);
        self.lease_holders = nodes(self.lease_holders);
        self.meta.home = node(self.meta.home);
        self.meta.abandoned = nodes(self.meta.abandoned);
        for target in &mut self.meta.targets {
            if let Target::One(home) = target {
                *home = node(*home);
            }
        }
        for (failovers, newest) in self.meta.failovers.iter_mut().zip(self.meta.incarnations) {
            for failover in &mut failovers[1..=usize::from(newest)] {
                failover.holder = node(failover.holder);
            }
        }
        for shard in &mut self.shards {
            shard.replicas.swap(1, 2);
            for replica in &mut shard.replicas {
                replica.promise = nodes(replica.promise);
                replica
                    .log
                    .rename(|replicas| nodes(replicas & 7) | nodes(replicas >> NODES) << NODES);
            }
        }
        self
    }
}

fn node(node: u8) -> u8 {
    match node {
        1 => 2,
        2 => 1,
        other => other,
    }
}

fn nodes(nodes: Nodes) -> Nodes {
    nodes & 1 | (nodes & 2) << 1 | (nodes & 4) >> 1
}
