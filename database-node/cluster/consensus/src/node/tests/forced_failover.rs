//! Forced failover, including failures while it is in progress.

use super::*;
use crate::applier::TaskResult;
use crate::meta::{Consent, Failover, Forced};

/// A five-node cluster in quorum mode, and the hosts of the group's voters, leader first.
fn with_voters() -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::quiescent(5, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    cluster.advance(QUIESCE_TICKS);
    let record = cluster.node(leader).meta().unwrap().group(GROUP).unwrap();
    let mut voters: Vec<usize> = record.voters.iter().map(|node| node.get() as usize - 1).collect();
    voters.sort_by_key(|host| *host != leader);
    assert_eq!(voters.len(), 3);
    (cluster, voters)
}

/// Requests a forced failover and waits until the meta group commits it.
fn force(cluster: &mut Cluster) -> Forced {
    // Wait for a meta leader that has had time to collect reports.
    cluster.until(100, |cluster| cluster.leader(META).is_some());
    cluster.advance(40);
    let leader = cluster.leader(META).unwrap();
    let force = NodeRequest::ForceFailover {
        leader: None,
        consent: Consent::ProcessGone,
    };
    cluster.submit(leader, force);
    cluster.until(100, |cluster| unconfirmed(cluster).is_some());
    unconfirmed(cluster).unwrap()
}

fn unconfirmed(cluster: &Cluster) -> Option<Forced> {
    let leader = cluster.leader(META)?;
    cluster.node(leader).meta()?.group(GROUP)?.unconfirmed()
}

fn is_settled(cluster: &Cluster) -> bool {
    let meta = cluster
        .leader(META)
        .and_then(|leader| cluster.node(leader).meta());
    meta.is_some_and(|meta| {
        meta.groups()
            .values()
            .all(|record| record.is_settled() && record.unconfirmed().is_none())
    })
}

#[test]
fn forced_replica_serves_only_after_confirmation() {
    let (mut cluster, voters) = with_voters();
    cluster.stop(voters[0]);
    cluster.stop(voters[1]);
    let forced = force(&mut cluster);
    let survivor = forced.replica.node().get() as usize - 1;
    assert_eq!(survivor, voters[2]);
    assert!(!cluster.finds(survivor, Freshness::Within(Duration::from_secs(60))));
    cluster.until(200, |cluster| {
        unconfirmed(cluster).is_none() && cluster.leader(GROUP).is_some()
    });
    cluster.advance(20);
    let leader = cluster.leader(GROUP).unwrap();
    assert!(
        cluster.finds(leader, Freshness::Linearizable),
        "no write was lost"
    );
    cluster.write(leader, GROUP);
}

#[test]
fn another_replica_is_forced_when_survivor_is_lost() {
    let (mut cluster, voters) = with_voters();
    cluster.stop(voters[0]);
    cluster.stop(voters[1]);
    let forced = force(&mut cluster);
    let survivor = forced.replica.node().get() as usize - 1;
    cluster.stop(survivor);
    cluster.start(voters[0]);
    cluster.start(voters[1]);
    cluster.until(300, |cluster| {
        unconfirmed(cluster).is_none() && cluster.leader(GROUP).is_some_and(|leader| leader != survivor)
    });
    cluster.advance(30);
    let leader = cluster.leader(GROUP).unwrap();
    assert!(voters[..2].contains(&leader));
    assert!(
        cluster.finds(leader, Freshness::Linearizable),
        "two of the three voters had the write"
    );
    cluster.start(survivor);
    cluster.until(300, |cluster| is_settled(cluster));
    let leader = cluster.leader(GROUP).unwrap();
    assert!(cluster.finds(leader, Freshness::Linearizable));
}

#[test]
fn abandoned_survivor_is_forced_again_if_its_log_is_longer() {
    let (mut cluster, voters) = with_voters();
    let [leader, follower, behind] = voters[..] else {
        panic!("{voters:?}")
    };
    // Only two of the three voters get this write.
    cluster.isolate(behind);
    cluster.write(leader, GROUP);
    cluster.stop(leader);
    cluster.stop(behind);
    cluster.blocked_links.clear();
    let forced = force(&mut cluster);
    assert_eq!(forced.replica.node(), node(follower));
    cluster.stop(follower);
    cluster.start(behind);
    let is_forced = |cluster: &mut Cluster| {
        unconfirmed(cluster).is_some_and(|forced| forced.replica.node() == node(behind))
    };
    cluster.until(200, is_forced);
    cluster.start(follower);
    cluster.until(300, |cluster| {
        unconfirmed(cluster).is_none() && cluster.leader(GROUP) == Some(follower)
    });
    cluster.advance(30);
    assert!(cluster.finds(follower, Freshness::Linearizable));
    let record = cluster.node(follower).meta().unwrap().group(GROUP).unwrap();
    assert!(record.superseded.is_empty() && record.forced.unwrap().replica.node() == node(follower));
}

#[test]
fn automatic_failover_repeats_if_promoted_node_fails() {
    let mut cluster = Cluster::quiescent(5, 1, false);
    let delay = Duration::from_secs(3);
    cluster.change(MetaCommand::SetFailover(Failover::Automatic { delay }));
    cluster.write(0, GROUP);
    cluster.advance(QUIESCE_TICKS);
    cluster.stop(0);
    cluster.until(200, |cluster| unconfirmed(cluster).is_some());
    let promoted = unconfirmed(&cluster).unwrap().replica.node().get() as usize - 1;
    cluster.stop(promoted);
    let current_leader = |cluster: &mut Cluster| {
        let meta = cluster
            .leader(META)
            .and_then(|leader| cluster.node(leader).meta())?;
        match meta.mode() {
            Mode::OneLeader { leader } => Some(leader.get() as usize - 1),
            Mode::Quorum => None,
        }
    };
    cluster.until(300, |cluster| {
        current_leader(cluster).is_some_and(|leader| leader != promoted && leader != 0)
    });
    let leader = current_leader(&mut cluster).unwrap();
    cluster.until(300, |cluster| cluster.finds(leader, Freshness::Linearizable));
    cluster.write(leader, GROUP);
    cluster.start(0);
    cluster.start(promoted);
    cluster.until(300, |cluster| is_settled(cluster));
    assert!(cluster.finds(leader, Freshness::Linearizable));
}

#[test]
fn lost_revisions_are_never_reissued() {
    let mut cluster = Cluster::quiescent(3, 1, false);
    let delay = Duration::from_secs(3);
    cluster.change(MetaCommand::SetFailover(Failover::Automatic { delay }));
    // The wall clocks were ahead, so any leader derives the next revision from the last one.
    cluster.wall_offset_ms = 60_000;
    cluster.write(0, GROUP);
    cluster.advance(QUIESCE_TICKS);
    cluster.wall_offset_ms = 0;
    let revision = |cluster: &mut Cluster, host| match cluster.read(host, Freshness::Linearizable) {
        Some(NodeResponse::Read {
            result: Ok(Response::Documents(documents)),
            ..
        }) => documents[0].revision,
        response => panic!("{response:?}"),
    };
    cluster.isolate(0);
    cluster.write(0, GROUP);
    let lost = revision(&mut cluster, 0);
    cluster.stop(0);
    cluster.blocked_links.clear();
    cluster.until(300, |cluster| {
        cluster.leader(GROUP).is_some_and(|leader| leader != 0)
    });
    let leader = cluster.leader(GROUP).unwrap();
    cluster.until(300, |cluster| cluster.finds(leader, Freshness::Linearizable));
    assert_ne!(
        revision(&mut cluster, leader),
        lost,
        "the unreplicated write is lost"
    );
    cluster.write(leader, GROUP);
    assert_ne!(revision(&mut cluster, leader), lost);
}

/// A committed meta entry, for injecting into a node.
fn meta_entry(cluster: &Cluster, host: usize, command: MetaCommand) -> crate::group::Committed {
    let index = cluster.node(host).meta_applied();
    crate::group::Committed {
        at: EntryId { index, term: 1 },
        payload: Some(crate::wire::payload::Payload::Meta(command)),
        shard_command: None,
        config: None,
    }
}

#[test]
fn pending_force_is_cancelled_when_another_replica_is_forced() {
    let (mut cluster, voters) = with_voters();
    let [_, survivor, other] = voters[..] else {
        panic!("{voters:?}")
    };
    let meta = cluster.node(survivor).meta().unwrap().clone();
    let record = meta.group(GROUP).unwrap();
    let last = cluster.node(survivor).groups[&GROUP].last();
    let on = |host: usize| record.replicas[&node(host)];
    let force = MetaCommand::Force(crate::meta::Force {
        as_of: meta.epoch(),
        max_seen_epoch: crate::ids::Epoch::default(),
        leader: None,
        survivors: BTreeMap::from([(GROUP, (on(survivor), last))]),
        consent: Consent::ProcessGone,
    });
    let now = cluster.now();
    let entry = meta_entry(&cluster, survivor, force);
    cluster
        .node_mut(survivor)
        .handle_committed(now, META, vec![entry]);
    // The replica is marked for forcing, but its log is not persisted yet.
    cluster.node_mut(survivor).reconcile_replicas(now);
    assert!(cluster.node(survivor).apply.is_forcing(GROUP));
    let meta = cluster.node(survivor).meta().unwrap();
    let another = MetaCommand::ForceAnother {
        group: GROUP,
        epoch: meta.group(GROUP).unwrap().unconfirmed().unwrap().epoch,
        replica: on(other),
        fork: last,
        lost_leader: None,
    };
    let entry = meta_entry(&cluster, survivor, another);
    cluster
        .node_mut(survivor)
        .handle_committed(now, META, vec![entry]);
    cluster.step(survivor, Input::Tick);
    assert_eq!(
        cluster.node(survivor).incarnation(GROUP),
        Some(record.incarnation)
    );
    assert_eq!(
        cluster.node(survivor).groups[&GROUP].halt(),
        Some(&Halt::Superseded)
    );
}

#[test]
fn unsafe_recovery_resumes_after_restart() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    cluster.write(0, GROUP);
    cluster.advance(20);
    cluster.stop(0);
    cluster.advance(40);
    let consent = Consent::ProcessGone;
    cluster.submit(1, NodeRequest::UnsafeRecover { consent });
    assert_ne!(
        cluster.node(1).incarnation(META),
        Some(crate::ids::Incarnation::FIRST)
    );
    cluster.stop(1);
    cluster.start(1);
    let one_leader = Mode::OneLeader { leader: node(1) };
    cluster.until(200, |cluster| {
        cluster.node(1).meta().unwrap().mode() == one_leader
    });
    cluster.until(200, |cluster| cluster.finds(1, Freshness::Linearizable));
    cluster.write(1, GROUP);
    cluster.start(0);
    cluster.advance(100);
    assert!(
        !cluster.node(0).leads(GROUP)
            || cluster.node(0).incarnation(GROUP) < cluster.node(1).incarnation(GROUP),
        "the old leader is in an obsolete incarnation"
    );
}

/// Makes `host` apply a forced failover to the replica on `survivor`.
fn inject_force(cluster: &mut Cluster, host: usize, survivor: usize) {
    let meta = cluster.node(host).meta().unwrap().clone();
    let replica = meta.group(GROUP).unwrap().replicas[&node(survivor)];
    let last = cluster.node(survivor).groups[&GROUP].last();
    let force = MetaCommand::Force(crate::meta::Force {
        as_of: meta.epoch(),
        max_seen_epoch: crate::ids::Epoch::default(),
        leader: None,
        survivors: BTreeMap::from([(GROUP, (replica, last))]),
        consent: Consent::AcceptSplitBrain,
    });
    let now = cluster.now();
    let entry = meta_entry(cluster, host, force);
    cluster.node_mut(host).handle_committed(now, META, vec![entry]);
}

#[test]
fn superseded_replica_reports_only_entries_that_reach_disk() {
    let (mut cluster, voters) = with_voters();
    let [leader, follower, survivor] = voters[..] else {
        panic!("{voters:?}")
    };
    let before = cluster.node(follower).groups[&GROUP].last();
    // The old leader's entries are in flight.
    cluster.tokens += 1;
    let token = cluster.tokens;
    let database = cluster.database_of(GROUP);
    let operation = Operation::write(database, WriteAction::Transact(Vec::new()), None);
    let request = NodeRequest::Write {
        group: GROUP,
        operation,
    };
    cluster.step(leader, Input::Request { token, request });
    let sent: Vec<_> = cluster.sent.drain(..).collect();
    let now = cluster.now();
    for (_, to, envelope) in sent {
        if to == follower {
            cluster
                .node_mut(follower)
                .handle_input(now, Input::Receive(envelope));
        }
    }
    assert!(cluster.node(follower).groups[&GROUP].last() > before);
    // They arrive in the same step as the forced failover.
    inject_force(&mut cluster, follower, survivor);
    cluster.step(follower, Input::Tick);
    let group = &cluster.node(follower).groups[&GROUP];
    assert_eq!(group.halt(), Some(&Halt::Superseded));
    assert_eq!((group.last(), group.log().last()), (before, before));
}

#[test]
fn superseded_replica_returns_retryable_errors() {
    let (mut cluster, voters) = with_voters();
    let (leader, survivor) = (voters[0], voters[2]);
    inject_force(&mut cluster, leader, survivor);
    cluster.step(leader, Input::Tick);
    assert_eq!(
        cluster.node(leader).groups[&GROUP].halt(),
        Some(&Halt::Superseded)
    );
    let operation = Operation::write(
        cluster.database_of(GROUP),
        WriteAction::Transact(Vec::new()),
        None,
    );
    let write = NodeRequest::Write {
        group: GROUP,
        operation,
    };
    let written = cluster.call(leader, write);
    let read = cluster.read(leader, Freshness::Within(std::time::Duration::from_secs(60)));
    for response in [written, read] {
        assert!(
            matches!(response, Some(NodeResponse::Refused(Refusal::Busy(_)))),
            "{response:?}"
        );
    }
}

#[test]
fn replica_superseded_during_install_resets_its_log() {
    // The replica halts either before the installation completes, or in the same step.
    for stops_first in [true, false] {
        let (mut cluster, voters) = with_voters();
        let (follower, survivor) = (voters[1], voters[2]);
        if stops_first {
            inject_force(&mut cluster, follower, survivor);
            cluster.step(follower, Input::Tick);
        }
        let group = &cluster.node(follower).groups[&GROUP];
        let (before, config) = (group.last(), group.config().clone());
        let at = EntryId {
            index: before.index + 50,
            term: before.term,
        };
        let position = Position {
            index: at.index,
            term: at.term,
            config: super::super::replicas::encode_config(&config),
            ..Position::default()
        };
        let group = cluster.node_mut(follower).groups.get_mut(&GROUP).unwrap();
        group.accept_snapshot(at);
        assert!(group.is_installing());
        cluster.node_mut(follower).handle_installed(GROUP, position);
        assert!(
            cluster.node(follower).groups[&GROUP].is_installing(),
            "the log is not reset yet"
        );
        if !stops_first {
            inject_force(&mut cluster, follower, survivor);
        }
        cluster.step(follower, Input::Tick);
        let group = &cluster.node(follower).groups[&GROUP];
        assert_eq!(group.halt(), Some(&Halt::Superseded));
        assert_eq!((group.last(), group.log().truncated()), (at, at));
        assert!(!group.is_installing());
        // The replica can still be forced.
        let next = config.incarnation.next(node(follower));
        cluster.node_mut(follower).apply.force(GROUP, next, None);
        cluster.node_mut(follower).dirty.mark(GROUP);
        cluster.step(follower, Input::Tick);
        let group = &cluster.node(follower).groups[&GROUP];
        assert_eq!((group.incarnation(), group.last().index), (next, at.index));
        assert_eq!(group.halt(), None);
    }
}

#[test]
fn failure_of_superseded_replica_is_reported_as_halt() {
    let (mut cluster, voters) = with_voters();
    let (follower, survivor) = (voters[1], voters[2]);
    inject_force(&mut cluster, follower, survivor);
    cluster.step(follower, Input::Tick);
    let error = pliantdb_storage::StorageError::Closed;
    let group = Some(GROUP);
    cluster.step(follower, Input::Done(TaskResult::Failed { group, error }));
    let report = cluster.node(follower).replicas();
    let report = report.iter().find(|report| report.group == GROUP).unwrap();
    assert!(report.halted.is_some() && !report.is_superseded);
}
