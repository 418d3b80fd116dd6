//! Examples of repair, drains and replication-factor changes.

use pliantdb_planner::Action::{AddReplica, MoveReplica, RemoveReplica};
use pliantdb_planner::NodeState::{Draining, Failed, Unreachable};
use pliantdb_planner::{Blocked, Cluster, Obstacle, Plan, Reason};

use crate::checker::{balance, repair};
use crate::fixtures::{GIB, actions, add_shards, cluster, replica_counts};
use crate::scale_out;

#[test]
fn unreachable_ineligible_and_pinned_replicas_stay() {
    let mut cluster = cluster(&[0; 6], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
    add_shards(&mut cluster, 1, GIB, &[0, 3]);
    cluster.nodes[1].state = Unreachable;
    cluster.rules[0].nodes[2].is_eligible = false;
    cluster.nodes[3].state = Failed;
    cluster.shards[1].is_pinned = true;
    assert_eq!(repair(&cluster).0, Plan::default());
}

#[test]
fn shards_with_fewest_healthy_voters_come_first() {
    let mut cluster = cluster(&[0; 6], 3);
    for voters in [&[0, 1, 2, 3][..], &[0, 1, 4], &[0, 1, 5], &[0]] {
        add_shards(&mut cluster, 1, GIB, voters);
    }
    cluster.nodes[4].state = Draining;
    cluster.nodes[5].state = Failed;
    let order: Vec<_> = repair(&cluster)
        .0
        .moves
        .iter()
        .map(|planned| (planned.shard, planned.reason))
        .collect();
    let repairs = [3, 3, 2].map(|shard| (shard, Reason::Repair));
    assert_eq!(order[..3], repairs);
    assert_eq!(order[3..], [(1, Reason::Drain), (0, Reason::ReplicationFactor)]);
}

#[test]
fn target_is_chosen_by_spread_then_preference_then_emptiness() {
    let mut cluster = cluster(&[0, 0, 1, 1, 1], 2);
    add_shards(&mut cluster, 1, GIB, &[0]);
    add_shards(&mut cluster, 1, GIB, &[2, 3]);
    cluster.rules[0].nodes[1].is_preferred = true;
    assert_eq!(actions(&repair(&cluster).0), [AddReplica { to: 4 }]);
    cluster.rules[0].nodes[3].is_preferred = true;
    assert_eq!(actions(&repair(&cluster).0), [AddReplica { to: 3 }]);
}

#[test]
fn two_leaving_replicas_keep_their_zones() {
    let mut cluster = cluster(&[0, 1, 2, 1, 0], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
    cluster.nodes[0].state = Failed;
    cluster.nodes[1].state = Draining;
    assert_eq!(
        actions(&repair(&cluster).0),
        [MoveReplica { from: 0, to: 4 }, MoveReplica { from: 1, to: 3 }]
    );
}

#[test]
fn blocked_shard_names_its_obstacle() {
    let mut cluster = cluster(&[0; 4], 3);
    add_shards(&mut cluster, 2, GIB, &[0, 1, 2]);
    cluster.nodes[2].state = Draining;
    cluster.nodes[3].free_bytes = Some(3 * GIB - 1);
    let (plan, _) = repair(&cluster);
    assert_eq!(actions(&plan), [MoveReplica { from: 2, to: 3 }]);
    assert_eq!(
        plan.blocked,
        [Blocked {
            shard: 1,
            reason: Reason::Drain,
            obstacle: Obstacle::NoSpace
        }]
    );

    cluster.nodes[3].state = Unreachable;
    cluster.nodes[1].state = Failed;
    let blocked = |shard| Blocked {
        shard,
        reason: Reason::Repair,
        obstacle: Obstacle::NoEligibleNode,
    };
    assert_eq!(repair(&cluster).0.blocked, [blocked(0), blocked(1)]);
}

#[test]
fn surplus_removal_drops_unusable_replicas_first() {
    let mut cluster = cluster(&[0, 0, 0, 1, 2, 3, 4], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2, 3, 4, 5, 6]);
    cluster.rules[0].nodes[6].is_eligible = false;
    for (node, state) in [(3, Failed), (4, Draining), (5, Unreachable)] {
        cluster.nodes[node].state = state;
    }
    assert_eq!(
        actions(&repair(&cluster).0),
        [3, 4, 5, 6].map(|from| RemoveReplica { from })
    );
}

#[test]
fn surplus_removal_keeps_spread_then_leader_then_emptiest_node() {
    let mut cluster = cluster(&[0, 0, 0, 1], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2, 3]);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 3]);
    add_shards(&mut cluster, 1, GIB / 2, &[0, 2, 3]);
    assert_eq!(actions(&repair(&cluster).0), [RemoveReplica { from: 1 }]);
}

#[test]
fn surplus_removal_keeps_a_healthy_quorum() {
    let mut cluster = cluster(&[0; 3], 1);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
    cluster.nodes[1].state = Draining;
    cluster.nodes[2].state = Unreachable;
    assert_eq!(
        actions(&repair(&cluster).0),
        [RemoveReplica { from: 2 }, RemoveReplica { from: 1 }]
    );
}

#[test]
fn drain_leaves_no_bytes_to_balance() {
    let (_, mut cluster) = balance(&scale_out::cluster(1, 30, 2000));
    cluster.nodes[0].state = Draining;
    let (_, drained) = repair(&cluster);
    assert_eq!(replica_counts(&drained)[0], 0);
    assert!(
        balance(&drained)
            .0
            .moves
            .iter()
            .all(|planned| planned.reason == Reason::LeaderBalance)
    );
}

#[test]
fn empty_cluster_has_empty_plans() {
    assert_eq!(repair(&Cluster::default()).0, Plan::default());
    assert_eq!(balance(&Cluster::default()).0, Plan::default());
}
