//! Applies plans and checks every move, independently of the planner's own bookkeeping.

use std::collections::HashSet;

use pliantdb_planner::{
    Action, Cluster, Move, NodeState, Plan, Reason, balancing_moves, required_moves, space_needed,
};

use crate::scale_out::used_bytes;

/// Plans and applies the required moves.
pub fn repair(cluster: &Cluster) -> (Plan, Cluster) {
    let plan = required_moves(cluster);
    let after = apply(cluster, &plan);
    (plan, after)
}

/// Plans and applies the balancing moves.
pub fn balance(cluster: &Cluster) -> (Plan, Cluster) {
    let plan = balancing_moves(cluster);
    let after = apply(cluster, &plan);
    (plan, after)
}

/// Ineligible voters, pairs that share a zone, pairs that share a machine, and voters that are not preferred.
pub fn placement_faults(cluster: &Cluster, shard: usize) -> [usize; 4] {
    let shard = &cluster.shards[shard];
    let voters: Vec<_> = shard
        .voters
        .iter()
        .map(|&voter| cluster.rules[shard.rule].nodes[voter])
        .collect();
    let pairs = |depth: usize| {
        (0..voters.len())
            .map(|a| {
                (0..a)
                    .filter(|&b| voters[a].domains[depth] == voters[b].domains[depth])
                    .count()
            })
            .sum()
    };
    [
        voters.iter().filter(|voter| !voter.is_eligible).count(),
        pairs(0),
        pairs(1),
        voters.iter().filter(|voter| !voter.is_preferred).count(),
    ]
}

/// The cluster after the plan, with its free space updated.
fn apply(before: &Cluster, plan: &Plan) -> Cluster {
    assert!(plan.moves.is_sorted_by_key(|planned| planned.reason));
    let blocked: HashSet<_> = plan.blocked.iter().map(|blocked| blocked.shard).collect();
    assert_eq!(blocked.len(), plan.blocked.len(), "a shard is blocked twice");

    let mut cluster = before.clone();
    let mut touched = HashSet::new();
    for planned in &plan.moves {
        let ends = match planned.action {
            Action::TransferLeader { .. } => vec![usize::MAX],
            action => <[_; 2]>::from(action.nodes()).into_iter().flatten().collect(),
        };
        assert!(
            ends.iter().all(|&node| touched.insert((planned.shard, node))),
            "moved twice: {planned:?}"
        );
        let faults = placement_faults(&cluster, planned.shard);
        apply_move(&mut cluster, planned);
        match planned.reason {
            Reason::Placement | Reason::LoadBalance => {
                assert!(placement_faults(&cluster, planned.shard) <= faults, "{planned:?}");
            }
            Reason::ByteBalance => {
                assert_eq!(placement_faults(&cluster, planned.shard), faults, "{planned:?}");
            }
            _ => {}
        }
    }
    for (node, (old, new)) in used_bytes(before)
        .into_iter()
        .zip(used_bytes(&cluster))
        .enumerate()
    {
        let free = before.nodes[node].free_bytes;
        cluster.nodes[node].free_bytes = free.map(|free| free.saturating_add(old).saturating_sub(new));
    }
    cluster
}

/// Takes space at the target and frees none at the source.
fn apply_move(cluster: &mut Cluster, planned: &Move) {
    let shard = &mut cluster.shards[planned.shard];
    assert!(!shard.is_pinned, "{planned:?}");
    let (from, to) = planned.action.nodes();
    if let Some(from) = from {
        assert!(shard.voters.contains(&from), "{planned:?}");
        let state = cluster.nodes[from].state;
        match planned.reason {
            Reason::Repair => assert_eq!(state, NodeState::Failed),
            Reason::Drain => assert_eq!(state, NodeState::Draining),
            Reason::ReplicationFactor => assert!(shard.voters.len() > cluster.rules[shard.rule].replicas),
            _ => assert_eq!(state, NodeState::Active),
        }
    }
    if let Some(to) = to {
        assert_eq!(cluster.nodes[to].state, NodeState::Active, "{planned:?}");
        assert!(cluster.rules[shard.rule].nodes[to].is_eligible, "{planned:?}");
    }
    if let Action::TransferLeader { from, to } = planned.action {
        assert!(
            shard.leader == from && from != to && shard.voters.contains(&to),
            "{planned:?}"
        );
        shard.leader = to;
        return;
    }
    if let Some(to) = to {
        assert!(!shard.voters.contains(&to), "{planned:?}");
        shard.voters.push(to);
        if let Some(free) = &mut cluster.nodes[to].free_bytes {
            assert!(*free >= space_needed(shard.bytes), "{planned:?}");
            *free -= shard.bytes;
        }
    }
    shard.voters.retain(|&voter| Some(voter) != from);
    if from == Some(shard.leader) {
        shard.leader = to.or(shard.voters.iter().copied().min()).unwrap();
    }
}
