//! Read replicas, on clusters of whole nodes.

use pliantdb_core::admin::rebalance::{Approval, PlannerState};

use super::rebalancing::SIZE;
use super::*;
use crate::meta::{PlanEnd, RebalanceCommand, ReshardCommand, StepKind};

const FREE: u64 = 1 << 30;

impl Cluster {
    fn set_read_replicas(&mut self, count: Option<u16>) {
        let database = self.database_of(GROUP);
        self.change(MetaCommand::Rebalance(RebalanceCommand::SetReadReplicas {
            database,
            count,
        }));
    }

    fn read_replicas(&self) -> Vec<NodeId> {
        self.meta().read_replicas(GROUP).collect()
    }

    /// Five nodes. The first three vote, and the others have read replicas. Further plans need a permit.
    fn with_read_replicas() -> Self {
        let mut cluster = Self::quiescent(3, 1, true);
        cluster.configure(Approval::Manual, 20);
        cluster.add_nodes(2);
        cluster.measure(SIZE, FREE);
        cluster.set_read_replicas(Some(7));
        cluster.until(200, |cluster| cluster.plan().is_some());
        let kinds = cluster.plan().unwrap().steps.iter().map(|step| step.change.kind);
        assert_eq!(Vec::from_iter(kinds), [StepKind::AddReadReplica; 2]);
        cluster.advance(50);
        assert_eq!(
            cluster.meta().groups()[&GROUP].replicas.len(),
            3,
            "it has no permit"
        );
        cluster.permit(0, None);
        assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
        assert_eq!(cluster.read_replicas(), [3, 4].map(node));
        cluster
    }

    fn until_replica_is_deleted(&mut self, host: usize) {
        self.until(100, |cluster| cluster.node(host).incarnation(GROUP).is_none());
    }
}

#[test]
fn read_replicas_follow_the_log_across_restarts_and_cause_no_further_plans() {
    let mut cluster = Cluster::with_read_replicas();
    for host in 0..5 {
        cluster.stop(host);
        cluster.start(host);
    }
    cluster.until(200, |cluster| {
        cluster.leader(GROUP).is_some() && cluster.leader(META).is_some()
    });
    cluster.measure(SIZE, FREE);
    cluster.until(300, |cluster| cluster.progress().state == PlannerState::Balanced);
    let written = cluster.write(cluster.leader(GROUP).unwrap(), GROUP);
    assert!(cluster.finds(4, Freshness::AtLeast(written)));
    assert_eq!(cluster.read_replicas(), [3, 4].map(node));
    assert_eq!(cluster.meta().rebalancing().history.len(), 1);
}

#[test]
fn read_replicas_do_not_count_toward_a_quorum() {
    let mut cluster = Cluster::with_read_replicas();
    let leader = cluster.leader(GROUP).unwrap();
    for host in (0..3).filter(|host| *host != leader) {
        cluster.stop(host);
    }
    let operation = cluster.operation(GROUP);
    let response = cluster.call(
        leader,
        NodeRequest::Write {
            group: GROUP,
            operation,
        },
    );
    assert!(
        !matches!(response, Some(NodeResponse::Written { .. })),
        "{response:?}"
    );
}

#[test]
fn lost_read_replica_delays_nothing_and_is_dropped_after_the_repair_delay() {
    let mut cluster = Cluster::with_read_replicas();
    cluster.stop(4);
    cluster.advance(100);
    cluster.write(cluster.leader(GROUP).unwrap(), GROUP);
    assert_eq!(cluster.read_replicas(), [3, 4].map(node));
    cluster.until(200, |cluster| {
        cluster.read_replicas() == [node(3)] && cluster.is_in_place()
    });
    cluster.start(4);
    cluster.until_replica_is_deleted(4);
}

#[test]
fn repair_promotes_a_read_replica_without_a_copy() {
    let mut cluster = Cluster::with_read_replicas();
    let replicas = cluster.meta().groups()[&GROUP].replicas.clone();
    cluster.stop(2);
    cluster.until(400, |cluster| {
        cluster.leader(META).is_some() && !cluster.meta().groups()[&GROUP].voters.contains(&node(2))
    });
    let record = &cluster.meta().groups()[&GROUP];
    assert_eq!((record.voters.len(), cluster.read_replicas().len()), (3, 1));
    assert!(
        record
            .replicas
            .iter()
            .all(|(node, replica)| replicas[node] == *replica)
    );
}

#[test]
fn changes_that_a_read_replica_would_obstruct_drop_it_without_a_permit() {
    let changes: [fn(&mut Cluster); 5] = [
        |cluster| cluster.set_read_replicas(Some(0)),
        |cluster| cluster.restrict(GROUP, [0, 1, 2]),
        |cluster| {
            cluster.change(MetaCommand::SetDraining {
                node: node(4),
                is_draining: true,
            });
        },
        |cluster| {
            // For a minute after a copy, little free space may be the staged snapshot.
            cluster.advance(600);
            cluster.node_mut(4).set_usage(Usage {
                free_bytes: Some(SIZE / 10),
                ..Usage::default()
            });
        },
        |cluster| {
            let (database, at) = (cluster.database_of(GROUP), 2.into());
            cluster.change(MetaCommand::Reshard(ReshardCommand::Split { database, at }));
            cluster.until(600, |cluster| cluster.meta().resharding().transfers.is_empty());
            assert_eq!(cluster.databases().len(), 2);
        },
    ];
    for change in changes {
        let mut cluster = Cluster::with_read_replicas();
        change(&mut cluster);
        cluster.until_replica_is_deleted(4);
    }
}

#[test]
fn lower_count_waits_for_a_permit() {
    let mut cluster = Cluster::with_read_replicas();
    cluster.set_read_replicas(Some(1));
    cluster.until(200, |cluster| cluster.plan().is_some());
    assert_eq!(cluster.read_replicas().len(), 2);
    cluster.permit(0, None);
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
    assert_eq!(cluster.meta().groups()[&GROUP].replicas.len(), 4);
}

#[test]
fn read_replicas_return_after_a_round_trip_through_one_leader_mode() {
    let mut cluster = Cluster::with_read_replicas();
    cluster.switch(Mode::OneLeader { leader: node(4) });
    assert_eq!(cluster.read_replicas(), []);
    cluster.write(4, GROUP);
    cluster.switch(Mode::Quorum);
    cluster.configure(Approval::Automatic, 20);
    cluster.until(1_500, |cluster| cluster.read_replicas().len() == 2);
}
