//! Transfers leadership away from nodes that reject writes for lack of disk space.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;
use pliantdb_core::admin::rebalance::MoveReason;

use super::view::View;
use crate::ids::NodeId;
use crate::meta::{GroupRecord, Move, NodeState, StepKind};
use crate::node::supervisor::Supervisor;
use crate::timing::Instant;

impl Supervisor {
    fn reported_free_bytes(&self, node: NodeId, now: Instant) -> Option<u64> {
        let usage = self.rebalancer.usage.get(&node)?;
        usage.free_bytes.filter(|_| self.is_reachable(node, now))
    }

    pub(in crate::node::supervisor) fn has_full_disk(&self, node: NodeId, now: Instant) -> bool {
        self.reported_free_bytes(node, now) == Some(0)
    }

    /// The voters that have the space to lead, provided that they are a majority. Followers store every write, so a new
    /// leader would otherwise fill the disks that the quorum depends on, and reads would stop too.
    pub(in crate::node::supervisor) fn majority_with_space(
        &self,
        record: &GroupRecord,
        now: Instant,
    ) -> Option<BTreeSet<NodeId>> {
        let has_space = |node: &NodeId| {
            self.reported_free_bytes(*node, now)
                .is_some_and(|free| free >= pliantdb_planner::LEADER_SPACE)
        };
        let voters: BTreeSet<NodeId> = record.voters.iter().copied().filter(has_space).collect();
        (2 * voters.len() > record.voters.len()).then_some(voters)
    }
}

impl View<'_> {
    /// The transfers that could replace a group's leader, if its disk is full.
    pub(super) fn transfers_from_full_disk(self, group: GroupId, record: &GroupRecord) -> Vec<Move> {
        let now = self.now.monotonic;
        // The supervisor already returns the leadership to a desired leader that is reachable.
        let leader = if self.is_reachable(record.leader) {
            Some(record.leader)
        } else {
            self.leader(group).map(|leader| leader.replica.node())
        };
        let from = leader.filter(|node| self.supervisor.has_full_disk(*node, now));
        let targets = from.and_then(|_| self.supervisor.majority_with_space(record, now));
        let is_active = |node: &NodeId| {
            self.meta
                .nodes()
                .get(node)
                .is_some_and(|node| node.state == NodeState::Active)
        };
        let transfers = targets.into_iter().flatten().filter(is_active).map(|to| Move {
            group,
            kind: StepKind::TransferLeader,
            from,
            to: Some(to),
            reason: MoveReason::Repair,
            bytes: 0,
        });
        transfers
            .filter(|change| self.is_ready_to_vote(change) && !self.meta.transfer_blocks(change))
            .collect()
    }

    /// One transfer for each idle group whose leader has a full disk, to the candidate that leads the fewest groups.
    pub(super) fn full_disk_moves(self) -> Vec<Move> {
        let mut led: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
        for (_, record) in self.shards() {
            *led.entry(Some(record.leader)).or_default() += 1;
        }
        let idle = self.shards().filter(|(group, record)| {
            !self.meta.rebalancing().moves.contains_key(group) && record.unconfirmed().is_none()
        });
        let moves = idle.filter_map(|(group, record)| {
            let transfers = self.transfers_from_full_disk(group, record).into_iter();
            let change = transfers.min_by_key(|change| led.get(&change.to).copied())?;
            *led.entry(change.to).or_default() += 1;
            Some(change)
        });
        moves.collect()
    }
}
