//! Leadership transfer before a node stops.

use super::*;
use crate::meta::Failover;

/// How long the caller waits before it stops the process.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Waits up to `ticks` for the transfer, and returns the number of groups that the node still leads.
fn transfer_leadership(cluster: &mut Cluster, host: usize, ticks: u32) -> usize {
    transfer_leadership_within(cluster, host, ticks, TIMEOUT)
}

fn transfer_leadership_within(cluster: &mut Cluster, host: usize, ticks: u32, timeout: Duration) -> usize {
    let token = cluster.submit(host, NodeRequest::TransferLeadership { timeout });
    cluster.until(ticks + 1, |cluster| cluster.responses.contains_key(&token));
    match cluster.responses.remove(&token) {
        Some(NodeResponse::LeadershipTransferred { retained }) => retained,
        response => panic!("{response:?}"),
    }
}

fn led(cluster: &Cluster, host: usize) -> Vec<GroupId> {
    let groups = (0..=6).map(GroupId::new);
    groups
        .filter(|group| cluster.leader(*group) == Some(host))
        .collect()
}

#[test]
fn stopping_node_transfers_leadership_immediately_and_regains_none() {
    let mut cluster = Cluster::quiescent(3, 6, true);
    let host = cluster.leader(META).unwrap();
    let before = led(&cluster, host);
    assert!(before.len() >= 3, "{before:?}");
    for group in &before[1..] {
        cluster.write(host, *group);
    }
    assert_eq!(transfer_leadership(&mut cluster, host, 0), 0);
    // The transfers need only round trips, not ticks.
    for group in (0..=6).map(GroupId::new) {
        let leader = cluster.leader(group).unwrap();
        assert_ne!(leader, host, "{group}");
    }
    let new_leaders: BTreeSet<usize> = before
        .iter()
        .map(|group| cluster.leader(*group).unwrap())
        .collect();
    assert_eq!(
        new_leaders.len(),
        2,
        "the groups are spread over both other nodes"
    );
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    // The supervisor would otherwise move leadership back.
    for _ in 0..50 {
        cluster.advance(1);
        assert_eq!(led(&cluster, host), []);
    }
    // A second request has nothing to do.
    assert_eq!(transfer_leadership(&mut cluster, host, 0), 0);
    cluster.stop(host);
    for _ in 0..15 {
        cluster.advance(1);
        let missing = (0..=6).find(|group| cluster.leader(GroupId::new(*group)).is_none());
        assert_eq!(missing, None, "no election is needed");
    }
    cluster.start(host);
    cluster.until(100, |cluster| led(cluster, host) == before);
    assert!(cluster.finds(cluster.leader(GROUP).unwrap(), Freshness::Linearizable));
}

#[test]
fn pending_write_is_acknowledged_before_transfer_completes() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let host = cluster.leader(GROUP).unwrap();
    cluster.write(host, GROUP);
    let others = [(host + 1) % 3, (host + 2) % 3];
    // Block the responses, so that the write stays uncommitted.
    cluster.blocked_links.extend(others.map(|other| (other, host)));
    let operation = cluster.operation(GROUP);
    let written = cluster.submit(
        host,
        NodeRequest::Write {
            group: GROUP,
            operation,
        },
    );
    let transfer = cluster.submit(host, NodeRequest::TransferLeadership { timeout: TIMEOUT });
    assert!(!cluster.responses.contains_key(&transfer));
    cluster.blocked_links.clear();
    cluster.until(20, |cluster| cluster.responses.contains_key(&transfer));
    assert!(matches!(
        cluster.responses[&written],
        NodeResponse::Written { result: Ok(_), .. }
    ));
    let leader = cluster.leader(GROUP).unwrap();
    assert_ne!(leader, host);
    assert!(cluster.finds(leader, Freshness::Linearizable));
}

#[test]
fn transfer_retries_with_another_target() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let host = cluster.leader(GROUP).unwrap();
    cluster.write(host, GROUP);
    let others = [(host + 1) % 3, (host + 2) % 3];
    let chosen = others[usize::try_from(GROUP.get()).unwrap() % 2];
    // The first target can send but not receive.
    cluster.blocked_links.extend(
        (0..3)
            .filter(|other| *other != chosen)
            .map(|other| (other, chosen)),
    );
    assert_eq!(transfer_leadership(&mut cluster, host, 40), 0);
    let leader = cluster.leader(GROUP).unwrap();
    assert!(leader != host && leader != chosen);
    cluster.write(leader, GROUP);
}

#[test]
fn shutdown_proceeds_when_transfer_is_impossible() {
    let mut cluster = Cluster::quiescent(3, 2, true);
    let host = cluster.leader(GROUP).unwrap();
    cluster.isolate(host);
    transfer_leadership(&mut cluster, host, 60);
    for nodes in [1, 2] {
        let mut one_leader = Cluster::quiescent(nodes, 2, false);
        assert_eq!(
            transfer_leadership(&mut one_leader, 0, 0),
            3,
            "no other node can lead these groups"
        );
        one_leader.write(0, GROUP);
    }
}

#[test]
fn manual_failover_keeps_the_leader_across_restart() {
    let mut cluster = Cluster::quiescent(3, 2, false);
    let leader = cluster.leader(GROUP).unwrap();
    assert_eq!(transfer_leadership(&mut cluster, leader, 0), 2);
    let supervisor = cluster.leader(META).unwrap();
    assert_ne!(supervisor, leader);
    cluster.advance(30);
    let mode = Mode::OneLeader { leader: node(leader) };
    assert_eq!(cluster.node(supervisor).meta().unwrap().mode(), mode);
    // The leader serves writes until it stops.
    cluster.write(leader, GROUP);
    cluster.stop(leader);
    cluster.advance(30);
    cluster.start(leader);
    cluster.until(100, |cluster| led(cluster, leader).len() == 3);
    assert!(cluster.finds(leader, Freshness::Linearizable));
}

/// Enables automatic failover and waits until it is armed.
fn set_automatic(cluster: &mut Cluster) {
    let delay = Duration::from_secs(4);
    cluster.change(MetaCommand::SetFailover(Failover::Automatic { delay }));
    cluster.until(100, |cluster| {
        let supervisor = cluster.leader(META).map(|host| cluster.node(host));
        supervisor.is_some_and(|node| node.meta().unwrap().unarmed_since().is_none())
    });
}

#[test]
fn automatic_failover_promotes_successor_before_leader_stops() {
    for leads_meta in [true, false] {
        let mut cluster = Cluster::quiescent(3, 2, false);
        let leader = cluster.leader(GROUP).unwrap();
        cluster.write(leader, GROUP);
        set_automatic(&mut cluster);
        if !leads_meta {
            cluster.isolate(leader);
            let others =
                |cluster: &Cluster| (0..3).find(|host| *host != leader && cluster.node(*host).leads(META));
            cluster.until(30, |cluster| others(cluster).is_some());
            cluster.blocked_links.clear();
        }
        assert_eq!(
            transfer_leadership(&mut cluster, leader, 60),
            0,
            "leads the meta group: {leads_meta}"
        );
        cluster.stop(leader);
        let next = cluster.leader(GROUP).unwrap();
        assert_ne!(next, leader);
        assert!(cluster.finds(next, Freshness::Linearizable), "no write was lost");
        cluster.write(next, GROUP);
        let mode = Mode::OneLeader { leader: node(next) };
        cluster.until(60, |cluster| cluster.node(next).meta().unwrap().mode() == mode);
        // The old leader returns as a follower.
        cluster.start(leader);
        cluster.advance(60);
        assert_eq!(led(&cluster, leader), []);
    }
}

/// Stops the leader, and asserts that automatic failover replaces it.
fn assert_fails_over(cluster: &mut Cluster, leader: usize) {
    let nodes = cluster.up().map(|host| cluster.node(host).meta().unwrap());
    let switches: Vec<_> = nodes.filter_map(Meta::switch).collect();
    assert_eq!(switches, [], "no switch may depend on the stopping leader");
    cluster.stop(leader);
    cluster.until(300, |cluster| {
        let next = cluster.leader(GROUP);
        next.is_some_and(|next| {
            cluster.node(next).meta().unwrap().mode() == Mode::OneLeader { leader: node(next) }
        })
    });
    cluster.advance(60);
    let next = cluster.leader(GROUP).unwrap();
    cluster.write(next, GROUP);
}

#[test]
fn no_promotion_after_transfer_request_has_completed() {
    let mut cluster = Cluster::quiescent(3, 2, false);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    assert_eq!(transfer_leadership(&mut cluster, leader, 0), 2);
    // The transfer request has completed, but the process is still running.
    set_automatic(&mut cluster);
    cluster.advance(10);
    assert_eq!(led(&cluster, leader).len(), 2);
    assert_fails_over(&mut cluster, leader);
}

#[test]
fn no_promotion_when_timeout_is_too_short() {
    let mut cluster = Cluster::quiescent(3, 2, false);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    set_automatic(&mut cluster);
    let timeout = Duration::from_secs(3);
    assert_eq!(transfer_leadership_within(&mut cluster, leader, 31, timeout), 2);
    assert_fails_over(&mut cluster, leader);
}
