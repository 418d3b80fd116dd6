//! The membership of a group, as recorded in its own log, and as the supervisor requests it.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};
use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Incarnation, ReplicaId};

/// The members of a group at one log position.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Members {
    pub voters: BTreeSet<ReplicaId>,
    /// Replicas that receive the log but do not vote.
    pub learners: BTreeSet<ReplicaId>,
    /// During joint consensus, the old voters, whose majority is also required. Otherwise empty.
    pub outgoing: BTreeSet<ReplicaId>,
    /// The outgoing voters that become learners when joint consensus ends.
    pub learners_next: BTreeSet<ReplicaId>,
}

/// The current role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Accepts writes.
    Leader,
    /// A follower or candidate.
    Follower,
    /// Replicates the log but does not vote.
    Learner,
}

/// The membership and leader that the supervisor requests for a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesiredMembership {
    /// The epoch in which this was decided.
    pub epoch: Epoch,
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
    pub leader: ReplicaId,
}

fn ids(replicas: &BTreeSet<ReplicaId>) -> Vec<u64> {
    replicas.iter().map(|replica| replica.to_raft()).collect()
}

fn replicas(ids: &[u64]) -> BTreeSet<ReplicaId> {
    ids.iter().map(|id| ReplicaId::from_raft(*id)).collect()
}

impl Members {
    /// Creates a non-joint configuration.
    #[must_use]
    pub fn new(voters: BTreeSet<ReplicaId>, learners: BTreeSet<ReplicaId>) -> Self {
        Self {
            voters,
            learners,
            ..Self::default()
        }
    }

    pub(crate) fn from_raft(state: &ConfState) -> Self {
        Self {
            voters: replicas(state.get_voters()),
            learners: replicas(state.get_learners()),
            outgoing: replicas(state.get_voters_outgoing()),
            learners_next: replicas(state.get_learners_next()),
        }
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        ConfState {
            voters: ids(&self.voters),
            learners: ids(&self.learners),
            voters_outgoing: ids(&self.outgoing),
            learners_next: ids(&self.learners_next),
            ..ConfState::default()
        }
    }

    /// Whether the group is in joint consensus.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Every member.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> {
        let all = self.voters.iter().chain(&self.learners).chain(&self.outgoing);
        all.copied().collect::<BTreeSet<_>>().into_iter()
    }

    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica) || self.outgoing.contains(&replica)
    }

    /// Whether `predicate` holds for a majority of the voters and, during joint consensus, of the outgoing voters.
    pub fn has_quorum(&self, predicate: impl Fn(ReplicaId) -> bool) -> bool {
        let is_majority = |set: &BTreeSet<ReplicaId>| {
            set.is_empty() || set.iter().filter(|replica| predicate(**replica)).count() > set.len() / 2
        };
        !self.voters.is_empty() && is_majority(&self.voters) && is_majority(&self.outgoing)
    }

    /// The greatest value that a quorum has reached or exceeded.
    pub fn quorum_value<T: Ord + Copy>(&self, value: impl Fn(ReplicaId) -> T) -> Option<T> {
        let agreed = |set: &BTreeSet<ReplicaId>| {
            let mut values: Vec<T> = set.iter().map(|replica| value(*replica)).collect();
            values.sort_unstable();
            // The lower median: a majority is at or above it.
            values.get(values.len().checked_sub(1)? / 2).copied()
        };
        let incoming = agreed(&self.voters)?;
        Some(agreed(&self.outgoing).map_or(incoming, |outgoing| outgoing.min(incoming)))
    }
}

/// The configuration that is stored and replicated with a group's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig {
    pub incarnation: Incarnation,
    pub members: Members,
    /// The latest epoch that the group has committed. Requests from earlier epochs are ignored.
    pub epoch: Epoch,
    /// The log index of the last membership change.
    pub changed_at: u64,
}

/// A single membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChange {
    /// Adds a learner. A simple (non-joint) change affects only one replica.
    AddLearner(ReplicaId),
    /// Removes a learner.
    Remove(ReplicaId),
    /// Enters joint consensus, which requires a majority of both the old and the new voters. Removed voters become
    /// learners.
    EnterJoint {
        /// The new voters, which must already be members.
        voters: BTreeSet<ReplicaId>,
    },
    /// Leaves joint consensus.
    LeaveJoint,
}

impl MembershipChange {
    /// Converts the change for the `raft` crate; `None` if it does not apply to `members` and is a no-op.
    pub(crate) fn to_raft(&self, members: &Members) -> Option<ConfChangeV2> {
        let single = |kind, replica: &ReplicaId| {
            let mut single = ConfChangeSingle {
                node_id: replica.to_raft(),
                ..ConfChangeSingle::default()
            };
            single.set_change_type(kind);
            single
        };
        let mut change = ConfChangeV2::default();
        let mut set = |changes: Vec<ConfChangeSingle>| change.set_changes(changes.into());
        match self {
            Self::LeaveJoint => {
                return members.is_joint().then_some(change);
            }
            _ if members.is_joint() => return None,
            Self::AddLearner(replica) => {
                if members.contains(*replica) {
                    return None;
                }
                set(vec![single(ConfChangeType::AddLearnerNode, replica)]);
            }
            Self::Remove(replica) => {
                if !members.learners.contains(replica) {
                    return None;
                }
                set(vec![single(ConfChangeType::RemoveNode, replica)]);
            }
            Self::EnterJoint { voters } => {
                let are_members = voters.iter().all(|voter| members.contains(*voter));
                if voters.is_empty() || !are_members || *voters == members.voters {
                    return None;
                }
                let added = voters.difference(&members.voters);
                let removed = members.voters.difference(voters);
                let added = added.map(|replica| single(ConfChangeType::AddNode, replica));
                let removed = removed.map(|replica| single(ConfChangeType::AddLearnerNode, replica));
                set(added.chain(removed).collect());
                change.set_transition(ConfChangeTransition::Explicit);
            }
        }
        Some(change)
    }
}

#[cfg(test)]
mod raft_conformance;
#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId::new(node), 1)
    }

    fn set(nodes: &[u32]) -> BTreeSet<ReplicaId> {
        nodes.iter().map(|node| replica(*node)).collect()
    }

    #[test]
    fn joint_quorum_needs_both_majorities() {
        let joint = Members {
            voters: set(&[1, 2, 3]),
            outgoing: set(&[1]),
            ..Members::default()
        };
        let has = |nodes: &'static [u32]| move |replica: ReplicaId| nodes.contains(&replica.node().get());
        assert!(joint.has_quorum(has(&[1, 2])));
        assert!(!joint.has_quorum(has(&[2, 3])), "the outgoing voter is missing");
        assert!(!joint.has_quorum(has(&[1])));
        assert!(!Members::default().has_quorum(|_| true));
    }

    #[test]
    fn quorum_value_is_reached_by_a_majority() {
        let value = |replica: ReplicaId| replica.node().get() * 10;
        assert_eq!(
            Members::new(set(&[1, 2, 3]), set(&[9])).quorum_value(value),
            Some(20)
        );
        assert_eq!(
            Members::new(set(&[1, 2, 3, 4]), set(&[])).quorum_value(value),
            Some(20)
        );
        assert_eq!(Members::new(set(&[5]), set(&[])).quorum_value(value), Some(50));
        let joint = Members {
            voters: set(&[3, 4, 5]),
            outgoing: set(&[1]),
            ..Members::default()
        };
        assert_eq!(joint.quorum_value(value), Some(10));
        assert_eq!(Members::default().quorum_value(value), None);
    }

    #[test]
    fn inapplicable_changes_are_no_ops() {
        let members = Members::new(set(&[1]), set(&[2, 3]));
        let applies = |change: MembershipChange| change.to_raft(&members).is_some();
        assert!(!applies(MembershipChange::LeaveJoint));
        assert!(!applies(MembershipChange::AddLearner(replica(2))));
        assert!(applies(MembershipChange::AddLearner(replica(4))));
        assert!(
            !applies(MembershipChange::Remove(replica(1))),
            "a voter cannot be removed directly"
        );
        assert!(applies(MembershipChange::Remove(replica(3))));
        let enter = |nodes| MembershipChange::EnterJoint { voters: set(nodes) };
        assert!(
            !applies(enter(&[1])) && !applies(enter(&[])) && !applies(enter(&[1, 4])),
            "unchanged, empty or non-member voters"
        );
        assert!(applies(enter(&[1, 2, 3])) && applies(enter(&[2])));
    }
}
