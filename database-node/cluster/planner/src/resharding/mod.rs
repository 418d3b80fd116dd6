//! Plans splits and merges. Ids are hashed, so each half of a shard's slots gets about half of its bytes and writes.
//!
//! | | A shard is split | Two adjacent shards are merged |
//! |---|---|---|
//! | Size | above the limit | together at most a quarter of the limit |
//! | Writes per second | above 5,000, unless each node could lead one already | together at most a quarter of that |
//! | Count | below the database's minimum | above it |
//!
//! The limit is the shard size. If a database has more eligible nodes than replicas, it is also at most a quarter of a node's
//! even share of all data, so that moves can even the nodes out. That never lowers it below a sixteenth of the shard size.

use std::ops::Range;

use crate::{Cluster, NodeState};

/// Sustained writes per second above which a shard is split.
pub const SPLIT_LOAD: u64 = 5_000;
/// How far below the thresholds of a split two shards must be to merge.
const HYSTERESIS: u64 = 4;
const SHARDS_PER_SHARE: u64 = 4;
const MIN_SIZE_DIVISOR: u64 = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Database {
    /// The index and the slots of each shard, in slot order.
    pub shards: Vec<(usize, Range<u16>)>,
    pub min_shards: usize,
    pub max_shards: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitReason {
    Size,
    /// The shard is too large a part of a node's share.
    Balance,
    Load,
    Count,
}

/// Gives the upper half of a shard's slots to a new shard on the same nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    pub shard: usize,
    /// Its slots before the split.
    pub slots: Range<u16>,
    /// The index of the new shard.
    pub child: usize,
    pub reason: SplitReason,
}

/// Joins a shard to the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merge {
    pub shard: usize,
    pub into: usize,
    /// The replicas of `shard` that must move first, each from one node to another.
    pub moves: Vec<(usize, usize)>,
}

/// The number of a shard's eligible nodes, and the size above which it is split.
fn limits(cluster: &Cluster, shard: usize, shard_size: u64) -> (usize, u64) {
    let rule = &cluster.rules[cluster.shards[shard].rule];
    let is_active = |node: &usize| {
        matches!(
            cluster.nodes[*node].state,
            NodeState::Active | NodeState::Unreachable
        )
    };
    let active = (0..cluster.nodes.len()).filter(is_active);
    let eligible = active
        .clone()
        .filter(|node| rule.nodes[*node].is_eligible)
        .count();
    if eligible <= rule.replicas {
        return (eligible, shard_size);
    }
    let total: u64 = cluster
        .shards
        .iter()
        .map(|shard| shard.bytes.saturating_mul(shard.voters.len() as u64))
        .fold(0, u64::saturating_add);
    let share = total / active.count() as u64;
    (
        eligible,
        (share / SHARDS_PER_SHARE).clamp(shard_size / MIN_SIZE_DIVISOR, shard_size),
    )
}

/// Plans a database's splits, and applies them to both arguments, so that moves can be planned for the result.
pub fn splits(cluster: &mut Cluster, database: &mut Database, shard_size: u64) -> Vec<Split> {
    let mut splits = Vec::new();
    let Some((nodes, limit)) = database
        .shards
        .first()
        .map(|(shard, _)| limits(cluster, *shard, shard_size))
    else {
        return splits;
    };
    while database.shards.len() < database.max_shards {
        let count = database.shards.len();
        let candidates = database
            .shards
            .iter()
            .enumerate()
            .filter_map(|(position, (index, slots))| {
                let shard = &cluster.shards[*index];
                let reason = match () {
                    () if shard.is_pinned || slots.len() < 2 => return None,
                    () if shard.bytes > shard_size => SplitReason::Size,
                    () if shard.bytes > limit => SplitReason::Balance,
                    () if shard.load > SPLIT_LOAD && count < nodes => SplitReason::Load,
                    () if count < database.min_shards => SplitReason::Count,
                    () => return None,
                };
                Some(((slots.len(), shard.bytes), position, reason))
            });
        let Some((_, position, reason)) = candidates.max_by_key(|(size, ..)| *size) else {
            break;
        };
        let (shard, slots) = database.shards[position].clone();
        let (middle, child) = (slots.start.midpoint(slots.end), cluster.shards.len());
        let upper = |total: u64| total / slots.len() as u64 * u64::from(slots.end - middle);
        let mut new = cluster.shards[shard].clone();
        (new.bytes, new.load) = (upper(new.bytes), upper(new.load));
        cluster.shards[shard].bytes -= new.bytes;
        cluster.shards[shard].load -= new.load;
        cluster.shards.push(new);
        database.shards[position].1.end = middle;
        database.shards.insert(position + 1, (child, middle..slots.end));
        splits.push(Split {
            shard,
            slots,
            child,
            reason,
        });
    }
    splits
}

/// Plans one round of merges, in which each shard takes part at most once.
#[must_use]
pub fn merges(cluster: &Cluster, database: &Database, shard_size: u64) -> Vec<Merge> {
    let (mut merges, mut rest) = (Vec::new(), database.shards.as_slice());
    while let [(into, _), (shard, _), after @ ..] = rest
        && database.shards.len() - merges.len() > database.min_shards
    {
        let (left, right) = (&cluster.shards[*into], &cluster.shards[*shard]);
        let sources = right
            .voters
            .iter()
            .copied()
            .filter(|node| !left.voters.contains(node));
        let moves: Vec<_> = sources
            .zip(
                left.voters
                    .iter()
                    .copied()
                    .filter(|node| !right.voters.contains(node)),
            )
            .collect();
        let can_receive = |node: usize| {
            cluster.nodes[node].state == NodeState::Active
                && cluster.rules[right.rule].nodes[node].is_eligible
                && cluster.nodes[node]
                    .free_bytes
                    .is_none_or(|free| free >= crate::space_needed(right.bytes))
        };
        let is_small = left.bytes + right.bytes <= limits(cluster, *shard, shard_size).1 / HYSTERESIS
            && left.load + right.load <= SPLIT_LOAD / HYSTERESIS;
        let can_merge = !left.is_pinned
            && !right.is_pinned
            && left.voters.len() == right.voters.len()
            && moves.iter().all(|(_, to)| can_receive(*to));
        if is_small && can_merge {
            merges.push(Merge {
                shard: *shard,
                into: *into,
                moves,
            });
            rest = after;
        } else {
            rest = &rest[1..];
        }
    }
    merges
}

#[cfg(test)]
mod tests;
