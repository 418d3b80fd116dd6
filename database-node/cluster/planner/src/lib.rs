//! Plans replica and leader moves. Every function is pure and deterministic.
//!
//! # Targets
//! A target is active, eligible and has [`space_needed`]. Space that a plan frees at a source is never counted.
//! Targets are ranked by spread (the fewest other voters in the same domain, widest domain first), then by
//! preference, then by level.
//!
//! A node's *level* is the weight of its replicas, each counted as its bytes plus 64 KiB. It is divided by the disk
//! size (used plus free) if the largest disk exceeds 1.5 times the smallest, or if a disk is over 85 % full.
//!
//! # Balancing
//! 1. **Placement** makes the best single move of each shard, until no move improves the shard.
//! 2. **Load balance** moves hot shards off busy nodes, by the [`capacity`] model.
//! 3. **Byte balance** sweeps over the shards, largest first, and moves replicas to the lowest node that is as well
//!    placed. The first sweeps take no node past the mean, which keeps the bytes moved near the minimum. It gives a hot
//!    shard to a busier node only to relieve a nearly full disk.
//! 4. **Leader balance** sweeps likewise, and then passes leaderships along chains of nodes.
//!
//! The plan is the difference between the first layout and the last, so no replica moves twice.
//!
//! # Hysteresis
//! A move is worthwhile if the target, with `margin` times the shard's weight added, stays `gap` below the source.
//! Balancing starts if one move passes a strict threshold, and continues while any passes a lax one. Comparing the
//! two ends of a permitted move, rather than each node with the mean, ignores imbalance that no move can fix.
//!
//! | Threshold | Gap | Margin |
//! |---|---|---|
//! | Load: start | 15 % | 1.35 |
//! | Load: continue, or start in a plan with other replica moves | 5 % | 1.25 |
//! | Bytes: start | 15 %; 25 % if disk sizes differ; 10 % if the source is over 90 % full | 1.5 |
//! | Bytes: start in a plan with moves for placement or load | about half of that | 1.35 |
//! | Bytes: continue | 1 % | 1.25 |
//! | Leaders: start | 20 % | 1.5 |
//! | Leaders: continue, or start in a plan with replica moves | 5 % | 1.25 |
//!
//! The choice of level has hysteresis too. Even utilisation is always accepted. Even bytes are accepted until the
//! largest disk exceeds 1.8 times the smallest, or a disk is over 90 % full.
//!
//! # Convergence
//! Planning again on the result gives no moves, except in these cases:
//! - A move that lacked space can follow once its target reports more.
//! - Free space that lags far behind the moves looks like a different disk size. This matters if the disks differ in
//!   size or are more than about half full. [`Shard::former_voters`] keeps such plans from undoing each other.
//! - If a narrow domain spans several wide ones, a placement fix can need a second plan.

mod byte_balance;
pub mod capacity;
mod cost;
mod disks;
mod layout;
mod leader_balance;
mod load_balance;
mod model;
mod placement;
mod ranking;
pub mod read_replicas;
mod required;
pub mod resharding;
mod sequence;
mod threshold;
mod utilisation;

use layout::{Layout, MoveOrder};
pub use model::{
    Action, Blocked, Candidate, Cluster, Move, Node, NodeState, Obstacle, Plan, Reason, Rule, Shard,
};

/// Bounds the alternation of byte balance and load balance, whose goals can conflict.
const MAX_ROUNDS: usize = 16;

/// The free space that a node needs to be given a leadership. A node gives it up only when it has none, so a disk that
/// hovers around its reserve does not make leaders move back and forth.
pub const LEADER_SPACE: u64 = 16 << 20;

/// The free space that a node needs to receive a replica: the snapshot is staged before it is installed.
#[must_use]
pub fn space_needed(bytes: u64) -> u64 {
    bytes.saturating_mul(2)
}

/// The free space that each replica needs to repack: a second copy, and a margin for compaction.
#[must_use]
pub fn repack_space(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 4)
}

/// Plans the moves that need no permit: repair, drains and replication-factor changes. The most urgent come first.
#[must_use]
pub fn required_moves(cluster: &Cluster) -> Plan {
    required::plan(cluster)
}

/// Plans placement fixes, load balance, byte balance and leader balance, in that order.
#[must_use]
pub fn balancing_moves(cluster: &Cluster) -> Plan {
    let mut layout = Layout::new(cluster, MoveOrder::Any);
    let shards = largest_first(cluster, |_| true);

    let is_improved = placement::improve(&mut layout, &shards);
    let has_fixes = load_balance::balance(&mut layout, &shards, is_improved) || is_improved;
    // A byte move can enable a move for load, or a placement fix if domains overlap.
    for _ in 0..MAX_ROUNDS {
        let has_more = byte_balance::balance(&mut layout, &shards, has_fixes)
            && (placement::improve(&mut layout, &shards) | load_balance::balance(&mut layout, &shards, true));
        if !has_more {
            break;
        }
    }

    let (mut moves, leaders) = sequence::replica_moves(&layout, &shards);
    let transfers = leader_balance::transfers(&layout, &leaders, !moves.is_empty());
    moves.extend(transfers);
    Plan {
        moves,
        blocked: placement::blocked(&layout),
    }
}

/// The unpinned shards that pass `filter`. Placing large shards first leaves the small ones to fill the gaps.
fn largest_first(cluster: &Cluster, filter: impl Fn(&Shard) -> bool) -> Vec<usize> {
    let mut shards: Vec<_> = (cluster.shards.iter().enumerate())
        .filter(|(_, shard)| !shard.is_pinned && filter(shard))
        .map(|(index, shard)| (std::cmp::Reverse(shard.bytes), index))
        .collect();
    shards.sort_unstable();
    shards.into_iter().map(|(_, index)| index).collect()
}
