//! Scrubs.

use pliantdb_storage::internal::group::Footprint;
use pliantdb_storage::internal::store::{Batch, Cursor, Snapshot};

use super::repair::OTHER;
use super::*;
use crate::meta::{Integrity, IntegrityCommand, Scrub, Verdict};
use crate::wire::repair::RepairPhase;

const DAY_MS: u64 = 24 * 3_600_000;

impl Cluster {
    fn integrity(&self) -> Integrity {
        let host = self.up().next().unwrap();
        self.node(host).meta().unwrap().integrity().clone()
    }

    fn start_scrub(&mut self) {
        let now_ms = self.now().wall_ms;
        self.change(MetaCommand::Integrity(IntegrityCommand::StartScrub { now_ms }));
        self.until(10, |cluster| cluster.integrity().running_scrub.is_some());
    }

    fn finish_scrub(&mut self) -> Scrub {
        self.until(900, |cluster| cluster.integrity().running_scrub.is_none());
        self.integrity().last_scrub.unwrap()
    }

    fn scrub(&mut self) -> Scrub {
        self.start_scrub();
        self.finish_scrub()
    }

    /// Deletes a replica's first record after its segment's descriptor, as a bug might. No checksum shows that.
    fn lose_document(&mut self, host: usize, group: GroupId) {
        let (state, mut batch) = (&self.hosts[host].state, Batch::default());
        let snapshot = state.snapshot();
        let range = Footprint::read(&snapshot, group).unwrap().ranges().pop().unwrap();
        let mut cursor = snapshot.scan_bulk(range).unwrap();
        cursor.advance().unwrap();
        batch.delete(cursor.entry().unwrap().0);
        state.write(&batch, Durability::Synced).unwrap();
        assert!(!self.has_document(host, group));
    }
}

fn findings(scrub: &Scrub) -> Vec<(GroupId, NodeId, Verdict, bool)> {
    let findings = scrub.findings.iter();
    let findings = findings.map(|((group, node), found)| (*group, *node, found.verdict, found.is_repaired));
    findings.collect()
}

#[test]
fn scrub_under_writes_finds_nothing_and_groups_quiesce_again() {
    for is_quorum in [true, false] {
        let mut cluster = Cluster::for_repairs(3, is_quorum);
        cluster.start_scrub();
        cluster.until(100, |cluster| {
            cluster.write(cluster.leader(GROUP).unwrap(), GROUP);
            cluster.integrity().running_scrub.is_none()
        });
        let scrub = cluster.finish_scrub();
        assert_eq!(
            (scrub.shards, scrub.unchecked_replicas, findings(&scrub)),
            (2, 0, vec![])
        );
        assert!(scrub.bytes > 0);
        cluster.until(100, |cluster| cluster.are_all_quiescent());
    }
}

#[test]
fn scrub_repairs_damage_that_no_read_has_met() {
    let mut cluster = Cluster::for_repairs(3, true);
    cluster.damage(1, GROUP, false);
    cluster.damage(2, OTHER, true);
    let scrub = cluster.scrub();
    let expected = [
        (GROUP, node(1), Verdict::Damaged, true),
        (OTHER, node(2), Verdict::Damaged, true),
    ];
    assert_eq!(findings(&scrub), expected);
    assert!(cluster.is_repaired() && cluster.all_have_documents());
    cluster.advance(10);
    let repairs = cluster.integrity().repairs;
    let repairs: BTreeSet<_> = repairs
        .iter()
        .map(|(_, repair)| (repair.node, repair.replicas))
        .collect();
    assert_eq!(repairs, [(node(1), 1), (node(2), 2)].into());
}

#[test]
fn replica_that_differs_from_the_majority_is_rebuilt_even_if_it_leads() {
    for is_quorum in [true, false] {
        let mut cluster = Cluster::for_repairs(3, is_quorum);
        cluster.scrub();
        let leader = cluster.leader(GROUP).unwrap();
        cluster.lose_document(leader, GROUP);
        assert_eq!(
            findings(&cluster.scrub()),
            [(GROUP, node(leader), Verdict::Differs, true)]
        );
        assert!(cluster.all_have_documents());
        assert_eq!(cluster.rebuilt(), [(leader, GROUP)]);
    }
}

#[test]
fn replicas_that_disagree_without_a_majority_are_both_kept() {
    let mut cluster = Cluster::for_repairs(2, false);
    cluster.lose_document(0, GROUP);
    assert!(matches!(
        findings(&cluster.scrub())[..],
        [(_, _, Verdict::Disputed(one), false), (_, _, Verdict::Disputed(other), false)] if one != other
    ));
    assert!(cluster.has_document(1, GROUP) && cluster.rebuilt().is_empty());
}

#[test]
fn copies_of_a_disputed_replica_do_not_outvote_the_other() {
    for wrong in [1, 2] {
        let mut cluster = Cluster::for_repairs(3, true);
        cluster.scrub();
        cluster.damage(0, GROUP, false);
        cluster.lose_document(wrong, GROUP);
        for _ in 0..2 {
            assert!(cluster.scrub().unrepaired_replicas() >= 2);
            assert_eq!(cluster.rebuilt(), [(0, GROUP)]);
            assert!(cluster.has_document(3 - wrong, GROUP));
        }
    }
}

#[test]
fn copy_made_between_scrubs_does_not_outvote_the_last_good_replica() {
    for (wrong, has_scrubbed) in [(1, true), (2, true), (1, false), (2, false)] {
        let mut cluster = Cluster::for_repairs(3, true);
        if has_scrubbed {
            cluster.scrub();
        }
        cluster.lose_document(wrong, GROUP);
        cluster.damage(0, GROUP, false);
        assert!(!cluster.has_document(0, GROUP));
        cluster.until(300, |cluster| !cluster.rebuilt().is_empty());
        cluster.advance(10);
        cluster.stop(0);
        cluster.start(0);
        cluster.advance(50);
        assert_eq!(cluster.scrub().unrepaired_replicas(), 3);
        assert!(cluster.has_document(3 - wrong, GROUP));
    }
}

#[test]
fn copy_votes_again_after_a_clean_scrub() {
    let mut cluster = Cluster::for_repairs(3, true);
    cluster.damage(0, GROUP, false);
    cluster.scrub();
    cluster.scrub();
    cluster.lose_document(1, GROUP);
    assert_eq!(
        findings(&cluster.scrub()),
        [(GROUP, node(1), Verdict::Differs, true)]
    );
}

#[test]
fn disputed_replica_is_not_discarded_for_damage_to_another() {
    let mut cluster = Cluster::for_repairs(2, false);
    cluster.lose_document(0, GROUP);
    cluster.scrub();
    cluster.damage(1, OTHER, true);
    cluster.hosts[1].state.compact();
    cluster.advance(300);
    assert!(cluster.has_document(1, GROUP));
    assert_eq!(cluster.phase(1), Some(RepairPhase::Disputed(GROUP)));
}

#[test]
fn scrub_ends_if_two_nodes_cannot_repair_each_other() {
    let mut cluster = Cluster::for_repairs(2, false);
    for (host, group) in [(0, GROUP), (1, OTHER)] {
        cluster.damage(host, group, true);
    }
    assert_eq!(cluster.scrub().unrepaired_replicas(), 2);
    assert_eq!(cluster.phase(0), Some(RepairPhase::SoleCopy(OTHER)));
    assert_eq!(cluster.phase(1), Some(RepairPhase::SoleCopy(GROUP)));
}

#[test]
fn dispute_stays_open_while_a_replica_is_unavailable() {
    let mut cluster = Cluster::for_repairs(2, false);
    cluster.lose_document(0, GROUP);
    cluster.scrub();
    cluster.stop(1);
    cluster.advance(40);
    assert_eq!(cluster.scrub().unrepaired_replicas(), 2);
}

#[test]
fn repair_that_ends_after_its_scrub_starts_another() {
    let mut cluster = Cluster::for_repairs(3, true);
    cluster.stop(2);
    cluster.advance(60);
    cluster.damage(1, GROUP, false);
    assert_eq!(cluster.scrub().unrepaired_replicas(), 1);
    cluster.start(2);
    cluster.until(300, |cluster| cluster.integrity().running_scrub.is_some());
    assert_eq!(
        findings(&cluster.finish_scrub()),
        [(GROUP, node(1), Verdict::Damaged, true)]
    );
}

#[test]
fn scrub_ends_if_no_replica_is_intact() {
    let mut cluster = Cluster::for_repairs(3, true);
    (0..3).for_each(|host| cluster.damage(host, GROUP, false));
    let scrub = cluster.scrub();
    assert_eq!((scrub.shards, scrub.unrepaired_replicas()), (2, 3));
    let name = cluster.database_of(GROUP);
    cluster.change(MetaCommand::DeleteDatabase { name });
    cluster.advance(50);
    assert_eq!(findings(&cluster.scrub()), []);
}

#[test]
fn next_meta_leader_finishes_the_scrub_and_repeats_it_after_a_day() {
    let mut cluster = Cluster::for_repairs(3, true);
    cluster.start_scrub();
    let leader = cluster.leader(META).unwrap();
    cluster.stop(leader);
    let scrub = cluster.finish_scrub();
    assert_eq!(
        (scrub.shards, scrub.unchecked_replicas, findings(&scrub)),
        (2, 2, vec![])
    );
    cluster.start(leader);
    cluster.advance(50);
    cluster.wall_offset_ms += DAY_MS;
    cluster.advance(50);
    let scrub = cluster.finish_scrub();
    assert_eq!((scrub.number, scrub.unchecked_replicas), (2, 0));
}

#[test]
fn scrubs_start_by_themselves_once_a_week() {
    let mut cluster = Cluster::for_repairs(1, false);
    cluster.until(6_100, |cluster| cluster.integrity().last_scrub.is_some());
    for (days, number) in [(6, 1), (1, 2), (6, 2), (1, 3)] {
        cluster.wall_offset_ms += days * DAY_MS;
        cluster.advance(30);
        assert_eq!(cluster.finish_scrub().number, number);
    }
}

#[test]
fn scrub_is_refused_while_a_node_of_the_previous_release_may_remain() {
    let mut cluster = Cluster::quiescent_at(11, 3, 1, true);
    let start = MetaCommand::Integrity(IntegrityCommand::StartScrub { now_ms: 1 });
    let response = cluster.call(cluster.leader(META).unwrap(), NodeRequest::Change(start));
    assert!(
        matches!(response, Some(NodeResponse::Refused(Refusal::Invalid(_)))),
        "{response:?}"
    );
}
