//! Databases with several shards.

use pliantdb_core::{DatabaseName, SEGMENTS_VERSION, Subslot};

use super::*;
use crate::meta::replay_rules::SHARDING_VERSION;

fn orders() -> DatabaseName {
    "orders".parse().unwrap()
}

fn upgrade(cluster: &mut Cluster, numbers: impl IntoIterator<Item = u32>) {
    for number in numbers {
        cluster.apply(MetaCommand::SetApplyVersion {
            node: node(number),
            apply_version: SHARDING_VERSION,
        });
    }
}

/// A settled cluster in quorum mode, with `shop` and a database `orders` that has `shards` shards.
fn with_orders(count: u32, shards: u64) -> Cluster {
    let mut cluster = Cluster::in_quorum(count);
    upgrade(&mut cluster, 1..=count);
    cluster.apply(sharded("orders", shards));
    cluster.settle();
    cluster
}

#[test]
fn layout_has_defaults_and_errors_name_the_range() {
    let layout = |shards, slots| match Layout::new(shards, slots) {
        Ok(layout) => format!("{} of {}", layout.shards(), layout.slots().get()),
        Err(error) => error.to_string(),
    };
    assert_eq!(Layout::new(None, None), Ok(Layout::default()));
    for (shards, slots, expected) in [
        (Some(16), None, "16 of 16"),
        (Some(17), None, "17 of 64"),
        (Some(64), Some(256), "64 of 256"),
        (None, Some(1), "1 of 1"),
        (Some(0), None, "shards is 0; choose 1 to 256"),
        (Some(257), None, "shards is 257; choose 1 to 256"),
        (Some(65_537), None, "shards is 65537; choose 1 to 256"),
        (Some(4), Some(3), "4 of 3"),
        (None, Some(257), "slots is 257; choose 1 to 256"),
    ] {
        assert_eq!(layout(shards, slots), expected);
    }
}

#[test]
fn every_slot_belongs_to_exactly_one_shard() {
    for count in [1, 2, 3, 7, 16, 17, 64] {
        let meta = with_orders(3, count).meta;
        let (name, maps) = (orders(), meta.shard_maps());
        let (_, map) = maps.iter().find(|(found, _)| *found == name).unwrap();
        assert_eq!(
            (map.groups().count() as u64, map.is_sharded()),
            (count, count > 1)
        );
        assert_eq!(meta.layout(&name), Layout::new(Some(count), None).ok());
        let mut next = 0;
        for (group, _, shard) in meta.shards_of(&name) {
            assert!(shard.first_slot == next && shard.end_slot > next, "{shard:?}");
            assert!((next..shard.end_slot).all(|slot| map.group_of(slot.into()) == group));
            next = shard.end_slot;
        }
        assert_eq!(next, map.entry.slots.get());
    }
}

#[test]
fn only_shards_of_a_sharded_database_are_named_by_their_slots() {
    let meta = with_orders(3, 2).meta;
    let names = meta.groups().keys().filter_map(|group| meta.shard_name(*group));
    assert_eq!(
        Vec::from_iter(names),
        ["shop", "orders (slots 0-7)", "orders (slots 8-15)"]
    );
}

#[test]
fn delete_removes_all_groups() {
    let mut cluster = with_orders(3, 4);
    assert_eq!(
        cluster.refused(sharded("orders", 2)),
        MetaRejection::DatabaseExists(orders())
    );
    cluster.apply(MetaCommand::DeleteDatabase { name: orders() });
    assert_eq!(
        Vec::from_iter(cluster.meta.groups().keys().copied()),
        [META, SHARD]
    );
    assert!((2..=5).all(|group| cluster.meta.is_deleted(GroupId::new(group))));
    assert_eq!(
        cluster.apply(sharded("orders", 2)),
        MetaOutcome::Group(GroupId::new(6))
    );
}

#[test]
fn creation_waits_for_the_last_node_to_upgrade() {
    let mut cluster = Cluster::in_quorum(3);
    upgrade(&mut cluster, [1, 3]);
    let refusal = cluster.refused(sharded("orders", 2)).to_string();
    assert!(refusal.contains("an older one: node-2."), "{refusal}");
    upgrade(&mut cluster, [2]);
    cluster.apply(sharded("orders", 2));
}

#[test]
fn creation_needs_quorum_mode_without_a_switch() {
    let mut cluster = Cluster::with_nodes(3);
    upgrade(&mut cluster, 1..=3);
    let assert_refused = |cluster: &mut Cluster| {
        let refusal = cluster.refused(sharded("orders", 2)).to_string();
        assert!(refusal.contains("only quorum mode"), "{refusal}");
    };
    assert_refused(&mut cluster);
    cluster.switch(Mode::Quorum);
    assert_refused(&mut cluster);
    cluster.settle();
    cluster.switch(one_leader(1));
    assert_refused(&mut cluster);
}

#[test]
fn switch_to_one_leader_waits_while_a_database_has_several_shards() {
    let mut cluster = with_orders(3, 2);
    cluster.switch(one_leader(1));
    cluster.settle();
    assert_eq!(cluster.meta.mode(), Mode::Quorum);
    let voters = |name: &str| {
        Vec::from_iter(
            cluster
                .meta
                .shards_of(&name.parse().unwrap())
                .map(|(_, record, _)| record.voters.len()),
        )
    };
    assert_eq!((voters("orders"), voters("shop")), (vec![3, 3], vec![1]));
    cluster.apply(MetaCommand::DeleteDatabase { name: orders() });
    cluster.settle();
    assert_eq!(cluster.meta.mode(), one_leader(1));
}

#[test]
fn after_unsafe_recovery_the_leader_can_change_and_quorum_mode_can_return() {
    let mut cluster = with_orders(3, 2);
    let groups = cluster.meta.groups().iter();
    let survivors = Vec::from_iter(groups.map(|(group, record)| (*group, record.replicas[&node(1)])));
    cluster.apply(MetaCommand::Force(cluster.force(Some(1), &survivors)));
    assert_eq!(cluster.meta.mode(), one_leader(1));
    for mode in [one_leader(2), Mode::Quorum] {
        cluster.settle();
        cluster.switch(mode);
        cluster.settle();
        assert_eq!(cluster.meta.mode(), mode);
    }
}

#[test]
fn only_unsafe_recovery_skips_the_preparation_of_a_transfer() {
    for (is_meta_forced, phase) in [
        (false, TransferPhase::Preparing),
        (true, TransferPhase::HandingOver),
    ] {
        let mut cluster = with_orders(3, 1);
        cluster.apply(MetaCommand::Reshard(ReshardCommand::Split {
            database: orders(),
            at: 8.into(),
        }));
        let groups = cluster
            .meta
            .groups()
            .iter()
            .filter(|(group, _)| is_meta_forced || **group != META);
        let survivors = Vec::from_iter(groups.map(|(group, record)| (*group, record.replicas[&node(1)])));
        cluster.apply(MetaCommand::Force(
            cluster.force(is_meta_forced.then_some(1), &survivors),
        ));
        let transfers = cluster.meta.resharding().transfers.values();
        assert_eq!(Vec::from_iter(transfers.map(|transfer| transfer.phase)), [phase]);
    }
}

#[test]
fn voters_and_leaders_spread_evenly() {
    for count in [3, 5] {
        for shards in [3, 4, 5, 8, 16] {
            let (meta, name) = (with_orders(count, shards).meta, orders());
            let assert_even = |has_role: fn(&GroupRecord, NodeId) -> bool| {
                let on = |number| {
                    let records = meta.shards_of(&name);
                    records
                        .filter(|(_, record, _)| has_role(record, node(number)))
                        .count()
                };
                let counts = Vec::from_iter((1..=count).map(on));
                let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
                assert!(max - min <= 1, "{shards} shards: {counts:?}");
            };
            assert_even(|record, node| record.voters.contains(&node));
            assert_even(|record, node| record.leader == node);
        }
    }
}

fn enable_segments(cluster: &mut Cluster) {
    for node in [1, 2, 3].map(node) {
        cluster.apply(MetaCommand::SetApplyVersion {
            node,
            apply_version: SEGMENTS_VERSION,
        });
    }
}

#[test]
fn more_shards_than_slots_need_version_11_and_start_packed() {
    let mut cluster = with_orders(3, 1);
    let refusal = cluster.refused(sharded("wide", 100)).to_string();
    assert!(refusal.contains("needs apply version 11"), "{refusal}");
    enable_segments(&mut cluster);
    cluster.apply(sharded("wide", 100));
    let (_, map) = cluster.meta.shard_maps().pop().unwrap();
    let slots = map.entry.slots;
    assert_eq!(map.groups().count(), 100);
    for (range, group) in map.ranges() {
        assert!((2..=3).contains(&width(&range, slots)) && cluster.meta.is_initially_packed(group));
        assert!(
            (range.start.index(slots)..range.end.index(slots))
                .all(|index| map.group_of(slots.subslot(index)) == group)
        );
    }
    assert!(!cluster.meta.is_initially_packed(SHARD));
}

#[test]
fn halving_reaches_256_shards_and_keeps_the_split_points_of_older_versions() {
    let mut cluster = with_orders(3, 1);
    let old = cluster.meta.clone();
    enable_segments(&mut cluster);
    for count in [1, 3, 16, 255, 257, 513, 1_025, 4_095, 4_096] {
        let slots = SlotCount::try_from(count).unwrap();
        let (mut pending, mut shards) = (vec![slots.subslots()], 0);
        while let Some(range) = pending.pop() {
            let at = cluster.meta.split_point(&range, slots);
            assert_eq!(old.split_point(&range, slots), at.filter(|at| at.is_whole()));
            if let Some(at) = at {
                assert_eq!(at.slot(), range.start.slot().midpoint(range.end.slot()));
                pending.extend([range.start..at, at..range.end]);
            } else {
                assert!(512 * width(&range, slots) >= slots.subslot_count());
                shards += 1;
            }
        }
        assert!(shards >= MAX_SHARDS, "{count} slots: {shards}");
    }
}

#[test]
fn split_refuses_boundaries_that_the_database_cannot_have() {
    let mut cluster = with_orders(3, 2);
    enable_segments(&mut cluster);
    let (name, slots) = ("fine".parse().unwrap(), 4_096.try_into().unwrap());
    cluster.apply(MetaCommand::CreateDatabase { name, slots });
    for (database, at, expected) in [
        ("orders", Subslot::from_code(8), "from 0.0625 to 15.9375"),
        ("orders", Subslot::from_code(16), "from 0.0625 to 15.9375"),
        (
            "orders",
            SlotCount::try_from(1).unwrap().subslot(1),
            "a multiple of 0.0625",
        ),
        ("fine", Subslot::from_code(7), "at least 8 slots"),
    ] {
        let database = database.parse().unwrap();
        let refusal = cluster
            .refused(MetaCommand::Reshard(ReshardCommand::Split { database, at }))
            .to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}
