//! Plans splits and merges. Ids are hashed, so each half of a shard's slots gets about half of its bytes and writes.
//!
//! | | A shard is split | Two adjacent shards are merged |
//! |---|---|---|
//! | Size | above the shard size | together at most a quarter of the balance limit |
//! | Writes per second | above 5,000, unless each node could lead one already | together at most a quarter of that |
//! | Count | below the database's minimum | above it; above the maximum, whatever their size and load |
//! | Balance | above the balance limit, if the nodes then get more even | |
//!
//! The balance limit is the shard size. If a database has more eligible nodes than replicas, it is also at most a quarter of a
//! node's even share of all data, but at least a sixteenth of the shard size. Every shard makes some requests more expensive,
//! so the planner tries these splits one by one, and keeps the fewest that balance nearly as well as any number.

use std::iter::from_fn;
use std::ops::Range;

use crate::{Action, Cluster, NodeState, Shard, balancing_moves};

/// Sustained writes per second above which a shard is split.
pub const SPLIT_LOAD: u64 = 5_000;
/// How far below the thresholds of a split two shards must be to merge.
const HYSTERESIS: u64 = 4;
const SHARDS_PER_SHARE: u64 = 4;
const MIN_SIZE_DIVISOR: u64 = 16;
/// Splits for balance start if they take this share of a database's replicated bytes off the too full nodes, and continue until
/// further ones would gain less than the second. The distance absorbs noise.
const START_GAIN_PERCENT: u64 = 3;
const CONTINUE_GAIN_PERCENT: u64 = 1;
/// How far a node may exceed the mean without counting as too full.
const TOLERANCE_PERCENT: u64 = 20;

/// Returns where a range is divided, strictly within it, or `None` if it cannot be.
pub type SplitPoint<'a> = &'a dyn Fn(&Range<u16>) -> Option<u16>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Database {
    /// The index and the subslots of each shard, in order. Subslots are numbered from zero.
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

fn is_active(cluster: &Cluster, node: usize) -> bool {
    matches!(
        cluster.nodes[node].state,
        NodeState::Active | NodeState::Unreachable
    )
}

/// The number of a shard's eligible nodes, and its balance limit.
fn limits(cluster: &Cluster, shard: usize, shard_size: u64) -> (usize, u64) {
    let rule = &cluster.rules[cluster.shards[shard].rule];
    let active = (0..cluster.nodes.len()).filter(|node| is_active(cluster, *node));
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
pub fn splits(
    cluster: &mut Cluster,
    database: &mut Database,
    shard_size: u64,
    point: SplitPoint<'_>,
) -> Vec<Split> {
    let Some(&(first, _)) = database.shards.first() else {
        return Vec::new();
    };
    let (nodes, limit) = limits(cluster, first, shard_size);
    let minimum = database.min_shards;
    let required = |shard: &Shard, count: usize| match () {
        () if shard.bytes > shard_size => Some(SplitReason::Size),
        () if shard.load > SPLIT_LOAD && count < nodes => Some(SplitReason::Load),
        () => (count < minimum).then_some(SplitReason::Count),
    };
    let mut splits: Vec<_> = from_fn(|| split_widest(cluster, database, point, required)).collect();
    if database
        .shards
        .iter()
        .any(|(shard, _)| cluster.shards[*shard].bytes > limit)
    {
        let for_balance = |shard: &Shard, _| (shard.bytes > limit).then_some(SplitReason::Balance);
        let count = useful_splits(cluster.clone(), database.clone(), point, for_balance);
        splits.extend(from_fn(|| split_widest(cluster, database, point, for_balance)).take(count));
    }
    splits
}

/// How many of the possible splits balance needs.
fn useful_splits(
    mut cluster: Cluster,
    mut database: Database,
    point: SplitPoint<'_>,
    reason: impl Fn(&Shard, usize) -> Option<SplitReason>,
) -> usize {
    let shards = database.shards.iter().map(|(shard, _)| &cluster.shards[*shard]);
    let percent: u64 = shards
        .map(|shard| shard.bytes / 100 * shard.voters.len() as u64)
        .sum();
    let rule = cluster.shards[database.shards[0].0].rule;
    let mut excesses = vec![excess_after_moves(&cluster, rule)];
    while excesses.last() > Some(&(CONTINUE_GAIN_PERCENT * percent))
        && split_widest(&mut cluster, &mut database, point, &reason).is_some()
    {
        excesses.push(excess_after_moves(&cluster, rule));
    }
    let least = excesses.iter().copied().min().unwrap_or(0);
    if excesses[0] - least <= START_GAIN_PERCENT * percent {
        return 0;
    }
    excesses
        .iter()
        .take_while(|excess| **excess - least > CONTINUE_GAIN_PERCENT * percent)
        .count()
}

/// The bytes that the nodes of a rule hold above their mean and its tolerance, once moves have balanced them.
fn excess_after_moves(cluster: &Cluster, rule: usize) -> u64 {
    let mut bytes = vec![0_u64; cluster.nodes.len()];
    for shard in &cluster.shards {
        for node in &shard.voters {
            bytes[*node] += shard.bytes;
        }
    }
    for planned in balancing_moves(cluster).moves {
        if let Action::MoveReplica { from, to } = planned.action {
            bytes[from] -= cluster.shards[planned.shard].bytes;
            bytes[to] += cluster.shards[planned.shard].bytes;
        }
    }
    let eligible = (0..bytes.len())
        .filter(|node| is_active(cluster, *node) && cluster.rules[rule].nodes[*node].is_eligible);
    let held: Vec<_> = eligible.map(|node| bytes[node]).collect();
    let mean = held.iter().sum::<u64>() / held.len().max(1) as u64;
    held.iter()
        .map(|bytes| bytes.saturating_sub(mean / 100 * (100 + TOLERANCE_PERCENT)))
        .sum()
}

/// Splits the widest shard that has a `reason`, given the number of shards.
fn split_widest(
    cluster: &mut Cluster,
    database: &mut Database,
    point: SplitPoint<'_>,
    reason: impl Fn(&Shard, usize) -> Option<SplitReason>,
) -> Option<Split> {
    let count = database.shards.len();
    let candidates = database
        .shards
        .iter()
        .enumerate()
        .filter_map(|(position, (index, slots))| {
            let shard = &cluster.shards[*index];
            let can_split = count < database.max_shards && !shard.is_pinned;
            Some((
                (slots.len(), shard.bytes),
                position,
                reason(shard, count).filter(|_| can_split)?,
                point(slots)?,
            ))
        });
    let (_, position, reason, middle) = candidates.max_by_key(|(size, ..)| *size)?;
    let (shard, slots) = database.shards[position].clone();
    let child = cluster.shards.len();
    let upper = |total: u64| total.saturating_mul((slots.end - middle).into()) / slots.len() as u64;
    let mut new = cluster.shards[shard].clone();
    (new.bytes, new.load) = (upper(new.bytes), upper(new.load));
    cluster.shards[shard].bytes -= new.bytes;
    cluster.shards[shard].load -= new.load;
    cluster.shards.push(new);
    database.shards[position].1.end = middle;
    database.shards.insert(position + 1, (child, middle..slots.end));
    Some(Split {
        shard,
        slots,
        child,
        reason,
    })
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
        if (is_small || database.shards.len() - merges.len() > database.max_shards) && can_merge {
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
