//! Planned moves start and transfer data only under an open permit.
//!
//! Wall clocks may be wrong, and a node may not have learned of a new permit. Each node is therefore judged by its own
//! clocks and by the permit that it has applied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use pliantdb_cluster::meta::{Permit, RunningMove};
use pliantdb_cluster::wire::Fetch;
use pliantdb_cluster::{Instant, META, Meta, ReplicaId};
use pliantdb_core::GroupId;
use pliantdb_core::admin::rebalance::{Approval, MoveReason};

use super::Evidence;
use crate::world::{Host, MS, SECOND, Time, started};

/// How long a target may keep requesting chunks without a permit.
const TRANSFER_GRACE: Time = SECOND;
/// The ticks for which one meta leader may leave a move copying after the close. It waits up to 3 s for reports, lets an
/// installation finish, and then has to commit the rollback.
const ROLLBACK_TICKS: u32 = 150;
/// How many steps of a repack may be applied without a permit: the one in flight, and stale ones.
const LATE_REPACK_STEPS: u32 = 3;

pub(super) fn check(evidence: &Evidence<'_>) -> Result<(), String> {
    evidence.moves.permits.violation.clone().map_or(Ok(()), Err)
}

/// Whether a move needs a permit.
pub(crate) fn is_planned(running: &RunningMove) -> bool {
    running.change.is_repack()
        || matches!(
            running.change.reason,
            MoveReason::Placement
                | MoveReason::ByteBalance
                | MoveReason::LeaderBalance
                | MoveReason::ReadReplicas
        )
}

/// The permit in force. This repeats the documented rule rather than asking the code under test.
fn permit(meta: &Meta) -> Option<Permit> {
    let plan = meta.rebalancing().plan.as_ref()?;
    match (plan.is_cancelled, plan.permit, meta.approval()) {
        (true, ..) | (_, None, Approval::Manual) => None,
        (_, permit, _) => Some(permit.unwrap_or_default()),
    }
}

fn planned_copies(meta: &Meta) -> impl Iterator<Item = &RunningMove> {
    let moves = meta.rebalancing().moves.values();
    moves.filter(|running| is_planned(running) && running.is_copying())
}

/// Watches starts, chunk requests and rollbacks as they happen.
#[derive(Default)]
pub(crate) struct PermitMonitor {
    violation: Option<String>,
    /// The wall clocks of the meta leaders that have proposed an entry at each log index.
    proposed_at: BTreeMap<u64, Vec<u64>>,
    /// The replicas that exist only as targets of planned moves.
    targets: BTreeSet<(GroupId, ReplicaId)>,
    /// The close on a target's monotonic clock, by move id, the target's process and the closing time.
    deadlines: BTreeMap<(u64, u64, u64), Instant>,
    /// Since when each replica has been requesting chunks without a permit, under which move.
    late_since: BTreeMap<(GroupId, ReplicaId, Option<u64>), Time>,
    /// For how many ticks a move has been copying after the close, by move id and meta term.
    overdue: BTreeMap<(u64, u64), u32>,
    /// How many consecutive steps of a repack a leader has applied without a permit, by group and term.
    late_steps: BTreeMap<(GroupId, u64), u32>,
}

impl PermitMonitor {
    /// A meta leader has appended entries to its log.
    pub(crate) fn proposed(&mut self, indexes: RangeInclusive<u64>, wall_ms: u64) {
        for index in indexes {
            self.proposed_at.entry(index).or_default().push(wall_ms);
        }
    }

    /// The meta group has advanced from one log index and state to another.
    pub(crate) fn applied(&mut self, (first, before): (u64, &Meta), (last, after): (u64, &Meta), now: Time) {
        for running in started(before, after).filter(|running| is_planned(running)) {
            let group = running.change.group;
            let target = running.change.copy_target();
            let target = target.and_then(|node| after.group(group)?.replicas.get(&node));
            self.targets.extend(target.map(|replica| (group, *replica)));
            let permit = match running.id {
                id if id == first + 1 => permit(before),
                id if id == last => permit(after),
                // The state in the middle of a batch of entries cannot be observed.
                _ => continue,
            };
            let readings = self.proposed_at.get(&running.id).map_or(&[][..], Vec::as_slice);
            let is_allowed = permit.is_some_and(|permit| {
                let end = permit.start_cutoff_ms.into_iter().chain(permit.closes_ms).min();
                let period = permit.not_before_ms.unwrap_or(0)..end.unwrap_or(u64::MAX);
                readings.iter().any(|wall_ms| period.contains(wall_ms))
            });
            if !is_allowed {
                self.violation.get_or_insert(format!(
                    "{running:?} started at {} ms under {permit:?}; the meta leader's wall clock showed {readings:?}",
                    now / MS
                ));
            }
        }
        self.targets.retain(|(group, replica)| {
            let is_wanted =
                |record: &pliantdb_cluster::meta::GroupRecord| record.replicas.contains_key(&replica.node());
            let is_target = |running: &RunningMove| {
                running.change.group == *group && running.change.to == Some(replica.node())
            };
            !after.group(*group).is_some_and(is_wanted) || planned_copies(after).any(is_target)
        });
    }

    /// A host has requested a chunk of a snapshot.
    pub(crate) fn fetched(&mut self, machine: &Host, fetch: &Fetch, now: Time) {
        let Some(meta) = machine.process.as_ref().and_then(|process| process.node.meta()) else {
            return;
        };
        let (group, node) = (fetch.group, fetch.to.node());
        let running = planned_copies(meta)
            .find(|running| running.change.group == group && running.change.to == Some(node));
        let is_late = match running {
            Some(running) => !permit(meta).is_some_and(|permit| self.is_open(&permit, running, machine, now)),
            None => {
                let is_unwanted = meta
                    .group(group)
                    .is_some_and(|record| !record.replicas.contains_key(&node));
                let is_suspended = meta
                    .rebalancing()
                    .suspended
                    .get(&group)
                    .is_some_and(|suspended| suspended.change.to == Some(node));
                is_suspended || (is_unwanted && self.targets.contains(&(group, fetch.to)))
            }
        };
        let key = (group, fetch.to, running.map(|running| running.id));
        if !is_late {
            self.late_since.remove(&key);
            return;
        }
        let since = *self.late_since.entry(key).or_insert(now);
        if now > since + TRANSFER_GRACE {
            self.violation.get_or_insert(format!(
                "replica {} of group {group} requested chunks from {} ms to {} ms under {:?}, for {running:?}",
                fetch.to,
                since / MS,
                now / MS,
                permit(meta)
            ));
        }
    }

    /// Whether a permit is open for a move's target. Setting its wall clock back does not postpone the close.
    fn is_open(&mut self, permit: &Permit, running: &RunningMove, machine: &Host, now: Time) -> bool {
        let local = machine.clock.now(now);
        // The target knows that the time of the start has passed, even if its own clock is behind.
        let wall_ms = local.wall_ms.max(running.started_ms);
        let has_closed = permit.closes_ms.is_some_and(|closes_ms| {
            let deadline = local
                .monotonic
                .after(Duration::from_millis(closes_ms.saturating_sub(wall_ms)));
            let earliest = self
                .deadlines
                .entry((running.id, machine.generation, closes_ms))
                .or_insert(deadline);
            *earliest = deadline.min(*earliest);
            local.monotonic >= *earliest
        });
        wall_ms >= permit.not_before_ms.unwrap_or(0) && !has_closed
    }

    /// A host has applied a step of a repack from `term`. The leader of that term needs a permit or a transfer.
    pub(crate) fn repacked(&mut self, machine: &Host, group: GroupId, term: u64, now: Time) {
        let node = machine.process.as_ref().map(|process| &process.node);
        let leader = node.filter(|node| {
            node.leads(group)
                && node
                    .leader_in_term(group)
                    .is_some_and(|(_, current)| current == term)
        });
        let Some(meta) = leader.and_then(|node| node.meta()) else {
            return;
        };
        let is_open = permit(meta).is_some_and(|permit| {
            permit
                .closes_ms
                .is_none_or(|closes_ms| machine.clock.now(now).wall_ms < closes_ms)
        });
        let is_allowed =
            meta.transfer_of(group).is_some() || (is_open && meta.rebalancing().moves.contains_key(&group));
        let steps = self.late_steps.entry((group, term)).or_default();
        *steps = if is_allowed { 0 } else { *steps + 1 };
        if *steps > LATE_REPACK_STEPS {
            self.violation.get_or_insert(format!(
                "group {group} is still repacking at {} ms under {:?}",
                now / MS,
                permit(meta)
            ));
        }
    }

    /// A host has ticked. If it leads the meta group, it must roll back the moves whose permit has closed.
    pub(crate) fn ticked(&mut self, machine: &Host, now: Time) {
        let Some(node) = machine.process.as_ref().map(|process| &process.node) else {
            return;
        };
        let (Some(meta), Some((_, term)), true) = (node.meta(), node.leader_in_term(META), node.leads(META))
        else {
            return;
        };
        for running in planned_copies(meta) {
            let closes_ms = permit(meta).and_then(|permit| permit.closes_ms);
            let has_closed = closes_ms.is_some_and(|closes_ms| machine.clock.now(now).wall_ms >= closes_ms);
            let ticks = self.overdue.entry((running.id, term)).or_default();
            *ticks = if has_closed { *ticks + 1 } else { 0 };
            if *ticks > ROLLBACK_TICKS {
                self.violation.get_or_insert(format!(
                    "the meta leader has not rolled back {running:?} at {} ms, {ticks} ticks after the close",
                    now / MS
                ));
            }
        }
    }
}
