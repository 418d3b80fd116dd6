//! Moves that even out bytes or disk utilisation.

use std::cmp::Reverse;

use crate::disks::Metric;
use crate::layout::Layout;
use crate::sequence;
use crate::threshold::{BYTES_CONTINUE, BYTES_START, BYTES_START_AFTER_PLACEMENT, Threshold};

/// How far the first sweeps may take a node past the mean, as a fraction of it.
const OVERSHOOT: f64 = 0.005;
/// A move starts balancing only if it fits into this much of the free space, so that noise cannot make it fit.
const START_SPACE_PERCENT: u128 = 90;

/// Returns whether balancing started. It starts sooner in a plan that has moves for placement or load.
pub(crate) fn balance(layout: &mut Layout, shards: &[usize], has_fixes: bool) -> bool {
    let metric = layout.disks.preferred_metric();
    let (start, accept_even_bytes) = if has_fixes {
        (BYTES_START_AFTER_PLACEMENT, metric == Metric::Bytes)
    } else {
        (BYTES_START, layout.disks.accept_even_bytes())
    };
    let is_needed = (!accept_even_bytes || is_uneven(layout, shards, Metric::Bytes, start))
        && is_uneven(layout, shards, Metric::Utilisation, start);
    if !is_needed {
        return false;
    }
    even_out(layout, shards, metric);
    // Even bytes can leave a smaller disk nearly full.
    if metric == Metric::Bytes && layout.disks.preferred_metric() == Metric::Utilisation {
        even_out(layout, shards, Metric::Utilisation);
    }
    true
}

fn is_uneven(layout: &mut Layout, shards: &[usize], metric: Metric, start: Threshold) -> bool {
    layout.set_metric(metric);
    let thresholds: Vec<_> = (0..layout.cluster.nodes.len())
        .map(|node| match metric {
            Metric::Utilisation if layout.disks.is_nearly_full(node) => start.scale_gap(2.0 / 3.0),
            // Disk sizes are estimates, which add their own noise.
            Metric::Utilisation if layout.disks.differ_in_size() => start.scale_gap(5.0 / 3.0),
            _ => start,
        })
        .collect();
    shards.iter().any(|&shard| {
        layout.voters(shard).iter().any(|&from| {
            let has_space = |to| layout.has_space_within(shard, to, START_SPACE_PERCENT);
            target(layout, shard, from, thresholds[from], has_space).is_some()
        })
    })
}

fn even_out(layout: &mut Layout, shards: &[usize], metric: Metric) {
    layout.set_metric(metric);
    // A node's share is the mean of its class if spreading confines replicas to their zones, and otherwise the
    // overall mean. Trying the higher one first avoids emptying a node that must then be refilled.
    for choose in [f64::max, f64::min] {
        let shares = layout.ranking.mean_levels(choose);
        sweep(layout, shards, Some(&shares));
    }
    loop {
        // Redirecting a planned move copies no more bytes, so those shards go first.
        let moved: Vec<_> = shards
            .iter()
            .copied()
            .filter(|&shard| layout.has_moved(shard))
            .collect();
        while sweep(layout, &moved, None) {}
        if !sweep(layout, shards, None) {
            return;
        }
    }
}

/// Makes each worthwhile move that takes neither node past the source's share. Returns whether a replica moved.
fn sweep(layout: &mut Layout, shards: &[usize], shares: Option<&[f64]>) -> bool {
    let mut has_moved = false;
    let mut sources = Vec::new();
    for &shard in shards {
        let weight = layout.weight(shard);
        sources.clear();
        sources.extend_from_slice(layout.voters(shard));
        sources.sort_unstable_by_key(|&node| (Reverse(layout.ranking.level(node).to_bits()), node));
        for &from in &sources {
            let share = shares.map(|shares| shares[from]);
            if share.is_some_and(|share| layout.ranking.level_with(from, -weight) < share * (1.0 - OVERSHOOT))
            {
                continue;
            }
            let ceiling = share.map_or(f64::INFINITY, |share| share * (1.0 + OVERSHOOT));
            let fits = |to| layout.ranking.level_with(to, weight) <= ceiling && layout.has_space(shard, to);
            if let Some(to) = target(layout, shard, from, BYTES_CONTINUE, fits) {
                layout.relocate(shard, from, to);
                has_moved = true;
            }
        }
    }
    has_moved
}

/// The best accepted target of a worthwhile move that does not worsen the shard's placement.
fn target(
    layout: &Layout,
    shard: usize,
    from: usize,
    threshold: Threshold,
    accept: impl Fn(usize) -> bool,
) -> Option<usize> {
    let ranking = &layout.ranking;
    let limit = threshold.limit(ranking.level(from));
    let weight = layout.weight(shard) * threshold.margin;
    let max_level = limit - ranking.least_rise(weight);
    if !layout.is_active(from) || ranking.lowest_level() > max_level {
        return None;
    }
    let slot = layout.slot(shard, Some(from));
    let (_, to) = ranking.best_target(&slot, slot.cost(from), max_level, |to| {
        ranking.level_with(to, weight) <= limit
            && accept(to)
            && !layout.cluster.shards[shard].former_voters.contains(&to)
            && (layout.utilisation.permits(shard, from, to) || layout.disks.is_nearly_full(from))
            && sequence::permits(layout, shard, from, to)
    })?;
    Some(to)
}
