//! Properties of plans for random clusters. The checker validates each move on the way.

use pliantdb_planner::NodeState::{Active, Draining, Failed, Unreachable};
use pliantdb_planner::{
    Candidate, Cluster, Node, Plan, Reason, Rule, Shard, balancing_moves, required_moves,
};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::checker::{balance, placement_faults, repair};
use crate::fixtures::{self, GIB};
use crate::scale_out::{puts, used_bytes};

const SEEDS: u64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Space {
    Unknown,
    EqualDisks,
    MixedDisks,
    Scarce,
}

const AMPLE: [Space; 3] = [Space::Unknown, Space::EqualDisks, Space::MixedDisks];
const ANY: [Space; 4] = [
    Space::Unknown,
    Space::EqualDisks,
    Space::MixedDisks,
    Space::Scarce,
];

fn random_rule(rng: &mut StdRng, nodes: usize) -> Rule {
    let zones = rng.random_range(1..=4);
    let machines = rng.random_range(1..=2 * nodes as u32);
    let is_nested = rng.random_bool(0.7);
    let eligible = if rng.random_bool(0.3) { 0.7 } else { 1.0 };
    let preferred = if rng.random_bool(0.3) { 0.4 } else { 0.0 };
    let nodes = (0..nodes)
        .map(|_| {
            let machine = rng.random_range(0..machines);
            let zone = if is_nested {
                machine % zones
            } else {
                rng.random_range(0..zones)
            };
            Candidate {
                is_eligible: rng.random_bool(eligible),
                is_preferred: rng.random_bool(preferred),
                domains: [zone, machine],
            }
        })
        .collect();
    Rule {
        replicas: rng.random_range(1..=5),
        nodes,
    }
}

fn random_cluster(rng: &mut StdRng, space: Space) -> Cluster {
    let count = rng.random_range(1..=12);
    let states = if rng.random() {
        &[Active][..]
    } else {
        &[Active, Active, Active, Unreachable, Draining, Failed]
    };
    let nodes = (0..count)
        .map(|_| Node {
            state: states[rng.random_range(0..states.len())],
            free_bytes: None,
            millicores: 4_000,
        })
        .collect();
    let rules: Vec<_> = (0..rng.random_range(1..=3))
        .map(|_| random_rule(rng, count))
        .collect();
    let mut occupied: Vec<_> = (0..rng.random_range(count.div_ceil(2)..=count)).collect();
    let smallest = rng.random_range(10.0..30.0_f64);
    let shards = (0..rng.random_range(0..60))
        .map(|_| {
            let rule = rng.random_range(0..rules.len());
            let voters = if rng.random_bool(0.8) {
                rules[rule].replicas
            } else {
                rng.random_range(1..=6)
            };
            occupied.shuffle(rng);
            Shard {
                rule,
                bytes: rng.random_range(smallest..30.0).exp2() as u64,
                peaks: [puts(rng.random_range(0.0..12.0_f64).exp2() as u64); 2],
                share: 1.0,
                voters: occupied.iter().copied().take(voters).collect(),
                leader: occupied[0],
                is_pinned: rng.random_bool(0.05),
                ..Shard::default()
            }
        })
        .collect();
    let mut cluster = Cluster { nodes, rules, shards };
    let used = used_bytes(&cluster);
    for (node, used) in cluster.nodes.iter_mut().zip(used) {
        node.free_bytes = match space {
            Space::Unknown => None,
            Space::EqualDisks => Some(200 * GIB - used),
            Space::MixedDisks => Some(rng.random_range(200 * GIB..600 * GIB) - used),
            Space::Scarce => rng.random_bool(0.9).then(|| rng.random_range(0..4 * GIB)),
        };
    }
    cluster
}

/// Runs `check` on a random cluster for each seed. A failure's output ends with its seed.
fn for_each_cluster(spaces: &[Space], mut check: impl FnMut(Cluster, &mut StdRng)) {
    struct Case(u64, Space);
    impl Drop for Case {
        #[allow(clippy::print_stderr, reason = "names the failing case")]
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("seed {}, {:?}", self.0, self.1);
            }
        }
    }
    for seed in 0..SEEDS {
        for &space in spaces {
            let _case = Case(seed, space);
            let mut rng = StdRng::seed_from_u64(seed);
            check(random_cluster(&mut rng, space), &mut rng);
        }
    }
}

fn has_reason(plan: &Plan, reason: Reason) -> bool {
    plan.moves.iter().any(|planned| planned.reason == reason)
}

#[test]
fn required_moves_settle_every_shard_that_is_not_blocked() {
    for_each_cluster(&ANY, |cluster, _| {
        let (plan, after) = repair(&cluster);
        assert_eq!(plan, required_moves(&cluster));
        for (index, shard) in after
            .shards
            .iter()
            .enumerate()
            .filter(|(_, shard)| !shard.is_pinned)
        {
            let is_settled = shard.voters.len() == after.rules[shard.rule].replicas
                && shard
                    .voters
                    .iter()
                    .all(|&voter| matches!(after.nodes[voter].state, Active | Unreachable));
            assert_ne!(
                is_settled,
                plan.blocked.iter().any(|blocked| blocked.shard == index)
            );
        }
    });
}

#[test]
fn required_moves_converge_in_one_plan() {
    for_each_cluster(&AMPLE, |cluster, _| {
        assert_eq!(required_moves(&repair(&cluster).1).moves, []);
    });
}

#[test]
fn balancing_converges_in_one_plan() {
    for_each_cluster(&AMPLE, |cluster, _| {
        let (plan, mut after) = balance(&cluster);
        assert_eq!(plan, balancing_moves(&cluster));
        assert_eq!(balancing_moves(&after).moves, []);
        after.nodes = cluster.nodes;
        assert_eq!(balancing_moves(&after).moves, [], "with stale free space");
    });
}

#[test]
fn balancing_with_scarce_space_ends() {
    for_each_cluster(&[Space::Scarce], |mut cluster, _| {
        let ends = (0..30).any(|_| {
            let (plan, after) = balance(&cluster);
            cluster = after;
            plan.moves.is_empty()
        });
        assert!(ends);
    });
}

#[test]
fn noise_after_balancing_causes_no_moves() {
    let mut checked = 0;
    for_each_cluster(&AMPLE, |cluster, rng| {
        let (plan, mut after) = balance(&cluster);
        // Bytes or leaders that needed no move may be just short of their threshold, so they get no noise.
        if plan.moves.is_empty() {
            return;
        }
        let has_replica_moves =
            has_reason(&plan, Reason::ByteBalance) || has_reason(&plan, Reason::Placement);
        let mut perturb = |value: &mut u64| *value = (*value as f64 * rng.random_range(0.97..1.03)) as u64;
        for shard in &mut after.shards {
            perturb(&mut shard.peaks[0].changes);
            perturb(&mut shard.peaks[1].changes);
        }
        if has_replica_moves {
            after
                .shards
                .iter_mut()
                .for_each(|shard| perturb(&mut shard.bytes));
            after
                .nodes
                .iter_mut()
                .filter_map(|node| node.free_bytes.as_mut())
                .for_each(perturb);
        }
        assert_eq!(balancing_moves(&after).moves, []);
        checked += 1;
    });
    assert!(checked > SEEDS);
}

#[test]
fn no_single_move_improves_placement_after_balancing() {
    for_each_cluster(&[Space::EqualDisks], |cluster, _| {
        let (_, mut after) = balance(&cluster);
        let active: Vec<_> = (0..after.nodes.len())
            .filter(|&node| after.nodes[node].state == Active)
            .collect();
        for (index, shard) in after
            .shards
            .clone()
            .iter()
            .enumerate()
            .filter(|(_, shard)| !shard.is_pinned)
        {
            let faults = placement_faults(&after, index);
            for (position, from) in shard
                .voters
                .iter()
                .enumerate()
                .filter(|(_, from)| active.contains(from))
            {
                for &to in active.iter().filter(|to| !shard.voters.contains(to)) {
                    after.shards[index].voters[position] = to;
                    let is_better = placement_faults(&after, index) < faults;
                    assert!(
                        !(is_better && after.rules[shard.rule].nodes[to].is_eligible),
                        "{index}: {from} to {to}"
                    );
                }
                after.shards[index].voters[position] = *from;
            }
        }
    });
}

#[test]
fn scale_out_of_well_filled_disks_is_stable_while_free_space_lags() {
    for percent in [10, 30, 55] {
        let mut cluster = fixtures::cluster(&[0; 5], 3);
        fixtures::add_shards(&mut cluster, percent, GIB, &[0, 1, 2]);
        fixtures::set_disks(&mut cluster, &[100 * GIB; 5]);
        let (_, mut after) = balance(&cluster);
        for stale_nodes in [3, 5] {
            after.nodes[..stale_nodes].copy_from_slice(&cluster.nodes[..stale_nodes]);
            assert_eq!(balancing_moves(&after), Plan::default(), "{percent} % full");
        }
    }
}

#[test]
fn extreme_values_give_valid_plans() {
    for_each_cluster(&[Space::Unknown], |mut cluster, rng| {
        let mut extreme = || [0, 1, u64::MAX / 2, u64::MAX][rng.random_range(0..4)];
        for shard in &mut cluster.shards {
            (shard.bytes, shard.peaks) = (extreme(), [puts(extreme()); 2]);
        }
        for node in &mut cluster.nodes {
            node.free_bytes = Some(extreme()).filter(|&free| free != 1);
        }
        cluster.rules[0].replicas = extreme() as usize;
        assert!(
            repair(&cluster)
                .1
                .shards
                .iter()
                .all(|shard| !shard.voters.is_empty())
        );
        balance(&cluster);
    });
}
