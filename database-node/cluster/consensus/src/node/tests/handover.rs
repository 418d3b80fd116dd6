//! Splits with a lagging node.

use super::*;
use crate::meta::{ReshardCommand, Transfer, TransferPhase};
use crate::wire::UsageReport;

fn split(cluster: &mut Cluster) {
    cluster.change(MetaCommand::Reshard(ReshardCommand::Split {
        database: "database-0".parse().unwrap(),
        at: 2.into(),
    }));
}

fn transfer(cluster: &Cluster) -> Option<Transfer> {
    cluster.node(0).meta().unwrap().transfer_of(GROUP).cloned()
}

#[test]
fn handover_waits_for_a_replica_that_lacks_earlier_entries() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.blocked_group = Some(((leader + 1) % 3, GROUP));
    cluster.write(leader, GROUP);
    split(&mut cluster);
    cluster.advance(100);
    assert_eq!(transfer(&cluster).unwrap().phase, TransferPhase::Preparing);
    cluster.blocked_group = None;
    cluster.until(100, |cluster| transfer(cluster).is_none());
    assert_eq!(cluster.node(0).meta().unwrap().shards().count(), 2);
}

#[test]
fn recipient_waits_for_a_lagging_donor_instead_of_being_replaced() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let lagging = (cluster.leader(GROUP).unwrap() + 1) % 3;
    split(&mut cluster);
    cluster.until(10, |cluster| {
        cluster.segments(lagging, GROUP).unwrap().count() == 2
    });
    cluster.blocked_group = Some((lagging, GROUP));

    cluster.until(100, |cluster| {
        transfer(cluster).is_some_and(|transfer| transfer.phase == TransferPhase::Settling)
    });
    let recipient = transfer(&cluster).unwrap().recipient;
    let replica = |cluster: &Cluster| cluster.node(lagging).groups[&recipient].replica();
    let original = replica(&cluster);

    // Long enough for the recipient's leader to compact its log and offer a snapshot.
    cluster.advance(200);
    cluster.blocked_group = None;
    cluster.until(600, |cluster| transfer(cluster).is_none());
    assert_eq!(replica(&cluster), original);
}

#[test]
fn a_size_reported_right_after_a_split_is_not_counted_twice() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.measure(1_000, 1 << 30);
    cluster.advance(30);
    split(&mut cluster);
    let recipient = transfer(&cluster).unwrap().recipient;
    let leader = cluster.leader(META).unwrap();
    cluster.until(100, |cluster| {
        transfer(cluster).unwrap().phase == TransferPhase::Settling
    });
    let report = UsageReport {
        free_bytes: None,
        sizes: vec![(recipient, 500)],
        transfers: Vec::new(),
        bytes_per_second: 0,
    };
    cluster.node_mut(leader).handle_usage_report(node(leader), report);
    cluster.advance(1);
    let sizes = cluster
        .node(leader)
        .rebalance_progress(cluster.now())
        .unwrap()
        .sizes;
    assert_eq!(sizes[&GROUP] + sizes[&recipient], 1_000);
}

#[test]
fn write_that_follows_a_merge_in_the_donors_log_can_be_retried() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    split(&mut cluster);
    let donor = transfer(&cluster).unwrap().recipient;
    cluster.until(200, |cluster| transfer(cluster).is_none());
    cluster.change(MetaCommand::Switch {
        to: Mode::OneLeader { leader: node(0) },
    });
    cluster.until(300, |cluster| {
        transfer(cluster).is_some_and(|transfer| transfer.phase == TransferPhase::Settling)
    });

    // Simulate a write that is still uncommitted when the meta group deletes the donor.
    let leader = cluster.leader(donor).unwrap();
    let last = cluster.node(leader).groups[&donor].last();
    let pending = EntryId {
        index: last.index + 100,
        ..last
    };
    cluster.node_mut(leader).register_write(donor, pending, u64::MAX);
    cluster.until(300, |cluster| !cluster.node(leader).groups.contains_key(&donor));
    let response = &cluster.responses[&u64::MAX];
    assert!(
        matches!(response, NodeResponse::Refused(Refusal::NotLeader { .. })),
        "{response:?}"
    );
}
