//! Leadership transfers that even out the leaders' load.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::layout::Layout;
use crate::threshold::{LEADERS_CONTINUE, LEADERS_START, Threshold};
use crate::{Action, LEADER_SPACE, Move, Reason};

/// The weight of leading an idle shard, in microseconds per second, so that such leaders are balanced by count.
const IDLE_WEIGHT: u128 = 5_000;

/// `leaders` are the leaders after the plan's replica moves. Transfers are cheap next to those, so a plan that has
/// any also evens out the leaders.
pub(crate) fn transfers(layout: &Layout, leaders: &[usize], has_replica_moves: bool) -> Vec<Move> {
    let cluster = layout.cluster;
    let nodes = cluster.serving_nodes();
    let weights = cluster.shards.iter().map(|shard| {
        let [reads, writes] = shard
            .peaks
            .map(|demand| shard.costs(demand, nodes))
            .map(|costs| costs.leader - costs.replica);
        IDLE_WEIGHT + u128::from(reads.max(writes) as u64)
    });
    let mut state = Leadership {
        layout,
        weights: weights.collect(),
        leaders: leaders.to_vec(),
        loads: vec![0; cluster.nodes.len()],
    };
    for (shard, &leader) in leaders.iter().enumerate() {
        state.loads[leader] += state.weights[shard];
    }
    let mut shards: Vec<_> = (0..leaders.len())
        .filter(|&shard| !cluster.shards[shard].is_pinned && layout.is_active(leaders[shard]))
        .collect();
    if !has_replica_moves && state.chain(&shards, LEADERS_START).is_none() {
        return Vec::new();
    }
    shards.sort_by_key(|&shard| Reverse(state.weights[shard]));

    // The first sweep takes no node below the mean, which saves transfers.
    let active = || (0..cluster.nodes.len()).filter(|&node| layout.is_active(node));
    let mean = active().map(|node| state.loads[node]).sum::<u128>() / active().count().max(1) as u128;
    state.sweep(&shards, mean);
    while state.sweep(&shards, 0) {}
    while let Some(chain) = state.chain(&shards, LEADERS_CONTINUE) {
        for (shard, to) in chain {
            state.transfer(shard, to);
        }
    }

    (shards.into_iter())
        .filter(|&shard| state.leaders[shard] != leaders[shard])
        .map(|shard| Move {
            shard,
            action: Action::TransferLeader {
                from: leaders[shard],
                to: state.leaders[shard],
            },
            reason: Reason::LeaderBalance,
        })
        .collect()
}

struct Leadership<'a> {
    layout: &'a Layout<'a>,
    /// This and the next are by shard.
    weights: Vec<u128>,
    leaders: Vec<usize>,
    /// By node.
    loads: Vec<u128>,
}

impl Leadership<'_> {
    /// The active, eligible voters with free space.
    fn candidates(&self, shard: usize) -> impl Iterator<Item = usize> {
        let layout = self.layout;
        layout.voters(shard).iter().copied().filter(move |&voter| {
            let free_bytes = layout.cluster.nodes[voter].free_bytes;
            layout.is_active(voter)
                && layout.is_eligible(shard, voter)
                && free_bytes.is_none_or(|free| free >= LEADER_SPACE)
        })
    }

    /// Whether it is worthwhile to relieve `from` by giving a shard to `to`.
    fn is_worthwhile(&self, from: usize, shard: usize, to: usize, threshold: Threshold) -> bool {
        self.loads[to] as f64 + self.weights[shard] as f64 * threshold.margin
            <= threshold.limit(self.loads[from] as f64)
    }

    fn transfer(&mut self, shard: usize, to: usize) {
        self.loads[self.leaders[shard]] -= self.weights[shard];
        self.loads[to] += self.weights[shard];
        self.leaders[shard] = to;
    }

    /// Makes each worthwhile transfer that leaves the source at least `floor`. Returns whether a leader changed.
    fn sweep(&mut self, shards: &[usize], floor: u128) -> bool {
        let mut has_changed = false;
        for &shard in shards {
            let from = self.leaders[shard];
            let to = self
                .candidates(shard)
                .min_by_key(|&voter| (self.loads[voter], voter));
            if let Some(to) = to
                && self.loads[from] >= floor + self.weights[shard]
                && self.is_worthwhile(from, shard, to, LEADERS_CONTINUE)
            {
                self.transfer(shard, to);
                has_changed = true;
            }
        }
        has_changed
    }

    /// A series of transfers that relieves a node. Each node in between passes on one shard for the one that it gets.
    fn chain(&self, shards: &[usize], threshold: Threshold) -> Option<Vec<(usize, usize)>> {
        let mut led = vec![Vec::new(); self.loads.len()];
        for &shard in shards {
            led[self.leaders[shard]].push(shard);
        }
        // A node is reached only once, so try the shards that are easiest to take first.
        for shards in &mut led {
            shards.sort_by_key(|&shard| self.weights[shard]);
        }
        let lightest = shards.iter().copied().min_by_key(|&shard| self.weights[shard])?;
        let active = (0..led.len()).filter(|&node| self.layout.is_active(node));
        let emptiest = active.clone().min_by_key(|&node| self.loads[node])?;
        active
            .filter(|&from| self.is_worthwhile(from, lightest, emptiest, threshold))
            .find_map(|from| self.chain_from(from, &led, threshold))
    }

    fn chain_from(
        &self,
        from: usize,
        led: &[Vec<usize>],
        threshold: Threshold,
    ) -> Option<Vec<(usize, usize)>> {
        let limit = threshold.limit(self.loads[from] as f64);
        let mut received: Vec<Option<usize>> = vec![None; led.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            let full = self.loads[node] + received[node].map_or(0, |shard| self.weights[shard]);
            for &shard in led[node]
                .iter()
                .filter(|&&shard| node == from || (full - self.weights[shard]) as f64 <= limit)
            {
                for to in self.candidates(shard).filter(|&to| to != from) {
                    if received[to].is_some() {
                        continue;
                    }
                    received[to] = Some(shard);
                    if self.is_worthwhile(from, shard, to, threshold) {
                        let previous = |&(shard, _): &(usize, usize)| {
                            Some((received[self.leaders[shard]]?, self.leaders[shard]))
                        };
                        return Some(std::iter::successors(Some((shard, to)), previous).collect());
                    }
                    queue.push_back(to);
                }
            }
        }
        None
    }
}
