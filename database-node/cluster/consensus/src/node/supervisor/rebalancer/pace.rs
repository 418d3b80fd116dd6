//! Compares a running plan's progress with its estimate.
//!
//! The senders' rates miss slow repacks, long catch-ups, and a load that has changed since the plan started.

use std::time::Duration;

use pliantdb_core::admin::rebalance::MoveState;

use super::view::View;
use crate::meta::{Move, MoveLimits, Plan};
use crate::timing::Instant;

/// The estimate weighs as much as this part of the plan, so that the first steps cannot overturn it.
const ESTIMATE_WEIGHT: f64 = 0.1;

/// What this leader has seen of one plan under unchanged limits.
pub(super) struct Pace {
    key: (u64, MoveLimits),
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
        let key = (plan.id, rebalancing.limits);
        let mut pace = before.filter(|pace| pace.key == key).unwrap_or_else(|| Pace {
            key,
            initial: self.bytes_left(plan),
            running: Duration::ZERO,
            observed: now,
        });
        if rebalancing.moves.values().any(|running| running.step.is_some()) {
            pace.running += now.since(pace.observed);
        }
        pace.observed = now;
        Some(pace)
    }

    /// How many times as long as estimated the plan is taking.
    pub(super) fn slowdown(self) -> Option<f64> {
        let (rebalancing, rebalancer) = (self.meta.rebalancing(), &self.supervisor.rebalancer);
        let (plan, pace) = (rebalancing.plan.as_ref()?, rebalancer.pace.as_ref()?);
        if pace.key != (plan.id, rebalancing.limits) || pace.running.is_zero() {
            return None;
        }
        let seconds = |left: &[Option<u64>]| {
            let steps = plan
                .steps
                .iter()
                .zip(left)
                .filter(|(step, _)| step.state != MoveState::Skipped);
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
        let total = seconds(&pace.initial);
        let done = (total - seconds(&self.bytes_left(plan))).max(0.0);
        let weight = (ESTIMATE_WEIGHT * total).max(1.0);
        Some((pace.running.as_secs_f64() + weight) / (done + weight))
    }

    fn bytes_left(self, plan: &Plan) -> Vec<Option<u64>> {
        let rebalancing = self.meta.rebalancing();
        let left = plan.steps.iter().enumerate().map(|(index, step)| {
            let group = &step.change.group;
            let started = rebalancing.moves.get(group).or(rebalancing.suspended.get(group));
            let copied = started
                .filter(|started| started.step == Some(index))
                .map_or(0, |started| self.copied(started));
            (step.state == MoveState::Pending).then(|| step.change.bytes.saturating_sub(copied))
        });
        left.collect()
    }
}
