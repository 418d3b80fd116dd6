//! Timestamps that a shard's leader promises to readers.

use pliantdb_core::Timestamp;
use pliantdb_storage::internal::shard::{ShardOperation, ShardOutcome};

use super::*;
use crate::meta::ReshardCommand;

/// A cluster with two shards, and the leader of the first.
fn sharded() -> (Cluster, usize) {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.change(MetaCommand::Reshard(ReshardCommand::Split {
        database: "database-0".parse().unwrap(),
        at: 2.into(),
    }));
    cluster.advance(200);
    let leader = cluster.leader(GROUP).unwrap();
    (cluster, leader)
}

/// Asks for a promise, or appends an entry if `to` is zero. Returns its timestamp.
fn close(cluster: &mut Cluster, host: usize, to: Timestamp) -> Option<Timestamp> {
    match cluster.call(
        host,
        NodeRequest::ShardWrite {
            group: GROUP,
            operation: ShardOperation::Advance { to },
        },
    ) {
        Some(NodeResponse::ShardWritten {
            outcome: ShardOutcome::Done(at),
            ..
        }) => Some(at),
        _ => None,
    }
}

fn from_now(cluster: &Cluster, millis: u64) -> Timestamp {
    Timestamp::at_millis(cluster.now().wall_ms + millis)
}

#[test]
fn one_entry_reserves_half_a_second() {
    let (mut cluster, leader) = sharded();
    let (before, mut promised) = (cluster.node(leader).proposed_entries(), Timestamp::ZERO);
    for step in 0..100 {
        let wanted = from_now(&cluster, 10 * step);
        promised = close(&mut cluster, leader, wanted).unwrap();
        assert!(promised >= wanted);
    }
    assert_eq!(cluster.node(leader).proposed_entries() - before, 2);
    assert!(close(&mut cluster, leader, Timestamp::ZERO).unwrap() > promised);
}

/// Promises a timestamp that is far ahead of all wall clocks, and beyond the last entry.
fn promise_ahead(cluster: &mut Cluster, leader: usize) -> Timestamp {
    let [entry, promise] = [60_000, 60_200].map(|millis| from_now(cluster, millis));
    close(cluster, leader, entry).unwrap();
    close(cluster, leader, promise).unwrap()
}

#[test]
fn elected_leader_with_a_slow_clock_keeps_the_promises() {
    let (mut cluster, leader) = sharded();
    let (promised, mut next) = (promise_ahead(&mut cluster, leader), None);
    cluster.stop(leader);
    cluster.until(100, |cluster| {
        next = cluster
            .leader(GROUP)
            .and_then(|leader| close(cluster, leader, Timestamp::ZERO));
        next.is_some()
    });
    assert!(next > Some(promised));
}

#[test]
fn transfer_keeps_the_promises_without_waiting_for_the_reservation() {
    let (mut cluster, leader) = sharded();
    let promised = promise_ahead(&mut cluster, leader);
    cluster.submit(leader, NodeRequest::TransferLeadership { timeout: 50 * TICK });
    cluster.until(50, |cluster| {
        cluster.leader(GROUP).is_some_and(|new| new != leader)
    });
    let successor = cluster.leader(GROUP).unwrap();
    let next = close(&mut cluster, successor, Timestamp::ZERO).unwrap();
    assert!(next > promised && next.millis() == promised.millis());
}
