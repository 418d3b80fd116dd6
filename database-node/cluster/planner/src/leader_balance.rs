//! Leadership transfers that even out the leaders' load.

use std::cmp::Reverse;

use crate::layout::Layout;
use crate::threshold::{LEADERS_CONTINUE, LEADERS_START, Threshold};
use crate::{Action, LEADER_SPACE, Move, Reason};

/// What leading an idle shard costs, in writes per second.
const LEADER_OVERHEAD: u128 = 100;

/// `leaders` are the leaders after the plan's replica moves. Transfers are cheap next to those, so a plan that has
/// any also evens out the leaders.
pub(crate) fn transfers(layout: &Layout, leaders: &[usize], has_replica_moves: bool) -> Vec<Move> {
    let cluster = layout.cluster;
    let mut state = Leadership {
        layout,
        leaders: leaders.to_vec(),
        loads: vec![0; cluster.nodes.len()],
    };
    for (shard, &leader) in leaders.iter().enumerate() {
        state.loads[leader] += state.weight(shard);
    }
    let mut shards: Vec<_> = (0..leaders.len())
        .filter(|&shard| !cluster.shards[shard].is_pinned && layout.is_active(leaders[shard]))
        .collect();
    if !has_replica_moves
        && shards
            .iter()
            .all(|&shard| state.target(shard, LEADERS_START).is_none())
    {
        return Vec::new();
    }
    shards.sort_by_cached_key(|&shard| Reverse(cluster.shards[shard].load));

    // The first sweep takes no node below the mean, which saves transfers.
    let active = || (0..cluster.nodes.len()).filter(|&node| layout.is_active(node));
    let mean = active().map(|node| state.loads[node]).sum::<u128>() / active().count().max(1) as u128;
    state.sweep(&shards, mean);
    while state.sweep(&shards, 0) {}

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
    /// By shard.
    leaders: Vec<usize>,
    /// By node.
    loads: Vec<u128>,
}

impl Leadership<'_> {
    fn weight(&self, shard: usize) -> u128 {
        LEADER_OVERHEAD + u128::from(self.layout.cluster.shards[shard].load)
    }

    /// The least loaded active, eligible voter with free space, if a transfer to it is worthwhile.
    fn target(&self, shard: usize, threshold: Threshold) -> Option<usize> {
        let to = (self.layout.voters(shard).iter().copied())
            .filter(|&voter| self.layout.is_active(voter) && self.layout.is_eligible(shard, voter))
            .filter(|&voter| {
                self.layout.cluster.nodes[voter]
                    .free_bytes
                    .is_none_or(|free| free >= LEADER_SPACE)
            })
            .min_by_key(|&voter| (self.loads[voter], voter))?;
        let load = self.loads[to] as f64 + self.weight(shard) as f64 * threshold.margin;
        (load <= threshold.limit(self.loads[self.leaders[shard]] as f64)).then_some(to)
    }

    /// Makes each worthwhile transfer that leaves the source at least `floor`. Returns whether a leader changed.
    fn sweep(&mut self, shards: &[usize], floor: u128) -> bool {
        let mut has_changed = false;
        for &shard in shards {
            let (from, weight) = (self.leaders[shard], self.weight(shard));
            if self.loads[from] >= floor + weight
                && let Some(to) = self.target(shard, LEADERS_CONTINUE)
            {
                self.loads[from] -= weight;
                self.loads[to] += weight;
                self.leaders[shard] = to;
                has_changed = true;
            }
        }
        has_changed
    }
}
