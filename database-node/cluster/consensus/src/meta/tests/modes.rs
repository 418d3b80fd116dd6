//! Switching between one-leader and quorum mode.

use super::*;

#[test]
fn switch_to_quorum_needs_three_nodes_and_no_other_switch() {
    let mut cluster = Cluster::with_nodes(2);
    assert_eq!(
        cluster.refused(MetaCommand::Switch { to: Mode::Quorum }),
        MetaRejection::TooFewNodes {
            what: "quorum mode".to_owned(),
            needed: 3,
            found: 2
        }
    );
    assert_eq!(
        cluster.refused(MetaCommand::Switch { to: one_leader(1) }),
        MetaRejection::NothingToDo
    );
    cluster.apply(join(3));
    cluster.settle();
    let id = cluster.switch(Mode::Quorum);
    for to in [Mode::Quorum, one_leader(2)] {
        assert_eq!(
            cluster.refused(MetaCommand::Switch { to }),
            MetaRejection::SwitchInProgress(id)
        );
    }
    assert_eq!(
        cluster.refused(MetaCommand::AbortSwitch {
            switch: Epoch::default()
        }),
        MetaRejection::NoSuchSwitch(Epoch::default())
    );
}

#[test]
fn guarantee_strengthens_when_last_group_settles() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.switch(Mode::Quorum);
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.target_mode()),
        (one_leader(1), Mode::Quorum)
    );
    assert_eq!(cluster.shard().voters, nodes(&[1, 2, 3]));
    for group in [SHARD, META] {
        assert!(cluster.meta.switch().is_some() && cluster.meta.guarantee() == Guarantee::Leader);
        cluster.settle_group(group);
    }
    assert_eq!((cluster.meta.mode(), cluster.meta.switch()), (Mode::Quorum, None));
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
}

#[test]
fn guarantee_weakens_when_switch_to_one_leader_begins() {
    let mut cluster = Cluster::in_quorum(3);
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
    let id = cluster.switch(one_leader(2));
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.guarantee()),
        (Mode::Quorum, Guarantee::Leader)
    );
    assert_eq!(
        (cluster.shard().voters.clone(), cluster.shard().leader),
        (nodes(&[2]), node(2))
    );
    cluster.apply(MetaCommand::AbortSwitch { switch: id });
    assert_eq!(
        cluster.meta.guarantee(),
        Guarantee::Leader,
        "some groups may already have shrunk"
    );
    cluster.settle_group(META);
    assert_eq!(cluster.meta.guarantee(), Guarantee::Leader);
    cluster.settle_group(SHARD);
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.guarantee()),
        (Mode::Quorum, Guarantee::Majority)
    );
}

#[test]
fn every_group_must_settle_after_switch_and_after_abort() {
    let mut cluster = Cluster::with_nodes(3);
    // The meta group keeps the same three voters.
    let before = cluster.meta.clone();
    let id = cluster.switch(Mode::Quorum);
    assert!(id > before.epoch());
    for (group, record) in cluster.meta.groups() {
        assert!(record.epoch >= id && !record.is_settled(), "{group}");
    }
    let begun = cluster.shard().epoch;
    cluster.apply(MetaCommand::AbortSwitch { switch: id });
    for (group, record) in cluster.meta.groups() {
        assert!(record.epoch > begun && !record.is_settled(), "{group}");
    }
    assert_eq!(
        cluster.refused(MetaCommand::Settled {
            group: SHARD,
            epoch: begun
        }),
        MetaRejection::Outdated {
            as_of: begun,
            now: cluster.shard().epoch
        }
    );
    assert_eq!(
        cluster.refused(MetaCommand::AbortSwitch { switch: id }),
        MetaRejection::NothingToDo
    );
    cluster.settle();
    assert_eq!(
        (cluster.meta.mode(), cluster.meta.switch()),
        (one_leader(1), None)
    );
}

#[test]
fn aborted_switch_restores_the_previous_state() {
    for (mut cluster, to) in [
        (Cluster::with_nodes(3), Mode::Quorum),
        (Cluster::with_nodes(5), Mode::Quorum),
        (Cluster::with_nodes(3), one_leader(2)),
        (Cluster::in_quorum(3), one_leader(3)),
        (Cluster::in_quorum(5), one_leader(2)),
    ] {
        let before = cluster.meta.clone();
        let id = cluster.switch(to);
        cluster.apply(MetaCommand::AbortSwitch { switch: id });
        cluster.settle();
        assert_eq!(cluster.meta.mode(), before.mode());
        for (group, record) in cluster.meta.groups() {
            let was = before.group(*group).unwrap();
            assert_eq!(record.replicas, was.replicas, "{group} {to:?}");
            assert_eq!(
                (&record.voters, record.leader, record.incarnation),
                (&was.voters, was.leader, was.incarnation),
                "{group} {to:?}"
            );
        }
    }
}

#[test]
fn planned_promotion_changes_the_leader() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.switch(one_leader(2));
    let shard = cluster.shard();
    assert_eq!((shard.voters.clone(), shard.leader), (nodes(&[2]), node(2)));
    assert_eq!(shard.replicas.len(), 3, "the old leader becomes a learner");
    assert_eq!(
        cluster.refused(drain(1, true)),
        MetaRejection::IsLeader(node(1)),
        "the old leader leads until the switch completes"
    );
    assert_eq!(cluster.refused(drain(2, true)), MetaRejection::IsLeader(node(2)));
    cluster.settle();
    assert_eq!(cluster.meta.mode(), one_leader(2));
    assert_eq!(cluster.meta.group(META).unwrap().leader, node(2));
    assert_eq!(
        cluster.refused(MetaCommand::Switch { to: one_leader(9) }),
        MetaRejection::UnknownNode(node(9))
    );
    cluster.apply(drain(3, true));
    assert!(matches!(
        cluster.refused(MetaCommand::Switch { to: one_leader(3) }),
        MetaRejection::Invalid(_)
    ));
}

#[test]
fn majority_guarantee_requires_three_voters() {
    let mut cluster = Cluster::in_quorum(3);
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
    cluster.apply(remove(3, true));
    assert_eq!(
        cluster.meta.guarantee(),
        Guarantee::Leader,
        "only two nodes remain"
    );
    cluster.settle();
    assert_eq!(cluster.meta.guarantee(), Guarantee::Leader);
    cluster.apply(join(4));
    assert_eq!(
        cluster.meta.guarantee(),
        Guarantee::Leader,
        "the third node has no data yet"
    );
    cluster.settle();
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
}

#[test]
fn replication_factor_applies_in_quorum_mode() {
    let mut cluster = Cluster::in_quorum(5);
    assert_eq!(cluster.shard().replicas.len(), 3);
    for factor in [0, 1, 2, 4, 6, 8, 9] {
        let set = MetaCommand::SetReplicationFactor(factor);
        assert!(
            matches!(cluster.refused(set), MetaRejection::Invalid(_)),
            "{factor}"
        );
    }
    let seven = MetaCommand::SetReplicationFactor(7);
    assert!(matches!(
        cluster.refused(seven),
        MetaRejection::TooFewNodes { .. }
    ));
    let three = cluster.shard().voters.clone();
    cluster.apply(MetaCommand::SetReplicationFactor(5));
    assert_eq!(cluster.shard().voters.len(), 5);
    cluster.settle();
    cluster.apply(MetaCommand::SetReplicationFactor(3));
    assert_eq!(cluster.shard().voters.len(), 3);
    assert_eq!(
        cluster.shard().voters,
        three,
        "the original voters are chosen again"
    );
}

/// A new cluster of `count` nodes with this apply version, whose administrator has chosen no mode.
fn with_default_mode(count: u32, apply_version: u16) -> Cluster {
    let mut cluster = Cluster::with_nodes(count);
    for node in (1..=count).map(node) {
        cluster.apply(MetaCommand::SetApplyVersion { node, apply_version });
    }
    cluster.meta.set_default_mode(true);
    cluster
}

#[test]
fn default_mode_is_due_at_three_nodes_and_a_request_for_it_joins_the_switch() {
    assert!(!with_default_mode(2, 12).meta.should_enter_quorum());
    let mut cluster = with_default_mode(3, 12);
    assert!(cluster.meta.should_enter_quorum());
    let started = cluster.apply(MetaCommand::EnterDefaultMode);
    assert!(!cluster.meta.should_enter_quorum());
    assert_eq!(cluster.apply(MetaCommand::Switch { to: Mode::Quorum }), started);
    cluster.settle();
    assert_eq!(cluster.meta.guarantee(), Guarantee::Majority);
}

#[test]
fn chosen_mode_and_upgraded_cluster_never_enter_the_default_mode() {
    let mut chosen = with_default_mode(3, 12);
    chosen.apply(MetaCommand::OverrideDefaultMode);
    let mut upgraded = with_default_mode(3, 11);
    for node in (1..=3).map(node) {
        upgraded.apply(MetaCommand::SetApplyVersion {
            node,
            apply_version: 12,
        });
    }
    for mut cluster in [chosen, upgraded] {
        assert!(!cluster.meta.should_enter_quorum());
        assert_eq!(
            cluster.refused(MetaCommand::EnterDefaultMode),
            MetaRejection::NothingToDo
        );
    }
}
