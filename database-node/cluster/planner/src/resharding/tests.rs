use super::*;
use crate::{Action, Candidate, Node, Rule, Shard};

const SIZE: u64 = 1 << 30;

/// One database with 16 slots, and one shard of each size on the first three nodes.
fn fixture(nodes: u32, shards: &[u64]) -> (Cluster, Database) {
    let node = Node {
        state: NodeState::Active,
        free_bytes: None,
        millicores: 1_000,
    };
    let candidates = (0..nodes).map(|node| Candidate {
        is_eligible: true,
        is_preferred: false,
        domains: [0, node],
    });
    let shard = |&bytes: &u64| Shard {
        rule: 0,
        bytes,
        voters: vec![0, 1, 2],
        leader: 0,
        is_pinned: false,
        ..Shard::default()
    };
    let cluster = Cluster {
        nodes: vec![node; nodes as usize],
        rules: vec![Rule {
            replicas: 3,
            nodes: candidates.collect(),
        }],
        shards: shards.iter().map(shard).collect(),
    };
    let boundary = |index: usize| u16::try_from(index * 16 / shards.len()).unwrap();
    let ranges = (0..shards.len()).map(|index| (index, boundary(index)..boundary(index + 1)));
    (
        cluster,
        Database {
            shards: ranges.collect(),
            min_shards: 1,
            max_shards: 16,
            ..Database::default()
        },
    )
}

fn middle(range: &Range<u16>, wanted: Option<u16>) -> Option<u16> {
    (range.len() > 1).then(|| wanted.unwrap_or(range.start.midpoint(range.end)))
}

fn reasons((mut cluster, mut database): (Cluster, Database)) -> Vec<SplitReason> {
    splits(&mut cluster, &mut database, SIZE, &middle)
        .iter()
        .map(|split| split.reason)
        .collect()
}

fn merged((cluster, database): &(Cluster, Database)) -> Vec<(usize, usize)> {
    merges(cluster, database, SIZE)
        .iter()
        .map(|merge| (merge.shard, merge.into))
        .collect()
}

#[test]
fn oversized_shard_is_halved_until_every_part_fits() {
    assert_eq!(reasons(fixture(3, &[SIZE])), []);
    assert_eq!(reasons(fixture(3, &[3 * SIZE])), [SplitReason::Size; 3]);
    let (mut cluster, mut database) = fixture(3, &[3 * SIZE]);
    splits(&mut cluster, &mut database, SIZE, &middle);
    assert_eq!(database.shards, [(0, 0..4), (3, 4..8), (1, 8..12), (2, 12..16)]);
    assert!(
        cluster
            .shards
            .iter()
            .all(|shard| shard.bytes == 3 * SIZE / 4 && shard.voters == [0, 1, 2])
    );
}

#[test]
fn spare_nodes_split_a_database_down_to_a_sixteenth_of_the_shard_size() {
    assert_eq!(reasons(fixture(5, &[SIZE / 8])), [SplitReason::Balance]);
    assert_eq!(reasons(fixture(5, &[SIZE / 16])), []);
    let mut filtered = fixture(5, &[SIZE]);
    for node in &mut filtered.0.rules[0].nodes[3..] {
        node.is_eligible = false;
    }
    assert_eq!(reasons(filtered), []);
}

#[test]
fn database_is_cut_into_equal_parts_for_its_target() {
    let (mut cluster, mut database) = fixture(3, &[0]);
    database.shards[0].1 = 0..900;
    for (shards, widths) in [(3, vec![300; 3]), (9, vec![100; 9])] {
        database.target = Some(Target {
            shards,
            has_read_replicas: false,
        });
        let splits = splits(&mut cluster, &mut database, SIZE, &middle);
        assert!(splits.iter().all(|split| split.reason == SplitReason::Load));
        assert_eq!(database.widths(), widths);
    }
}

#[test]
fn merges_keep_the_boundaries_of_equal_parts() {
    let (cluster, mut database) = fixture(3, &[0; 9]);
    database.shards = (0..9)
        .map(|index| (usize::from(index), index * 100..(index + 1) * 100))
        .collect();
    database.min_shards = 3;
    assert_eq!(merged(&(cluster, database)), [(1, 0), (4, 3), (7, 6)]);
}

#[test]
fn database_is_split_up_to_its_minimum() {
    let mut small = fixture(3, &[0]);
    small.1.min_shards = 5;
    assert_eq!(reasons(small), [SplitReason::Count; 4]);
}

#[test]
fn splits_stop_at_single_slots_the_maximum_and_pinned_shards() {
    for (max_shards, is_pinned, expected) in [(64, false, 15), (4, false, 3), (1, false, 0), (64, true, 0)] {
        let mut huge = fixture(3, &[100 * SIZE]);
        (huge.1.max_shards, huge.0.shards[0].is_pinned) = (max_shards, is_pinned);
        assert_eq!(reasons(huge).len(), expected);
    }
}

#[test]
fn neighbours_merge_at_a_quarter_of_the_shard_size() {
    let bytes = SIZE / 8;
    assert_eq!(merged(&fixture(3, &[bytes; 2])), [(1, 0)]);
    assert_eq!(merged(&fixture(3, &[bytes, bytes + 1])), []);
    assert_eq!(merged(&fixture(3, &[SIZE, 0, 0, 0])), [(2, 1)]);
}

#[test]
fn merges_keep_the_minimum_and_skip_pinned_shards() {
    let mut small = fixture(3, &[0; 4]);
    assert_eq!(merged(&small), [(1, 0), (3, 2)]);
    small.1.min_shards = 3;
    assert_eq!(merged(&small), [(1, 0)]);
    small.0.shards[1].is_pinned = true;
    assert_eq!(merged(&small), [(3, 2)]);
}

#[test]
fn merge_first_moves_replicas_to_nodes_that_can_receive_them() {
    let mut apart = fixture(4, &[1024; 2]);
    apart.0.shards[1].voters = vec![0, 1, 3];
    assert_eq!(merges(&apart.0, &apart.1, SIZE)[0].moves, [(3, 2)]);
    let obstacles: [fn(&mut Cluster); 3] = [
        |cluster| cluster.nodes[2].free_bytes = Some(2047),
        |cluster| cluster.nodes[2].state = NodeState::Draining,
        |cluster| cluster.rules[0].nodes[2].is_eligible = false,
    ];
    for obstacle in obstacles {
        let mut blocked = apart.clone();
        obstacle(&mut blocked.0);
        assert_eq!(merged(&blocked), []);
    }
}

#[test]
fn planning_again_after_splits_gives_nothing() {
    for nodes in [3, 4, 5, 9] {
        for bytes in [0, SIZE / 15, SIZE / 3, SIZE + 1, 5 * SIZE, 100 * SIZE] {
            for min_shards in [1, 3, 5] {
                let mut result = fixture(nodes, &[bytes]);
                result.1.min_shards = min_shards;
                splits(&mut result.0, &mut result.1, SIZE, &middle);
                assert_eq!(merged(&result), [], "{result:?}");
                assert_eq!(reasons(result), []);
            }
        }
    }
}

#[test]
fn merged_shard_is_not_split_again() {
    for nodes in [3, 5] {
        for bytes in [0, SIZE / 128, SIZE / 8] {
            if !merged(&fixture(nodes, &[bytes; 2])).is_empty() {
                assert_eq!(reasons(fixture(nodes, &[2 * bytes])), []);
            }
        }
    }
}

/// Plans until nothing changes. Returns the number of shards, and the fullest node's bytes in percent of the mean.
fn settle((mut cluster, mut database): (Cluster, Database)) -> (usize, u64) {
    splits(&mut cluster, &mut database, SIZE, &middle);
    for planned in balancing_moves(&cluster).moves {
        if let Action::MoveReplica { from, to } = planned.action {
            let shard = &mut cluster.shards[planned.shard];
            shard.voters.retain(|node| *node != from);
            shard.voters.push(to);
            shard.leader = to;
        }
    }
    assert_eq!(
        splits(&mut cluster, &mut database, SIZE, &middle),
        [],
        "{cluster:?}"
    );
    let held = (0..cluster.nodes.len()).map(|node| {
        cluster
            .shards
            .iter()
            .filter(|shard| shard.voters.contains(&node))
            .map(|shard| shard.bytes)
            .sum::<u64>()
    });
    (
        database.shards.len(),
        100 * held.len() as u64 * held.clone().max().unwrap() / held.sum::<u64>(),
    )
}

#[test]
fn balance_gets_no_more_shards_than_it_needs() {
    assert_eq!(settle(fixture(6, &[SIZE])), (2, 100));
    assert_eq!(settle(fixture(6, &[2 * SIZE + 4096])), (4, 100));
    assert_eq!(settle(fixture(12, &[SIZE])), (4, 100));
    for nodes in 4..=12 {
        let (shards, fullest) = settle(fixture(nodes, &[SIZE]));
        assert!(
            shards <= nodes as usize + 1 && fullest <= 125,
            "{nodes} nodes: {shards} shards, {fullest} %"
        );
    }
}

#[test]
fn database_stays_whole_if_moving_another_balances_the_nodes() {
    let mut two = fixture(6, &[SIZE]);
    two.0.shards.push(two.0.shards[0].clone());
    assert_eq!(settle(two), (1, 100));
}

#[test]
fn large_shards_merge_down_to_the_maximum() {
    let mut large = fixture(3, &[SIZE; 4]);
    for (maximum, expected) in [(4, 0), (3, 1), (1, 2)] {
        large.1.max_shards = maximum;
        assert_eq!(merged(&large).len(), expected);
    }
}
