//! Checks invariants under random command sequences.

use proptest::prelude::*;

use super::*;

/// A command template. Its numbers select nodes, groups and replicas modulo those that exist.
#[derive(Debug, Clone)]
enum Action {
    Join,
    Database,
    Drain(u8, bool),
    Remove(u8, bool),
    Switch(Option<u8>),
    Abort,
    Settle(u8),
    SettleAll,
    Failover(bool),
    Factor(u8),
    Replace(u8, u8),
    Force(Option<u8>, Vec<(u8, u8)>),
    ForceAnother(u8, u8, bool),
    ConfirmForce(u8),
    Arm,
    Delete(u8),
    Sharded(u8),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => Just(Action::Join),
        2 => Just(Action::Database),
        2 => (any::<u8>(), any::<bool>()).prop_map(|(node, is_draining)| Action::Drain(node, is_draining)),
        1 => (any::<u8>(), any::<bool>()).prop_map(|(node, is_lost)| Action::Remove(node, is_lost)),
        3 => any::<Option<u8>>().prop_map(Action::Switch),
        1 => Just(Action::Abort),
        4 => any::<u8>().prop_map(Action::Settle),
        3 => Just(Action::SettleAll),
        1 => any::<bool>().prop_map(Action::Failover),
        1 => (2_u8..8).prop_map(Action::Factor),
        1 => any::<(u8, u8)>().prop_map(|(group, node)| Action::Replace(group, node)),
        1 => (any::<Option<u8>>(), proptest::collection::vec(any::<(u8, u8)>(), 0..3))
            .prop_map(|(leader, survivors)| Action::Force(leader, survivors)),
        1 => any::<(u8, u8, bool)>().prop_map(|(group, replica, leads)| Action::ForceAnother(group, replica, leads)),
        1 => any::<u8>().prop_map(Action::ConfirmForce),
        1 => Just(Action::Arm),
        1 => any::<u8>().prop_map(Action::Delete),
        2 => (1_u8..5).prop_map(Action::Sharded),
    ]
}

fn pick<T: Copy>(from: impl Iterator<Item = T>, number: u8) -> Option<T> {
    let from: Vec<T> = from.collect();
    from.get(usize::from(number).checked_rem(from.len())?).copied()
}

impl Action {
    fn command(&self, meta: &Meta) -> Option<MetaCommand> {
        let pick_node = |number| pick(meta.nodes().keys().copied(), number);
        let pick_group = |number| pick(meta.groups().keys().copied(), number);
        let pick_replica = |group, number| pick(meta.group(group)?.replicas.values().copied(), number);
        Some(match self {
            Self::Join if meta.nodes().len() < 7 => {
                let mut command = join(meta.last_node + 1);
                if let MetaCommand::AddNode { apply_version, .. } = &mut command {
                    *apply_version = meta.apply_version();
                }
                command
            }
            Self::Sharded(shards) if meta.groups().len() < 8 => {
                sharded(&format!("d{}", meta.last_group), (*shards).into())
            }
            Self::Database if meta.groups().len() < 5 => database(&format!("d{}", meta.last_group)),
            Self::Drain(node, is_draining) => drain(pick_node(*node)?.get(), *is_draining),
            Self::Remove(node, is_lost) => remove(pick_node(*node)?.get(), *is_lost),
            Self::Switch(leader) => MetaCommand::Switch {
                to: match leader {
                    Some(leader) => Mode::OneLeader {
                        leader: pick_node(*leader)?,
                    },
                    None => Mode::Quorum,
                },
            },
            Self::Abort => MetaCommand::AbortSwitch {
                switch: meta.switch()?.id,
            },
            Self::Settle(group) => {
                let group = pick_group(*group)?;
                let epoch = meta.group(group)?.epoch;
                MetaCommand::Settled { group, epoch }
            }
            Self::Failover(true) => MetaCommand::SetFailover(automatic()),
            Self::Failover(false) => MetaCommand::SetFailover(Failover::Manual),
            Self::Factor(factor) => MetaCommand::SetReplicationFactor(*factor),
            Self::Replace(group, replica) => {
                let group = pick_group(*group)?;
                let replica = pick_replica(group, *replica)?;
                MetaCommand::ReplaceReplica { group, replica }
            }
            Self::Force(leader, survivors) => {
                let survivors = survivors.iter().filter_map(|(group, replica)| {
                    let group = pick_group(*group)?;
                    Some((
                        group,
                        (pick_replica(group, *replica)?, EntryId { index: 5, term: 1 }),
                    ))
                });
                MetaCommand::Force(Force {
                    max_seen_epoch: Epoch::default(),
                    as_of: meta.epoch(),
                    leader: match leader {
                        Some(leader) => Some(pick_node(*leader)?),
                        None => None,
                    },
                    survivors: survivors.collect(),
                    consent: Consent::AcceptSplitBrain,
                })
            }
            Self::ForceAnother(group, replica, leads) => {
                let group = pick_group(*group)?;
                let record = meta.group(group)?;
                let replica = pick(record.superseded.values().copied(), *replica)?;
                MetaCommand::ForceAnother {
                    group,
                    epoch: record.unconfirmed()?.epoch,
                    replica,
                    fork: EntryId { index: 4, term: 1 },
                    lost_leader: match meta.mode() {
                        Mode::OneLeader { leader } => leads.then_some(leader),
                        Mode::Quorum => None,
                    },
                }
            }
            Self::ConfirmForce(group) => {
                let group = pick_group(*group)?;
                let epoch = meta.group(group)?.unconfirmed()?.epoch;
                MetaCommand::ConfirmForce { group, epoch }
            }
            Self::Arm => MetaCommand::ArmFailover {
                as_of: meta.unarmed_since()?,
            },
            Self::Delete(group) => {
                let group = pick_group(*group)?;
                let name = meta.group(group)?.shard.as_ref()?.database.clone();
                MetaCommand::DeleteDatabase { name }
            }
            Self::Join | Self::Database | Self::Sharded(_) | Self::SettleAll => return None,
        })
    }
}

/// All generations ever assigned, per group and node.
type AssignedIds = BTreeMap<(GroupId, NodeId), BTreeSet<u32>>;

fn check_invariants(before: &Meta, meta: &Meta, assigned: &mut AssignedIds) {
    assert!(meta.epoch() >= before.epoch());
    for (id, record) in meta.groups() {
        assert!(
            record.epoch <= meta.epoch() && record.settled <= record.epoch,
            "{id} {record:?}"
        );
        assert!(!record.voters.is_empty(), "{id} {record:?}");
        for voter in &record.voters {
            assert!(
                record.replicas.contains_key(voter),
                "a voter must have a replica: {id} {record:?}"
            );
            assert!(
                meta.nodes().contains_key(voter),
                "a voter must be a member node: {id} {record:?}"
            );
        }
        assert!(
            record.voters.contains(&record.leader),
            "the leader must be a voter: {id} {record:?}"
        );
        assert!(record.voter_replicas().is_disjoint(&record.learner_replicas()));
        let previous = before.group(*id);
        if let Some(previous) = previous {
            assert!(
                record.epoch >= previous.epoch && record.settled >= previous.settled,
                "{id}"
            );
            assert!(record.incarnation >= previous.incarnation, "{id}");
            let is_same = (&record.voters, &record.replicas, record.leader)
                == (&previous.voters, &previous.replicas, previous.leader);
            assert!(
                is_same || record.epoch > previous.epoch,
                "the desired state changed without a new epoch: {id}"
            );
        }
        for (node, replica) in &record.replicas {
            assert_eq!(replica.node(), *node);
            let existed = previous.is_some_and(|previous| previous.can_recover_from(*replica));
            let generations = assigned.entry((*id, *node)).or_default();
            if !existed {
                assert!(
                    generations.insert(replica.generation()),
                    "the id {replica} of {id} was reused"
                );
            }
        }
    }
    match meta.guarantee() {
        Guarantee::Majority => assert!(
            meta.mode() == Mode::Quorum
                && meta.switch().is_none()
                && meta.groups().values().all(|record| record.voters.len() >= 3)
        ),
        Guarantee::Leader => assert!(
            meta.mode() != Mode::Quorum
                || meta.switch().is_some()
                // A node was lost, and not every group has recovered.
                || meta.is_under_replicated
                || meta
                    .groups()
                    .values()
                    .any(|record| record.forced.is_some() && !record.is_settled())
        ),
    }
    let is_stronger = before.guarantee() == Guarantee::Leader && meta.guarantee() == Guarantee::Majority;
    if let Some(switch) = before.switch().filter(|_| is_stronger) {
        let is_visited = |record: &GroupRecord| record.settled > switch.id || !switch.is_aborting;
        assert!(
            meta.groups()
                .values()
                .all(|record| record.settled >= switch.id && is_visited(record)),
            "{meta:?}"
        );
    }
    assert!(meta.apply_version() >= before.apply_version());
    for (name, map) in meta.shard_maps() {
        let slots = meta
            .shards_of(&name)
            .flat_map(|(_, _, shard)| shard.first_slot..shard.end_slot);
        assert!(
            slots.eq(0..map.entry.slots.get()),
            "the shards of {name} must cover its slots"
        );
    }
    // Only a forced failover leaves quorum mode before the shards are merged.
    let is_forced = meta.groups().values().any(|record| record.forced.is_some());
    if before.mode() == Mode::Quorum && meta.mode() != Mode::Quorum && !is_forced {
        assert_eq!(meta.sharded_databases().count(), 0, "{meta:?}");
    }
}

/// Asserts that a full recomputation changes nothing, so the command updated every group that it affected.
fn assert_desired_is_current(meta: &Meta) {
    let mut again = meta.clone();
    again.recompute_desired();
    assert_eq!(&again, meta);
}

fn run(apply_version: u16, actions: &[Action]) {
    let mut cluster = Cluster::bootstrap();
    cluster.apply(MetaCommand::SetApplyVersion {
        node: node(1),
        apply_version,
    });
    let mut assigned = AssignedIds::new();
    check_invariants(&cluster.meta.clone(), &cluster.meta, &mut assigned);
    let mut restored = cluster.meta.clone();
    for action in actions {
        let before = cluster.clone();
        if let Some(command) = action.command(&cluster.meta) {
            let outcome = cluster.try_apply(&command);
            // A state restored from its encoding must behave identically.
            let bytes = postcard::to_stdvec(&restored).unwrap();
            let (rebalancing, resharding) = (restored.rebalancing().clone(), restored.resharding().clone());
            restored = postcard::from_bytes(&bytes).unwrap();
            restored.restore_rebalancing(rebalancing);
            restored.restore_resharding(resharding);
            assert_eq!(restored.apply(&command, cluster.index), outcome);
            assert_eq!(&restored, &cluster.meta);
            assert_desired_is_current(&cluster.meta);
            check_invariants(&before.meta, &cluster.meta, &mut assigned);
        } else if matches!(action, Action::SettleAll) {
            cluster.settle();
            restored = cluster.meta.clone();
            assert_desired_is_current(&restored);
            check_invariants(&before.meta, &cluster.meta, &mut assigned);
            let awaits_merges =
                cluster.meta.target_mode() != Mode::Quorum && cluster.meta.sharded_databases().count() > 0;
            assert!(
                cluster.meta.switch().is_none() || awaits_merges,
                "a switch must complete once all groups settle"
            );
        }
    }
}

proptest! {
    #[test]
    fn invariants_hold_for_any_command_sequence(actions in proptest::collection::vec(action(), 1..60)) {
        run(1, &actions);
    }

    #[test]
    fn invariants_hold_with_sharded_databases(actions in proptest::collection::vec(action(), 1..60)) {
        use Action::{Join, SettleAll, Sharded, Switch};
        let quorum = [Join, Join, Switch(None), SettleAll, Sharded(3)];
        run(crate::meta::replay_rules::SHARDING_VERSION, &[&quorum[..], &actions].concat());
    }
}

#[test]
fn nodes_are_lost_during_a_switch() {
    use Action::{Join, Remove, Settle, Switch};
    let lost = |node| Remove(node, true);
    run(
        1,
        &[Join, Join, Switch(None), lost(1), Settle(0), lost(0), lost(0)],
    );
}
