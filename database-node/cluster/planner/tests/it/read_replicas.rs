//! Where read replicas go, and when they yield.

use pliantdb_planner::read_replicas::{moves, node_to_clear};
use pliantdb_planner::{Action, Cluster, NodeState, balancing_moves, required_moves};

use crate::fixtures::{GIB, actions, add_shards, cluster};

/// Two nodes in each of three zones, and one shard with a voter in each zone.
fn six_nodes(read_replicas: &[usize]) -> Cluster {
    let mut cluster = cluster(&[0, 1, 2, 0, 1, 2], 3);
    add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
    cluster.shards[0].read_replicas = read_replicas.to_vec();
    cluster
}

fn placed(mut cluster: Cluster, wanted: usize) -> Vec<usize> {
    cluster.shards[0].wanted_read_replicas = wanted;
    moves(&mut cluster);
    assert_eq!(moves(&mut cluster), [], "a second plan changes nothing");
    cluster.shards[0].read_replicas.sort_unstable();
    cluster.shards.swap_remove(0).read_replicas
}

#[test]
fn read_replicas_go_only_to_active_eligible_nodes_with_space() {
    assert_eq!(placed(six_nodes(&[]), 9), [3, 4, 5]);
    assert_eq!(placed(six_nodes(&[3, 4, 5]), 1).len(), 1);
    let obstacles: [fn(&mut Cluster); 4] = [
        |cluster| cluster.rules[0].nodes[4].is_eligible = false,
        |cluster| cluster.nodes[4].state = NodeState::Unreachable,
        |cluster| cluster.nodes[4].free_bytes = Some(2 * GIB - 1),
        |cluster| {
            add_shards(cluster, 1, 20 * GIB, &[0, 4, 2]);
            cluster.nodes[4].free_bytes = Some(5 * GIB);
        },
    ];
    for obstacle in obstacles {
        let mut cluster = six_nodes(&[]);
        obstacle(&mut cluster);
        assert_eq!(placed(cluster, 9), [3, 5]);
    }
}

#[test]
fn read_replicas_of_several_shards_spread_evenly() {
    let mut cluster = six_nodes(&[]);
    add_shards(&mut cluster, 5, GIB, &[0, 1, 2]);
    for shard in &mut cluster.shards {
        shard.wanted_read_replicas = 1;
    }
    moves(&mut cluster);
    assert_eq!(cluster.bytes_by_node()[3..], [2 * GIB; 3]);
}

#[test]
fn read_replicas_cause_no_byte_balancing() {
    let mut cluster = six_nodes(&[3]);
    add_shards(&mut cluster, 7, GIB, &[0, 1, 2]);
    for shard in &mut cluster.shards {
        shard.read_replicas = vec![3];
    }
    add_shards(&mut cluster, 8, GIB, &[3, 4, 5]);
    for (node, held) in cluster.bytes_by_node().into_iter().enumerate() {
        cluster.nodes[node].free_bytes = Some(21 * GIB - held);
    }
    let is_move = |action: &Action| matches!(action, Action::MoveReplica { .. });
    assert!(!actions(&balancing_moves(&cluster)).iter().any(is_move));
}

#[test]
fn repair_promotes_a_read_replica_that_spreads_as_well() {
    for (read_replica, target) in [(4, 4), (3, 3), (5, 3)] {
        let mut cluster = cluster(&[0, 1, 2, 0, 0, 2], 3);
        add_shards(&mut cluster, 1, GIB, &[0, 1, 2]);
        cluster.shards[0].read_replicas = vec![read_replica];
        cluster.nodes[0].state = NodeState::Failed;
        cluster.nodes[read_replica].free_bytes = Some(GIB);
        let moved = Action::MoveReplica { from: 0, to: target };
        assert_eq!(actions(&required_moves(&cluster)), [moved]);
    }
}

#[test]
fn node_drops_read_replicas_when_it_fails_or_its_space_is_needed() {
    let cleared = |change: fn(&mut Cluster)| {
        let mut cluster = six_nodes(&[3]);
        change(&mut cluster);
        node_to_clear(&cluster, &required_moves(&cluster).blocked, |_| false)
    };
    assert_eq!(
        cleared(|cluster| cluster.nodes[3].state = NodeState::Unreachable),
        None
    );
    assert_eq!(
        cleared(|cluster| cluster.nodes[3].state = NodeState::Failed),
        Some(3)
    );
    assert_eq!(
        cleared(|cluster| cluster.nodes[3].free_bytes = Some(GIB / 8)),
        None
    );
    assert_eq!(
        cleared(|cluster| cluster.nodes[3].free_bytes = Some(GIB / 10)),
        Some(3)
    );
    assert_eq!(cleared(|cluster| cluster.nodes[4].free_bytes = Some(0)), None);
    let repair_lacks_space = |cluster: &mut Cluster| {
        add_shards(cluster, 1, GIB, &[0, 1]);
        for node in &mut cluster.nodes {
            node.free_bytes = Some(GIB);
        }
    };
    assert_eq!(cleared(repair_lacks_space), Some(3));
}

#[test]
fn staged_copy_drops_read_replicas_only_if_it_fills_the_disk() {
    for (free, cleared) in [(GIB / 100, None), (0, Some(3))] {
        let mut cluster = six_nodes(&[3]);
        cluster.nodes[3].free_bytes = Some(free);
        assert_eq!(node_to_clear(&cluster, &[], |_| true), cleared);
    }
}
