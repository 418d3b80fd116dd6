//! The meta leader's view of repacks: whether one can run, how far it is, and when it ends.

use pliantdb_core::admin::display;
use pliantdb_core::{DatabaseName, GroupId, Subslot};
use pliantdb_planner::repack_space;
use pliantdb_storage::internal::shard::SegmentStatus;
use pliantdb_storage::internal::store::OrderedStore;

use super::executor::STALL_TIMEOUT;
use super::view::View;
use crate::ids::NodeId;
use crate::meta::{Meta, MoveEnd, NodeState, RunningMove, Transfer};
use crate::node::Node;
use crate::node::supervisor::Supervisor;
use crate::timing::Now;
use crate::wire::SegmentReport;

/// The request outcomes that a shard holds for each write per second: about 64 bytes each, for five minutes.
const OUTCOME_BYTES_PER_LOAD: f64 = 64.0 * 300.0;
/// The copies of those outcomes may always take this much space.
const MIN_OUTCOME_SPACE: u64 = 64 << 20;
/// A plan may always cut a shard into this many parts.
const MIN_PARTS: usize = 4;

/// Whether a donor's segments allow its handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::supervisor) enum DonorState {
    /// They do at this log index.
    Ready(u64),
    /// Its repack has copied this many bytes.
    Repacking(u64),
    /// Its repack cannot finish, or would delay something more urgent.
    Blocked,
}

/// Whether a repack to these boundaries would change nothing.
fn fits(segments: &SegmentStatus, boundaries: &[Subslot]) -> bool {
    !segments.has_originals && segments.boundaries == boundaries
}

impl<'a> View<'a> {
    /// The latest report, unless a transfer or a forced failover has outdated it.
    fn segment_report(self, group: GroupId) -> Option<&'a SegmentReport> {
        let report = self.supervisor.rebalancer.segments.get(&group)?;
        (report.incarnation == self.meta.group(group)?.incarnation
            && self.meta.is_shard_of(group, &report.segments))
        .then_some(report)
    }

    pub(super) fn segments(self, group: GroupId) -> Option<&'a SegmentStatus> {
        Some(&self.segment_report(group)?.segments)
    }

    /// `None` unless the group has an unfinished repack.
    pub(super) fn repacked_bytes(self, group: GroupId) -> Option<u64> {
        Some(self.segments(group)?.repack.as_ref()?.copied_bytes)
    }

    pub(super) fn voters(self, group: GroupId) -> impl Iterator<Item = NodeId> + 'a {
        self.meta
            .group(group)
            .into_iter()
            .flat_map(|record| record.voters.iter().copied())
    }

    /// The space that a repack of a group still needs on each replica.
    fn remaining_space(self, group: GroupId) -> u64 {
        let copied = self.repacked_bytes(group).unwrap_or(0);
        repack_space(self.size(group).unwrap_or(0).saturating_sub(copied))
    }

    /// Into how many parts one plan may cut a shard. Each part gets a copy of a packed segment's request outcomes, and those
    /// should fit into the margin of the space check.
    pub(super) fn most_parts(self, group: GroupId) -> usize {
        let is_packed = self
            .segments(group)
            .is_some_and(|segments| !segments.has_originals);
        let load = self
            .supervisor
            .rebalancer
            .write_rates
            .get(&group)
            .filter(|_| is_packed);
        let outcomes = load.map_or(0.0, |(_, load)| load * OUTCOME_BYTES_PER_LOAD);
        let size = self.size(group).unwrap_or(0);
        let margin = (repack_space(size) - size).max(MIN_OUTCOME_SPACE);
        ((margin as f64 / outcomes.max(1.0)) as usize).max(MIN_PARTS)
    }

    pub(super) fn reserved_for_repacks(self, node: NodeId) -> u64 {
        let is_running =
            |group| self.meta.transfer_of(group).is_none() || self.repacked_bytes(group).is_some();
        self.meta
            .repack_candidates()
            .filter(|group| is_running(*group) && self.meta.serving_nodes(*group).any(|other| other == node))
            .map(|group| self.remaining_space(group))
            .sum()
    }

    fn lacks_repack_space(self, group: GroupId, node: NodeId) -> bool {
        self.free_bytes(node)
            .is_some_and(|free| free < self.remaining_space(group).max(1))
    }

    /// The read replicas that lack the space for a repack.
    pub(super) fn read_replicas_in_the_way(self, group: GroupId) -> impl Iterator<Item = NodeId> {
        self.meta
            .read_replicas(group)
            .filter(move |node| self.lacks_repack_space(group, *node))
    }

    /// Names a replica that lacks the space for a repack. The text follows the shard's name.
    pub(super) fn repack_shortage(self, group: GroupId) -> Option<String> {
        let needed = self.remaining_space(group).max(1);
        let node = self
            .meta
            .serving_nodes(group)
            .find(|node| self.lacks_repack_space(group, *node))?;
        Some(format!(
            "needs {} of free space on node {} for a repack; enlarge its volume",
            display::bytes(needed),
            self.node_name(node)
        ))
    }

    fn repack_failure(self, group: GroupId) -> Option<&'a str> {
        self.segment_report(group)?.failure.as_deref()
    }

    /// Why no repack of a group should be attempted. The text follows the shard's name.
    pub(super) fn repack_obstacle(self, group: GroupId) -> Option<String> {
        let describe = |reason| format!("could not be repacked, and is unchanged: {reason}");
        self.repack_failure(group)
            .map(describe)
            .or_else(|| self.repack_shortage(group))
    }

    /// Whether the group's leader aborts its repack.
    pub(super) fn has_repack_failed(self, group: GroupId) -> bool {
        self.repack_failure(group).is_some()
            || self
                .voters(group)
                .any(|node| self.supervisor.has_full_disk(node, self.now.monotonic))
    }

    /// Whether a group needs a repair, a drain or more replicas. None of them may wait for a repack.
    fn needs_required_move(self, group: GroupId) -> bool {
        let Some(record) = self.meta.group(group) else {
            return false;
        };
        let policy = self.meta.policy_of(record);
        let possible =
            usize::from(self.meta.replicas_under(policy)).min(self.meta.candidates(policy).count());
        let is_active = |node| {
            self.meta
                .nodes()
                .get(&node)
                .is_some_and(|node| node.state == NodeState::Active)
        };
        record.voters.len() < possible
            || self
                .voters(group)
                .any(|node| self.has_failed(node) || !is_active(node))
    }

    pub(super) fn end_of_repack(self, running: &RunningMove) -> Option<MoveEnd> {
        let group = running.change.group;
        let planned = self.segments(group).zip(self.meta.planned_segments(group));
        let now_ms = self.now.wall_ms.max(running.started_ms);
        if planned.is_some_and(|(segments, boundaries)| fits(segments, &boundaries)) {
            Some(MoveEnd::Done)
        } else if self.has_repack_failed(group) {
            Some(MoveEnd::Failed)
        } else if self.voters(group).any(|node| self.has_failed(node)) {
            // The other causes of required moves end the whole plan.
            Some(MoveEnd::Paused)
        } else if !self.meta.permit().is_some_and(|permit| permit.is_open(now_ms)) {
            Some(MoveEnd::Suspended)
        } else {
            (self.idle_for(running) >= STALL_TIMEOUT).then_some(MoveEnd::Failed)
        }
    }
}

impl Supervisor {
    pub(in crate::node::supervisor) fn donor_state(
        &self,
        meta: &Meta,
        id: u64,
        transfer: &Transfer,
        now: Now,
    ) -> DonorState {
        let (view, donor) = (View::new(meta, self, now), transfer.donor);
        let Some(report) = view.segment_report(donor) else {
            // After unsafe recovery, the donor may be ahead of the meta state. Cancelling would delete the slots that it has released.
            return if self.has_released(meta, id, donor) {
                DonorState::Ready(0)
            } else {
                DonorState::Repacking(0)
            };
        };
        let must_repack = transfer.wanted_segments(&report.segments).is_some();
        if !must_repack && report.segments.repack.is_none() {
            DonorState::Ready(report.applied)
        } else if must_repack
            && (!meta.is_planner_active() || view.has_repack_failed(donor) || view.needs_required_move(donor))
        {
            DonorState::Blocked
        } else {
            DonorState::Repacking(view.repacked_bytes(donor).unwrap_or(0))
        }
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn handle_segment_reports(&mut self, reports: Vec<SegmentReport>) {
        let (Some(meta), Some(supervisor)) = (self.shared_meta(), &mut self.supervision.supervisor) else {
            return;
        };
        let (known, rates) = (
            &mut supervisor.rebalancer.segments,
            &mut supervisor.rebalancer.rates,
        );
        for report in reports {
            let is_current = meta
                .group(report.group)
                .is_some_and(|record| record.incarnation == report.incarnation);
            let is_delayed = known.get(&report.group).is_some_and(|known| {
                known.incarnation == report.incarnation && known.applied > report.applied
            });
            if is_current && !is_delayed {
                rates
                    .record_bytes
                    .extend(report.record_bytes.map(|bytes| (report.group, bytes)));
                known.insert(report.group, report);
            }
        }
    }

    /// Explains why the repack of a manual split could not finish. Apply checks everything else.
    pub(in crate::node) fn split_obstacle(
        &self,
        now: Now,
        database: &DatabaseName,
        at: Subslot,
    ) -> Option<String> {
        let (meta, supervisor) = (self.meta()?, self.supervision.supervisor.as_ref()?);
        let view = View::new(meta, supervisor, now);
        let group = meta.shard_to_split(database, at).ok()?;
        let is_cut = view
            .segments(group)
            .is_some_and(|segments| !segments.has_originals && segments.boundaries.contains(&at));
        if is_cut || !meta.is_planner_active() || !meta.is_idle(group) {
            return None;
        }
        Some(format!(
            "cannot split database {}, which {}",
            meta.shard_name(group)?,
            view.repack_obstacle(group)?
        ))
    }
}
