//! Clusters of an earlier release whose nodes are stopped, and started with this one.

use pliantdb_core::admin::rebalance::PlannerState;
use pliantdb_core::{APPLY_VERSION, MIN_APPLY_VERSION};

use super::*;
use crate::meta::{Consent, ReshardCommand};

const OLD_VERSION: u16 = MIN_APPLY_VERSION - 1;

/// Three nodes of an earlier release, which all have one document.
fn old_cluster(is_quorum: bool) -> Cluster {
    let mut cluster = Cluster::quiescent_at(OLD_VERSION, 3, 1, is_quorum);
    cluster.write(cluster.leader(GROUP).unwrap(), GROUP);
    cluster.advance(10);
    cluster
}

/// Stops all nodes, and starts the `upgraded` ones with this release.
fn restart(cluster: &mut Cluster, upgraded: &[usize]) {
    for host in 0..3 {
        cluster.stop(host);
        cluster.hosts[host].apply_version = APPLY_VERSION;
    }
    for host in upgraded {
        cluster.start(*host);
    }
    cluster.advance(100);
}

fn assert_refused(cluster: &mut Cluster, group: GroupId, request: NodeRequest) {
    let response = cluster.call(cluster.leader(group).unwrap(), request);
    assert!(
        matches!(&response, Some(NodeResponse::Refused(Refusal::Busy(reason))) if reason.contains("upgraded")),
        "{response:?}"
    );
}

fn assert_serves(cluster: &mut Cluster) {
    cluster.until(200, |cluster| {
        cluster.meta().is_upgraded() && cluster.leader(GROUP).is_some()
    });
    cluster.advance(50);
    let leader = cluster.leader(GROUP).unwrap();
    assert!(cluster.finds(leader, Freshness::Linearizable));
    cluster.versions.clear();
    cluster.write(leader, GROUP);
    assert_eq!(cluster.versions.last(), Some(&APPLY_VERSION));
}

fn remove_lost(cluster: &mut Cluster, host: usize) {
    cluster.change(MetaCommand::RemoveNode {
        node: node(host),
        is_lost: true,
    });
}

#[test]
fn writes_and_changes_are_refused_until_the_last_node_reports() {
    let mut cluster = old_cluster(true);
    restart(&mut cluster, &[0, 1]);
    let pending = cluster.meta().check_upgraded().unwrap_err().to_string();
    assert!(pending.contains("upgrade: machine-2. Start"), "{pending}");
    let operation = cluster.operation(GROUP);
    let write = NodeRequest::Write {
        group: GROUP,
        operation,
    };
    assert_refused(&mut cluster, GROUP, write);
    let delete = MetaCommand::DeleteDatabase {
        name: cluster.database_of(GROUP),
    };
    assert_refused(&mut cluster, META, NodeRequest::Change(delete));
    cluster.start(2);
    assert_serves(&mut cluster);
}

#[test]
fn removing_the_lost_node_completes_the_upgrade() {
    let mut cluster = old_cluster(true);
    restart(&mut cluster, &[0, 1]);
    remove_lost(&mut cluster, 2);
    assert_serves(&mut cluster);
}

#[test]
fn lost_leader_is_replaced_by_a_forced_failover_before_the_upgrade() {
    let mut cluster = old_cluster(false);
    restart(&mut cluster, &[1, 2]);
    let force = NodeRequest::ForceFailover {
        leader: Some(node(1)),
        consent: Consent::ProcessGone,
    };
    cluster.submit(cluster.leader(META).unwrap(), force);
    cluster.until(200, |cluster| cluster.leader(GROUP) == Some(1));
    cluster.advance(50);
    assert!(!cluster.meta().is_upgraded());
    remove_lost(&mut cluster, 0);
    assert_serves(&mut cluster);
}

#[test]
fn unfinished_split_waits_for_the_upgrade() {
    let mut cluster = old_cluster(true);
    cluster.change(MetaCommand::Reshard(ReshardCommand::Split {
        database: cluster.database_of(GROUP),
        at: 2.into(),
    }));
    cluster.advance(2);
    restart(&mut cluster, &[0, 1]);
    let waiting = cluster.meta().resharding().transfers.clone();
    assert_eq!(waiting.len(), 1);
    cluster.advance(1_000);
    assert_eq!(cluster.meta().resharding().transfers, waiting);
    assert_eq!(cluster.progress().state, PlannerState::Unavailable);
    cluster.start(2);
    cluster.until(600, |cluster| cluster.meta().resharding().transfers.is_empty());
}
