//! Bounded-staleness reads.

use super::*;
use crate::wire::raft::Body;

#[test]
fn lagging_follower_serves_stale_reads_after_leader_stops() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    cluster.write(0, GROUP);
    cluster.advance(10);
    let within = |seconds| Freshness::Within(Duration::from_secs(seconds));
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
    let response = cluster.read(1, within(2));
    assert!(
        matches!(response, Some(NodeResponse::Refused(Refusal::Stale { .. }))),
        "{response:?}"
    );
}
