//! The lease state that is published for readers that bypass the node.

use super::*;

impl Cluster {
    /// The hosts whose lease state allows a local linearizable read.
    fn readable(&self) -> Vec<(usize, LogPosition)> {
        let of_group = self.lease_states.iter().filter(|((_, group), _)| *group == GROUP);
        of_group
            .filter_map(|((host, _), lease_state)| Some((*host, lease_state.applied_read_index(self.now)?)))
            .collect()
    }
}

#[test]
fn leader_is_readable_only_while_its_lease_lasts() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let written = cluster.write(leader, GROUP);
    cluster.advance(10);
    let [(host, position)] = cluster.readable()[..] else {
        panic!("{:?}", cluster.readable());
    };
    assert_eq!(host, leader);
    assert!(position.index >= written.index);
    for follower in (0..3).filter(|host| *host != leader) {
        let lease_state = cluster.lease_states[&(follower, GROUP)];
        assert!(lease_state.has_applied(written) && lease_state.read_index(cluster.now).is_none());
    }
    // The leader is partitioned, and may not notice.
    cluster.isolate(leader);
    let mut has_new = false;
    for _ in 0..40 {
        cluster.advance(1);
        let readable = cluster.readable();
        assert!(readable.len() <= 1, "{readable:?}");
        has_new |= readable.iter().any(|(host, _)| *host != leader);
        if has_new {
            break;
        }
        let others = (0..3).filter(|host| *host != leader);
        if let Some(host) = others.into_iter().find(|host| cluster.node(*host).leads(GROUP)) {
            cluster.submit(
                host,
                NodeRequest::ReadBarrier {
                    group: GROUP,
                    freshness: Freshness::Linearizable,
                },
            );
        }
    }
    assert!(has_new, "a new leader must become readable");
    assert!(
        cluster.lease_states[&(leader, GROUP)]
            .read_index(cluster.now)
            .is_none()
    );
}

#[test]
fn lease_is_withdrawn_before_leadership_transfer() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let before = cluster.leader(GROUP).unwrap();
    cluster.write(before, GROUP);
    cluster.advance(10);
    assert_eq!(cluster.readable().len(), 1);
    let next = (before + 1) % 3;
    cluster.change(MetaCommand::Switch {
        to: Mode::OneLeader { leader: node(next) },
    });
    for _ in 0..300 {
        cluster.advance(1);
        assert!(cluster.readable().len() <= 1, "{:?}", cluster.readable());
        if let [(host, _)] = cluster.readable()[..] {
            assert!(cluster.node(host).leads(GROUP));
        }
    }
    let written = cluster.write(next, GROUP);
    let [(host, position)] = cluster.readable()[..] else {
        panic!("{:?}", cluster.readable());
    };
    assert!(host == next && position.index >= written.index);
}

#[test]
fn unapplied_commit_blocks_local_reads() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let written = cluster.write(leader, GROUP);
    let lease_state = cluster.lease_states[&(leader, GROUP)];
    let behind = LeaseState {
        committed: written.index + 1,
        ..lease_state
    };
    let position = behind.read_index(cluster.now).unwrap();
    assert_eq!(position.index, written.index + 1);
    assert!(
        behind.applied_read_index(cluster.now).is_none()
            && !behind.has_applied(position)
            && behind.has_applied(written)
    );
}

#[test]
fn meta_changes_republish_all_groups_but_heartbeats_do_not() {
    let mut cluster = Cluster::quiescent(3, 5, true);
    let host = cluster.leader(META).unwrap();
    let is_seen = |cluster: &Cluster, group| cluster.lease_states.contains_key(&(host, GroupId::new(group)));
    // The meta group stays awake and sends heartbeats.
    cluster.lease_states.clear();
    cluster.advance(20);
    assert!((1..=5).all(|group| !is_seen(&cluster, group)));
    cluster.change(MetaCommand::SetReplicationFactor(3));
    cluster.advance(3);
    assert!((1..=5).all(|group| is_seen(&cluster, group)));
}

#[test]
fn lease_reads_keep_the_group_awake() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.write(leader, GROUP);
    cluster.advance(10);
    for _ in 0..100 {
        assert_eq!(cluster.readable().len(), 1);
        cluster.node_mut(leader).record_lease_read(GROUP);
        cluster.advance(1);
    }
    cluster.until(60, |cluster| cluster.are_all_quiescent());
    // The lease of a group that has just quiesced is still valid, and a read under it wakes the group.
    cluster.node_mut(leader).record_lease_read(GROUP);
    cluster.advance(3);
    assert_eq!(cluster.readable().len(), 1);
    // A sole voter needs no confirmation, and stays quiescent.
    let mut one_leader = Cluster::quiescent(3, 1, false);
    let leader = one_leader.leader(GROUP).unwrap();
    one_leader.node_mut(leader).record_lease_read(GROUP);
    one_leader.advance(1);
    assert!(one_leader.are_all_quiescent());
}
