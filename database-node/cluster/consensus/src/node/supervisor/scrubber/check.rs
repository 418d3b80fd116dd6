//! One check of a group: collects the digests of its replicas, and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pliantdb_core::GroupId;

use crate::ids::NodeId;
use crate::meta::{ShardCheck, Verdict};
use crate::timing::Instant;
use crate::wire::repair::{CheckRequest, CheckState};

/// A replica is skipped if it has not been reading for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Check {
    group: GroupId,
    id: u64,
    /// The replicas on reachable nodes, each with the last time that it was reading.
    replicas: BTreeMap<NodeId, (CheckState, Instant)>,
    unreachable: Vec<NodeId>,
    /// A replica that may have been copied since this scrub began has no vote, because its source may have been wrong.
    last_clean_scrub: u64,
    /// They have no vote, because they can outnumber the voters and all be copies of one.
    read_replicas: BTreeSet<NodeId>,
    /// Set once all have ended. The check then lasts until the replicas that differ know it.
    result: Option<ShardCheck>,
}

fn has_ended(state: CheckState) -> bool {
    !matches!(state, CheckState::Waiting | CheckState::Reading)
}

impl Check {
    /// `nodes` says for each replica whether its node is reachable.
    pub(super) fn new(
        group: GroupId,
        id: u64,
        nodes: impl Iterator<Item = (NodeId, bool)>,
        last_clean_scrub: u64,
        now: Instant,
    ) -> Self {
        let (reachable, unreachable): (Vec<_>, Vec<_>) = nodes.partition(|(_, is_reachable)| *is_reachable);
        let replicas = reachable
            .into_iter()
            .map(|(node, _)| (node, (CheckState::Waiting, now)));
        Self {
            group,
            id,
            replicas: replicas.collect(),
            unreachable: unreachable.into_iter().map(|(node, _)| node).collect(),
            last_clean_scrub,
            read_replicas: BTreeSet::new(),
            result: None,
        }
    }

    pub(super) fn with_read_replicas(self, nodes: impl Iterator<Item = NodeId>) -> Self {
        Self {
            read_replicas: nodes.collect(),
            ..self
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.keys().copied()
    }

    fn differs(&self, node: NodeId) -> bool {
        let verdict = self.result.as_ref().and_then(|result| result.replicas.get(&node));
        verdict == Some(&Verdict::Differs)
    }

    /// Replicas that have ended are polled too, so that they keep their digests.
    pub(super) fn requests(&self) -> Vec<(NodeId, CheckRequest)> {
        let request = |node| CheckRequest {
            group: self.group,
            check: self.id,
            differs: self.differs(node),
        };
        self.nodes().map(|node| (node, request(node))).collect()
    }

    pub(super) fn observe(&mut self, node: NodeId, id: u64, state: CheckState, now: Instant) {
        let is_outdated = id != self.id || (self.differs(node) && matches!(state, CheckState::Passed { .. }));
        if let Some(replica) = self.replicas.get_mut(&node)
            && !is_outdated
            && !has_ended(replica.0)
            && state != CheckState::Waiting
        {
            *replica = (state, now);
        }
    }

    /// The result, once the check is over.
    pub(super) fn conclude(&mut self, now: Instant) -> Option<ShardCheck> {
        let is_over =
            |(state, at): &(CheckState, Instant)| has_ended(*state) || now.since(*at) >= PROGRESS_TIMEOUT;
        if !self.replicas.values().all(is_over) {
            return None;
        }
        if self.result.is_some() {
            return self.result.take();
        }
        let result = self.compare();
        for (node, replica) in &mut self.replicas {
            if result.replicas.get(node) == Some(&Verdict::Differs) {
                *replica = (CheckState::Waiting, now);
            }
        }
        self.result = Some(result);
        self.conclude(now)
    }

    fn compare(&self) -> ShardCheck {
        // The number of replicas with each result, and their votes.
        let mut votes = BTreeMap::new();
        for (node, (state, _)) in &self.replicas {
            if let CheckState::Passed {
                at,
                digest,
                last_copy,
            } = state
            {
                let (replicas, votes) = votes.entry((*at, *digest)).or_insert((0, 0));
                *replicas += 1;
                *votes +=
                    usize::from(*last_copy < self.last_clean_scrub && !self.read_replicas.contains(node));
            }
        }
        let nodes = self.replicas.keys().chain(&self.unreachable);
        let all = nodes.filter(|node| !self.read_replicas.contains(node)).count();
        let winner = votes
            .iter()
            .max_by_key(|(_, (replicas, votes))| (2 * votes > all, *replicas, *votes));
        let has_majority = winner.is_some_and(|(_, (_, votes))| 2 * votes > all);
        let (position, expected) = winner.map(|(winner, _)| *winner).unzip();
        let is_unanimous = votes.keys().filter(|(at, _)| Some(*at) == position).count() == 1;
        let verdict = |state: CheckState| match state {
            CheckState::Damaged => Verdict::Damaged,
            // After an election, the log can have the check's entry twice.
            CheckState::Passed { at, digest, .. } if Some(at) == position => {
                if !has_majority && !is_unanimous {
                    Verdict::Disputed(digest.hash as u32)
                } else if Some(digest) == expected {
                    Verdict::Intact
                } else {
                    Verdict::Differs
                }
            }
            _ => Verdict::Unchecked,
        };
        let replicas = self
            .replicas
            .iter()
            .map(|(node, (state, _))| (*node, verdict(*state)));
        let mut replicas: BTreeMap<NodeId, Verdict> = replicas.collect();
        // Another attempt would change neither a dispute nor a full disk.
        let is_final = self.replicas.values().all(|(state, _)| {
            *state == CheckState::NoSpace || matches!(verdict(*state), Verdict::Intact | Verdict::Disputed(_))
        });
        replicas.extend(self.unreachable.iter().map(|node| (*node, Verdict::Unchecked)));
        ShardCheck {
            group: self.group,
            bytes: expected.map_or(0, |digest| digest.bytes),
            replicas,
            is_final,
        }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_storage::internal::group::Digest;

    use super::*;
    use crate::ids::Incarnation;
    use Verdict::{Damaged, Differs, Disputed, Intact, Unchecked};

    fn passed(index: u64, hash: u128) -> CheckState {
        CheckState::Passed {
            at: (Incarnation::FIRST, index),
            digest: Digest { hash, bytes: 1 },
            last_copy: 0,
        }
    }

    fn verdicts(states: &[CheckState], unreachable: usize) -> Vec<Verdict> {
        let now = Instant::default();
        let nodes =
            (0..states.len() + unreachable).map(|index| (NodeId::new(index as u32), index < states.len()));
        let mut check = Check::new(GroupId::new(1), 7, nodes, 1, now);
        for (index, state) in states.iter().enumerate() {
            check.observe(NodeId::new(index as u32), 7, *state, now);
        }
        check.compare().replicas.into_values().collect()
    }

    #[test]
    fn voters_outvote_any_number_of_read_replicas() {
        let now = Instant::default();
        let nodes = (0..7).map(|node| (NodeId::new(node), true));
        let mut check =
            Check::new(GroupId::new(1), 7, nodes, 1, now).with_read_replicas((3..7).map(NodeId::new));
        for node in 0..7 {
            check.observe(NodeId::new(node), 7, passed(5, if node < 2 { 1 } else { 2 }), now);
        }
        let verdicts = Vec::from_iter(check.compare().replicas.into_values());
        assert_eq!(
            verdicts,
            [Intact, Intact, Differs, Differs, Differs, Differs, Differs]
        );
    }

    #[test]
    fn only_a_majority_of_all_replicas_outvotes_another() {
        let (a, b, c) = (passed(5, 1), passed(5, 2), passed(5, 3));
        assert_eq!(verdicts(&[a, b, a], 0), [Intact, Differs, Intact]);
        assert_eq!(verdicts(&[a, b, c], 0), [1, 2, 3].map(Disputed));
        assert_eq!(verdicts(&[a, b], 0), [1, 2].map(Disputed));
        assert_eq!(
            verdicts(&[a, b, CheckState::Damaged], 0),
            [Disputed(1), Disputed(2), Damaged]
        );
        assert_eq!(
            verdicts(&[a, a, b], 2),
            [Disputed(1), Disputed(1), Disputed(2), Unchecked, Unchecked]
        );
        assert_eq!(verdicts(&[a], 2), [Intact, Unchecked, Unchecked]);
    }

    #[test]
    fn digests_of_different_positions_are_not_compared() {
        let states = [passed(5, 1), passed(9, 2), passed(5, 1)];
        assert_eq!(verdicts(&states, 0), [Intact, Unchecked, Intact]);
    }
}
