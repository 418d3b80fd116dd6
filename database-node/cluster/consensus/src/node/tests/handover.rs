//! Splits with a lagging node.

use super::*;
use crate::meta::{ReshardCommand, Transfer, TransferPhase};

fn split(cluster: &mut Cluster) {
    cluster.change(MetaCommand::Reshard(ReshardCommand::Split {
        database: "database-0".parse().unwrap(),
        at: 2,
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
