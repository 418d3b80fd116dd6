//! Decides when a move starts, is promoted and ends.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{AUTOMATIC_MOVES, MoveState};

use super::view::{View, space_needed};
use crate::meta::{GroupRecord, MOVES_PER_NODE, Move, MoveEnd, Permit, RebalanceCommand, RunningMove};
use crate::seeded_bugs::{SeededBug, has};
use crate::wire::ReplicaReport;

/// A move is rolled back when its target has been unreachable this long. A restarted pod returns sooner, and resumes.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);
/// A move ends when it has made no progress for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a membership change may wait for an unreachable voter before the next move of its group can start.
const DEGRADED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a target that has installed its snapshot may catch up after the permit has closed.
const CATCH_UP_GRACE_MS: u64 = 5_000;
/// How long after its start a suspended move is rolled back. It covers weekly windows.
const MAX_SUSPENSION_MS: u64 = 8 * 24 * 3_600_000;
/// A move that has lost its copy this often no longer counts on resuming.
const MAX_LOST_COPIES: u8 = 2;
/// The most log entries by which a target may lag when it is promoted. The group's leader waits for the rest.
const PROMOTION_LAG: u64 = 4_096;
/// The most entries that it may have received and not applied, beyond the leader's own. If it becomes leader, writes wait for them.
const PROMOTION_BACKLOG: u64 = 256;

/// A value that changes whenever a move makes progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// The target reports an active transfer. The time keeps the value changing.
    Transferring(u64, crate::timing::Instant),
    /// The move with this id has applied the log up to an index.
    CatchingUp(u64, u64),
    /// The move with this id is changing the membership.
    Finishing(u64),
    /// The repack with this id has copied some bytes.
    Repacking(u64, Option<u64>),
}

impl View<'_> {
    pub(super) fn activity(self, running: &RunningMove) -> Activity {
        let change = &running.change;
        if !running.is_copying() {
            return Activity::Finishing(running.id);
        }
        if change.is_repack() {
            return Activity::Repacking(running.id, self.repacked_bytes(change.group));
        }
        if self.transfer(change).is_some() {
            return Activity::Transferring(running.id, self.now.monotonic);
        }
        let target = change.to.and_then(|to| self.replica(change.group, to));
        Activity::CatchingUp(running.id, target.map_or(0, |target| target.applied))
    }

    pub(super) fn idle_for(self, running: &RunningMove) -> Duration {
        let activity = self.supervisor.rebalancer.activity.get(&running.change.group);
        activity.map_or(Duration::ZERO, |(_, since)| self.now.monotonic.since(*since))
    }

    /// Promotes and ends the running moves that are ready for it.
    pub(super) fn advance_moves(self) -> Vec<RebalanceCommand> {
        let moves = self.meta.rebalancing().moves.iter();
        let commands = moves.filter_map(|(&group, running)| {
            let (id, record) = (running.id, self.meta.group(group)?);
            let end = match running.is_copying() {
                true if running.change.is_repack() => self.end_of_repack(running),
                true if self.is_ready_to_vote(&running.change) => {
                    return Some(RebalanceCommand::Promote { group, id });
                }
                true => self.end_of_copy(running),
                false => self.end_of_membership_change(running, record),
            };
            end.map(|end| RebalanceCommand::End { group, id, end })
        });
        let expired = self
            .meta
            .rebalancing()
            .suspended
            .iter()
            .filter(|(_, suspended)| !self.is_worth_keeping(suspended));
        let expired = expired.map(|(&group, suspended)| RebalanceCommand::End {
            group,
            id: suspended.id,
            end: MoveEnd::Paused,
        });
        commands.chain(expired).collect()
    }

    fn is_worth_keeping(self, suspended: &RunningMove) -> bool {
        let is_recent = self.now.wall_ms.saturating_sub(suspended.started_ms) < MAX_SUSPENSION_MS;
        if suspended.change.is_repack() {
            return is_recent && !self.has_repack_failed(suspended.change.group);
        }
        let Some(to) = suspended.change.to else {
            return false;
        };
        let has_data = self
            .replica(suspended.change.group, to)
            .is_some_and(|target| target.applied > 0);
        (has_data || self.idle_for(suspended) < TARGET_TIMEOUT)
            && self.time_since_contact(to) < STALL_TIMEOUT
            && !self.supervisor.has_full_disk(to, self.now.monotonic)
            && is_recent
    }

    pub(super) fn is_ready_to_vote(self, change: &Move) -> bool {
        let target = change.to.filter(|to| self.is_reachable(*to));
        let target = target.and_then(|to| self.replica(change.group, to));
        let is_caught_up = target
            .zip(self.leader(change.group))
            .is_some_and(|(target, leader)| {
                let unapplied = |replica: &ReplicaReport| replica.applied..replica.last.index;
                !target.is_installing && has_caught_up(unapplied(target), unapplied(leader))
            });
        is_caught_up || has(SeededBug::PromoteEmptyTarget)
    }

    fn end_of_copy(self, running: &RunningMove) -> Option<MoveEnd> {
        let change = &running.change;
        let to = change.to?;
        // A group has one move at a time, and its repair must not wait for a planned one.
        let record = self.meta.group(change.group)?;
        let mut staying = record.voters.iter().filter(|node| Some(**node) != change.from);
        let needs_repair = staying.any(|node| self.has_failed(*node))
            || !self.transfers_from_full_disk(change.group, record).is_empty();
        if change.needs_permit() && needs_repair {
            return Some(MoveEnd::Paused);
        }
        let was_open = |ago_ms: u64| {
            let at = self.now.wall_ms.saturating_sub(ago_ms).max(running.started_ms);
            self.meta.permit().is_some_and(|permit| permit.is_open(at))
        };
        if change.needs_permit() && !was_open(0) && !has(SeededBug::TransferIgnoresClose) {
            let target = self.replica(change.group, to).filter(|_| self.is_reachable(to));
            let is_finishing = target.is_some_and(|target| {
                let is_catching_up = target.applied > 0 && was_open(CATCH_UP_GRACE_MS);
                target.is_installing || is_catching_up
            });
            if !is_finishing {
                return Some(MoveEnd::Suspended);
            }
        }
        (self.time_since_contact(to) >= TARGET_TIMEOUT || self.idle_for(running) >= STALL_TIMEOUT)
            .then_some(MoveEnd::Failed)
    }

    fn end_of_membership_change(self, running: &RunningMove, record: &GroupRecord) -> Option<MoveEnd> {
        if record.is_settled() {
            return Some(MoveEnd::Done);
        }
        let change = &running.change;
        let members = self.leader(change.group).map(|leader| &leader.config.members);
        if let Some(to) = change.to.filter(|to| !self.is_reachable(*to)) {
            let has_joined = change.copy_target().is_some()
                && members.is_some_and(|members| members.voters.iter().any(|voter| voter.node() == to));
            let end = if has_joined {
                MoveEnd::Done
            } else {
                MoveEnd::Failed
            };
            return (self.time_since_contact(to) >= TARGET_TIMEOUT).then_some(end);
        }
        // The desired voters stay recorded, so the supervisor keeps working towards them after the move has ended.
        let timeout = match record.voters.iter().all(|node| self.is_reachable(*node)) {
            true => STALL_TIMEOUT,
            false if members.is_some_and(|members| record.is_satisfied_by(members)) => Duration::ZERO,
            false => DEGRADED_TIMEOUT,
        };
        (self.idle_for(running) >= timeout).then_some(MoveEnd::Done)
    }

    /// Starts required moves or, if there are none, moves of the plan.
    pub(super) fn start_moves(self) -> Vec<RebalanceCommand> {
        let required = &self.supervisor.rebalancer.required;
        let rebalancing = self.meta.rebalancing();
        let mut candidates: Vec<(Move, Option<(u64, usize)>)> =
            required.iter().map(|change| (*change, None)).collect();
        let may_start =
            |permit: &Permit| permit.allows_start(self.now.wall_ms) || has(SeededBug::MoveOutsidePermit);
        let permit = self
            .meta
            .permit()
            .filter(may_start)
            .filter(|_| required.is_empty());
        if let (Some(plan), Some(_)) = (&rebalancing.plan, permit) {
            let pending = plan
                .steps
                .iter()
                .enumerate()
                .filter(|(_, step)| step.state == MoveState::Pending);
            candidates
                .extend(pending.map(|(index, step)| (self.remeasured(step.change), Some((plan.id, index)))));
        }
        // A group's moves run in order, so only its first pending one can start.
        let mut seen: BTreeSet<_> = rebalancing.moves.keys().copied().collect();
        // Required moves need not wait for a transfer that is settling, because it may be waiting for them.
        let is_resharding = |change: &Move, step: Option<(u64, usize)>| match step {
            None => self.meta.transfer_blocks(change),
            Some((plan, index)) => {
                let shard = self.meta.step_shard(plan, index);
                let cooldowns = &self.supervisor.rebalancer.cooldowns;
                let recipient = shard
                    .and_then(|shard| shard.recipient)
                    .filter(|recipient| self.meta.group(*recipient).is_some());
                self.meta.transfer_of(change.group).is_some()
                    || recipient.is_some_and(|recipient| !self.meta.is_idle(recipient))
                    || shard.is_some_and(|shard| {
                        shard.recipient.is_some() && cooldowns.is_active(&shard.database)
                    })
            }
        };
        let remaining = |running: &RunningMove| {
            self.remeasured(running.change)
                .bytes
                .saturating_sub(self.copied(running))
        };
        let mut in_flight: u64 = rebalancing.moves.values().map(remaining).sum();
        let mut started: Vec<Move> = rebalancing.moves.values().map(|running| running.change).collect();
        let mut commands = Vec::new();
        for (change, step) in candidates {
            if commands.len() >= self.meta.free_slots(step.is_some()) {
                break;
            }
            let Some(record) = self
                .meta
                .group(change.group)
                .filter(|_| seen.insert(change.group))
            else {
                continue;
            };
            let is_ready =
                permit.is_none_or(|permit| self.start_obstacle(&change, &permit, in_flight).is_none());
            if is_ready
                && self.has_idle_nodes(&change, &started)
                && !is_resharding(&change, step)
                && change.to.is_none_or(|to| self.is_reachable(to))
            {
                in_flight += change.bytes;
                started.push(change);
                commands.push(RebalanceCommand::Start {
                    change,
                    step,
                    as_of: record.epoch,
                    now_ms: self.now.wall_ms,
                });
                // The next step must see the space that this one reserves.
                if change.is_repack() {
                    break;
                }
            }
        }
        commands
    }

    /// Whether the sender and the target can take another move. A number of moves that the owner has set applies instead.
    fn has_idle_nodes(self, change: &Move, started: &[Move]) -> bool {
        let sender = |change: &Move| self.meta.group(change.group).map(|record| record.leader);
        let others = started
            .iter()
            .filter(|other| other.needs_permit() == change.needs_permit());
        self.meta.rebalancing().limits.max_concurrent_moves != AUTOMATIC_MOVES
            || (others
                .clone()
                .filter(|other| sender(other) == sender(change))
                .count()
                < MOVES_PER_NODE
                && others
                    .filter(|other| other.to.is_some() && other.to == change.to)
                    .count()
                    < MOVES_PER_NODE)
    }

    /// Why a planned move cannot start under a permit while `in_flight` bytes of other moves share the bandwidth.
    pub(super) fn start_obstacle(self, change: &Move, permit: &Permit, in_flight: u64) -> Option<String> {
        let record = self.meta.group(change.group)?;
        let database = self.meta.shard_name(change.group)?;
        let limits = &self.meta.rebalancing().limits;
        let mut steps = self.meta.rebalancing().plan.iter().flat_map(|plan| &plan.steps);
        let step = steps.find(|step| step.change.group == change.group && step.state == MoveState::Pending);
        let can_resume = step.is_none_or(|step| step.failures < MAX_LOST_COPIES);
        // Otherwise the close wastes the whole transfer. So the move must fit, with a margin of 10 %.
        let bytes = if can_resume { 0 } else { in_flight + change.bytes };
        let moves = [(Move { bytes, ..*change }, &record.shard.as_ref()?.database)];
        let needed_ms = (self
            .meta
            .duration(&self.supervisor.rebalancer.rates, moves)
            .as_secs_f64()
            * 1_100.0) as u64;
        let start_ms = self.now.wall_ms.max(permit.not_before_ms.unwrap_or(0));
        let left_ms = permit
            .closes_ms
            .map_or(u64::MAX, |closes| closes.saturating_sub(start_ms));
        if needed_ms > left_ms && can_resume {
            return Some(format!("Database {database} waits for the next window"));
        }
        if needed_ms > left_ms {
            return Some(format!(
                "Database {database} ({}) needs {} at {}/s, but the window has {} left. It waits for a window that is \
                 long enough; raise the bandwidth or lengthen the window",
                display::bytes(change.bytes),
                display::seconds(needed_ms.div_ceil(1_000)),
                display::bytes(
                    limits
                        .bandwidth
                        .min(bytes.saturating_mul(1_100) / needed_ms.saturating_sub(1_100).max(1))
                ),
                display::seconds(left_ms / 1_000),
            ));
        }
        let mut involved = record.voters.iter().copied().chain(change.to);
        if let Some(node) = involved.find(|node| !self.is_reachable(*node)) {
            return Some(format!(
                "Database {database} waits for unreachable node {}",
                self.node_name(node)
            ));
        }
        if change.is_repack()
            && let Some(shortage) = self.repack_shortage(change.group)
        {
            return Some(format!("Database {database} {shortage}"));
        }
        if !self.has_space_for(change) {
            return Some(format!(
                "Database {database} needs {} of free space on node {}; enlarge its volume",
                display::bytes(space_needed(change)),
                self.node_name(change.to?),
            ));
        }
        let is_healthy = record.is_settled() && self.leader(change.group).is_some();
        (!is_healthy).then(|| format!("Database {database} waits for a leader or a membership change"))
    }
}

/// Each range runs from a replica's applied index to its last log index.
fn has_caught_up(target: Range<u64>, leader: Range<u64>) -> bool {
    let backlog = |replica: &Range<u64>| replica.end.saturating_sub(replica.start);
    target.start > 0
        && target.start + PROMOTION_LAG >= leader.start
        && backlog(&target) <= backlog(&leader) + PROMOTION_BACKLOG
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_promoted_only_after_it_has_applied_its_backlog() {
        assert!(has_caught_up(9_900..10_000, 10_000..10_000));
        assert!(!has_caught_up(9_000..10_000, 10_000..10_000));
        assert!(
            has_caught_up(9_000..10_000, 9_100..10_000),
            "the leader is as busy"
        );
        assert!(!has_caught_up(1_000..1_000, 10_000..10_000));
        assert!(!has_caught_up(0..0, 1..1));
    }
}
