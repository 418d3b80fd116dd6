//! Repair, drains and replication-factor changes.

use crate::cost::{Cost, must_evacuate};
use crate::layout::{Layout, MoveOrder};
use crate::{Action, Blocked, Cluster, Move, NodeState, Plan, Reason, Shard, largest_first};

pub(crate) fn plan(cluster: &Cluster) -> Plan {
    let mut shards = largest_first(cluster, |shard| {
        shard.voters.len() != replicas(cluster, shard)
            || shard
                .voters
                .iter()
                .any(|&voter| must_evacuate(cluster.nodes[voter].state))
    });
    let mut plan = Plan::default();
    if shards.is_empty() {
        return plan;
    }
    let mut layout = Layout::new(cluster, MoveOrder::AsPlanned);

    // Removals run last but are chosen first, so that no surplus replica is copied.
    let mut removals = Vec::new();
    for &shard in &shards {
        remove_surplus(&mut layout, shard, &mut removals);
    }
    shards.sort_by_cached_key(|&shard| healthy_count(cluster, &cluster.shards[shard].voters));
    let mut is_blocked = vec![false; cluster.shards.len()];
    for reason in [Reason::Repair, Reason::Drain] {
        for &shard in &shards {
            if !is_blocked[shard] && !place_replicas(&mut layout, shard, reason, &mut plan.moves) {
                is_blocked[shard] = true;
                plan.blocked.push(Blocked {
                    shard,
                    reason,
                    obstacle: layout.obstacle(shard),
                });
            }
        }
    }
    plan.moves.extend(removals);
    plan
}

/// The last replica is never removed.
fn replicas(cluster: &Cluster, shard: &Shard) -> usize {
    cluster.rules[shard.rule].replicas.max(1)
}

fn is_healthy(cluster: &Cluster, node: usize) -> bool {
    matches!(cluster.nodes[node].state, NodeState::Active | NodeState::Draining)
}

fn healthy_count(cluster: &Cluster, voters: &[usize]) -> usize {
    voters.iter().filter(|&&voter| is_healthy(cluster, voter)).count()
}

/// Plans the repair or the drain of one shard. Returns false if a replica has no target.
fn place_replicas(layout: &mut Layout, shard: usize, reason: Reason, moves: &mut Vec<Move>) -> bool {
    let cluster = layout.cluster;
    let state = if reason == Reason::Repair {
        NodeState::Failed
    } else {
        NodeState::Draining
    };
    loop {
        let voters = layout.voters(shard);
        let from = voters
            .iter()
            .copied()
            .find(|&voter| cluster.nodes[voter].state == state);
        if from.is_none() && voters.len() >= replicas(cluster, &cluster.shards[shard]) {
            return true;
        }
        let slot = layout.slot(shard, from).after_evacuation(cluster);
        let has_space = |node| layout.has_space(shard, node);
        let Some((cost, best)) = layout
            .ranking
            .best_target(&slot, Cost::MAX, f64::INFINITY, has_space)
        else {
            return false;
        };
        // A read replica restores the redundancy at once.
        let mut copies = cluster.shards[shard].read_replicas.iter().copied();
        let is_as_good =
            |node: &usize| layout.is_active(*node) && slot.admits(*node) && slot.cost(*node) <= cost;
        let to = copies.find(is_as_good).unwrap_or(best);
        let action = if let Some(from) = from {
            layout.relocate(shard, from, to);
            Action::MoveReplica { from, to }
        } else {
            layout.add(shard, to);
            Action::AddReplica { to }
        };
        moves.push(Move {
            shard,
            action,
            reason,
        });
    }
}

fn remove_surplus(layout: &mut Layout, shard: usize, moves: &mut Vec<Move>) {
    let cluster = layout.cluster;
    let mut leader = cluster.shards[shard].leader;
    while layout.voters(shard).len() > replicas(cluster, &cluster.shards[shard]) {
        let Some(from) = most_dispensable(layout, shard, leader) else {
            return;
        };
        layout.remove(shard, from);
        if from == leader {
            leader = layout.voters(shard).iter().copied().min().unwrap_or(leader);
        }
        moves.push(Move {
            shard,
            action: Action::RemoveReplica { from },
            reason: Reason::ReplicationFactor,
        });
    }
}

fn most_dispensable(layout: &Layout, shard: usize, leader: usize) -> Option<usize> {
    let cluster = layout.cluster;
    let voters = layout.voters(shard);
    // A draining voter stays for now if the quorum would otherwise depend on an unreachable one.
    let can_spare_healthy = 2 * healthy_count(cluster, voters) > voters.len() + 1;
    voters.iter().copied().max_by_key(|&voter| {
        let urgency = match cluster.nodes[voter].state {
            NodeState::Failed => 3,
            NodeState::Draining => 2,
            NodeState::Unreachable => 1,
            NodeState::Active => 0,
        };
        (
            can_spare_healthy || !is_healthy(cluster, voter),
            urgency,
            layout.slot(shard, Some(voter)).cost(voter),
            voter != leader,
            layout.ranking.level(voter).to_bits(),
            voter,
        )
    })
}
