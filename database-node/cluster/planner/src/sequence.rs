//! Turns the difference between the original and the planned layout into moves.

use crate::cost::Cost;
use crate::layout::Layout;
use crate::{Action, Move, Reason};

struct Step {
    /// The change in the shard's cost.
    change: Cost,
    from: usize,
    to: usize,
}

/// The moves, placement fixes first, and the leader of every shard after them.
pub(crate) fn replica_moves(layout: &Layout, shards: &[usize]) -> (Vec<Move>, Vec<usize>) {
    let mut moves = Vec::new();
    let mut leaders: Vec<_> = layout.cluster.shards.iter().map(|shard| shard.leader).collect();
    for &shard in shards.iter().filter(|&&shard| layout.has_moved(shard)) {
        let steps = steps(layout, shard, layout.voters(shard));
        // A step that prepares a fix is a fix too. Sorting by reason then keeps each shard's order.
        let fixes = steps
            .iter()
            .rposition(|step| step.change < 0)
            .map_or(0, |last| last + 1);
        for (index, &Step { from, to, .. }) in steps.iter().enumerate() {
            let reason = if index < fixes {
                Reason::Placement
            } else if layout.moved_for_load.contains(&shard) {
                Reason::LoadBalance
            } else {
                Reason::ByteBalance
            };
            moves.push(Move {
                shard,
                action: Action::MoveReplica { from, to },
                reason,
            });
            if leaders[shard] == from {
                leaders[shard] = to;
            }
        }
    }
    moves.sort_by_key(|planned| planned.reason);
    (moves, leaders)
}

/// Whether the layout after this further move can be reached without a step that worsens the shard's placement.
/// The move itself must not raise the cost.
pub(crate) fn permits(layout: &Layout, shard: usize, from: usize, to: usize) -> bool {
    if !layout.has_moved(shard) {
        return true;
    }
    let mut goal = layout.voters(shard).to_vec();
    replace(&mut goal, from, to);
    steps(layout, shard, &goal).iter().all(|step| step.change <= 0)
}

/// Pairs the voters that leave with those that arrive, best pair first.
fn steps(layout: &Layout, shard: usize, goal: &[usize]) -> Vec<Step> {
    let mut voters = layout.cluster.shards[shard].voters.clone();
    let mut steps = Vec::new();
    loop {
        let best = (voters.iter().filter(|from| !goal.contains(from)))
            .flat_map(|&from| {
                let slot = layout.slot_among(shard, &voters, Some(from));
                (goal.iter().filter(|to| !voters.contains(to)))
                    .map(move |&to| (slot.cost(to) - slot.cost(from), from, to))
            })
            .min();
        let Some((change, from, to)) = best else {
            return steps;
        };
        replace(&mut voters, from, to);
        steps.push(Step { change, from, to });
    }
}

fn replace(voters: &mut [usize], from: usize, to: usize) {
    for voter in voters.iter_mut().filter(|voter| **voter == from) {
        *voter = to;
    }
}
