use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::ids::{Incarnation, NodeId};
use crate::membership::Members;

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId::new(node), 1)
}

fn set(nodes: &[u32]) -> BTreeSet<ReplicaId> {
    nodes.iter().copied().map(replica).collect()
}

fn epoch(number: u64) -> Epoch {
    (0..number).fold(Epoch::default(), |epoch, _| epoch.next())
}

fn desired(voters: &[u32], learners: &[u32], leader: u32) -> DesiredMembership {
    DesiredMembership {
        epoch: epoch(2),
        voters: set(voters),
        learners: set(learners),
        leader: replica(leader),
    }
}

/// A group that applies each step immediately.
#[derive(Debug, Clone)]
struct Model {
    leader: ReplicaId,
    config: GroupConfig,
    last: u64,
    catch_up_index: u64,
    /// The replicas that are down or lagging.
    behind: BTreeSet<ReplicaId>,
}

impl Model {
    fn new(voters: &[u32], learners: &[u32], leader: u32) -> Self {
        Self {
            leader: replica(leader),
            config: GroupConfig {
                incarnation: Incarnation::FIRST,
                members: Members::new(set(voters), set(learners)),
                epoch: epoch(2),
                changed_at: 1,
            },
            last: 1000,
            catch_up_index: 1000,
            behind: BTreeSet::new(),
        }
    }

    fn joint(mut self, voters: &[u32], outgoing: &[u32]) -> Self {
        self.config.members.voters = set(voters);
        self.config.members.outgoing = set(outgoing);
        let removed: BTreeSet<ReplicaId> = set(outgoing).difference(&set(voters)).copied().collect();
        self.config.members.learners_next = removed;
        self
    }

    fn next(&self, desired: &DesiredMembership) -> Option<Step> {
        let view = View {
            replica: self.leader,
            config: &self.config,
            has_pending: false,
            last: self.last,
            catch_up_index: self.catch_up_index,
            unfit_leaders: &[],
        };
        next_step(&view, desired, |replica| {
            let is_live = !self.behind.contains(&replica);
            self.config
                .members
                .contains(replica)
                .then_some((if is_live { self.last } else { 3 }, is_live))
        })
    }

    fn is_voter(&self, replica: &ReplicaId) -> bool {
        self.config.members.voters.contains(replica) || self.config.members.outgoing.contains(replica)
    }

    /// Applies a step and asserts that it is safe.
    fn apply_step(&mut self, step: &Step, desired: &DesiredMembership) {
        let before = self.config.members.clone();
        let is_available = |replica: ReplicaId| !self.behind.contains(&replica);
        let members = &mut self.config.members;
        match step {
            Step::Fence(epoch) => {
                assert!(*epoch > self.config.epoch);
                self.config.epoch = *epoch;
            }
            Step::TransferLeader(to) => {
                assert!(
                    *to != self.leader && members.voters.contains(to) && is_available(*to),
                    "{step:?} {self:?}"
                );
                self.leader = *to;
            }
            Step::Change(change) => {
                assert!(
                    change.to_raft(members).is_some(),
                    "the change must be applicable: {change:?} {members:?}"
                );
                match change {
                    MembershipChange::AddLearner(replica) => {
                        members.learners.insert(*replica);
                    }
                    MembershipChange::Remove(replica) => {
                        assert!(!members.voters.contains(replica) && !desired.learners.contains(replica));
                        members.learners.remove(replica);
                    }
                    MembershipChange::EnterJoint { voters } => {
                        for new in voters.difference(&members.voters) {
                            assert!(
                                members.learners.contains(new),
                                "a new voter must be a learner first: {new}"
                            );
                            assert!(is_available(*new), "a new voter must have caught up: {new}");
                        }
                        members.outgoing = members.voters.clone();
                        members.voters = voters.clone();
                        members.learners = members.learners.difference(voters).copied().collect();
                        members.learners_next = members.outgoing.difference(voters).copied().collect();
                        let alive = |set: &BTreeSet<ReplicaId>| {
                            set.iter().filter(|replica| is_available(**replica)).count()
                        };
                        assert!(
                            alive(&members.voters) > members.voters.len() / 2,
                            "no majority: {self:?}"
                        );
                        assert!(
                            voters.contains(&self.leader),
                            "a departing leader must not remove other voters: {self:?}"
                        );
                    }
                    MembershipChange::LeaveJoint => {
                        assert!(members.voters.contains(&self.leader), "{self:?}");
                        members.outgoing.clear();
                        members.learners.append(&mut members.learners_next);
                    }
                }
            }
        }
        let members = &self.config.members;
        if !before.is_joint() && !members.is_joint() {
            assert_eq!(
                before.voters, members.voters,
                "voters change through a joint configuration only: {step:?}"
            );
        }
        assert!(
            self.is_voter(&self.leader),
            "the leader must be a voter: {step:?} {self:?}"
        );
        assert!(members.learners.is_disjoint(&members.voters));
    }

    /// Applies steps until none remain.
    fn run(&mut self, desired: &DesiredMembership) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(step) = self.next(desired) {
            self.apply_step(&step, desired);
            steps.push(step);
            assert!(steps.len() < 50, "the steps do not converge: {steps:?}");
        }
        steps
    }
}

fn enter(nodes: &[u32]) -> Step {
    Step::Change(MembershipChange::EnterJoint { voters: set(nodes) })
}

const LEAVE: Step = Step::Change(MembershipChange::LeaveJoint);

fn add(node: u32) -> Step {
    Step::Change(MembershipChange::AddLearner(replica(node)))
}

fn remove(node: u32) -> Step {
    Step::Change(MembershipChange::Remove(replica(node)))
}

fn transfer_to(node: u32) -> Step {
    Step::TransferLeader(replica(node))
}

#[test]
fn new_epoch_is_fenced_first() {
    let mut group = Model::new(&[1], &[2, 3], 1);
    group.config.epoch = epoch(1);
    let desired = desired(&[1], &[2, 3], 1);
    assert_eq!(
        group.run(&desired),
        [Step::Fence(epoch(2))],
        "the fence is needed even without a membership change"
    );
    group.config.epoch = epoch(3);
    assert_eq!(group.next(&desired), None, "the epoch is stale");
    let desired = super::tests::desired(&[2], &[4], 2);
    assert_eq!(
        group.next(&desired),
        None,
        "a stale epoch is ignored even if its members differ"
    );
}

#[test]
fn switches_between_one_leader_and_quorum() {
    let mut group = Model::new(&[1], &[2, 3, 4], 1);
    assert_eq!(
        group.run(&desired(&[1, 2, 3], &[4], 2)),
        [enter(&[1, 2, 3]), LEAVE, transfer_to(2)]
    );
    assert_eq!(
        group.run(&desired(&[1], &[2, 3, 4], 1)),
        [transfer_to(1), enter(&[1]), LEAVE]
    );
}

#[test]
fn leadership_moves_to_a_new_node() {
    let mut group = Model::new(&[1], &[], 1);
    assert_eq!(
        group.run(&desired(&[2], &[3], 2)),
        [
            add(2),
            add(3),
            enter(&[1, 2]),
            LEAVE,
            transfer_to(2),
            enter(&[2]),
            LEAVE,
            remove(1)
        ]
    );
}

#[test]
fn joint_consensus_is_always_left_first() {
    for desired in [desired(&[1], &[2, 3], 1), desired(&[7], &[], 7)] {
        let group = Model::new(&[1], &[], 1).joint(&[1, 2, 3], &[1]);
        assert_eq!(group.next(&desired), Some(LEAVE));
    }
    let mut group = Model::new(&[1], &[], 2).joint(&[1], &[1, 2, 3]);
    assert_eq!(
        group.next(&desired(&[1], &[2, 3], 1)),
        Some(transfer_to(1)),
        "a departing leader transfers leadership first"
    );
    group.behind = set(&[1]);
    assert_eq!(
        group.next(&desired(&[1], &[2, 3], 1)),
        None,
        "no transfer target is live"
    );
}

#[test]
fn lagging_replica_is_not_promoted() {
    let desired = desired(&[1, 2, 3], &[], 1);
    let mut group = Model::new(&[1], &[2, 3], 1);
    group.behind = set(&[3]);
    assert_eq!(
        group.next(&desired),
        None,
        "one new voter lags, although a majority is live"
    );
    group.behind.clear();
    assert_eq!(group.next(&desired), Some(enter(&[1, 2, 3])));
    // All are voters already, but too few are live to leave joint consensus again.
    let desired = super::tests::desired(&[1, 2, 3], &[4], 1);
    let mut group = Model::new(&[1, 2, 3, 4], &[], 1);
    group.behind = set(&[2, 3]);
    assert_eq!(group.next(&desired), None);
    group.behind = set(&[3]);
    assert_eq!(group.next(&desired), Some(enter(&[1, 2, 3])));
}

#[test]
fn pending_change_blocks_the_next_step() {
    let group = Model::new(&[1], &[2, 3], 1);
    let view = View {
        replica: replica(1),
        config: &group.config,
        has_pending: true,
        last: 5,
        catch_up_index: 5,
        unfit_leaders: &[],
    };
    assert_eq!(
        next_step(&view, &desired(&[1, 2, 3], &[], 1), |_| Some((5, true))),
        None
    );
}

#[test]
fn leadership_transfers_only_to_caught_up_voter() {
    let desired = desired(&[1, 2, 3], &[], 2);
    let mut group = Model::new(&[1, 2, 3], &[], 1);
    assert_eq!(group.next(&desired), Some(transfer_to(2)));
    group.behind = set(&[2]);
    assert_eq!(group.next(&desired), None);
}

fn nodes(at_least: usize) -> impl Strategy<Value = Vec<u32>> {
    proptest::sample::subsequence((1..=6).collect::<Vec<u32>>(), at_least..=5)
}

proptest! {
    #[test]
    fn converges_to_any_desired_membership(
        (voters, learners, outgoing) in (nodes(1), nodes(0), nodes(0)),
        leader in any::<proptest::sample::Index>(),
        targets in proptest::collection::vec((nodes(1), nodes(0), any::<proptest::sample::Index>(), 0_usize..20), 1..4),
    ) {
        let learners: Vec<u32> = learners.into_iter().filter(|node| !voters.contains(node)).collect();
        let mut group = Model::new(&voters, &learners, *leader.get(&voters));
        if !outgoing.is_empty() && outgoing != voters {
            let learners: Vec<u32> = learners.into_iter().filter(|node| !outgoing.contains(node)).collect();
            group = Model::new(&voters, &learners, *leader.get(&voters)).joint(&voters, &outgoing);
        }
        let count = targets.len();
        for (number, (voters, learners, leader, steps)) in targets.into_iter().enumerate() {
            let learners: Vec<u32> = learners.into_iter().filter(|node| !voters.contains(node)).collect();
            let mut desired = desired(&voters, &learners, *leader.get(&voters));
            desired.epoch = epoch(3 + number as u64);
            if number + 1 < count {
                // A newer decision interrupts this one.
                for _ in 0..steps {
                    let Some(step) = group.next(&desired) else { break };
                    group.apply_step(&step, &desired);
                }
                continue;
            }
            group.run(&desired);
            prop_assert_eq!(&group.config.members, &Members::new(desired.voters.clone(), desired.learners.clone()));
            prop_assert_eq!((group.leader, group.config.epoch), (desired.leader, desired.epoch));
        }
    }

    #[test]
    fn waits_for_unavailable_replicas(
        (voters, desired_voters, behind) in (nodes(1), nodes(1), nodes(0)),
        leader in any::<proptest::sample::Index>(),
    ) {
        let leader = *leader.get(&voters);
        let mut group = Model::new(&voters, &[], leader);
        group.behind = set(&behind);
        group.behind.remove(&replica(leader));
        // A leader without a quorum would soon step down.
        while !group.config.members.has_quorum(|replica| !group.behind.contains(&replica)) {
            group.behind.pop_first();
        }
        let desired = desired(&desired_voters, &[], desired_voters[0]);
        // `apply_step` checks every step.
        group.run(&desired);
        // Progress resumes when the replicas return.
        group.behind.clear();
        group.run(&desired);
        prop_assert_eq!(&group.config.members, &Members::new(desired.voters.clone(), BTreeSet::new()));
        prop_assert_eq!(group.leader, desired.leader);
    }
}
