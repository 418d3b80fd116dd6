//! A large cluster that has just gained 10 % more nodes. The `planner_scale` example shares this file.

use pliantdb_planner::capacity::Demand;
use pliantdb_planner::{Action, Candidate, Cluster, Node, NodeState, Plan, Rule, Shard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const ZONES: usize = 3;

/// `nodes` nodes in three zones hold three replicas of each shard, and a tenth as many nodes are empty.
///
/// Sizes are log-uniform from 1 MiB to 4 GiB. Each replica is on the emptier of two random nodes of its zone, so the
/// old nodes are roughly even.
pub fn cluster(seed: u64, nodes: usize, shards: usize) -> Cluster {
    let mut rng = StdRng::seed_from_u64(seed);
    let total = nodes + nodes / 10;
    let mut used = vec![0; total];
    let shards: Vec<_> = (0..shards)
        .map(|_| {
            let bytes = rng.random_range(20.0..32.0_f64).exp2() as u64;
            let voters: Vec<_> = (0..ZONES)
                .map(|zone| {
                    let mut pick = || zone + ZONES * rng.random_range(0..(nodes - zone).div_ceil(ZONES));
                    let node = std::cmp::min_by_key(pick(), pick(), |&node| used[node]);
                    used[node] += bytes;
                    node
                })
                .collect();
            Shard {
                rule: 0,
                bytes,
                peaks: [puts(rng.random_range(0.0..10.0_f64).exp2() as u64); 2],
                share: 1.0,
                leader: voters[rng.random_range(0..ZONES)],
                voters,
                is_pinned: false,
                ..Shard::default()
            }
        })
        .collect();
    let disk = 2 * used.iter().max().unwrap_or(&0);
    let candidate = |node| Candidate {
        is_eligible: true,
        is_preferred: false,
        domains: [(node % ZONES) as u32, node as u32],
    };
    Cluster {
        nodes: used
            .iter()
            .map(|used| Node {
                state: NodeState::Active,
                free_bytes: Some(disk - used),
                millicores: 4_000,
            })
            .collect(),
        rules: vec![Rule {
            replicas: ZONES,
            nodes: (0..total).map(candidate).collect(),
        }],
        shards,
    }
}

/// The bytes on each node.
pub fn used_bytes(cluster: &Cluster) -> Vec<u64> {
    let mut used = vec![0_u64; cluster.nodes.len()];
    for shard in &cluster.shards {
        for &voter in &shard.voters {
            used[voter] = used[voter].saturating_add(shard.bytes);
        }
    }
    used
}

/// How good a plan is.
pub struct Quality {
    /// The bytes on the fullest node after the plan, divided by the mean.
    pub fullest_to_mean: f64,
    /// The bytes moved, divided by the least that brings every node to the mean.
    pub moved_to_minimum: f64,
}

/// Rates a balancing plan.
pub fn quality(cluster: &Cluster, plan: &Plan) -> Quality {
    let mut used: Vec<_> = used_bytes(cluster)
        .into_iter()
        .map(|bytes| bytes as f64)
        .collect();
    let mean = used.iter().sum::<f64>() / used.len() as f64;
    let minimum: f64 = used.iter().map(|used| (used - mean).max(0.0)).sum();
    let mut moved = 0.0;
    for planned in &plan.moves {
        if let Action::MoveReplica { from, to } = planned.action {
            let bytes = cluster.shards[planned.shard].bytes as f64;
            used[from] -= bytes;
            used[to] += bytes;
            moved += bytes;
        }
    }
    Quality {
        fullest_to_mean: used.into_iter().fold(0.0, f64::max) / mean,
        moved_to_minimum: moved / minimum,
    }
}

pub fn puts(per_second: u64) -> Demand {
    Demand {
        writes: per_second,
        changes: per_second,
        ..Demand::default()
    }
}
