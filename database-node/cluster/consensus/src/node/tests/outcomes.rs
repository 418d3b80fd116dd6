//! The outcomes reported for the pending writes of a deposed leader.

use super::*;

#[test]
fn overwritten_writes_fail_with_not_leader() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let (group, old) = (GROUP, cluster.leader(GROUP).unwrap());
    cluster.write(old, group);
    cluster.isolate(old);
    // More entries than the next leader will overwrite.
    let tokens = [(); 8].map(|()| {
        let operation = cluster.operation(group);
        cluster.submit(old, NodeRequest::Write { group, operation })
    });
    cluster.until(QUIESCE_TICKS, |cluster| {
        cluster.leader(group).is_some_and(|new| new != old)
    });
    cluster.blocked_links.clear();
    cluster.advance(100);
    for token in tokens {
        let response = &cluster.responses[&token];
        assert!(
            matches!(response, NodeResponse::Refused(Refusal::NotLeader { .. })),
            "{response:?}"
        );
    }
}

#[test]
fn write_displaced_by_uncommitted_entry_has_unknown_outcome() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let (group, leader) = (GROUP, cluster.leader(GROUP).unwrap());
    let last = cluster.write(leader, group);
    // Simulate a write that this node proposed in an earlier term, and that another replica may still have.
    let earlier = EntryId {
        index: last.index + 1,
        term: last.term - 1,
    };
    cluster.node_mut(leader).register_write(group, earlier, u64::MAX);
    cluster.isolate(leader);
    let operation = cluster.operation(group);
    cluster.submit(leader, NodeRequest::Write { group, operation });
    let response = &cluster.responses[&u64::MAX];
    assert!(
        matches!(response, NodeResponse::Refused(Refusal::OutcomeUnknown)),
        "{response:?}"
    );
}
