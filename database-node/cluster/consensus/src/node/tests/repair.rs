//! Repairs of damaged replicas.

use pliantdb_storage::internal::group::Footprint;
use pliantdb_storage::internal::store::{DamagedFile, KeyRange};

use super::*;
use crate::ids::ReplicaId;
use crate::wire::repair::{DamageLevel, RepairPhase};

pub(super) const OTHER: GroupId = GroupId::new(2);

impl Cluster {
    /// Two databases, each with one document.
    pub(super) fn for_repairs(nodes: usize, is_quorum: bool) -> Self {
        let mut cluster = Self::quiescent(nodes, 2, is_quorum);
        for group in [GROUP, OTHER] {
            cluster.write(cluster.leader(group).unwrap(), group);
        }
        cluster.advance(5);
        cluster
    }

    /// Makes a replica unreadable, without the store noticing. With `is_total`, only clearing the store removes the file.
    pub(super) fn damage(&mut self, host: usize, group: GroupId, is_total: bool) {
        let state = &self.hosts[host].state;
        let start = &Footprint::read(&state.snapshot(), group).unwrap().ranges()[0].start;
        let unreadable = KeyRange::prefixed(&start[..4]);
        let range = (!is_total).then(|| unreadable.clone());
        state.damage_file(DamagedFile { unreadable, range });
    }

    pub(super) fn is_repaired(&self) -> bool {
        self.up()
            .all(|host| self.hosts[host].state.damaged_files().is_empty() && self.phase(host).is_none())
    }

    pub(super) fn phase(&self, host: usize) -> Option<RepairPhase> {
        let mut reports = self.node(host).damage_reports();
        reports
            .find(|(id, _)| *id == node(host))
            .map(|(_, report)| report.phase)
    }

    fn replica_ids(&self, group: GroupId) -> Vec<ReplicaId> {
        self.up()
            .map(|host| self.node(host).groups[&group].replica())
            .collect()
    }

    pub(super) fn has_document(&self, host: usize, group: GroupId) -> bool {
        let request = Request::Get {
            collection: collection(),
            ids: vec![document()],
        };
        let (_, applier) = self.hosts[host].process.as_ref().unwrap();
        matches!(applier.query(group, &request), Some(Ok(Response::Documents(found))) if found.len() == 1)
    }

    pub(super) fn all_have_documents(&self) -> bool {
        self.up()
            .all(|host| self.has_document(host, GROUP) && self.has_document(host, OTHER))
    }

    pub(super) fn rebuilt(&self) -> Vec<(usize, GroupId)> {
        let rebuilt = self.events.iter().filter_map(|(host, event)| match event {
            Event::Rebuilt(group) => Some((*host, *group)),
            _ => None,
        });
        rebuilt.collect()
    }
}

#[test]
fn damaged_leader_is_rebuilt_alone_and_keeps_its_id() {
    let mut cluster = Cluster::for_repairs(3, true);
    let (leader, ids) = (cluster.leader(GROUP).unwrap(), cluster.replica_ids(GROUP));
    cluster.damage(leader, GROUP, false);
    assert!(!cluster.has_document(leader, GROUP));
    cluster.until(5, |cluster| {
        cluster.leader(GROUP).is_some_and(|new| new != leader)
    });
    cluster.until(100, |cluster| cluster.is_repaired());
    assert!(cluster.all_have_documents());
    assert_eq!(
        (cluster.rebuilt(), cluster.replica_ids(GROUP)),
        (vec![(leader, GROUP)], ids)
    );
}

#[test]
fn every_node_clears_its_store_in_turn() {
    let mut cluster = Cluster::for_repairs(3, true);
    for (host, group) in [(0, GROUP), (1, GROUP), (2, OTHER)] {
        cluster.damage(host, group, true);
        cluster.hosts[host].state.compact();
    }
    cluster.until(300, |cluster| {
        let has_state = |host: &usize| {
            cluster.hosts[*host]
                .process
                .as_ref()
                .unwrap()
                .1
                .state(OTHER)
                .is_some()
        };
        assert!(cluster.up().filter(has_state).count() >= 2);
        cluster.is_repaired()
    });
    assert!(cluster.all_have_documents());
}

#[test]
fn stalled_replicas_keep_the_majority() {
    let mut cluster = Cluster::for_repairs(3, true);
    let leader = cluster.leader(GROUP).unwrap();
    for host in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.damage(host, GROUP, true);
    }
    cluster.until(200, |cluster| {
        cluster.write(leader, GROUP);
        cluster.is_repaired()
    });
    assert!(cluster.all_have_documents());
}

#[test]
fn two_replicas_that_lost_their_state_are_rebuilt_in_place() {
    let mut cluster = Cluster::for_repairs(3, true);
    let (leader, ids) = (cluster.leader(GROUP).unwrap(), cluster.replica_ids(GROUP));
    for host in [(leader + 1) % 3, (leader + 2) % 3] {
        // The log no longer has the first entries.
        cluster.step(host, Input::Space(FreeSpaceLevel::Low));
        cluster.stop(host);
        cluster.hosts[host].state = Arc::default();
        cluster.start(host);
    }
    cluster.until(200, |cluster| cluster.all_have_documents());
    assert_eq!((cluster.rebuilt().len(), cluster.replica_ids(GROUP)), (4, ids));
}

#[test]
fn last_intact_replica_is_not_discarded_for_one_with_unnoticed_damage() {
    let mut cluster = Cluster::for_repairs(3, true);
    for (host, group) in [(0, OTHER), (1, GROUP), (2, GROUP)] {
        cluster.damage(host, group, true);
    }
    cluster.hosts[0].state.compact();
    cluster.until(300, |cluster| cluster.is_repaired());
    assert!(cluster.all_have_documents());
    assert_ne!(cluster.rebuilt()[0].0, 0);
}

#[test]
fn files_stay_if_no_replica_is_intact() {
    let mut cluster = Cluster::for_repairs(3, true);
    (0..3).for_each(|host| cluster.damage(host, GROUP, true));
    cluster.hosts[0].state.compact();
    cluster.advance(200);
    for host in 0..3 {
        assert_eq!(cluster.phase(host), Some(RepairPhase::NoIntactCopy(GROUP)));
        assert!(cluster.has_document(host, OTHER));
    }
    cluster.write(cluster.leader(OTHER).unwrap(), OTHER);
    assert_eq!(cluster.rebuilt(), []);

    let name = cluster.database_of(GROUP);
    cluster.change(MetaCommand::DeleteDatabase { name });
    cluster.until(300, |cluster| cluster.is_repaired());
    assert!(cluster.up().all(|host| cluster.has_document(host, OTHER)));
}

#[test]
fn working_replicas_are_not_discarded_while_another_node_is_down() {
    let mut cluster = Cluster::for_repairs(3, true);
    cluster.stop(2);
    cluster.damage(0, GROUP, true);
    cluster.hosts[0].state.compact();
    cluster.advance(100);
    assert_eq!(cluster.phase(0), Some(RepairPhase::AwaitsReplicas(GROUP)));
    cluster.write(1, GROUP);
    assert!(cluster.has_document(0, OTHER));
    cluster.start(2);
    cluster.until(200, |cluster| {
        cluster.is_repaired() && cluster.all_have_documents()
    });
}

#[test]
fn leader_that_cannot_read_its_snapshot_lets_another_replica_send_it() {
    let mut cluster = Cluster::for_repairs(3, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.damage(leader, GROUP, true);
    let replica = cluster.replica_ids(GROUP)[(leader + 1) % 3];
    cluster.change(MetaCommand::ReplaceReplica {
        group: GROUP,
        replica,
    });
    cluster.until(400, |cluster| {
        cluster.is_repaired() && cluster.all_have_documents()
    });
}

#[test]
fn damaged_leader_of_one_leader_mode_is_replaced_without_loss() {
    let mut cluster = Cluster::for_repairs(3, false);
    cluster.damage(0, GROUP, true);
    cluster.hosts[0].state.compact();
    cluster.until(300, |cluster| cluster.is_repaired());
    assert!(cluster.all_have_documents());
    assert_ne!(cluster.leader(GROUP), Some(0));
}

#[test]
fn draining_replica_is_kept_if_the_verified_one_is_lost() {
    let mut cluster = Cluster::for_repairs(2, false);
    cluster.damage(0, GROUP, true);
    cluster.hosts[0].state.compact();
    cluster.until(100, |cluster| {
        cluster.node(0).groups[&OTHER].damage_on(node(0)) == Some(DamageLevel::Rebuilding)
    });
    cluster.stop(1);
    cluster.advance(1000);
    assert!(cluster.has_document(0, OTHER));
    assert_eq!(cluster.phase(0), Some(RepairPhase::AwaitsReplicas(GROUP)));
}

#[test]
fn single_node_names_only_the_database_that_is_damaged() {
    let mut cluster = Cluster::for_repairs(1, false);
    cluster.damage(0, OTHER, true);
    cluster.hosts[0].state.compact();
    cluster.until(50, |cluster| {
        cluster.phase(0) == Some(RepairPhase::NoIntactCopy(OTHER))
    });
    let name = cluster.database_of(OTHER);
    cluster.change(MetaCommand::DeleteDatabase { name });
    cluster.until(50, |cluster| {
        cluster.phase(0) == Some(RepairPhase::SoleCopy(GROUP))
    });
    assert!(cluster.has_document(0, GROUP));
}

#[test]
fn stalled_sole_voter_is_rebuilt_from_a_learner() {
    let mut cluster = Cluster::for_repairs(2, false);
    cluster.damage(0, GROUP, false);
    let operation = cluster.operation(GROUP);
    let response = cluster.call(
        0,
        NodeRequest::Write {
            group: GROUP,
            operation,
        },
    );
    assert_eq!(response, Some(NodeResponse::Refused(Refusal::OutcomeUnknown)));
    cluster.until(100, |cluster| cluster.is_repaired());
    cluster.until(100, |cluster| {
        cluster
            .leader(GROUP)
            .is_some_and(|leader| cluster.finds(leader, Freshness::Linearizable))
    });
}

#[test]
fn nothing_is_sent_to_nodes_that_know_no_repairs() {
    let mut cluster = Cluster::quiescent_at(11, 3, 2, true);
    cluster.damage(0, GROUP, true);
    cluster.hosts[0].state.compact();
    cluster.advance(50);
    assert_eq!(cluster.phase(0), Some(RepairPhase::AwaitsUpgrade));
    assert!(
        !cluster
            .delivered
            .iter()
            .any(|message| matches!(message, Message::Repair(_)))
    );
}
