//! Small clusters for the examples.

use pliantdb_planner::{Action, Candidate, Cluster, Node, NodeState, Plan, Rule, Shard};

use crate::scale_out::used_bytes;

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// Active nodes in the given zones, each on its own machine, with one rule and no shards.
pub fn cluster(zones: &[u32], replicas: usize) -> Cluster {
    let nodes = (zones.iter().zip(0..))
        .map(|(&zone, machine)| Candidate {
            is_eligible: true,
            is_preferred: false,
            domains: [zone, machine],
        })
        .collect();
    Cluster {
        nodes: vec![
            Node {
                state: NodeState::Active,
                free_bytes: None,
                millicores: 1_000,
            };
            zones.len()
        ],
        rules: vec![Rule { replicas, nodes }],
        shards: Vec::new(),
    }
}

/// Adds `count` shards, led by their first voter.
pub fn add_shards(cluster: &mut Cluster, count: usize, bytes: u64, voters: &[usize]) {
    let shard = Shard {
        rule: 0,
        bytes,
        voters: voters.to_vec(),
        leader: voters[0],
        is_pinned: false,
        ..Shard::default()
    };
    cluster.shards.extend(vec![shard; count]);
}

/// Sets each node's free space from the size of its disk.
pub fn set_disks(cluster: &mut Cluster, sizes: &[u64]) {
    for (node, used) in used_bytes(cluster).into_iter().enumerate() {
        cluster.nodes[node].free_bytes = Some(sizes[node] - used);
    }
}

pub fn actions(plan: &Plan) -> Vec<Action> {
    plan.moves.iter().map(|planned| planned.action).collect()
}

pub fn replica_counts(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.nodes.len())
        .map(|node| {
            cluster
                .shards
                .iter()
                .filter(|shard| shard.voters.contains(&node))
                .count()
        })
        .collect()
}

pub fn leader_counts(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.nodes.len())
        .map(|node| cluster.shards.iter().filter(|shard| shard.leader == node).count())
        .collect()
}
