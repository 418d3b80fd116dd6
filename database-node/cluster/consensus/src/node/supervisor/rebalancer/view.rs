//! What the meta leader knows at one point in time. All decisions are pure functions of this.

use std::time::Duration;

use pliantdb_core::GroupId;

use crate::ids::NodeId;
use crate::meta::{GroupRecord, META, Meta, Move, RunningMove};
use crate::node::supervisor::Supervisor;
use crate::timing::Now;
use crate::wire::ReplicaReport;

#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) meta: &'a Meta,
    pub(super) supervisor: &'a Supervisor,
    pub(super) now: Now,
}

impl<'a> View<'a> {
    pub(super) fn new(meta: &'a Meta, supervisor: &'a Supervisor, now: Now) -> Self {
        Self {
            meta,
            supervisor,
            now,
        }
    }

    /// The groups of the databases.
    pub(super) fn shards(self) -> impl Iterator<Item = (GroupId, &'a GroupRecord)> {
        let groups = self.meta.groups().iter().map(|(group, record)| (*group, record));
        groups.filter(|(group, _)| *group != META)
    }

    pub(super) fn node_name(self, node: NodeId) -> &'a str {
        self.meta.nodes().get(&node).map_or("", |node| &node.name)
    }

    pub(super) fn is_reachable(self, node: NodeId) -> bool {
        self.supervisor.is_reachable(node, self.now.monotonic)
    }

    /// The time since a node's last report, or since this leader has known the node.
    pub(super) fn time_since_contact(self, node: NodeId) -> Duration {
        let reported = self.supervisor.nodes.get(&node).map(|seen| seen.at);
        let since = reported.or_else(|| self.supervisor.known.get(&node).copied());
        since.map_or(Duration::ZERO, |since| self.now.monotonic.since(since))
    }

    /// Whether a node has been unreachable for the repair delay.
    pub(super) fn has_failed(self, node: NodeId) -> bool {
        self.time_since_contact(node) >= self.meta.rebalancing().limits.repair_delay
    }

    /// The report of a group's leader, if that is reachable.
    pub(super) fn leader(self, group: GroupId) -> Option<&'a ReplicaReport> {
        let leader = self.supervisor.leader(group, self.meta.group(group)?)?;
        self.is_reachable(leader.replica.node()).then_some(leader)
    }

    /// The report of the replica that a node should have, unless it has halted.
    pub(super) fn replica(self, group: GroupId, node: NodeId) -> Option<&'a ReplicaReport> {
        let record = self.meta.group(group)?;
        let report = self
            .supervisor
            .replica(group, *record.replicas.get(&node)?, record.incarnation)?;
        report.halted.is_none().then_some(report)
    }

    pub(super) fn size(self, group: GroupId) -> Option<u64> {
        self.supervisor.rebalancer.sizes.get(&group).copied()
    }

    /// Whether a step's shard is as planned. One that awaits a split cannot be judged by its current size.
    pub(super) fn has_planned_slots(self, plan: u64, step: usize, group: GroupId) -> bool {
        let planned = self
            .meta
            .step_shard(plan, step)
            .and_then(|shard| shard.slots.clone());
        let shard = self.meta.group(group).and_then(|record| record.shard.as_ref());
        planned
            .zip(shard)
            .is_none_or(|(planned, shard)| planned == shard.range())
    }

    /// A move with its latest size.
    pub(super) fn remeasured(self, change: Move) -> Move {
        let size = self.size(change.group).filter(|_| change.copies_data());
        Move {
            bytes: size.unwrap_or(change.bytes),
            ..change
        }
    }

    /// The bytes that a move's target has received of the snapshot that it is fetching or installing.
    pub(super) fn transfer(self, change: &Move) -> Option<u64> {
        let usage = self.supervisor.rebalancer.usage.get(&change.copy_target()?)?;
        let transfer = usage.transfers.iter().find(|(group, _)| *group == change.group);
        transfer.map(|(_, bytes)| *bytes)
    }

    /// The bytes that a move has copied, at most its size.
    pub(super) fn copied(self, running: &RunningMove) -> u64 {
        let change = self.remeasured(running.change);
        if change.is_repack() {
            return self.repacked_bytes(change.group).unwrap_or(0).min(change.bytes);
        }
        let target = change.to.and_then(|to| self.replica(change.group, to));
        if !running.is_copying() || target.is_some_and(|target| target.applied > 0) {
            change.bytes
        } else {
            self.transfer(&change).unwrap_or(0).min(change.bytes)
        }
    }

    /// A node's free space, minus what is reserved.
    pub(super) fn free_bytes(self, node: NodeId) -> Option<u64> {
        let reported = self.supervisor.rebalancer.usage.get(&node)?.free_bytes?;
        Some(reported.saturating_sub(self.reserved_bytes(node)))
    }

    /// What the running moves and repacks still need on a node.
    pub(super) fn reserved_bytes(self, node: NodeId) -> u64 {
        let moves = self.meta.rebalancing().moves.values();
        let incoming = moves.filter(|running| running.is_copying() && running.change.to == Some(node));
        let reserved = incoming.map(|running| {
            pliantdb_planner::space_needed(self.remeasured(running.change).bytes)
                .saturating_sub(self.copied(running))
        });
        reserved.fold(self.reserved_for_repacks(node), u64::saturating_add)
    }

    pub(super) fn has_space_for(self, change: &Move) -> bool {
        // A suspended copy already takes some of the space. It is discarded if the disk fills up.
        let free = change
            .to
            .filter(|to| !self.meta.is_suspended_on(change.group, *to))
            .filter(|to| !self.meta.is_read_replica(change.group, *to))
            .and_then(|to| self.free_bytes(to));
        free.is_none_or(|free| {
            free.saturating_add(self.transfer(change).unwrap_or(0)) >= space_needed(change)
        })
    }
}

/// The free space that a move's target needs.
pub(super) fn space_needed(change: &Move) -> u64 {
    match change.copy_target() {
        Some(_) => pliantdb_planner::space_needed(change.bytes),
        None => pliantdb_planner::LEADER_SPACE,
    }
}
