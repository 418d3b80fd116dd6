//! Reads that may be old.

use super::*;
use crate::wire::raft::Body;

#[test]
fn a_replica_that_was_behind_when_its_leader_went_answers_with_what_it_has() {
    let mut cluster = Cluster::asleep(2, 1, false);
    cluster.write(0, GROUP);
    cluster.pass(10);
    let within = |seconds| Freshness::Within(Duration::from_secs(seconds));
    assert!(cluster.finds(1, within(1)));

    // For three seconds it hears that there is more, and gets none of it.
    let is_append = |message: &Message| matches!(message, Message::Raft(raft) if matches!(raft.body, Body::Append { .. }));
    let operation = cluster.operation(GROUP);
    let ask = Ask::Write {
        group: GROUP,
        operation,
    };
    cluster.step(0, Input::Ask { token: 0, ask });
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
    let answer = cluster.read(1, within(2));
    assert!(
        matches!(answer, Some(Answer::Refused(Refusal::Stale { .. }))),
        "{answer:?}"
    );
}
