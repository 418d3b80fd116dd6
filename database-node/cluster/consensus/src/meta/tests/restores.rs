//! Reserved names, hidden databases, their placement, and lineages.

use pliantdb_core::DatabaseName;
use pliantdb_core::access::{ApiKey, KeyHash, KeyOwner, User};
use pliantdb_storage::internal::recovery::SegmentLayout;

use super::*;
use crate::meta::replay_rules::RECOVERY_VERSION;

const MIB: u64 = 1 << 20;

fn copy() -> DatabaseName {
    "copy".parse().unwrap()
}

fn upgraded(cluster: Cluster) -> Cluster {
    upgraded_to(cluster, pliantdb_core::SEGMENTS_VERSION)
}

fn upgraded_to(mut cluster: Cluster, apply_version: u16) -> Cluster {
    for node in Vec::from_iter(cluster.meta.nodes().keys().copied()) {
        cluster.apply(MetaCommand::SetApplyVersion { node, apply_version });
    }
    cluster.settle();
    cluster
}

fn new_restore(fingerprint: u64) -> NewRestore {
    NewRestore {
        name: copy(),
        fingerprint,
        slots: SlotCount::default(),
        bytes: 160 * MIB,
        policy: Policy::default(),
        minimum_shards: 1,
        maximum_shards: None,
    }
}

fn filtered(eligible: &[u32]) -> NewRestore {
    let mut restore = new_restore(1);
    restore.policy.rule.filter = Some("node.labels.region == 'eu'".to_owned());
    restore.policy.eligible = Some(nodes(eligible));
    restore
}

/// The free space of the first nodes.
fn free(mebibytes: &[u64]) -> BTreeMap<NodeId, u64> {
    (1..)
        .map(node)
        .zip(mebibytes.iter().map(|free| free * MIB))
        .collect()
}

fn original() -> SegmentLayout {
    SegmentLayout::original(SlotCount::default())
}

fn begin(cluster: &Cluster, restore: &NewRestore, shards: u16) -> MetaCommand {
    MetaCommand::Restore(
        cluster
            .meta
            .place_restore(restore, &original(), shards, &free(&[10_000; 6]))
            .unwrap(),
    )
}

fn groups(cluster: &Cluster) -> Vec<GroupId> {
    cluster.meta.shards_of(&copy()).map(|(group, ..)| group).collect()
}

fn publish(cluster: &Cluster, index: u64) -> MetaCommand {
    MetaCommand::Restore(RestoreCommand::Publish {
        name: copy(),
        lineage: cluster.meta.lineage(&copy()),
        completed_at: groups(cluster)
            .into_iter()
            .map(|group| (group, EntryId { index, term: 2 }))
            .collect(),
    })
}

fn reserve() -> MetaCommand {
    MetaCommand::Restore(RestoreCommand::Reserve {
        name: copy(),
        policy: Policy::default(),
    })
}

fn cancel() -> MetaCommand {
    MetaCommand::Restore(RestoreCommand::Cancel { name: copy() })
}

/// Forces a group to the replica on node 2, whose log ends at index 9.
fn fail_over(cluster: &mut Cluster, group: GroupId) {
    let survivor = cluster.meta.group(group).unwrap().replicas[&node(2)];
    cluster.apply(MetaCommand::Force(cluster.force(None, &[(group, survivor)])));
}

/// Three nodes in quorum mode, which are loading two shards.
fn loading() -> Cluster {
    let mut cluster = upgraded(Cluster::in_quorum(3));
    cluster.apply(begin(&cluster, &new_restore(1), 2));
    cluster.settle();
    cluster
}

#[test]
fn older_cluster_refuses_restores_and_keeps_no_state_for_them() {
    let mut cluster = Cluster::in_quorum(3);
    assert!(
        cluster
            .refused(reserve())
            .to_string()
            .contains("apply version 10")
    );
    fail_over(&mut cluster, SHARD);
    assert_eq!(
        cluster.meta.recovery,
        Recovery::default(),
        "its checkpoint would drop that state"
    );
}

#[test]
fn restore_of_version_10_replays_with_whole_slots_and_original_segments() {
    let mut cluster = upgraded_to(Cluster::in_quorum(3), RECOVERY_VERSION);
    cluster.apply(MetaCommand::Restore(RestoreCommand::Begin {
        restore: Box::new(new_restore(1)),
        voters: vec![nodes(&[1, 2, 3]); 3],
    }));
    let ranges = Vec::from_iter(cluster.meta.shards_of(&copy()).map(|(.., shard)| shard.range()));
    assert_eq!(format!("{ranges:?}"), "[0..5, 5..10, 10..16]");
    assert!(
        !groups(&cluster)
            .into_iter()
            .any(|group| cluster.meta.is_initially_packed(group))
    );
}

#[test]
fn reserved_name_cannot_be_created_until_it_is_released() {
    for release in [cancel(), MetaCommand::DeleteDatabase { name: copy() }] {
        let mut cluster = upgraded(Cluster::with_nodes(1));
        cluster.apply(reserve());
        assert_eq!(Vec::from_iter(cluster.meta.restoring()), [&copy()]);
        assert_eq!(
            cluster.refused(database("copy")),
            MetaRejection::DatabaseExists(copy())
        );
        cluster.apply(release);
        cluster.apply(database("copy"));
        cluster.apply(cancel());
        for command in [reserve(), begin(&cluster, &new_restore(1), 1)] {
            assert_eq!(cluster.refused(command), MetaRejection::DatabaseExists(copy()));
        }
    }
}

#[test]
fn same_restore_resumes_and_another_replaces_only_an_unfinished_one() {
    let mut cluster = loading();
    let (first, replaced) = (groups(&cluster), publish(&cluster, 5));
    cluster.apply(begin(&cluster, &new_restore(1), 4));
    assert_eq!(groups(&cluster), first);

    cluster.apply(begin(&cluster, &new_restore(2), 2));
    assert!(first.iter().all(|group| cluster.meta.is_deleted(*group)));
    assert!(matches!(
        cluster.refused(replaced),
        MetaRejection::Outdated { .. }
    ));
    cluster.apply(publish(&cluster, 5));
    assert!(!cluster.meta.is_restoring(&copy()));

    let served = cluster.meta.clone();
    for repeated in [
        begin(&cluster, &new_restore(2), 2),
        publish(&cluster, 6),
        cancel(),
    ] {
        cluster.apply(repeated);
        assert_eq!(cluster.meta, served);
    }
    assert_eq!(
        cluster.refused(begin(&cluster, &new_restore(1), 2)),
        MetaRejection::DatabaseExists(copy())
    );
}

#[test]
fn hidden_database_is_not_resharded() {
    let mut cluster = loading();
    let groups = groups(&cluster);
    let split = MetaCommand::Reshard(ReshardCommand::Split {
        database: copy(),
        at: 4.into(),
    });
    for command in [split.clone(), MetaCommand::Switch { to: one_leader(1) }] {
        assert!(cluster.refused(command).to_string().contains("is being restored"));
    }
    assert!(!cluster.meta.can_merge(groups[1], groups[0]));
    cluster.apply(publish(&cluster, 5));
    assert!(cluster.meta.can_merge(groups[1], groups[0]));
    cluster.apply(split);
}

#[test]
fn forced_failover_before_publishing_makes_the_restore_check_again() {
    let mut cluster = loading();
    let (checked, group) = (publish(&cluster, 5), groups(&cluster)[1]);
    fail_over(&mut cluster, group);
    assert!(matches!(cluster.refused(checked), MetaRejection::Outdated { .. }));
}

#[test]
fn forced_failover_to_an_incomplete_replica_hides_the_database_again() {
    for (completed_at, is_hidden) in [(9, false), (10, true)] {
        let mut cluster = loading();
        cluster.apply(publish(&cluster, completed_at));
        let before = groups(&cluster);
        fail_over(&mut cluster, before[1]);
        assert_eq!(cluster.meta.is_restoring(&copy()), is_hidden);

        // The other shard may have new writes.
        cluster.refused(begin(&cluster, &new_restore(2), 2));
        cluster.apply(cancel());
        cluster.apply(begin(&cluster, &new_restore(1), 2));
        cluster.apply(publish(&cluster, 20));
        assert_eq!(
            (groups(&cluster), cluster.meta.is_restoring(&copy())),
            (before, false)
        );
    }
}

fn finish_transfer(cluster: &mut Cluster) {
    while let Some((id, transfer)) = cluster.meta.resharding().transfers.first_key_value() {
        let advance = ReshardCommand::Advance {
            id: *id,
            from: transfer.phase,
            as_of: cluster.meta.epoch_of(transfer),
        };
        cluster.apply(MetaCommand::Reshard(advance));
    }
    cluster.settle();
}

#[test]
fn lineage_changes_only_with_forced_failovers_of_the_database_or_the_meta_group() {
    let mut cluster = upgraded(Cluster::in_quorum(3));
    cluster.apply(database("copy"));
    let lineage = |cluster: &Cluster| cluster.meta.lineage(&copy());
    let first = lineage(&cluster);
    fail_over(&mut cluster, SHARD);
    cluster.settle();
    cluster.apply(MetaCommand::Reshard(ReshardCommand::Split {
        database: copy(),
        at: 2.into(),
    }));
    finish_transfer(&mut cluster);
    assert_eq!(lineage(&cluster), first);

    let group = groups(&cluster)[1];
    fail_over(&mut cluster, group);
    let second = lineage(&cluster);
    cluster.switch(one_leader(1));
    cluster.settle();
    cluster.apply(MetaCommand::Reshard(ReshardCommand::Merge { group }));
    finish_transfer(&mut cluster);
    assert_eq!((groups(&cluster).len(), lineage(&cluster)), (1, second));

    fail_over(&mut cluster, META);
    assert_eq!(BTreeSet::from([first, second, lineage(&cluster)]).len(), 3);
}

/// How many shards each of six nodes gets.
fn shares(cluster: &Cluster, restore: &NewRestore, shards: u16, mebibytes: &[u64]) -> Vec<usize> {
    let placed = cluster
        .meta
        .place_restore(restore, &original(), shards, &free(mebibytes));
    let Ok(RestoreCommand::BeginAt { voters, .. }) = placed else {
        panic!("{placed:?}")
    };
    let count = |number| {
        voters
            .iter()
            .filter(|voters| voters.contains(&node(number)))
            .count()
    };
    (1..=6).map(count).collect()
}

#[test]
fn shards_spread_over_eligible_and_reachable_nodes_by_free_space() {
    let (cluster, restore) = (upgraded(Cluster::in_quorum(6)), new_restore(1));
    assert_eq!(
        shares(&cluster, &restore, 4, &[1000, 990, 1010, 1000, 995, 1005]),
        [2; 6]
    );
    assert_eq!(
        shares(&cluster, &restore, 8, &[3000, 3000, 3000, 1000, 1000, 1000]),
        [6, 6, 6, 2, 2, 2]
    );
    assert_eq!(shares(&cluster, &restore, 4, &[1000; 4]), [3, 3, 3, 3, 0, 0]);
    assert_eq!(
        shares(&cluster, &filtered(&[2, 4, 6]), 4, &[1000; 6]),
        [0, 4, 0, 4, 0, 4]
    );
    let refusal = cluster
        .meta
        .place_restore(&filtered(&[2, 4]), &original(), 4, &free(&[1000; 6]))
        .unwrap_err();
    assert!(
        refusal.to_string().contains("only 2 nodes are eligible"),
        "{refusal}"
    );
}

#[test]
fn database_larger_than_any_disk_gets_more_shards_and_claims_their_space() {
    let (mut cluster, restore) = (upgraded(Cluster::in_quorum(6)), new_restore(1));
    assert_eq!(shares(&cluster, &restore, 1, &[100; 6]), [1; 6]);
    cluster.apply(begin(&cluster, &restore, 2));
    let other = NewRestore {
        name: "other".parse().unwrap(),
        ..new_restore(2)
    };
    let refusal = cluster
        .meta
        .place_restore(&other, &original(), 1, &free(&[100; 6]))
        .unwrap_err();
    assert!(refusal.to_string().contains("lack the free space"), "{refusal}");
}

#[test]
fn packed_backup_needs_version_11_and_is_divided_only_between_its_segments() {
    let slots = SlotCount::default();
    let layout = SegmentLayout {
        boundaries: [0, 4, 8, 120, 256].map(|index| slots.subslot(index)).into(),
        is_packed: true,
    };
    let place = |cluster: &Cluster, shards, mebibytes| {
        cluster
            .meta
            .place_restore(&new_restore(1), &layout, shards, &free(&[mebibytes; 6]))
    };
    let mut old = upgraded_to(Cluster::in_quorum(6), RECOVERY_VERSION);
    for (shards, mebibytes, expected) in [
        (1, 1000, "[0..16]"),
        (1, 90, "[0..7.5, 7.5..16]"),
        (9, 1000, "[0..0.25, 0.25..0.5, 0.5..7.5, 7.5..16]"),
    ] {
        let mut cluster = upgraded(Cluster::in_quorum(6));
        assert!(
            place(&cluster, shards, 84)
                .unwrap_err()
                .to_string()
                .contains("at most 4")
        );
        let command = MetaCommand::Restore(place(&cluster, shards, mebibytes).unwrap());
        old.refused(command.clone());
        cluster.apply(command);
        let ranges = Vec::from_iter(cluster.meta.shards_of(&copy()).map(|(.., shard)| shard.range()));
        assert_eq!(format!("{ranges:?}"), expected);
        assert!(
            groups(&cluster)
                .into_iter()
                .all(|group| cluster.meta.is_initially_packed(group))
        );
    }
}

#[test]
fn original_slots_are_never_divided_and_no_shard_is_too_narrow() {
    for (count, expected) in [(16_u16, 16), (4096, 256)] {
        let (mut cluster, slots) = (upgraded(Cluster::in_quorum(3)), count.try_into().unwrap());
        let restore = NewRestore {
            slots,
            ..new_restore(1)
        };
        let command = cluster.meta.place_restore(
            &restore,
            &SegmentLayout::original(slots),
            u16::MAX,
            &free(&[1000; 3]),
        );
        cluster.apply(MetaCommand::Restore(command.unwrap()));
        assert_eq!(groups(&cluster).len(), expected);
        for (group, _, shard) in cluster.meta.shards_of(&copy()) {
            assert_eq!(
                (
                    width(&shard.range(), slots),
                    cluster.meta.is_initially_packed(group)
                ),
                (16, false)
            );
        }
    }
}

#[test]
fn placement_is_refused_after_the_nodes_or_the_rule_have_changed() {
    for change in [drain(2, true), reserve()] {
        let mut cluster = upgraded(Cluster::in_quorum(4));
        let planned = begin(&cluster, &filtered(&[1, 2, 3]), 1);
        cluster.apply(change);
        assert!(matches!(cluster.refused(planned), MetaRejection::Outdated { .. }));
    }
}

#[test]
fn one_leader_mode_restores_one_shard_without_the_excluded_nodes() {
    let mut cluster = upgraded(Cluster::with_nodes(3));
    let refusal = cluster
        .meta
        .place_restore(&filtered(&[2, 3]), &original(), 4, &free(&[1000; 3]))
        .unwrap_err();
    assert!(refusal.to_string().contains("excludes the leader"), "{refusal}");
    assert!(
        cluster
            .meta
            .place_restore(&new_restore(1), &original(), 4, &free(&[1000, 1000, 100]))
            .is_err()
    );

    cluster.apply(begin(&cluster, &filtered(&[1, 3]), 4));
    assert_eq!(groups(&cluster).len(), 1);
    let (_, record) = cluster.meta.database(&copy()).unwrap();
    let members = Members::new(BTreeSet::from([replica(1, 1)]), BTreeSet::from([replica(3, 1)]));
    assert_eq!(record.initial_members, members);
    assert_eq!(cluster.meta.target_members(record, &members), members);
}

#[test]
fn restored_accounts_never_replace_existing_ones() {
    let accounts = |names: &[&str], is_disabled: bool| {
        let mut accounts = Accounts::default();
        for name in names {
            accounts.insert_user(
                name.parse().unwrap(),
                User {
                    is_disabled,
                    ..User::default()
                },
            );
            accounts.insert_role(name.parse().unwrap(), Vec::new());
            let key = ApiKey {
                hash: KeyHash([7; 32]),
                owner: KeyOwner::User(name.parse().unwrap()),
                expires_ms: None,
            };
            accounts.insert_key(name.parse().unwrap(), key);
        }
        MetaCommand::Restore(RestoreCommand::AddAccounts(Box::new(accounts)))
    };
    let mut cluster = upgraded(Cluster::with_nodes(1));
    cluster.apply(accounts(&["ada"], true));
    cluster.apply(accounts(&["ada", "bob"], false));
    let merged = cluster.meta.accounts();
    let users = merged
        .users()
        .map(|(name, user)| (name.as_str(), user.is_disabled));
    assert_eq!(Vec::from_iter(users), [("ada", true), ("bob", false)]);
    assert!(merged.custom_role(&"bob".parse().unwrap()).is_some());
    assert_eq!(merged.key_by_hash(&KeyHash([7; 32])).unwrap().0.as_str(), "ada");
}

#[test]
fn restore_commands_follow_the_released_ones_in_the_encoding() {
    assert_eq!(postcard::to_stdvec(&cancel()).unwrap(), b"\x15\x03\x04copy");
}
