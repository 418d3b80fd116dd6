//! Voting and leadership transfer.

use super::*;

#[test]
fn transfer_target_is_elected_immediately() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.group(1).set_desired(DesiredMembership {
        epoch: Epoch::default(),
        voters: set(&[1, 2, 3]),
        learners: BTreeSet::new(),
        leader: replica(2),
    });
    net.group(1).reconcile_membership(StoppingNodes::none());
    net.settle();
    assert_eq!(
        (net.group(2).role(), net.group(1).role()),
        (Role::Leader, Role::Follower)
    );
    assert!(net.has_lease(2) && !net.has_lease(1));
}

/// Replica 2 has received `TimeoutNow`, but has not applied the preceding membership change.
fn with_deferred_transfer() -> Net {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.host(2).applies = false;
    net.group(1).set_desired(DesiredMembership {
        epoch: Epoch::default(),
        voters: set(&[1, 2]),
        learners: set(&[3]),
        leader: replica(2),
    });
    // Three steps: enter joint consensus, leave it, and transfer leadership.
    for _ in 0..3 {
        net.group(1).reconcile_membership(StoppingNodes::none());
        net.settle();
    }
    assert!(net.group(1).is_transferring());
    assert_eq!(net.group(2).role(), Role::Follower);
    net
}

fn apply_all(net: &mut Net, node: u32) {
    let last = net.group(node).last().index;
    net.group(node).set_applied(last);
    net.settle();
}

#[test]
fn deferred_transfer_completes_after_apply() {
    let mut net = with_deferred_transfer();
    apply_all(&mut net, 2);
    assert_eq!(
        (net.group(2).role(), net.group(1).role()),
        (Role::Leader, Role::Follower)
    );
}

#[test]
fn deferred_transfer_is_dropped_after_leader_aborts_it() {
    let mut net = with_deferred_transfer();
    let election = net.timing.election_ticks;
    net.tick(1, election);
    net.propose(1, 1);
    net.settle();
    apply_all(&mut net, 2);
    assert_eq!(
        (net.group(2).role(), net.group(1).role()),
        (Role::Follower, Role::Leader)
    );
}

fn vote(from: u32, to: u32, term: u64, last: EntryId, is_transfer: bool) -> RaftMessage {
    RaftMessage {
        group: GROUP,
        incarnation: Incarnation::FIRST,
        from: replica(from),
        to: replica(to),
        term,
        stamp: None,
        body: Body::Vote {
            is_pre_vote: false,
            last,
            committed: INITIAL_ENTRY,
            is_transfer,
        },
    }
}

/// Whether a replica votes for a candidate whose log is up to date.
fn grants(net: &mut Net, from: u32, to: u32, is_transfer: bool) -> bool {
    let last = net.group(to).last();
    let term = net.group(to).term() + 1;
    net.sent.clear();
    net.receive(vote(from, to, term, last, is_transfer));
    net.collect(to);
    net.sent
        .drain(..)
        .any(|message| matches!(message.body, Body::VoteResponse { is_granted: true, .. }))
}

#[test]
fn votes_are_suppressed_after_leader_contact() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    // Raft counts ticks, which can arrive late and in bursts. Vote suppression uses the clock.
    net.tick(2, 10);
    net.sent.clear();
    assert!(!grants(&mut net, 3, 2, false));
    net.advance(net.timing.vote_suppression() - Duration::from_nanos(1));
    assert!(!grants(&mut net, 3, 2, false));
    net.advance(Duration::from_nanos(1));
    assert!(grants(&mut net, 3, 2, false));
}

#[test]
fn vote_suppression_outlasts_the_lease() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.tick(2, 10);
    net.sent.clear();
    net.advance(net.timing.leader_lease());
    assert!(!net.has_lease(1));
    assert!(!grants(&mut net, 3, 2, false));
}

#[test]
fn transfer_vote_bypasses_suppression() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    assert!(grants(&mut net, 3, 2, true));
}

#[test]
fn votes_are_suppressed_after_restart() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.restart(2);
    assert_eq!(
        net.group(2).leader(),
        None,
        "the replica has forgotten its leader"
    );
    assert!(
        !grants(&mut net, 3, 2, false),
        "the replica may have confirmed a lease before the restart"
    );
    net.advance(net.timing.vote_suppression());
    assert!(grants(&mut net, 3, 2, false));
}

#[test]
fn vote_survives_restart() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.advance(net.timing.vote_suppression());
    net.tick(2, 10);
    net.sent.clear();
    assert!(grants(&mut net, 3, 2, false));
    let (term, last) = (net.group(2).term(), net.group(2).last());
    net.restart(2);
    net.advance(net.timing.vote_suppression());
    net.receive(vote(1, 2, term, last, false));
    net.collect(2);
    let is_granted = net
        .sent
        .drain(..)
        .any(|message| matches!(message.body, Body::VoteResponse { is_granted: true, .. }));
    assert!(!is_granted, "one vote per term");
}

#[test]
fn stopping_leader_transfers_to_most_up_to_date_remaining_voter() {
    for lagging in [2, 3] {
        let other = 5 - lagging;
        let mut net = Net::led_by(1, &[1, 2, 3]);
        net.group(1).propose(&Payload::Command(vec![1])).unwrap();
        net.collect(1);
        net.settle_where(|message| message.to != replica(lagging));
        let no_others = BTreeMap::new();
        let only_self = StoppingNodes {
            includes_self: true,
            others: &no_others,
        };
        assert_eq!(net.group(1).successor(only_self), Some(replica(other)));
        let other_stopping = BTreeMap::from([(replica(other).node(), Instant::default())]);
        let others = StoppingNodes {
            includes_self: true,
            others: &other_stopping,
        };
        assert_eq!(net.group(1).successor(others), Some(replica(lagging)));
        net.group(1).reconcile_membership(only_self);
        assert!(
            net.group(1).propose(&Payload::Command(vec![2])).is_none(),
            "proposals are rejected during the transfer"
        );
        net.settle();
        assert_eq!(net.group(other).role(), Role::Leader);
        let last = net.group(other).last().index;
        assert_eq!(
            net.group(lagging).last().index,
            last,
            "the proposed entry reaches every replica"
        );
    }
}
