//! Each database's peak load, and what plans derive from it. It exists from apply version 13.
//!
//! The meta group keeps the peaks, so that they outlast restarts and elections until a window opens.

use std::collections::BTreeMap;

use pliantdb_core::{DatabaseName, GroupId, Subslot};
use pliantdb_planner::capacity::{Demand, Forecast, Peaks, Target};
use serde::{Deserialize, Serialize};

use super::Meta;

pub(super) const CAPACITY_VERSION: u16 = 13;
const DAY_MS: u64 = 24 * 3_600_000;
/// A peak counts on its own day and on this many more, so a weekly one never lapses.
const PEAK_DAYS: u64 = 7;

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// By the number of days since the Unix epoch.
    peaks: BTreeMap<DatabaseName, BTreeMap<u64, Peaks>>,
    /// For the current plan and those in the history, by id.
    plans: BTreeMap<u64, PlanDetails>,
}

/// Its field order is the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanDetails {
    /// Where each split cuts, by the group that it creates.
    pub cuts: BTreeMap<GroupId, Subslot>,
    /// Where a repack cuts for the splits of later plans, by its group.
    pub spare_cuts: BTreeMap<GroupId, Vec<Subslot>>,
    /// The layouts that the load needed when the plan was made.
    pub targets: BTreeMap<DatabaseName, Target>,
    /// `None` if the cluster has had no load.
    pub forecast: Option<Forecast>,
}

/// The higher read peak and the higher write peak.
pub(crate) fn higher_peaks(one: Peaks, other: Peaks) -> Peaks {
    let higher = |one: Demand, other: Demand, weight: fn(Demand) -> f64| {
        if weight(one) >= weight(other) { one } else { other }
    };
    [
        higher(one[0], other[0], Demand::read_weight),
        higher(one[1], other[1], Demand::write_weight),
    ]
}

impl Meta {
    /// Whether all nodes report their load, know read replicas, and can cut a shard anywhere.
    #[must_use]
    pub fn supports_capacity(&self) -> bool {
        self.apply_version >= CAPACITY_VERSION
    }

    pub(crate) fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    pub(crate) fn restore_capacity(&mut self, capacity: Capacity) {
        self.capacity = capacity;
    }

    pub(crate) fn has_peaks(&self) -> bool {
        !self.capacity.peaks.is_empty()
    }

    /// A database's peaks of the day.
    pub(crate) fn daily_peaks(&self, database: &DatabaseName, now_ms: u64) -> Peaks {
        self.peaks_within(database, now_ms, 0)
    }

    /// A database's peaks of the last week.
    #[must_use]
    pub fn weekly_peaks(&self, database: &DatabaseName, now_ms: u64) -> Peaks {
        self.peaks_within(database, now_ms, PEAK_DAYS)
    }

    fn peaks_within(&self, database: &DatabaseName, now_ms: u64, days: u64) -> Peaks {
        let recorded = self.capacity.peaks.get(database).into_iter().flatten();
        let recent = recorded.filter(|(day, _)| day.abs_diff(now_ms / DAY_MS) <= days);
        recent
            .map(|(_, peaks)| *peaks)
            .fold(Peaks::default(), higher_peaks)
    }

    /// Replaces the day's peaks. The meta leader has compared them, so that apply does not depend on the cost model.
    pub(super) fn record_peaks(&mut self, now_ms: u64, peaks: &BTreeMap<DatabaseName, Peaks>) {
        let today = now_ms / DAY_MS;
        for (database, peaks) in peaks {
            if self.database(database).is_some() {
                self.capacity
                    .peaks
                    .entry(database.clone())
                    .or_default()
                    .insert(today, *peaks);
            }
        }
        self.capacity.peaks.retain(|_, days| {
            days.retain(|day, _| day.abs_diff(today) <= PEAK_DAYS);
            !days.is_empty()
        });
    }

    pub(super) fn forget_peaks(&mut self, database: &DatabaseName) {
        self.capacity.peaks.remove(database);
        self.usage.hot_percents.remove(database);
    }

    /// `None` for a plan of an earlier apply version.
    #[must_use]
    pub fn plan_details(&self, plan: u64) -> Option<&PlanDetails> {
        self.capacity.plans.get(&plan)
    }

    /// Attaches details to the current plan, and drops those of forgotten plans.
    pub(super) fn set_plan_details(&mut self, details: &PlanDetails) {
        let (plans, rebalancing) = (&mut self.capacity.plans, &self.rebalancing);
        plans.retain(|id, _| rebalancing.history.iter().any(|(plan, _)| plan.id == *id));
        plans.extend(rebalancing.plan.as_ref().map(|plan| (plan.id, details.clone())));
    }
}
