//! Plans splits and merges. Ids are hashed, so a shard's bytes and writes follow its width.
//!
//! | | A shard is split | Two adjacent shards are merged |
//! |---|---|---|
//! | Size | above the shard size | together at most a quarter of the balance limit |
//! | Load | below the number of shards of the database's [`Target`] | above it, unless the result is nearly due for a split |
//! | Count | below the database's minimum | above it; above the maximum, whatever their size |
//! | Balance | above the balance limit, if the nodes then get more even and lose no capacity | |
//!
//! Splits for load and count cut each shard into equal parts. The others halve it.
//!
//! The balance limit is the shard size. If a database has more eligible nodes than replicas, it is also at most a quarter of a
//! node's even share of all data, but at least a sixteenth of the shard size. Every shard makes some requests more expensive,
//! so the planner tries these splits one by one, and keeps the fewest that balance nearly as well as any number.

use std::cell::LazyCell;
use std::iter::from_fn;
use std::mem::take;
use std::ops::Range;

use crate::capacity::{Peaks, Target, TargetChooser};
use crate::disks::Disks;
use crate::{Action, Cluster, NodeState, Shard, balancing_moves};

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

/// Returns where a range is divided, strictly within it, or `None` if it cannot be. It gets the wanted point, or `None` for a
/// point near the middle.
pub type SplitPoint<'a> = &'a dyn Fn(&Range<u16>, Option<u16>) -> Option<u16>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Database {
    /// The index and the subslots of each shard, in order. Subslots are numbered from zero.
    pub shards: Vec<(usize, Range<u16>)>,
    pub min_shards: usize,
    pub max_shards: usize,
    /// The number per shard that the owner has chosen.
    pub read_replicas: Option<usize>,
    /// The percentage of its writes that go to one document.
    pub hot_percent: u8,
    /// From [`TargetChooser::choose`].
    pub target: Option<Target>,
}

impl Database {
    /// The indexes of its shards.
    pub fn indexes(&self) -> impl Iterator<Item = usize> + Clone {
        self.shards.iter().map(|(shard, _)| *shard)
    }

    /// What it has now. Read replicas whose number the owner has chosen do not count.
    #[must_use]
    pub fn layout(&self, cluster: &Cluster) -> Target {
        Target {
            shards: self.shards.len(),
            has_read_replicas: self.read_replicas.is_none()
                && self
                    .indexes()
                    .any(|shard| !cluster.shards[shard].read_replicas.is_empty()),
        }
    }

    pub(crate) fn widths(&self) -> Vec<usize> {
        self.shards.iter().map(|(_, slots)| slots.len()).collect()
    }

    /// The fewest shards that the owner and the load allow.
    fn wanted_shards(&self) -> usize {
        self.target.map_or(self.min_shards, |target| target.shards)
    }
}

/// Into how many equal parts to cut each shard, so that there are `count` and the widest is as narrow as possible.
pub(crate) fn parts(widths: &[usize], count: usize) -> Vec<usize> {
    let mut parts = vec![1; widths.len()];
    for _ in widths.len()..count {
        let widest = (0..widths.len())
            .max_by(|&one, &other| (widths[one] * parts[other]).cmp(&(widths[other] * parts[one])));
        if let Some(widest) = widest {
            parts[widest] += 1;
        }
    }
    parts
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitReason {
    Size,
    /// The shard is too large a part of a node's share.
    Balance,
    Load,
    Count,
}

/// Gives the upper part of a shard's slots to a new shard on the same nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    pub shard: usize,
    /// Its slots before the split.
    pub slots: Range<u16>,
    /// The first subslot of the new shard.
    pub at: u16,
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

impl Merge {
    /// Changes the cluster as the moves and the merge would. The joined shard keeps its index, and is left empty.
    pub fn apply(&self, cluster: &mut Cluster) {
        for &(from, to) in &self.moves {
            cluster.apply(self.shard, Action::MoveReplica { from, to });
        }
        let joined = &mut cluster.shards[self.shard];
        let (bytes, share) = (take(&mut joined.bytes), take(&mut joined.share));
        joined.peaks = Peaks::default();
        joined.read_replicas.clear();
        let into = &mut cluster.shards[self.into];
        (into.bytes, into.share) = (into.bytes.saturating_add(bytes), into.share + share);
        into.read_replicas.clear();
    }
}

fn is_active(cluster: &Cluster, node: usize) -> bool {
    matches!(
        cluster.nodes[node].state,
        NodeState::Active | NodeState::Unreachable
    )
}

/// A shard's balance limit.
fn balance_limit(cluster: &Cluster, shard: usize, shard_size: u64) -> u64 {
    let rule = &cluster.rules[cluster.shards[shard].rule];
    let active = (0..cluster.nodes.len()).filter(|node| is_active(cluster, *node));
    let eligible = active
        .clone()
        .filter(|node| rule.nodes[*node].is_eligible)
        .count();
    if eligible <= rule.replicas {
        return shard_size;
    }
    let total: u64 = cluster
        .shards
        .iter()
        .map(|shard| shard.bytes.saturating_mul(shard.voters.len() as u64))
        .fold(0, u64::saturating_add);
    let share = total / active.count() as u64;
    (share / SHARDS_PER_SHARE).clamp(shard_size / MIN_SIZE_DIVISOR, shard_size)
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
    let limit = balance_limit(cluster, first, shard_size);
    let mut splits = cut_equal_parts(cluster, database, point);
    let minimum = database.min_shards;
    let required = |shard: &Shard, count: usize| match () {
        () if shard.bytes > shard_size => Some(SplitReason::Size),
        // Other shards make up for one that could not be cut.
        () => (count < minimum).then_some(SplitReason::Count),
    };
    splits.extend(from_fn(|| split_widest(cluster, database, point, required)));
    if database
        .indexes()
        .any(|shard| cluster.shards[shard].bytes > limit)
    {
        let for_balance = |shard: &Shard, _| (shard.bytes > limit).then_some(SplitReason::Balance);
        let count = useful_splits(cluster.clone(), database.clone(), point, for_balance);
        let (mut split_cluster, mut split_database) = (cluster.clone(), database.clone());
        let more = from_fn(|| split_widest(&mut split_cluster, &mut split_database, point, for_balance));
        let more: Vec<_> = more.take(count).collect();
        if needs_space(cluster, database, &Disks::new(cluster))
            || !TargetChooser::new(cluster).is_loss(database, &split_database.widths())
        {
            (*cluster, *database) = (split_cluster, split_database);
            splits.extend(more);
        }
    }
    splits
}

/// Whether a disk of the database is so full that splits for balance are not optional.
fn needs_space(cluster: &Cluster, database: &Database, disks: &Disks) -> bool {
    let mut voters = database.indexes().flat_map(|shard| &cluster.shards[shard].voters);
    voters.any(|voter| disks.is_filling(*voter))
}

fn cut_equal_parts(cluster: &mut Cluster, database: &mut Database, point: SplitPoint<'_>) -> Vec<Split> {
    let count = database.wanted_shards().min(database.max_shards);
    let reason = if count > database.min_shards {
        SplitReason::Load
    } else {
        SplitReason::Count
    };
    let (mut parts, mut splits, mut position) = (parts(&database.widths(), count), Vec::new(), 0);
    while let Some((shard, slots)) = database.shards.get(position) {
        let (all, lower) = (parts[position], parts[position] / 2);
        let can_split = all > 1 && !cluster.shards[*shard].is_pinned;
        let wanted = slots.start + ((slots.len() * lower + all / 2) / all) as u16;
        match can_split.then(|| point(slots, Some(wanted))).flatten() {
            Some(at) => {
                splits.push(split(cluster, database, position, at, reason));
                parts.splice(position..=position, [lower, all - lower]);
            }
            None => position += 1,
        }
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
    let mut moved = cluster.clone();
    for planned in balancing_moves(cluster).moves {
        moved.apply(planned.shard, planned.action);
    }
    for shard in &mut moved.shards {
        shard.read_replicas.clear();
    }
    let bytes = moved.bytes_by_node();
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
                point(slots, None)?,
            ))
        });
    let (_, position, reason, at) = candidates.max_by_key(|(size, ..)| *size)?;
    Some(split(cluster, database, position, at, reason))
}

fn split(
    cluster: &mut Cluster,
    database: &mut Database,
    position: usize,
    at: u16,
    reason: SplitReason,
) -> Split {
    let (shard, slots) = database.shards[position].clone();
    let child = cluster.shards.len();
    // A split drops them.
    cluster.shards[shard].read_replicas.clear();
    let mut new = cluster.shards[shard].clone();
    new.bytes = new.bytes.saturating_mul((slots.end - at).into()) / slots.len() as u64;
    new.share *= f64::from(slots.end - at) / slots.len() as f64;
    cluster.shards[shard].bytes -= new.bytes;
    cluster.shards[shard].share -= new.share;
    cluster.shards.push(new);
    database.shards[position].1.end = at;
    database.shards.insert(position + 1, (child, at..slots.end));
    Split {
        shard,
        slots,
        at,
        child,
        reason,
    }
}

/// The boundaries that equal parts of the wanted number would have too, apart from rounding. Merging across one would end in unequal shards.
fn equal_boundaries(database: &Database) -> Vec<u16> {
    let (count, width) = (database.wanted_shards(), database.widths().iter().sum::<usize>());
    let nearest = (1..count).filter_map(|part| {
        let distance = |at: &u16| (usize::from(*at) * count).abs_diff(part * width);
        let starts = database.shards.iter().map(|(_, slots)| slots.start);
        starts.min_by_key(distance).filter(|at| distance(at) <= count)
    });
    nearest.collect()
}

/// Plans one round of merges, in which each shard takes part at most once.
#[must_use]
pub fn merges(cluster: &Cluster, database: &Database, shard_size: u64) -> Vec<Merge> {
    let (mut merges, mut rest) = (Vec::new(), database.shards.as_slice());
    let disks = LazyCell::new(|| Disks::new(cluster));
    let (fewest, kept) = (database.wanted_shards(), equal_boundaries(database));
    while let [(into, _), (shard, slots), after @ ..] = rest
        && database.shards.len() - merges.len() > fewest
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
        let is_small = left.bytes + right.bytes <= balance_limit(cluster, *shard, shard_size) / HYSTERESIS;
        let can_merge = !left.is_pinned
            && !right.is_pinned
            && !kept.contains(&slots.start)
            && left.voters.len() == right.voters.len()
            && moves.iter().all(|(_, to)| can_receive(*to));
        let count = database.shards.len() - merges.len();
        // A split for size or for space would undo any other merge for load.
        let is_for_load = database.target.is_some()
            && left.bytes + right.bytes <= shard_size / 4 * 3
            && !moves
                .iter()
                .any(|(_, to)| disks.would_be_filling(*to, right.bytes))
            && !needs_space(cluster, database, &disks);
        if (is_small || is_for_load || count > database.max_shards) && can_merge {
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
