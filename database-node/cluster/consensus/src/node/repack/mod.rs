//! Drives the repacks of the groups that this node leads, and reports their segments to the meta leader.
//!
//! The leader compares the applied segments with those that a plan's step or a transfer wants, and proposes one entry at a time.
//! It needs no state of its own, so its successor simply continues. Followers report their progress, because a step is tiny in
//! the log, and Raft's flow control would not notice that they fall behind.

mod step_size;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{GroupId, Subslot};
use pliantdb_storage::internal::shard::{
    EntryResult, RepackOperation, RepackProgress, SegmentStatus, ShardOperation, ShardOutcome,
};
use pliantdb_storage::internal::store::OrderedStore;

use super::proposal::Proposal;
use super::throttle::Bucket;
use super::{FreeSpaceLevel, Node};
use crate::group::Group;
use crate::ids::{EntryId, NodeId};
use crate::meta::{META, Meta};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};
use crate::wire::{Message, Peer, RepackAck, SegmentReport};
use step_size::StepSize;

/// The most steps by which a voter may lag.
const MAX_LAG_STEPS: usize = 8;
/// One step is in flight at a time, so over a slow link it grows by up to this factor.
const MAX_STEP_FACTOR: u32 = 8;
/// A repack waits this long for a voter that is near a write stall. Tables that are ingested during a compaction of level 0 stay in
/// that level, so they would prolong the stall. The wait must stay well below the meta leader's timeouts for progress.
const STALL_WAIT: Duration = Duration::from_secs(10);
/// It must finish even if clients alone cause the stall. So it then gives up its run, and takes plain steps this much more slowly.
const STALL_DIVISOR: u64 = 16;
/// A run ends with one table per output, so it is longer if there are more outputs than this.
const OUTPUTS_PER_RUN: usize = 4;
/// Repacked bytes count this much less toward a flush, because their tables leave the memtable almost empty.
const FLUSH_DIVISOR: u64 = 16;
/// A voter that has not reported for this long no longer holds a repack back.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// The next attempt would most likely fail at the same record.
const FAILURE_BACKOFF: Duration = Duration::from_secs(600);
/// Unchanged segments are reported again after this long, because a report can be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Repacks {
    groups: BTreeMap<GroupId, Local>,
    /// The groups with unfinished segments.
    unfinished: BTreeSet<GroupId>,
}

/// A replica that has applied an entry in this process, as every leader has.
struct Local {
    segments: Arc<SegmentStatus>,
    proposed: Option<(EntryId, Instant)>,
    /// About the shortest time that a recent entry took from its proposal to its result.
    round_trip: Duration,
    /// The log indexes of the last entries that this leader proposed for the current repack, newest first.
    steps: VecDeque<u64>,
    bucket: Bucket,
    step_size: StepSize,
    last_bulk_step: Option<Instant>,
    acks: BTreeMap<NodeId, (RepackAck, Instant)>,
    failure: Option<(String, Instant)>,
    /// The meta term and the time of the last report of these segments.
    reported: Option<(u64, Instant)>,
}

impl Local {
    fn cost(&self) -> u64 {
        self.segments.repack.as_ref().map_or(0, RepackProgress::cost)
    }

    fn failure(&self, now: Instant) -> Option<&String> {
        let (reason, at) = self.failure.as_ref()?;
        (now.since(*at) < FAILURE_BACKOFF).then_some(reason)
    }

    fn recent_acks(&self, now: Instant) -> impl Iterator<Item = &RepackAck> {
        let recent = self
            .acks
            .values()
            .filter(move |(_, at)| now.since(*at) < ACK_TIMEOUT);
        recent.map(|(ack, _)| ack)
    }
}

impl Repacks {
    pub(super) fn remove(&mut self, id: GroupId) {
        self.groups.remove(&id);
        self.unfinished.remove(&id);
    }

    pub(super) fn is_unfinished(&self, id: GroupId) -> bool {
        self.unfinished.contains(&id)
    }

    pub(super) fn segments(&self, id: GroupId) -> Option<&SegmentStatus> {
        Some(&self.groups.get(&id)?.segments)
    }
}

/// The boundaries that a group's segments should get, if any.
fn wanted(meta: &Meta, id: GroupId, segments: &SegmentStatus) -> Option<Vec<Subslot>> {
    match meta.transfer_of(id) {
        Some(transfer) => transfer
            .wanted_segments(segments)
            .filter(|_| transfer.donor == id),
        // This node may have applied a split that its meta state does not show yet.
        None => meta
            .planned_segments(id)
            .filter(|_| meta.is_shard_of(id, segments)),
    }
}

impl<L: OrderedStore> Node<L> {
    /// Records a replica's segments after it has applied entries. Returns whether its repack may advance.
    pub(super) fn record_segments(
        &mut self,
        now: Now,
        id: GroupId,
        segments: Arc<SegmentStatus>,
        results: &[(EntryId, EntryResult)],
    ) -> bool {
        if segments.repack.is_some() {
            self.repacks.unfinished.insert(id);
        } else {
            self.repacks.unfinished.remove(&id);
        }
        let local = self.repacks.groups.entry(id).or_insert_with(|| Local {
            segments: Arc::clone(&segments),
            proposed: None,
            round_trip: Duration::ZERO,
            steps: VecDeque::new(),
            bucket: Bucket::default(),
            step_size: StepSize::default(),
            last_bulk_step: None,
            acks: BTreeMap::new(),
            failure: None,
            reported: None,
        });
        let mut has_advanced = local.segments != segments;
        let before = local.cost();
        local.segments = segments;
        let cost = local.cost().saturating_sub(before);
        let limits = self.settings.limits;
        let requested = local.step_size.requested().unwrap_or(limits.repack_step_bytes);
        // A full step may have read much less than it wrote, because some records go to every output.
        let written = match cost {
            0 => 0,
            read => read.max(requested.min(limits.repack_step_bytes).into()),
        };
        // The first ingestion needs a flush, and would wait for it on the apply thread.
        let threshold = u64::from(limits.repack_step_bytes);
        let is_first = before < threshold && threshold <= local.cost();
        self.apply.add_unflushed(if is_first {
            limits.flush_bytes
        } else {
            written / FLUSH_DIVISOR
        });
        let own = local
            .proposed
            .and_then(|(proposed, since)| Some((results.iter().find(|(at, _)| *at == proposed)?, since)));
        if let Some(((at, EntryResult::Shard(outcome)), since)) = own {
            local.round_trip = now
                .monotonic
                .since(since)
                .min(local.round_trip + Duration::from_millis(1));
            local.proposed = None;
            local.bucket.settle(0, written as usize);
            local.step_size.record(cost);
            local.steps.push_front(at.index);
            local.steps.truncate(MAX_LAG_STEPS);
            // An entry that had no effect is repeated on the next tick.
            has_advanced |= matches!(outcome, ShardOutcome::Done(_));
            if let ShardOutcome::Refused(reason) = outcome {
                local.failure = Some((reason.clone(), now.monotonic));
            }
        }
        if local.segments.repack.is_none() {
            (local.steps, local.bucket, local.step_size, local.last_bulk_step) = Default::default();
        }
        if has_advanced {
            local.reported = None;
        }
        // Steps that waited for a tick would run back to back, and delay the writes among them.
        has_advanced || (own.is_none() && !local.steps.is_empty() && self.leads(id))
    }

    pub(super) fn advance_repacks(&mut self, now: Now) {
        let Some(meta) = self.meta().filter(|meta| meta.is_upgraded()) else {
            return;
        };
        let ids = meta
            .repack_candidates()
            .chain(self.repacks.unfinished.iter().copied());
        for id in ids.collect::<BTreeSet<_>>() {
            self.advance_repack(now, id);
        }
    }

    /// Proposes a leader's next entry, or reports a follower's progress.
    pub(super) fn advance_repack(&mut self, now: Now, id: GroupId) {
        let Some(meta) = self.shared_meta().filter(|meta| meta.is_upgraded()) else {
            return;
        };
        if !self.leads(id) {
            if let Some(local) = self.repacks.groups.get_mut(&id) {
                local.step_size = StepSize::default();
            }
            return self.ack_repack(&meta, id);
        }
        let Some(operation) = self.next_repack_operation(now, &meta, id) else {
            return;
        };
        let proposed = self.propose_write(now, id, Proposal::Shard(ShardOperation::Repack(operation)));
        if let (Ok(at), Some(local)) = (proposed, self.repacks.groups.get_mut(&id)) {
            local.proposed = Some((at, now.monotonic));
            self.dirty.mark(id);
        }
    }

    fn next_repack_operation(&mut self, now: Now, meta: &Meta, id: GroupId) -> Option<RepackOperation> {
        let (group, local) = (self.groups.get(&id)?, self.repacks.groups.get(&id)?);
        let is_pending = local
            .proposed
            .is_some_and(|(at, _)| at.term == group.term() && at.index > group.applied());
        if is_pending || !self.is_meta_current() || !self.may_act_as_leader(now, id) {
            return None;
        }
        let abort = local.segments.repack.as_ref().map(|_| RepackOperation::Abort);
        let has_space = self.usage.free_space_level() == FreeSpaceLevel::Sufficient
            && local.recent_acks(now.monotonic).all(|ack| ack.has_space);
        let can_run = has_space && local.failure(now.monotonic).is_none();
        let Some(wanted) = wanted(meta, id, &local.segments).filter(|_| can_run) else {
            return abort;
        };
        let step_bytes = self.settings.limits.repack_step_bytes;
        let needed = local.steps.get(MAX_LAG_STEPS - 1).copied().unwrap_or(0);
        let is_lagging = local.recent_acks(now.monotonic).any(|ack| ack.applied < needed);
        let is_within_wait = |at: Instant| now.monotonic.since(at) < STALL_WAIT;
        // An overloaded voter may report late.
        let is_near_write_stall = self.usage.measured().is_near_write_stall
            || local
                .acks
                .values()
                .any(|(ack, at)| ack.is_near_write_stall && is_within_wait(*at));
        let mut operation = local.segments.next_operation(&wanted, step_bytes)?;
        let is_due = match operation {
            RepackOperation::Abort => true,
            _ if !self.may_repack(now, meta, id) => false,
            RepackOperation::Begin { .. } | RepackOperation::Commit => true,
            RepackOperation::Step { .. } | RepackOperation::BulkStep { .. } => {
                let rate =
                    self.repack_rate(meta, id)
                        .div_ceil(if is_near_write_stall { STALL_DIVISOR } else { 1 });
                let local = self.repacks.groups.get_mut(&id)?;
                let per_round_trip = (rate as f64 * local.round_trip.as_secs_f64()) as u32;
                let budget = per_round_trip.clamp(step_bytes, step_bytes.saturating_mul(MAX_STEP_FACTOR));
                let runs = wanted.len().saturating_sub(1).div_ceil(OUTPUTS_PER_RUN).max(1) as u32;
                let run_bytes = self.settings.limits.repack_run_bytes.saturating_mul(runs);
                let is_waiting = is_near_write_stall && local.last_bulk_step.is_some_and(is_within_wait);
                // A step is charged once it is applied, so a small shard never waits.
                let is_due = !is_waiting && !is_lagging && local.bucket.reserve(now.monotonic, rate, 0);
                if is_due && !is_near_write_stall {
                    if local.cost() == 0 {
                        local.step_size.begin_family();
                    }
                    operation = local.step_size.next(budget, run_bytes);
                    local.last_bulk_step = Some(now.monotonic);
                }
                is_due
            }
        };
        is_due.then_some(operation)
    }

    /// A plan's repack stops when its permit closes, even without a meta leader. A transfer needs no permit.
    fn may_repack(&mut self, now: Now, meta: &Meta, id: GroupId) -> bool {
        let running = meta.rebalancing().moves.get(&id);
        meta.transfer_of(id).is_some()
            || running.is_some_and(|running| self.throttle.is_permitted(now, meta, running))
            || has(SeededBug::RepackIgnoresClose)
    }

    fn ack_repack(&mut self, meta: &Meta, id: GroupId) {
        let is_applying = |group: &Group<L>| {
            group.halt().is_none()
                && !group.is_installing()
                && !group.is_stalled()
                && group.config().members.voters.contains(&group.replica())
        };
        // A suspended repack needs no pacing.
        if self.groups.get(&id).is_some_and(is_applying)
            && !self.is_fetching(id)
            && meta.repack_candidates().any(|group| group == id)
            && let Some(leader) = self.leader(id).filter(|leader| Some(*leader) != self.id())
        {
            let ack = RepackAck {
                group: id,
                applied: self.groups.get(&id).map_or(0, Group::applied),
                has_space: self.usage.free_space_level() == FreeSpaceLevel::Sufficient,
                is_near_write_stall: self.usage.measured().is_near_write_stall,
            };
            self.send_to(Peer::Node(leader), Message::RepackAck(ack));
        }
    }

    pub(super) fn handle_repack_ack(&mut self, now: Now, from: NodeId, ack: RepackAck) {
        if self.leads(ack.group)
            && let Some(local) = self.repacks.groups.get_mut(&ack.group)
        {
            local.acks.insert(from, (ack, now.monotonic));
            self.advance_repack(now, ack.group);
        }
    }

    pub(super) fn report_segments(&mut self, now: Now) {
        let meta = self.meta().filter(|meta| meta.is_upgraded());
        let Some((meta, (leader, term))) = meta.zip(self.leader_in_term(META)) else {
            return;
        };
        let awaited: BTreeSet<GroupId> = meta.repack_candidates().collect();
        let (sizes, mut reports) = (&self.usage.measured().sizes, Vec::new());
        for (id, local) in &mut self.repacks.groups {
            let is_known = local
                .reported
                .is_some_and(|(to, at)| to == term && now.monotonic.since(at) < REPEAT_INTERVAL);
            let led = self.groups.get(id).filter(|group| group.is_established_leader());
            if let Some(group) = led.filter(|_| !is_known || awaited.contains(id)) {
                local.reported = Some((term, now.monotonic));
                reports.push(SegmentReport {
                    group: *id,
                    incarnation: group.incarnation(),
                    applied: group.applied(),
                    segments: Arc::clone(&local.segments),
                    failure: local.failure(now.monotonic).cloned(),
                    record_bytes: sizes
                        .get(id)
                        .and_then(|size| size.bytes.checked_div(size.records)),
                });
            }
        }
        if self.id() == Some(leader) {
            self.handle_segment_reports(reports);
        } else if !reports.is_empty() {
            self.send_to(Peer::Node(leader), Message::Segments(reports));
        }
    }
}
