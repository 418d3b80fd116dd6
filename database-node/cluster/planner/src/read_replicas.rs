//! Places read replicas. They only use space that no voter needs.

use crate::cost::{RuleSummary, Slot};
use crate::layout::REPLICA_OVERHEAD;
use crate::{
    Action, Blocked, Cluster, Move, NodeState, Obstacle, Reason, largest_first, repack_space, space_needed,
};

/// A new read replica must leave this much of its disk free.
const ADD_FREE_PERCENT: u128 = 25;
/// With less free, a node drops its read replicas.
const DROP_FREE_PERCENT: u128 = 10;

/// Plans the moves that give each shard its wanted number of read replicas, as far as nodes qualify, and applies them to `cluster`.
pub fn moves(cluster: &mut Cluster) -> Vec<Move> {
    let shards = largest_first(cluster, |shard| {
        shard.read_replicas.len() != shard.wanted_read_replicas
    });
    let (mut moves, mut held) = (Vec::new(), cluster.bytes_by_node());
    let mut counts = vec![0; cluster.nodes.len()];
    for node in cluster.shards.iter().flat_map(|shard| shard.replicas()) {
        counts[node] += 1;
    }
    for shard in shards {
        let bytes = cluster.shards[shard].bytes;
        loop {
            let level = |node: usize| held[node].saturating_add(counts[node] * REPLICA_OVERHEAD);
            let fits = |node: usize| has_space(cluster, node, held[node], bytes, bytes);
            let Some(action) = next_action(cluster, shard, level, fits) else {
                break;
            };
            match action {
                Action::AddReadReplica { to } => (held[to], counts[to]) = (held[to] + bytes, counts[to] + 1),
                Action::RemoveReadReplica { from } => {
                    (held[from], counts[from]) = (held[from] - bytes, counts[from] - 1);
                }
                _ => {}
            }
            let reason = Reason::ReadReplicas;
            moves.push(Move {
                shard,
                action,
                reason,
            });
            cluster.apply(shard, action);
        }
    }
    moves
}

/// Nodes are ranked as for a voter: by spread, then by preference, then by `level`.
fn next_action(
    cluster: &Cluster,
    shard: usize,
    level: impl Fn(usize) -> u64,
    fits: impl Fn(usize) -> bool,
) -> Option<Action> {
    let shard = &cluster.shards[shard];
    let (rule, replicas) = (&cluster.rules[shard.rule], Vec::from_iter(shard.replicas()));
    let summary = RuleSummary::new(rule);
    let slot = |holder| Slot::new(rule, summary, &replicas, holder);
    if shard.read_replicas.len() > shard.wanted_read_replicas {
        let holders = shard.read_replicas.iter().copied();
        let from = holders.max_by_key(|&node| (slot(Some(node)).cost(node), level(node)))?;
        return Some(Action::RemoveReadReplica { from });
    }
    let is_missing = shard.read_replicas.len() < shard.wanted_read_replicas;
    let to = (0..cluster.nodes.len())
        .filter(|&node| is_missing && cluster.nodes[node].state == NodeState::Active)
        .filter(|&node| slot(None).admits(node) && fits(node))
        .min_by_key(|&node| (slot(None).cost(node), level(node)))?;
    Some(Action::AddReadReplica { to })
}

/// Whether a node that holds `held` bytes can take read replicas of `bytes` in total, and then still repack the `largest`.
/// That also leaves space to stage its copy.
pub(crate) fn has_space(cluster: &Cluster, node: usize, held: u64, bytes: u64, largest: u64) -> bool {
    cluster.nodes[node].free_bytes.is_none_or(|free| {
        let rest = free.saturating_sub(bytes);
        rest >= repack_space(largest) && is_free(rest, held.saturating_add(bytes), ADD_FREE_PERCENT)
    })
}

/// Removes all read replicas, as the nodes would for a voter that needs their space.
pub fn clear(cluster: &mut Cluster) {
    for shard in &mut cluster.shards {
        for node in shard.read_replicas.drain(..) {
            let free = &mut cluster.nodes[node].free_bytes;
            *free = free.map(|free| free.saturating_add(shard.bytes));
        }
    }
}

fn is_free(free: u64, held: u64, percent: u128) -> bool {
    free > 0 && 100 * u128::from(free) >= percent * (u128::from(free) + u128::from(held))
}

/// A node that must drop all its read replicas: it has failed, its disk is nearly full, or a `blocked` voter would then fit.
/// A node that `is_staging` lacks space only for the duration of a copy or a repack, so its disk must be completely full.
#[must_use]
pub fn node_to_clear(
    cluster: &Cluster,
    blocked: &[Blocked],
    is_staging: impl Fn(usize) -> bool,
) -> Option<usize> {
    let held = cluster.bytes_by_node();
    let mut droppable = vec![None; cluster.nodes.len()];
    for shard in &cluster.shards {
        for &node in &shard.read_replicas {
            *droppable[node].get_or_insert(0) += shard.bytes;
        }
    }
    (0..cluster.nodes.len()).find(|&node| {
        let Some(droppable) = droppable[node] else {
            return false;
        };
        let state = cluster.nodes[node].state;
        let needs_space = |free: u64| {
            let would_fit = |blocked: &Blocked| {
                let shard = &cluster.shards[blocked.shard];
                blocked.obstacle == Obstacle::NoSpace
                    && cluster.rules[shard.rule].nodes[node].is_eligible
                    && !shard.voters.contains(&node)
                    && free.saturating_add(droppable) >= space_needed(shard.bytes)
            };
            let percent = if is_staging(node) { 0 } else { DROP_FREE_PERCENT };
            !is_free(free, held[node], percent) || blocked.iter().any(would_fit)
        };
        state == NodeState::Failed
            || (state == NodeState::Active && cluster.nodes[node].free_bytes.is_some_and(needs_space))
    })
}
