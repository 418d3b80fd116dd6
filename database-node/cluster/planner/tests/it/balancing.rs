//! Examples of placement fixes, byte balance and leader balance.

use pliantdb_planner::Action::MoveReplica;
use pliantdb_planner::{Blocked, Cluster, Obstacle, Plan, Reason, balancing_moves};

use crate::checker::balance;
use crate::fixtures::{GIB, MIB, actions, add_shards, cluster, leader_counts, replica_counts, set_disks};
use crate::scale_out;

/// One replica per shard, and `counts` shards of 1 GiB on each node.
fn unreplicated(counts: &[usize]) -> Cluster {
    let mut cluster = cluster(&vec![0; counts.len()], 1);
    for (node, &count) in counts.iter().enumerate() {
        add_shards(&mut cluster, count, GIB, &[node]);
    }
    cluster
}

/// Three nodes that hold every shard and lead `counts` of them.
fn led(counts: [usize; 3]) -> Cluster {
    let mut cluster = cluster(&[0; 3], 3);
    for (node, count) in counts.into_iter().enumerate() {
        add_shards(&mut cluster, count, GIB, &[node, (node + 1) % 3, (node + 2) % 3]);
    }
    cluster
}

#[test]
fn ineligible_voter_moves_or_is_blocked() {
    let mut cluster = cluster(&[0, 1, 2, 0], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
    cluster.rules[0].nodes[2].is_eligible = false;
    assert_eq!(actions(&balance(&cluster).0), [MoveReplica { from: 2, to: 3 }]);

    let blocked = |obstacle| {
        [Blocked {
            shard: 0,
            reason: Reason::Placement,
            obstacle,
        }]
    };
    cluster.nodes[3].free_bytes = Some(GIB);
    assert_eq!(balance(&cluster).0.blocked, blocked(Obstacle::NoSpace));
    cluster.rules[0].nodes[3].is_eligible = false;
    assert_eq!(balance(&cluster).0.blocked, blocked(Obstacle::NoEligibleNode));
}

#[test]
fn zones_outrank_machines_and_machines_outrank_preference() {
    let mut cluster = cluster(&[0, 0, 0, 0, 1], 2);
    add_shards(&mut cluster, 1, GIB, &[0, 1]);
    for node in 0..3 {
        cluster.rules[0].nodes[node].domains[1] = 0;
        cluster.rules[0].nodes[node].is_preferred = node != 1;
    }
    for to in [4, 3, 2] {
        let (plan, _) = balance(&cluster);
        assert_eq!(actions(&plan), [MoveReplica { from: 1, to }]);
        assert_eq!(plan.moves[0].reason, Reason::Placement);
        cluster.rules[0].nodes[to].is_eligible = false;
    }
}

#[test]
fn ten_tiny_databases_spread_from_three_nodes_to_five() {
    for step in [0, 100, 1000] {
        let mut cluster = cluster(&[0; 5], 3);
        for index in 0..10 {
            add_shards(&mut cluster, 1, index * step, &[0, 1, 2]);
        }
        set_disks(
            &mut cluster,
            &[100 * GIB, 99 * GIB, 102 * GIB, 97 * GIB, 100 * GIB],
        );
        let (plan, after) = balance(&cluster);
        assert_eq!(replica_counts(&after), [6; 5]);
        assert_eq!(
            plan.moves
                .iter()
                .filter(|planned| planned.reason == Reason::ByteBalance)
                .count(),
            12
        );
        assert!(leader_counts(&after).iter().all(|count| (1..=3).contains(count)));
    }
}

#[test]
fn byte_balance_keeps_one_replica_per_zone() {
    let mut cluster = cluster(&[0, 1, 2, 0, 1], 3);
    add_shards(&mut cluster, 10, GIB, &[0, 1, 2]);
    assert_eq!(replica_counts(&balance(&cluster).1), [5, 5, 10, 5, 5]);
}

#[test]
fn byte_balance_starts_only_on_clear_imbalance() {
    assert_eq!(balance(&unreplicated(&[53, 50, 47])).0, Plan::default());
    assert_eq!(balance(&unreplicated(&[1, 0, 0])).0, Plan::default());
    assert_eq!(replica_counts(&balance(&unreplicated(&[60, 50, 40])).1), [50; 3]);
}

#[test]
fn different_disks_are_filled_to_the_same_utilisation() {
    let mut cluster = unreplicated(&[30, 30]);
    set_disks(&mut cluster, &[100 * GIB, 120 * GIB]);
    assert_eq!(balance(&cluster).0, Plan::default());
    set_disks(&mut cluster, &[100 * GIB, 200 * GIB]);
    assert_eq!(replica_counts(&balance(&cluster).1), [20, 40]);
}

#[test]
fn nearly_full_node_sheds_replicas_despite_even_bytes() {
    let mut cluster = unreplicated(&[95, 95, 95]);
    set_disks(&mut cluster, &[100 * GIB, 120 * GIB, 120 * GIB]);
    let (_, after) = balance(&cluster);
    assert!(replica_counts(&after)[0] <= 85);
    assert_eq!(balance(&after).0, Plan::default());
}

#[test]
fn space_freed_at_a_source_is_not_reused() {
    let mut cluster = cluster(&[0; 3], 1);
    cluster.rules.push(cluster.rules[0].clone());
    add_shards(&mut cluster, 1, GIB, &[1]);
    add_shards(&mut cluster, 1, MIB, &[0]);
    cluster.shards[1].rule = 1;
    for (rule, only) in [(0, 2), (1, 1)] {
        for node in 0..3 {
            cluster.rules[rule].nodes[node].is_eligible = node == only;
        }
    }
    cluster.nodes[1].free_bytes = Some(0);
    let (plan, _) = balance(&cluster);
    assert_eq!(actions(&plan), [MoveReplica { from: 1, to: 2 }]);
    assert_eq!(plan.blocked[0].obstacle, Obstacle::NoSpace);
}

#[test]
fn leader_balance_starts_only_on_clear_imbalance() {
    assert_eq!(balance(&led([4, 3, 3])).0, Plan::default());
    assert_eq!(balance(&led([4, 4, 2])).0, Plan::default());
    let (plan, after) = balance(&led([10, 0, 0]));
    assert_eq!((plan.moves.len(), leader_counts(&after)), (6, vec![4, 3, 3]));
}

#[test]
fn leader_of_a_busy_shard_leads_no_other() {
    let mut cluster = led([4, 3, 3]);
    (cluster.shards[0].peaks, cluster.shards[0].share) = ([scale_out::puts(20_000); 2], 1.0);
    assert_eq!(leader_counts(&balance(&cluster).1)[0], 1);
}

#[test]
fn scale_out_is_even_and_moves_few_bytes() {
    for (seed, nodes) in [(0, 30), (1, 60), (2, 120), (3, 200)] {
        let cluster = scale_out::cluster(seed, nodes, nodes * 100);
        let (plan, after) = balance(&cluster);
        let quality = scale_out::quality(&cluster, &plan);
        assert!(
            quality.fullest_to_mean <= 1.05,
            "{nodes} nodes: {}",
            quality.fullest_to_mean
        );
        assert!(
            quality.moved_to_minimum <= 1.2,
            "{nodes} nodes: {}",
            quality.moved_to_minimum
        );
        assert_eq!(balancing_moves(&after), Plan::default());
    }
}

/// The number of moves back to an earlier node in ten plans, while free space shows only what has arrived.
fn returns_on_nearly_full_disks(remembers: bool) -> usize {
    let mut cluster = unreplicated(&[27, 20, 13]);
    set_disks(&mut cluster, &[28 * GIB; 3]);
    let (mut left, mut returns) = (vec![Vec::new(); cluster.shards.len()], 0);
    for _ in 0..10 {
        let before = scale_out::used_bytes(&cluster);
        for planned in balancing_moves(&cluster).moves {
            if let MoveReplica { from, to } = planned.action {
                returns += usize::from(left[planned.shard].contains(&to));
                left[planned.shard].push(from);
                cluster.shards[planned.shard]
                    .former_voters
                    .extend(remembers.then_some(from));
            }
            cluster.apply(planned.shard, planned.action);
        }
        for (node, after) in scale_out::used_bytes(&cluster).into_iter().enumerate() {
            cluster.nodes[node].free_bytes = Some((28 * GIB).saturating_sub(before[node].max(after)));
        }
    }
    returns
}

#[test]
fn nearly_full_disks_move_no_shard_back() {
    assert!(returns_on_nearly_full_disks(false) > 0);
    assert_eq!(returns_on_nearly_full_disks(true), 0);
}
