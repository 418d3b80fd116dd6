//! Groups quiesce when idle and wake on demand.

use super::*;
use crate::meta::NodeState;
use crate::wire::NodeHeartbeat;

/// Counts the messages that concern a shard.
fn count_shard_messages(delivered: &[Message]) -> usize {
    let is_of_shard = |message: &&Message| match message {
        Message::Raft(message) => message.group != META,
        Message::Quiesce(_) | Message::Wake { .. } | Message::Reconfigure { .. } => true,
        _ => false,
    };
    delivered.iter().filter(is_of_shard).count()
}

fn count_heartbeats(delivered: &[Message]) -> usize {
    let is_heartbeat = |message: &&Message| matches!(message, Message::NodeHeartbeat(_));
    delivered.iter().filter(is_heartbeat).count()
}

#[test]
fn quiescent_groups_share_one_node_heartbeat() {
    let mut cluster = Cluster::quiescent(3, 12, true);
    cluster.advance(600);
    assert!(cluster.are_all_quiescent());
    assert_eq!(count_shard_messages(&cluster.delivered), 0);
    // Six ordered pairs of nodes, with one heartbeat every three ticks.
    assert_eq!(count_heartbeats(&cluster.delivered), 6 * 200);
    let reported = cluster.delivered.iter().filter_map(|message| match message {
        Message::Report(report) => Some(report.replicas.len()),
        _ => None,
    });
    assert_eq!(reported.sum::<usize>(), 0, "no replica has changed");
}

#[test]
fn single_node_group_quiesces() {
    let mut cluster = Cluster::quiescent(1, 3, false);
    cluster.advance(600);
    assert_eq!(
        (
            cluster.node(0).quiescent_count(),
            count_heartbeats(&cluster.delivered)
        ),
        (3, 0)
    );
    cluster.write(0, GROUP);
    assert!(!cluster.is_quiescent(0, GROUP));
    assert!(cluster.finds(0, Freshness::Linearizable));
    cluster.advance(QUIESCE_TICKS);
    assert!(cluster.are_all_quiescent());
    assert!(
        cluster.finds(0, Freshness::Linearizable),
        "a sole voter needs no confirmation"
    );
    assert!(cluster.is_quiescent(0, GROUP));
}

#[test]
fn write_wakes_only_its_group() {
    let mut cluster = Cluster::quiescent(3, 2, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    for host in 0..3 {
        assert!(!cluster.is_quiescent(host, GROUP));
        assert!(cluster.is_quiescent(host, GroupId::new(2)));
    }
    cluster.advance(QUIESCE_TICKS);
    assert!(cluster.are_all_quiescent());
    assert!((0..3).map(|host| cluster.node(host).quiesce_count()).sum::<u64>() >= 3);
}

#[test]
fn read_needing_confirmation_wakes_the_group() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    for freshness in [Freshness::Linearizable, Freshness::Quorum] {
        cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
        assert!(!cluster.finds((leader + 1) % 3, freshness));
        assert!(
            cluster.are_all_quiescent(),
            "a follower rejects the read without waking"
        );
        cluster.advance(10);
        assert!(cluster.finds(leader, freshness));
        assert!((0..3).all(|host| !cluster.is_quiescent(host, GROUP)));
    }
}

#[test]
fn only_bounded_staleness_follower_reads_wake_the_leader() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let follower = (leader + 1) % 3;
    let position = cluster.write(leader, GROUP);
    cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
    cluster.advance(20);
    assert!(cluster.finds(follower, Freshness::AtLeast(position)));
    assert!(cluster.are_all_quiescent(), "the follower already has the write");
    let recent = Freshness::Within(Duration::from_secs(1));
    let response = cluster.read(follower, recent);
    assert!(
        matches!(response, Some(NodeResponse::Refused(Refusal::Stale { .. }))),
        "{response:?}"
    );
    cluster.advance(6);
    assert!(cluster.finds(follower, recent));
    // The group stays awake while such reads continue.
    for _ in 0..20 {
        cluster.advance(5);
        assert!(cluster.finds(follower, recent));
    }
    cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
}

#[test]
fn failed_quiescent_leader_is_replaced_within_election_timeout() {
    let mut cluster = Cluster::quiescent(3, 6, true);
    let lost = cluster.leader(GROUP).unwrap();
    let led: Vec<GroupId> = (1..=6)
        .map(GroupId::new)
        .filter(|group| cluster.leader(*group) == Some(lost))
        .collect();
    cluster.stop(lost);
    // The last heartbeat may be three ticks old. The election starts at most 20 ticks after it, and voting takes one
    // more.
    let took = cluster.until(22, |cluster| {
        led.iter().all(|group| cluster.leader(*group).is_some())
    });
    assert!(
        took > 7,
        "no election may start before the election timeout: {took}"
    );
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
}

/// The response to a linearizable read of a quiescent leader that was replaced without knowing.
fn read_from_deposed_quiescent_leader() -> Option<NodeResponse> {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let old = cluster.leader(GROUP).unwrap();
    cluster.isolate(old);
    let others = [(old + 1) % 3, (old + 2) % 3];
    cluster.until(25, |cluster| {
        others.iter().any(|host| cluster.node(*host).leads(GROUP))
    });
    let new = others
        .into_iter()
        .find(|host| cluster.node(*host).leads(GROUP))
        .unwrap();
    cluster.write(new, GROUP);
    assert!(
        cluster.node(old).leads(GROUP) && cluster.is_quiescent(old, GROUP),
        "the old leader does not know that it was replaced"
    );
    let response = cluster.read(old, Freshness::Linearizable);
    cluster.blocked_links.clear();
    cluster.until(200, |cluster| cluster.are_all_quiescent());
    response
}

#[test]
fn deposed_quiescent_leader_serves_no_reads() {
    let response = read_from_deposed_quiescent_leader();
    assert!(
        !matches!(response, Some(NodeResponse::Read { .. })),
        "{response:?}"
    );
}

#[cfg(feature = "mistakes")]
#[test]
fn seeded_lease_bug_makes_deposed_quiescent_leader_serve_reads() {
    crate::seeded_bugs::inject(Some(crate::seeded_bugs::SeededBug::LeaseWhileAsleep));
    let response = read_from_deposed_quiescent_leader();
    crate::seeded_bugs::inject(None);
    assert!(
        matches!(response, Some(NodeResponse::Read { .. })),
        "{response:?}"
    );
}

#[test]
fn restarted_follower_of_quiescent_group_finds_its_leader() {
    for is_quorum in [true, false] {
        let mut cluster = Cluster::quiescent(3, 1, is_quorum);
        let leader = cluster.leader(GROUP).unwrap();
        let position = cluster.write(leader, GROUP);
        cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
        let other = (leader + 1) % 3;
        cluster.stop(other);
        cluster.advance(1);
        cluster.start(other);
        let term = cluster.node(leader).groups[&GROUP].term();
        cluster.until(20, |cluster| {
            cluster.node(other).leader(GROUP) == Some(node(leader))
        });
        assert!(cluster.finds(other, Freshness::AtLeast(position)));
        cluster.until(10, |cluster| {
            cluster.finds(other, Freshness::Within(Duration::from_secs(1)))
        });
        assert_eq!(
            cluster.node(leader).groups[&GROUP].term(),
            term,
            "the restart must not cause an election"
        );
        cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
    }
}

#[test]
fn follower_that_missed_quiesce_message_wakes_its_leader() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let other = (leader + 1) % 3;
    cluster.write(leader, GROUP);
    cluster.until(QUIESCE_TICKS, |cluster| {
        // Drop the quiesce message to this follower.
        if cluster.is_quiescent(leader, GROUP) {
            return true;
        }
        let idle = cluster.node(leader).groups[&GROUP].idle_ticks();
        if idle >= 19 {
            cluster.blocked_links.insert((leader, other))
        } else {
            true
        };
        false
    });
    cluster.blocked_links.clear();
    assert!(!cluster.is_quiescent(other, GROUP));
    let term = cluster.node(leader).groups[&GROUP].term();
    cluster.until(10, |cluster| !cluster.is_quiescent(leader, GROUP));
    cluster.until(QUIESCE_TICKS, |cluster| cluster.are_all_quiescent());
    assert_eq!(cluster.node(leader).groups[&GROUP].term(), term);
}

#[test]
fn follower_without_heartbeats_wakes_itself_and_its_leader() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let cut_off = (leader + 1) % 3;
    cluster.blocked_links.insert((leader, cut_off));
    let term = cluster.node(leader).groups[&GROUP].term();
    cluster.until(11, |cluster| !cluster.is_quiescent(cut_off, GROUP));
    cluster.advance(2);
    assert!(
        !cluster.is_quiescent(leader, GROUP),
        "the follower's wake request woke the leader"
    );
    cluster.advance(100);
    // The other replicas still have contact with the leader, and reject votes.
    assert_eq!(
        (cluster.leader(GROUP), cluster.node(leader).groups[&GROUP].term()),
        (Some(leader), term)
    );
    cluster.blocked_links.clear();
    cluster.until(80, |cluster| cluster.are_all_quiescent());
}

#[test]
fn changed_node_heartbeat_wakes_all_its_groups() {
    let mut cluster = Cluster::quiescent(3, 6, true);
    let host = (cluster.leader(GROUP).unwrap() + 1) % 3;
    let from = cluster.node(host).groups[&GROUP].leader().unwrap().node();
    let (heartbeat, led_count) = cluster.node(host).quiescence.watched(from);
    let quiescent = cluster.node(host).quiescent_count();
    let woken = |cluster: &mut Cluster, heartbeat: NodeHeartbeat| {
        let envelope = Envelope {
            cluster: 7,
            from: Peer::Node(from),
            to: Peer::Node(node(host)),
            messages: vec![Message::NodeHeartbeat(heartbeat)],
        };
        cluster.step(host, Input::Receive(envelope));
        quiescent - cluster.node(host).quiescent_count()
    };
    assert!(led_count > 0);
    assert_eq!(woken(&mut cluster, heartbeat), 0);
    let process = heartbeat.process + 1;
    assert_eq!(
        woken(&mut cluster, NodeHeartbeat { process, ..heartbeat }),
        led_count
    );
    cluster.until(100, |cluster| cluster.are_all_quiescent());
    let lost = heartbeat.lost_leaderships + 1;
    assert_eq!(
        woken(
            &mut cluster,
            NodeHeartbeat {
                lost_leaderships: lost,
                ..heartbeat
            }
        ),
        led_count
    );
    assert!(
        !cluster.node_mut(host).handle_node_heartbeat(from, heartbeat),
        "an older heartbeat is ignored"
    );
}

#[test]
fn losing_quiesced_group_changes_node_heartbeat() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let old = cluster.leader(GROUP).unwrap();
    let before = cluster.node(old).quiescence.heartbeat();
    cluster.isolate(old);
    cluster.advance(30);
    cluster.blocked_links.clear();
    // Leadership may be transferred back immediately.
    cluster.until(60, |cluster| {
        cluster.node(old).quiescence.heartbeat().lost_leaderships == before.lost_leaderships + 1
    });
    assert_eq!(cluster.node(old).quiescence.heartbeat().process, before.process);
    assert!(!cluster.is_quiescent(old, GROUP));
}

#[test]
fn membership_changes_reach_quiescent_groups() {
    let mut cluster = Cluster::quiescent(4, 6, true);
    cluster.switch(Mode::OneLeader { leader: node(1) });
    cluster.until(100, |cluster| cluster.are_all_quiescent());
    assert!((1..=6).all(|group| cluster.leader(GroupId::new(group)) == Some(1)));
    // A planned promotion, and then a switch back to quorum mode.
    cluster.switch(Mode::OneLeader { leader: node(2) });
    cluster.until(100, |cluster| cluster.are_all_quiescent());
    cluster.switch(Mode::Quorum);
    cluster.until(200, |cluster| cluster.are_all_quiescent());
    let drained = cluster.leader(GROUP).unwrap();
    cluster.change(MetaCommand::SetDraining {
        node: node(drained),
        is_draining: true,
    });
    cluster.until(300, |cluster| {
        let meta = cluster.node((drained + 1) % 4).meta().unwrap();
        let holds_none = |record: &crate::meta::GroupRecord| !record.replicas.contains_key(&node(drained));
        let mut shards = meta.groups().iter().filter(|(id, _)| **id != META);
        let is_done = shards.all(|(_, record)| record.is_settled() && holds_none(record));
        is_done && meta.nodes()[&node(drained)].state == NodeState::Draining
    });
    cluster.until(100, |cluster| cluster.are_all_quiescent());
    assert_eq!(
        cluster.node(drained).quiescent_count(),
        0,
        "the drained node has no replicas"
    );
}

#[test]
fn leadership_returns_quickly_to_restarted_node() {
    let mut cluster = Cluster::quiescent(3, 60, true);
    let led = |cluster: &Cluster, host| {
        let ids = cluster.node(host).groups.keys().copied().collect::<Vec<_>>();
        ids.into_iter()
            .filter(|id| *id != META && cluster.node(host).leads(*id))
            .count()
    };
    for host in (0..3).rev() {
        assert_eq!(led(&cluster, host), 20);
        cluster.stop(host);
        cluster.advance(QUIESCE_TICKS);
        cluster.start(host);
        let took = cluster.until(1000, |cluster| led(cluster, host) == 20);
        eprintln!("host {host}: {took} ticks");
        assert!(took < 40, "{took} ticks");
        cluster.until(200, |cluster| cluster.are_all_quiescent());
    }
}
