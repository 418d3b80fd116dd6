//! Bounded-staleness reads.

use super::*;
use crate::wire::raft::Body;

#[test]
fn lagging_follower_serves_stale_reads_after_leader_stops() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    cluster.write(0, GROUP);
    cluster.advance(10);
    assert!(cluster.finds(1, within(1)));

    // For three seconds, the follower gets heartbeats but no entries.
    let is_append = |message: &Message| matches!(message, Message::Raft(raft) if matches!(raft.body, Body::Append { .. }));
    let operation = cluster.operation(GROUP);
    let request = NodeRequest::Write {
        group: GROUP,
        operation,
    };
    cluster.step(0, Input::Request { token: 0, request });
    for _ in 0..30 {
        cluster.now = cluster.now.after(TICK);
        cluster.step(0, Input::Tick);
        while let Some((_, to, mut envelope)) = cluster.sent.pop_front() {
            envelope.messages.retain(|message| !is_append(message));
            cluster.step(to, Input::Receive(envelope));
        }
    }
    cluster.stop(0);

    assert!(cluster.finds(1, within(60)));
    assert_too_stale(&mut cluster, 1, 2);
}

fn within(seconds: u64) -> Freshness {
    Freshness::Within(Duration::from_secs(seconds))
}

#[track_caller]
fn assert_too_stale(cluster: &mut Cluster, host: usize, seconds: u64) {
    let response = cluster.read(host, within(seconds));
    assert!(
        matches!(response, Some(NodeResponse::Refused(Refusal::Stale { .. }))),
        "{response:?}"
    );
}

#[test]
fn former_leader_serves_reads_as_stale_as_its_last_confirmation() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    // Any bound from its time as a follower is now too old.
    cluster.advance(300);
    cluster.write(leader, GROUP);
    cluster.isolate(leader);
    cluster.advance(50);
    assert!(!cluster.node(leader).leads(GROUP));
    assert!(cluster.finds(leader, within(10)));
    assert_too_stale(&mut cluster, leader, 4);
}

#[test]
fn restarted_follower_measures_staleness_by_its_new_clock() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    for lead in [1 << 50, 0] {
        cluster.stop(1);
        cluster.clock_leads.insert(1, lead);
        cluster.start(1);
        cluster.advance(20);
        cluster.write(0, GROUP);
        cluster.advance(10);
        assert!(cluster.finds(1, within(2)));
    }
    cluster.stop(0);
    cluster.advance(50);
    assert!(cluster.finds(1, within(60)));
    assert_too_stale(&mut cluster, 1, 2);
    let is_alarm = |(_, event): &(usize, Event)| matches!(event, Event::ClockDrift { .. });
    assert!(!cluster.events.iter().any(is_alarm));
}
