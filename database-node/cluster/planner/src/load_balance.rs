//! Moves that take hot shards off busy nodes.

use crate::capacity::BUSY;
use crate::layout::Layout;
use crate::sequence;
use crate::threshold::{LOAD_CONTINUE, LOAD_START, Threshold};
use crate::utilisation::NEARLY_BUSY;

/// A move for load must fit into this much of the free space, so that byte balance has no reason to undo it.
const SPACE_PERCENT: u128 = 50;

/// Returns whether a replica moved. A plan that has other moves also makes those that noise would soon call for.
pub(crate) fn balance(layout: &mut Layout, shards: &[usize], has_other_moves: bool) -> bool {
    let mut hot: Vec<_> = shards
        .iter()
        .copied()
        .filter(|&shard| layout.utilisation.is_hot(shard))
        .collect();
    hot.sort_by(|&one, &other| {
        layout
            .utilisation
            .weight(other)
            .total_cmp(&layout.utilisation.weight(one))
    });
    let is_needed = |&shard: &usize| best_move(layout, shard, BUSY, LOAD_START).is_some();
    if !has_other_moves && !hot.iter().any(is_needed) {
        return false;
    }
    let mut has_moved = false;
    while let Some((shard, (from, to))) = hot
        .iter()
        .find_map(|&shard| Some((shard, best_move(layout, shard, NEARLY_BUSY, LOAD_CONTINUE)?)))
    {
        layout.relocate(shard, from, to);
        layout.moved_for_load.insert(shard);
        has_moved = true;
    }
    has_moved
}

/// A worthwhile move from a busy voter to the least utilised node that is as well placed.
fn best_move(layout: &Layout, shard: usize, busy: f64, threshold: Threshold) -> Option<(usize, usize)> {
    let utilisation = &layout.utilisation;
    let is_busy = |from: &usize| layout.is_active(*from) && utilisation.of(*from) >= busy;
    layout
        .voters(shard)
        .iter()
        .copied()
        .filter(is_busy)
        .find_map(|from| {
            let slot = layout.slot(shard, Some(from));
            let after = |to: usize| utilisation.with(to, shard, threshold.margin);
            let to = (0..layout.cluster.nodes.len())
                .filter(|&to| layout.is_active(to) && slot.admits(to) && slot.cost(to) <= slot.cost(from))
                .filter(|&to| after(to) <= threshold.limit(utilisation.of(from)))
                .filter(|&to| {
                    layout.has_space_within(shard, to, SPACE_PERCENT) && !layout.disks.is_filling(to)
                })
                .filter(|&to| sequence::permits(layout, shard, from, to))
                .min_by(|&one, &other| after(one).total_cmp(&after(other)))?;
            Some((from, to))
        })
}
