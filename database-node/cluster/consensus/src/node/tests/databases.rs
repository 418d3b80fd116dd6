//! Creating and deleting databases.

use super::*;

fn create(cluster: &mut Cluster, number: u64) {
    cluster.change(MetaCommand::CreateDatabase {
        name: format!("database-{number}").parse().unwrap(),
        slots: SlotCount::try_from(4).unwrap(),
    });
}

fn delete(cluster: &mut Cluster, number: usize) {
    let name = format!("database-{number}").parse().unwrap();
    cluster.change(MetaCommand::DeleteDatabase { name });
}

/// Whether a node has a replica of a group, even one without state.
fn has_replica(cluster: &Cluster, host: usize, group: GroupId) -> bool {
    cluster
        .node(host)
        .replicas()
        .iter()
        .any(|replica| replica.group == group)
}

#[test]
fn deleted_database_is_removed_from_all_nodes() {
    for is_quorum in [false, true] {
        let mut cluster = Cluster::quiescent(3, 2, is_quorum);
        let leader = cluster.leader(GROUP).unwrap();
        cluster.write(leader, GROUP);
        delete(&mut cluster, 0);
        cluster.advance(10);
        for host in 0..3 {
            assert!(!has_replica(&cluster, host, GROUP) && has_replica(&cluster, host, GroupId::new(2)));
            assert!(matches!(
                cluster.read(host, Freshness::Linearizable),
                Some(NodeResponse::Refused(Refusal::NotLeader { leader: None }))
            ));
        }
        // A new database of the same name starts empty.
        create(&mut cluster, 0);
        let group = GroupId::new(3);
        cluster.until(100, |cluster| cluster.leader(group).is_some());
        cluster.advance(20);
        let leader = cluster.leader(group).unwrap();
        let request = Request::Get {
            collection: collection(),
            ids: vec![document()],
        };
        let freshness = Freshness::Linearizable;
        let read = NodeRequest::Read {
            group,
            request,
            freshness,
        };
        let found = cluster.call(leader, read);
        assert!(
            matches!(&found, Some(NodeResponse::Read { result: Ok(Response::Documents(none)), .. }) if none.is_empty()),
            "{found:?}"
        );
        cluster.until(200, |cluster| cluster.are_all_quiescent());
    }
}

#[test]
fn offline_node_deletes_database_after_restart() {
    let mut cluster = Cluster::quiescent(3, 2, true);
    let offline = (0..3).find(|host| !cluster.node(*host).leads(META)).unwrap();
    cluster.stop(offline);
    cluster.advance(QUIESCE_TICKS);
    delete(&mut cluster, 0);
    cluster.start(offline);
    assert!(has_replica(&cluster, offline, GROUP));
    cluster.until(100, |cluster| !has_replica(cluster, offline, GROUP));
    cluster.until(200, |cluster| cluster.are_all_quiescent());
    cluster.stop(offline);
    cluster.start(offline);
    assert!(
        !has_replica(&cluster, offline, GROUP),
        "the replica stays deleted after a restart"
    );
}

#[test]
fn desired_leader_of_new_database_is_elected_immediately() {
    let mut cluster = Cluster::quiescent(3, 0, true);
    // Each node leads one database, including the node that learns of it before the others.
    for number in 1..=3 {
        let group = GroupId::new(number);
        create(&mut cluster, number);
        cluster.advance(1);
        let leader = cluster
            .leader(group)
            .expect("the election must not wait for a timeout");
        let first = cluster.write(leader, group);
        cluster.advance(QUIESCE_TICKS);
        assert_eq!(cluster.write(leader, group).term, first.term);
    }
}

#[test]
fn new_database_elects_another_leader_if_desired_one_is_down() {
    let mut cluster = Cluster::quiescent(3, 0, true);
    let offline = (0..3).find(|host| !cluster.node(*host).leads(META)).unwrap();
    cluster.stop(offline);
    for number in 1..=3 {
        let group = GroupId::new(number);
        create(&mut cluster, number);
        cluster.until(QUIESCE_TICKS, |cluster| cluster.leader(group).is_some());
        cluster.write(cluster.leader(group).unwrap(), group);
    }
    cluster.start(offline);
    cluster.until(100, |cluster| {
        (1..=3).any(|number| cluster.leader(GroupId::new(number)) == Some(offline))
    });
}
