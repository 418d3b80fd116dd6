//! Moves that improve eligibility, spread or preference.

use crate::layout::Layout;
use crate::{Blocked, Reason, sequence};

/// Returns whether a replica moved.
pub(crate) fn improve(layout: &mut Layout, shards: &[usize]) -> bool {
    let mut has_moved = false;
    for &shard in shards {
        while let Some((from, to)) = best_move(layout, shard) {
            layout.relocate(shard, from, to);
            has_moved = true;
        }
    }
    has_moved
}

/// The move with the largest gain, from the fullest source.
fn best_move(layout: &Layout, shard: usize) -> Option<(usize, usize)> {
    (layout.voters(shard).iter().copied())
        .filter(|&from| layout.is_active(from))
        .filter_map(|from| {
            let slot = layout.slot(shard, Some(from));
            let current = slot.cost(from);
            let (cost, to) = layout
                .ranking
                .best_target(&slot, current - 1, f64::INFINITY, |to| {
                    layout.has_space(shard, to) && sequence::permits(layout, shard, from, to)
                })?;
            Some((current - cost, layout.ranking.level(from).to_bits(), from, to))
        })
        .max()
        .map(|(_, _, from, to)| (from, to))
}

/// The shards that still have a voter on an active, ineligible node.
pub(crate) fn blocked(layout: &Layout) -> Vec<Blocked> {
    let is_misplaced = |shard, voter| layout.is_active(voter) && !layout.is_eligible(shard, voter);
    (0..layout.cluster.shards.len())
        .filter(|&shard| !layout.cluster.shards[shard].is_pinned)
        .filter(|&shard| {
            layout
                .voters(shard)
                .iter()
                .any(|&voter| is_misplaced(shard, voter))
        })
        .map(|shard| Blocked {
            shard,
            reason: Reason::Placement,
            obstacle: layout.obstacle(shard),
        })
        .collect()
}
