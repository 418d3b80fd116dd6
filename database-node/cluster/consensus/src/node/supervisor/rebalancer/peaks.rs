//! Turns the nodes' reports of their load into each database's peaks.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pliantdb_core::DatabaseName;
use pliantdb_planner::capacity::{Demand, Peaks, millicores};
use pliantdb_storage::internal::store::OrderedStore;

use super::view::View;
use crate::ids::NodeId;
use crate::meta::higher_peaks;
use crate::node::{LOAD_INTERVAL, Node};
use crate::timing::Instant;
use crate::wire::LoadReport;

/// A load counts as a peak if it lasts for this many samples, so a burst or a small import changes no layout.
const SUSTAINED_SAMPLES: usize = 6;
/// A day's peak is replaced by one that is this much higher.
const MIN_RISE: f64 = 1.1;
/// A lower peak is not recorded. In microseconds per second.
const MIN_WEIGHT: f64 = 5_000.0;
/// The bounds of the measured time over the modelled time. The upper one keeps a backup from passing for the cost of a few requests.
const MIN_SCALE: f64 = 0.25;
const MAX_SCALE: f64 = 20.0;
/// The scale is at most the median of this many, an hour's, because background work raises it for a while.
const SCALE_SAMPLES: usize = 360;
/// For a node that has not reported.
const DEFAULT_MILLICORES: u64 = 1_000;

type Sample = BTreeMap<DatabaseName, Demand>;

#[derive(Default)]
pub(super) struct PeakObserver {
    reports: BTreeMap<NodeId, LoadReport>,
    next_sample: Option<Instant>,
    /// The measured time over the modelled time, newest first. It covers the processors' speed and the documents' size.
    scales: VecDeque<f64>,
    /// Scaled, newest first.
    samples: VecDeque<Sample>,
}

impl PeakObserver {
    /// The least read demand and the least write demand in the recent samples.
    fn sustained(&self, database: &DatabaseName) -> Option<Peaks> {
        let samples = self.samples.iter().map(|sample| sample.get(database).copied());
        let samples: Vec<Demand> = samples.collect::<Option<_>>()?;
        let least = |weight: fn(Demand) -> f64| {
            let least = samples
                .iter()
                .min_by(|one, other| weight(**one).total_cmp(&weight(**other)));
            least
                .copied()
                .filter(|demand| weight(*demand) >= MIN_WEIGHT)
                .unwrap_or_default()
        };
        (samples.len() == SUSTAINED_SAMPLES)
            .then(|| [least(Demand::read_weight), least(Demand::write_weight)])
    }

    fn scale(&self) -> Option<f64> {
        let mut sorted = Vec::from_iter(self.scales.iter().copied());
        sorted.sort_by(f64::total_cmp);
        Some(self.scales.front()?.min(*sorted.get(sorted.len() / 2)?))
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_sample.is_none_or(|next| now >= next)
    }

    pub(super) fn add_sample(&mut self, now: Instant, (sample, scale): (Sample, Option<f64>)) {
        self.next_sample = Some(now.after(LOAD_INTERVAL));
        if let Some(scale) = scale {
            self.scales.push_front(scale);
            self.scales.truncate(SCALE_SAMPLES);
        }
        let scale = self.scale().unwrap_or(1.0);
        let scaled = sample
            .into_iter()
            .map(|(database, demand)| (database, demand.scaled(scale)));
        self.samples.push_front(scaled.collect());
        self.samples.truncate(SUSTAINED_SAMPLES);
    }

    pub(super) fn retain_nodes(&mut self, exists: impl Fn(NodeId) -> bool) {
        self.reports.retain(|node, _| exists(*node));
    }
}

impl View<'_> {
    pub(super) fn has_reported_load(self, node: NodeId) -> bool {
        self.supervisor.rebalancer.peaks.reports.contains_key(&node)
    }

    /// Whether a database may have a load that is not recorded yet.
    pub(super) fn has_unknown_peaks(self, database: &DatabaseName) -> bool {
        let latest = self.supervisor.rebalancer.peaks.samples.front();
        let demand = latest.and_then(|sample| sample.get(database));
        let is_busy = demand.is_some_and(|demand| demand.write_weight() >= MIN_WEIGHT);
        !self.meta.supports_capacity()
            || (is_busy && self.meta.weekly_peaks(database, self.now.wall_ms) == Peaks::default())
    }

    /// Whether a database's writes are at half of their week's peak, or more.
    pub(super) fn is_near_write_peak(self, database: &DatabaseName) -> bool {
        let [_, peak] = self.meta.weekly_peaks(database, self.now.wall_ms);
        let sustained = self.supervisor.rebalancer.peaks.sustained(database);
        sustained.is_some_and(|[_, now]| now.write_weight() > peak.write_weight() / 2.0)
    }

    /// What the lasting load of all databases would cost on a single node.
    pub(super) fn sustained_millicores(self) -> u64 {
        let observer = &self.supervisor.rebalancer.peaks;
        let active = observer.samples.front().into_iter().flat_map(Sample::keys);
        active
            .filter_map(|database| observer.sustained(database))
            .map(millicores)
            .sum()
    }

    pub(super) fn millicores(self, node: NodeId) -> u64 {
        let report = self.supervisor.rebalancer.peaks.reports.get(&node);
        report.map_or(DEFAULT_MILLICORES, |report| report.millicores)
    }

    /// The current demand, and the scale unless moves distort it.
    pub(super) fn sample_demand(self) -> (Sample, Option<f64>) {
        let (mut sample, mut measured) = (Sample::new(), 0.0);
        let reports = self.supervisor.rebalancer.peaks.reports.iter();
        for (_, report) in reports.filter(|(node, _)| self.is_reachable(**node)) {
            measured += report.used_millicores as f64 * 1_000.0;
            for (database, demand) in &report.demand {
                sample.entry(database.clone()).or_default().add(*demand);
            }
        }
        let last_move = self.supervisor.rebalancer.last_move;
        let since_move = last_move.map_or(Duration::MAX, |at| self.now.monotonic.since(at));
        if sample.is_empty() || since_move < 2 * LOAD_INTERVAL {
            return (sample, None);
        }
        let model = self.model_with(
            |_, _| true,
            |database| [sample.get(database).copied().unwrap_or_default(); 2],
        );
        let scale = measured / model.cluster.total_cost().max(1.0);
        (sample, Some(scale.clamp(MIN_SCALE, MAX_SCALE)))
    }

    /// The day's peaks of the databases whose load has risen above the recorded ones.
    pub(super) fn new_peaks(self) -> BTreeMap<DatabaseName, Peaks> {
        let observer = &self.supervisor.rebalancer.peaks;
        let active = observer.samples.front().into_iter().flat_map(Sample::keys);
        let risen = active.filter_map(|database| {
            let (sustained, recorded) = (
                observer.sustained(database)?,
                self.meta.daily_peaks(database, self.now.wall_ms),
            );
            let weights = |[reads, writes]: Peaks| (reads.read_weight(), writes.write_weight());
            let (new, old) = (weights(sustained), weights(recorded));
            let has_risen = new.0 > old.0 * MIN_RISE || new.1 > old.1 * MIN_RISE;
            (has_risen && self.meta.database(database).is_some())
                .then(|| (database.clone(), higher_peaks(sustained, recorded)))
        });
        risen.collect()
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn handle_load_report(&mut self, from: NodeId, report: LoadReport) {
        if let Some(supervisor) = &mut self.supervision.supervisor {
            supervisor.rebalancer.peaks.reports.insert(from, report);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_of_background_work_do_not_raise_the_scale() {
        let mut observer = PeakObserver::default();
        let mut scale_after = |samples: usize, scale: f64| {
            for _ in 0..samples {
                observer.add_sample(Instant::default(), (Sample::new(), Some(scale)));
            }
            observer.scale()
        };
        assert_eq!(scale_after(SCALE_SAMPLES, 2.0), Some(2.0));
        assert_eq!(scale_after(SCALE_SAMPLES / 3, 20.0), Some(2.0));
        assert_eq!(scale_after(1, 1.0), Some(1.0));
        assert_eq!(scale_after(SCALE_SAMPLES, 4.0), Some(4.0));
    }
}
