//! Checks `MembershipChange` against the behaviour of the `raft` crate.

use proptest::prelude::*;
use raft::RawNode;
use raft::storage::MemStorage;

use super::*;
use crate::ids::NodeId;

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId::new(node), 1)
}

fn set(nodes: &[u32]) -> BTreeSet<ReplicaId> {
    nodes.iter().map(|node| replica(*node)).collect()
}

/// An arbitrary change, such as a supervisor with an outdated view might request.
fn change() -> impl Strategy<Value = MembershipChange> {
    let voters = proptest::sample::subsequence((1..=6).collect::<Vec<u32>>(), 0..=5);
    prop_oneof![
        2 => (1_u32..=6).prop_map(|node| MembershipChange::AddLearner(replica(node))),
        1 => (1_u32..=6).prop_map(|node| MembershipChange::Remove(replica(node))),
        2 => voters.prop_map(|voters| MembershipChange::EnterJoint { voters: set(&voters) }),
        2 => Just(MembershipChange::LeaveJoint),
    ]
}

/// The documented effect of a change.
fn expected(change: &MembershipChange, members: &Members) -> Members {
    let mut members = members.clone();
    match change {
        MembershipChange::AddLearner(replica) => {
            members.learners.insert(*replica);
        }
        MembershipChange::Remove(replica) => {
            members.learners.remove(replica);
        }
        MembershipChange::EnterJoint { voters } => {
            members.outgoing = std::mem::replace(&mut members.voters, voters.clone());
            members.learners.retain(|replica| !voters.contains(replica));
            members.learners_next = members.outgoing.difference(voters).copied().collect();
        }
        MembershipChange::LeaveJoint => {
            members.outgoing.clear();
            members.learners.append(&mut members.learners_next);
        }
    }
    members
}

proptest! {
    #[test]
    fn raft_applies_changes_as_documented(changes in proptest::collection::vec(change(), 1..40)) {
        let mut members = Members::new(set(&[1]), set(&[2]));
        let storage = MemStorage::new_with_conf_state(members.to_raft());
        let settings = raft::Config {
            id: replica(1).to_raft(),
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut node = RawNode::new(&settings, storage, &logger).unwrap();
        for change in changes {
            let Some(raft_change) = change.to_raft(&members) else {
                continue;
            };
            let state = node.apply_conf_change(&raft_change).unwrap();
            let expected_members = expected(&change, &members);
            members = Members::from_raft(&state);
            prop_assert_eq!(&members, &expected_members, "{:?}", change);
            // A replica that is reopened with these members gets the same configuration.
            prop_assert_eq!(&Members::from_raft(&members.to_raft()), &members);
            let known = node.raft.prs().iter().map(|(id, _)| ReplicaId::from_raft(*id));
            prop_assert_eq!(known.collect::<BTreeSet<_>>(), members.all().collect::<BTreeSet<_>>());
        }
    }
}
