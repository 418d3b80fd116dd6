//! The leader lease.

use super::*;

#[test]
fn lease_requires_quorum_confirmation() {
    let mut net = Net::new(&[1, 2, 3]);
    net.group(1).campaign();
    net.settle_where(|message| !matches!(message.body, Body::AppendResponse { .. }));
    assert_eq!(net.group(1).role(), Role::Leader);
    assert!(!net.has_lease(1), "no entry of the current term is committed");
    net.group(1).request_confirmation();
    net.settle_where(|message| !matches!(message.body, Body::AppendResponse { .. } | Body::Append { .. }));
    assert!(
        !net.has_lease(1),
        "the leader is confirmed, but does not know the commit index yet"
    );
    net.propose(1, 1);
    net.tick(1, 3);
    net.settle_where(|message| ![message.from, message.to].contains(&replica(3)));
    assert!(net.has_lease(1), "the leader and one follower are a quorum");
    for node in [2, 3] {
        assert!(!net.has_lease(node));
    }
}

#[test]
fn lease_starts_at_heartbeat_send_time() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    assert!(net.has_lease(1));
    let lease = net.timing.leader_lease();
    net.advance(lease - Duration::from_nanos(1));
    assert!(net.has_lease(1));
    net.advance(Duration::from_nanos(1));
    assert!(!net.has_lease(1), "the lease expires");
    // The responses to this heartbeat are delayed.
    net.group(1).request_confirmation();
    net.collect(1);
    let half = lease / 2;
    net.advance(half);
    net.settle();
    assert!(net.has_lease(1));
    net.advance(lease - half);
    assert!(!net.has_lease(1), "the network delay counts against the lease");
}

#[test]
fn untrusted_clocks_grant_no_lease() {
    let mut net = Net::new(&[1, 2, 3]);
    net.distrusted.extend([2, 3]);
    net.elect(1);
    net.group(1).request_confirmation();
    net.settle();
    assert!(!net.has_lease(1));
    let now = net.now;
    assert_eq!(
        net.group(1).quorum_confirmed_at(now),
        Some(now),
        "quorum confirmation does not depend on clocks"
    );
    net.distrusted.remove(&2);
    net.group(1).request_confirmation();
    net.settle();
    assert!(net.has_lease(1), "the leader and one follower are a quorum");
}

#[test]
fn delayed_response_does_not_extend_lease() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.group(1).request_confirmation();
    net.collect(1);
    let heartbeats = std::mem::take(&mut net.sent);
    for message in heartbeats {
        net.receive(message);
    }
    for node in [2, 3] {
        net.collect(node);
    }
    let responses = std::mem::take(&mut net.sent);
    assert_eq!(responses.len(), 2);
    net.advance(net.timing.leader_lease());
    for message in responses {
        net.receive(message);
    }
    assert!(!net.has_lease(1));
}

#[test]
fn leadership_transfer_revokes_lease_for_the_term() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.group(1).set_desired(DesiredMembership {
        epoch: Epoch::default(),
        voters: set(&[1, 2, 3]),
        learners: BTreeSet::new(),
        leader: replica(2),
    });
    assert!(net.has_lease(1));
    net.group(1).reconcile_membership(StoppingNodes::none());
    assert!(
        !net.has_lease(1),
        "the lease is revoked before any message is sent"
    );
    net.settle_where(|message| message.body != Body::TimeoutNow);
    // `TimeoutNow` may still be in flight after the leader aborts the transfer.
    net.group(1).desired = None;
    for _ in 0..15 {
        net.advance(net.timing.tick);
        net.tick(1, 1);
        net.settle();
    }
    assert_eq!(net.group(1).role(), Role::Leader);
    net.propose(1, 1);
    net.settle();
    assert!(!net.has_lease(1));
    // The leader of a later term gets a lease again.
    net.advance(net.timing.vote_suppression());
    net.tick(2, 10);
    net.tick(3, 10);
    net.elect(2);
    assert!(net.has_lease(2) && !net.has_lease(1));
}
