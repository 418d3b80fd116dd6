//! Forced failover.

use super::*;

#[test]
fn forced_failover_to_draining_node_reactivates_it() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(drain(3, true));
    assert!(!cluster.shard().replicas.contains_key(&node(3)));
    let force = cluster.force(Some(3), &[(SHARD, replica(3, 1))]);
    cluster.apply(MetaCommand::Force(force));
    assert_eq!(cluster.meta.nodes()[&node(3)].state, NodeState::Active);
    assert_eq!(
        cluster.shard().voter_replicas(),
        BTreeSet::from([replica(3, 1)]),
        "the existing replica is reused"
    );
}

#[test]
fn forced_failover_starts_a_new_incarnation() {
    let mut cluster = Cluster::with_nodes(3);
    let first = cluster.shard().incarnation;
    let force = cluster.force(Some(2), &[(SHARD, replica(3, 1))]);
    cluster.apply(MetaCommand::Force(force.clone()));
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.switch()),
        (one_leader(2), None)
    );
    let shard = cluster.shard();
    assert_eq!(shard.incarnation, first.next(node(3)));
    let forced = shard.forced.unwrap();
    assert_eq!(
        (forced.replica, forced.fork),
        (replica(3, 1), EntryId { index: 9, term: 2 })
    );
    let ids = BTreeMap::from(
        [1, 2, 3].map(|number| (node(number), replica(number, if number == 3 { 1 } else { 2 }))),
    );
    assert_eq!(shard.replicas, ids, "all other replicas get new ids");
    assert_eq!((shard.voters.clone(), shard.leader), (nodes(&[2]), node(2)));
    assert_eq!(
        cluster.meta.group(META).unwrap().incarnation,
        Incarnation::FIRST,
        "the meta group was not forced"
    );
    // The same command is outdated now.
    assert!(matches!(
        cluster.refused(MetaCommand::Force(force)),
        MetaRejection::Outdated { .. }
    ));
    // A second forced failover may follow before the first has finished.
    let again = cluster.force(Some(3), &[(SHARD, replica(3, 1))]);
    cluster.apply(MetaCommand::Force(again));
    assert_eq!(cluster.shard().incarnation, first.next(node(3)).next(node(3)));
    assert_eq!(cluster.shard().replicas.get(&node(2)), Some(&replica(2, 3)));
}

#[test]
fn outdated_or_invalid_forced_failover_is_rejected() {
    let mut cluster = Cluster::with_nodes(3);
    let force = cluster.force(Some(2), &[(SHARD, replica(2, 1))]);
    cluster.switch(Mode::Quorum);
    let force = MetaCommand::Force(force);
    assert!(matches!(cluster.refused(force), MetaRejection::Outdated { .. }));
    let unknown_replica = cluster.force(Some(2), &[(SHARD, replica(2, 7))]);
    let unknown_replica = MetaCommand::Force(unknown_replica);
    assert!(matches!(
        cluster.refused(unknown_replica),
        MetaRejection::UnknownReplica { .. }
    ));
    let unknown_node = cluster.force(Some(9), &[(SHARD, replica(2, 1))]);
    assert_eq!(
        cluster.refused(MetaCommand::Force(unknown_node)),
        MetaRejection::UnknownNode(node(9))
    );
    let unknown_group = cluster.force(None, &[(GroupId::new(9), replica(2, 1))]);
    assert_eq!(
        cluster.refused(MetaCommand::Force(unknown_group)),
        MetaRejection::UnknownGroup(GroupId::new(9))
    );
    let empty = cluster.force(Some(2), &[]);
    assert_eq!(
        cluster.refused(MetaCommand::Force(empty)),
        MetaRejection::NothingToDo
    );
    // An up-to-date command ends the switch.
    let force = cluster.force(Some(2), &[(SHARD, replica(2, 1))]);
    cluster.apply(MetaCommand::Force(force));
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.switch()),
        (one_leader(2), None)
    );
    assert!(
        cluster.meta.groups().values().all(|record| !record.is_settled()),
        "every group must settle again"
    );
}

#[test]
fn guarantee_is_weaker_until_forced_group_settles() {
    let mut cluster = Cluster::in_quorum(3);
    let force = cluster.force(None, &[(SHARD, replica(2, 1))]);
    cluster.apply(MetaCommand::Force(force));
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.guarantee()),
        (Mode::Quorum, Guarantee::Leader)
    );
    cluster.settle();
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
}

#[test]
fn forced_failover_in_quorum_mode_aborts_the_switch() {
    let mut cluster = Cluster::in_quorum(3);
    cluster.switch(one_leader(1));
    let force = cluster.force(None, &[(SHARD, replica(1, 1))]);
    cluster.apply(MetaCommand::Force(force));
    assert_eq!(
        (cluster.meta.target_mode(), cluster.meta.guarantee()),
        (Mode::Quorum, Guarantee::Leader),
        "some groups may have shrunk to one voter"
    );
    cluster.settle();
    assert_eq!(
        (cluster.meta.switch(), cluster.meta.guarantee()),
        (None, Guarantee::Majority)
    );
}

#[test]
fn survivor_is_kept_until_forced_group_settles() {
    let mut cluster = Cluster::in_quorum(4);
    let survivor = *cluster.shard().voters.last().unwrap();
    let survivor_replica = *cluster.shard().replicas.get(&survivor).unwrap();
    let force = cluster.force(None, &[(SHARD, survivor_replica)]);
    cluster.apply(MetaCommand::Force(force));
    cluster.apply(drain(survivor.get(), true));
    assert_eq!(cluster.shard().replicas.get(&survivor), Some(&survivor_replica));
    assert!(
        !cluster.shard().voters.contains(&survivor),
        "the draining survivor is not a desired voter"
    );
    cluster.settle();
    assert!(!cluster.shard().replicas.contains_key(&survivor));
}

#[test]
fn automatic_failover_is_armed_only_after_leader_applies_it() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(
        (cluster.meta.unarmed_since(), cluster.meta.leased_leader()),
        (Some(0), None)
    );
    cluster.apply(MetaCommand::SetFailover(automatic()));
    let since = cluster.index;
    assert_eq!(cluster.meta.unarmed_since(), Some(since));
    assert_eq!(
        cluster.meta.leased_leader().map(|(leader, _)| leader),
        Some(node(1))
    );
    cluster.apply(MetaCommand::ArmFailover { as_of: since - 1 });
    assert_eq!(
        cluster.meta.unarmed_since(),
        Some(since),
        "the leader applied only an older index"
    );
    cluster.apply(MetaCommand::ArmFailover { as_of: since });
    assert_eq!(cluster.meta.unarmed_since(), None);
    // A switch disarms failover, because the leader may not know of it. So does every command during the switch.
    cluster.switch(one_leader(2));
    assert_eq!(cluster.meta.unarmed_since(), Some(cluster.index));
    let as_of = cluster.index;
    cluster.apply(MetaCommand::ArmFailover { as_of });
    assert!(
        cluster.meta.unarmed_since().is_some(),
        "failover cannot be armed during a switch"
    );
    cluster.settle();
    let ended = cluster.index;
    assert_eq!(
        cluster.meta.unarmed_since(),
        Some(ended),
        "the new leader must apply the end of the switch"
    );
    cluster.apply(MetaCommand::ArmFailover { as_of: ended });
    assert_eq!(cluster.meta.unarmed_since(), None);
    cluster.apply(MetaCommand::SetFailover(automatic()));
    assert_eq!(cluster.meta.unarmed_since(), None, "nothing changed");
    let force = cluster.force(Some(3), &[(SHARD, replica(3, 1))]);
    cluster.apply(MetaCommand::Force(force));
    assert_eq!(cluster.meta.unarmed_since(), Some(cluster.index));
}

#[test]
fn lease_expiry_is_rejected_after_failover_settings_change() {
    let mut cluster = Cluster::with_nodes(3);
    let longer = Failover::Automatic {
        delay: Duration::from_secs(600),
    };
    for changed in [Failover::Manual, longer] {
        cluster.apply(MetaCommand::SetFailover(automatic()));
        let as_of = cluster.index;
        cluster.apply(MetaCommand::ArmFailover { as_of });
        let mut force = cluster.force(Some(2), &[(SHARD, replica(2, 1))]);
        force.consent = Consent::LeaseExpired;
        assert!(
            cluster
                .clone()
                .try_apply(&MetaCommand::Force(force.clone()))
                .is_ok()
        );
        // The leader may apply this change but not the forced failover after it.
        cluster.apply(MetaCommand::SetFailover(changed));
        assert!(matches!(
            cluster.refused(MetaCommand::Force(force.clone())),
            MetaRejection::Invalid(_)
        ));
        force.consent = Consent::ProcessGone;
        assert!(cluster.clone().try_apply(&MetaCommand::Force(force)).is_ok());
    }
}
