//! Behaviour when a disk is nearly full.

use pliantdb_core::admin::rebalance::Approval;

use super::*;
use crate::meta::Failover;

fn write(text: &str) -> NodeRequest {
    let change = DocumentChange {
        collection: collection(),
        id: document(),
        precondition: Precondition::None,
        action: DocumentAction::Put {
            body: Body::parse(text.to_owned().into_bytes()).unwrap(),
            emitted: Vec::new(),
        },
    };
    let action = WriteAction::Transact(vec![change]);
    let operation = Operation::write("database-0".parse().unwrap(), action, None);
    let group = GROUP;
    NodeRequest::Write { group, operation }
}

#[test]
fn leader_low_on_space_serves_reads_and_rejects_writes() {
    let mut cluster = Cluster::quiescent(1, 1, false);
    let written = cluster.call(0, write("1"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );

    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    assert_eq!(
        cluster.call(0, write("2")),
        Some(NodeResponse::Refused(Refusal::DiskFull))
    );
    for freshness in [Freshness::Linearizable, Freshness::Quorum] {
        let response = cluster.read(0, freshness);
        let Some(NodeResponse::Read {
            result: Ok(Response::Documents(found)),
            ..
        }) = response
        else {
            panic!("{response:?}");
        };
        assert_eq!(found.first().map(|document| document.body.as_str()), Some("1"));
    }
    // Meta commands still succeed.
    let (name, slots) = ("other".parse().unwrap(), SlotCount::try_from(4).unwrap());
    cluster.change(MetaCommand::CreateDatabase { name, slots });

    cluster.step(0, Input::Space(FreeSpaceLevel::Sufficient));
    let written = cluster.call(0, write("3"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );
}

fn delete() -> NodeRequest {
    let change = DocumentChange {
        collection: collection(),
        id: document(),
        precondition: Precondition::None,
        action: DocumentAction::Delete,
    };
    let operation = Operation::write(
        "database-0".parse().unwrap(),
        WriteAction::Transact(vec![change]),
        None,
    );
    let group = GROUP;
    NodeRequest::Write { group, operation }
}

#[test]
fn low_space_allows_deletes_and_compacts_logs() {
    let mut cluster = Cluster::quiescent(2, 1, false);
    for text in ["1", "2", "3"] {
        let written = cluster.call(0, write(text));
        assert!(
            matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
            "{written:?}"
        );
    }
    let log_len = |cluster: &Cluster| {
        let (node, _) = cluster.hosts[0].process.as_ref().unwrap();
        node.groups[&GROUP].log().len()
    };
    assert!(log_len(&cluster) >= 3);
    cluster.step(0, Input::Space(FreeSpaceLevel::Exhausted));
    assert_eq!(
        cluster.call(0, delete()),
        Some(NodeResponse::Refused(Refusal::DiskFull))
    );
    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    let deleted = cluster.call(0, delete());
    assert!(
        matches!(deleted, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{deleted:?}"
    );
    // The other replica is up to date, so the whole log can be compacted.
    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    assert_eq!(log_len(&cluster), 0);
    cluster.step(0, Input::Space(FreeSpaceLevel::Sufficient));
    let written = cluster.call(0, write("4"));
    assert!(
        matches!(written, Some(NodeResponse::Written { result: Ok(_), .. })),
        "{written:?}"
    );
    assert_eq!(
        cluster.hosts[1].process.as_ref().unwrap().0.groups[&GROUP].last(),
        {
            let (node, _) = cluster.hosts[0].process.as_ref().unwrap();
            node.groups[&GROUP].last()
        }
    );
}

impl Cluster {
    /// Three nodes with six databases and ample space.
    fn measured(is_quorum: bool) -> Self {
        let mut cluster = Self::quiescent(3, 6, is_quorum);
        cluster.measure(1_000, 1 << 30);
        cluster
    }

    fn leaders_and_terms(&self) -> Vec<Option<(NodeId, u64)>> {
        let groups = self.databases().into_iter();
        groups.map(|group| self.node(0).leader_in_term(group)).collect()
    }

    fn assert_leaders_stay(&mut self) {
        let before = self.leaders_and_terms();
        self.advance(300);
        assert_eq!(self.leaders_and_terms(), before);
    }

    fn until_hosts_lead(&mut self, counts: [usize; 3]) {
        self.until(300, |cluster| {
            [0, 1, 2].map(|host| cluster.node(host).led_groups().len()) == counts
        });
    }
}

#[test]
fn full_leader_transfers_leadership_until_it_has_space() {
    let mut cluster = Cluster::measured(true);
    cluster.configure(Approval::Manual, 600);
    cluster.step(1, Input::Space(FreeSpaceLevel::Low));
    cluster.until_hosts_lead([3, 0, 3]);
    for group in cluster.databases() {
        cluster.write(cluster.leader(group).unwrap(), group);
    }
    cluster.configure(Approval::Automatic, 600);
    cluster.assert_leaders_stay();
    assert_eq!(cluster.plan(), None);
    cluster.step(1, Input::Space(FreeSpaceLevel::Sufficient));
    cluster.until_hosts_lead([2, 2, 2]);
}

#[test]
fn earlier_plan_gives_no_leadership_to_a_full_disk() {
    let mut cluster = Cluster::measured(true);
    cluster.configure(Approval::Manual, 600);
    cluster.step(1, Input::Space(FreeSpaceLevel::Low));
    cluster.until_hosts_lead([3, 0, 3]);
    cluster.step(1, Input::Space(FreeSpaceLevel::Sufficient));
    cluster.until(300, |cluster| cluster.plan().is_some());
    cluster.permit(2, None);
    cluster.step(1, Input::Space(FreeSpaceLevel::Low));
    cluster.assert_leaders_stay();
}

#[test]
fn leaders_stay_when_most_disks_are_full() {
    for full in [2, 3] {
        let mut cluster = Cluster::measured(true);
        for host in 0..full {
            cluster.step(host, Input::Space(FreeSpaceLevel::Low));
        }
        cluster.assert_leaders_stay();
    }
}

#[test]
fn full_sole_leader_is_replaced_only_under_automatic_failover() {
    let mut cluster = Cluster::measured(false);
    cluster.write(0, GROUP);
    cluster.step(0, Input::Space(FreeSpaceLevel::Low));
    cluster.assert_leaders_stay();
    let delay = Duration::from_secs(5);
    cluster.change(MetaCommand::SetFailover(Failover::Automatic { delay }));
    cluster.until_hosts_lead([0, 6, 0]);
    cluster.assert_leaders_stay();
    assert!(cluster.finds(1, Freshness::Linearizable));
    cluster.write(1, GROUP);
    cluster.step(1, Input::Space(FreeSpaceLevel::Low));
    cluster.assert_leaders_stay();
}
