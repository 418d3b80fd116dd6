//! Compares a running plan's progress with its estimate.
//!
//! The senders' rates miss slow repacks, long catch-ups, and a load that has changed since the plan started. Repacks and moves
//! have different bottlenecks, so the pace of a repack does not predict the moves after it.

use std::time::Duration;

use pliantdb_core::admin::rebalance::MoveState;

use super::view::View;
use crate::meta::{Move, MoveLimits, Plan, RunningMove};
use crate::timing::Instant;

/// The estimate weighs as much as this part of the plan, so that the first steps cannot overturn it.
const ESTIMATE_WEIGHT: f64 = 0.1;

/// A part of a plan with one pace.
#[derive(PartialEq)]
struct Stage {
    plan: u64,
    limits: MoveLimits,
    /// Whether no move has started yet.
    precedes_moves: bool,
}

/// What this leader has seen of one stage.
pub(super) struct Pace {
    stage: Stage,
    /// The bytes that each unfinished step had left when the observation began.
    initial: Vec<Option<u64>>,
    /// Excludes the time between permits.
    running: Duration,
    observed: Instant,
}

impl View<'_> {
    pub(super) fn observe_pace(self, before: Option<Pace>) -> Option<Pace> {
        let (rebalancing, now) = (self.meta.rebalancing(), self.now.monotonic);
        let plan = rebalancing.plan.as_ref()?;
        let stage = self.stage(plan);
        let mut pace = before.filter(|pace| pace.stage == stage).unwrap_or_else(|| Pace {
            stage,
            initial: self.left(plan, Self::work_done),
            running: Duration::ZERO,
            observed: now,
        });
        if rebalancing.moves.values().any(|running| running.step.is_some()) {
            pace.running += now.since(pace.observed);
        }
        pace.observed = now;
        Some(pace)
    }

    /// How many times as long as its remaining bytes suggest the rest of the plan will take.
    pub(super) fn slowdown(self) -> Option<f64> {
        let (rebalancing, rebalancer) = (self.meta.rebalancing(), &self.supervisor.rebalancer);
        let (plan, pace) = (rebalancing.plan.as_ref()?, rebalancer.pace.as_ref()?);
        if pace.stage != self.stage(plan) || pace.running.is_zero() {
            return None;
        }
        let seconds = |left: &[Option<u64>], omits_moves: bool| {
            let steps = plan.steps.iter().zip(left).filter(|(step, _)| {
                step.state != MoveState::Skipped && !(omits_moves && is_move(&step.change))
            });
            let moves = steps.filter_map(|(step, bytes)| {
                Some((
                    Move {
                        bytes: (*bytes)?,
                        ..step.change
                    },
                    &step.database,
                ))
            });
            self.meta.duration(&rebalancer.rates, moves).as_secs_f64()
        };
        let work_left = self.left(plan, Self::work_done);
        let [total, left] =
            [&pace.initial, &work_left].map(|bytes| seconds(bytes, pace.stage.precedes_moves));
        let weight = (ESTIMATE_WEIGHT * total).max(1.0);
        let of_stage = (pace.running.as_secs_f64() + weight) / ((total - left).max(0.0) + weight);
        let expected = seconds(&work_left, false).max(left) + left * (of_stage - 1.0);
        Some(expected.max(1.0) / seconds(&self.left(plan, Self::copied), false).max(1.0))
    }

    fn stage(self, plan: &Plan) -> Stage {
        let rebalancing = self.meta.rebalancing();
        let done = plan.steps.iter().filter(|step| step.state == MoveState::Done);
        let started = rebalancing
            .moves
            .values()
            .chain(rebalancing.suspended.values())
            .filter(|started| started.step.is_some());
        Stage {
            plan: plan.id,
            limits: rebalancing.limits,
            precedes_moves: !done
                .map(|step| &step.change)
                .chain(started.map(|started| &started.change))
                .any(is_move),
        }
    }

    /// A step's progress in bytes of average cost. A repack copies the documents first, and then records that are much smaller.
    fn work_done(self, running: &RunningMove) -> u64 {
        let (group, rates) = (running.change.group, &self.supervisor.rebalancer.rates);
        let is_measured = running.change.is_repack() && rates.record_bytes.contains_key(&group);
        match self.segments(group).and_then(|segments| segments.repack.as_ref()) {
            Some(repack) if is_measured => (repack.cost() as f64 / rates.repack_cost(group)) as u64,
            _ => self.copied(running),
        }
    }

    /// The bytes that each unfinished step has left.
    fn left(self, plan: &Plan, progress: fn(Self, &RunningMove) -> u64) -> Vec<Option<u64>> {
        let rebalancing = self.meta.rebalancing();
        let left = plan.steps.iter().enumerate().map(|(index, step)| {
            let group = &step.change.group;
            let started = rebalancing.moves.get(group).or(rebalancing.suspended.get(group));
            let copied = started
                .filter(|started| started.step == Some(index))
                .map_or(0, |started| progress(self, started));
            (step.state == MoveState::Pending).then(|| step.change.bytes.saturating_sub(copied))
        });
        left.collect()
    }
}

fn is_move(change: &Move) -> bool {
    change.copy_target().is_some()
}
