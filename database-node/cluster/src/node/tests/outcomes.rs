//! What is said of the writes of a leader that was replaced.

use super::*;

#[test]
fn all_writes_that_cannot_be_committed_any_more_are_refused_as_not_done() {
    let mut cluster = Cluster::asleep(3, 1, true);
    let (group, old) = (GROUP, cluster.leader(GROUP).unwrap());
    cluster.write(old, group);
    cluster.isolate(old);
    // More than the next leader writes in their place.
    let tokens = [(); 8].map(|()| {
        let operation = cluster.operation(group);
        cluster.ask(old, Ask::Write { group, operation })
    });
    cluster.until(QUIET, |cluster| {
        cluster.leader(group).is_some_and(|new| new != old)
    });
    cluster.cut.clear();
    cluster.pass(100);
    for token in tokens {
        let answer = &cluster.answers[&token];
        assert!(
            matches!(answer, Answer::Refused(Refusal::NotLeader { .. })),
            "{answer:?}"
        );
    }
}

#[test]
fn a_write_whose_place_is_taken_by_what_is_not_committed_may_yet_be_done() {
    let mut cluster = Cluster::asleep(3, 1, true);
    let (group, leader) = (GROUP, cluster.leader(GROUP).unwrap());
    let last = cluster.write(leader, group);
    // As it was proposed here in an earlier term, and is still in the log of another.
    let earlier = LogPoint {
        index: last.index + 1,
        term: last.term - 1,
    };
    cluster.node_mut(leader).wait_for(group, earlier, u64::MAX);
    cluster.isolate(leader);
    let operation = cluster.operation(group);
    cluster.ask(leader, Ask::Write { group, operation });
    let answer = &cluster.answers[&u64::MAX];
    assert!(matches!(answer, Answer::Refused(Refusal::Unknown)), "{answer:?}");
}
