//! Turns the nodes' reports of their resources into the usage history, in both modes.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::DatabaseName;
use pliantdb_planner::capacity::{History, Sample, cpu_percent};
use pliantdb_storage::internal::store::OrderedStore;

use super::SPACE_DELAY;
use super::view::View;
use crate::ids::NodeId;
use crate::meta::{Meta, MetaCommand, RebalanceCommand};
use crate::node::{LOAD_INTERVAL, Node};
use crate::timing::{Instant, Now};
use crate::wire::ResourceReport;

/// After three lost reports, a node counts as not measured.
const MAX_REPORT_AGE: Duration = Duration::from_secs(35);
/// Added to the size of each replica, so that empty ones have a weight too.
const REPLICA_BYTES: u64 = 64 << 10;
/// Fewer compared writes say nothing about hot documents.
const MIN_COMPARED: u64 = 100;
/// A hot percentage is replaced by one that differs by this much.
const MIN_HOT_CHANGE: u8 = 15;

#[derive(Default)]
pub(super) struct UsageObserver {
    reports: BTreeMap<NodeId, (ResourceReport, Instant)>,
    next_sample: Option<Instant>,
    /// The samples that were not stored, merged for their peaks.
    unstored: Option<Sample>,
    /// The disk ratio when no replica had moved for a while.
    quiet_ratio: Option<f64>,
}

impl<'a> View<'a> {
    /// A node's report, if that is recent.
    pub(super) fn resources(self, node: NodeId) -> Option<&'a ResourceReport> {
        let (report, at) = self.supervisor.rebalancer.usage_history.reports.get(&node)?;
        (self.now.monotonic.since(*at) <= MAX_REPORT_AGE).then_some(report)
    }

    /// The disk space that the measured nodes use for each byte of their replicas, which covers compression and logs.
    /// Moves distort it, because copies are staged and their sources are reclaimed late.
    pub(super) fn disk_ratio(self) -> f64 {
        let rebalancer = &self.supervisor.rebalancer;
        let is_moving = rebalancer
            .last_move
            .is_some_and(|at| self.now.monotonic.since(at) < SPACE_DELAY);
        if let Some(quiet) = rebalancer.usage_history.quiet_ratio.filter(|_| is_moving) {
            return quiet;
        }
        let measured = self.meta.nodes().keys().filter_map(|node| self.resources(*node));
        let used: u64 = measured.map(|report| report.disk.used_bytes).sum();
        let held = self.shards().map(|(group, _)| {
            let holders = self.meta.serving_nodes(group);
            let count = holders.filter(|node| self.resources(*node).is_some()).count();
            count as u64 * (self.size(group).unwrap_or(0) + REPLICA_BYTES)
        });
        used as f64 / held.sum::<u64>().max(1) as f64
    }

    /// Whether the planner runs, and knows the size of every shard.
    pub(super) fn has_sizes(self) -> bool {
        self.meta.is_planner_active() && self.shards().all(|(group, _)| self.size(group).is_some())
    }

    /// The present, with the peaks since the last stored sample. `None` until a node has reported.
    fn usage_sample(self) -> Option<Sample> {
        let reports = Vec::from_iter(self.meta.nodes().keys().filter_map(|node| self.resources(*node)));
        let fullest = reports.iter().map(|report| report.disk.used_bytes).max()?;
        let copy: u64 = self
            .shards()
            .map(|(group, _)| self.size(group).unwrap_or(0) + REPLICA_BYTES)
            .sum();
        let data_bytes = match self.meta.usage().history.samples().last() {
            // In one-leader mode, every node has one copy.
            _ if copy == 0 || !self.meta.is_planner_active() => fullest,
            Some(last) if !self.has_sizes() => last.data_bytes,
            _ => (copy as f64 * self.disk_ratio()) as u64,
        };
        let cpu = reports
            .iter()
            .map(|report| cpu_percent(report.used_millicores, report.millicores));
        let sample = Sample {
            at_ms: self.now.wall_ms,
            nodes: self.meta.nodes().len() as u32,
            data_bytes,
            disk_percent: reports.iter().map(|report| report.disk.percent()).max()?,
            peak_data_bytes: data_bytes,
            peak_cpu_percent: cpu.max()?,
            peak_load_millicores: self.meta.is_planner_active().then(|| self.sustained_millicores()),
        };
        let unstored = self.supervisor.rebalancer.usage_history.unstored;
        Some(unstored.map_or(sample, |earlier| sample.after(earlier)))
    }

    /// The stored history, up to the present.
    pub(super) fn usage_history(self) -> History {
        let mut history = self.meta.usage().history.clone();
        let unstored = self.supervisor.rebalancer.usage_history.unstored;
        for sample in unstored.into_iter().chain(self.usage_sample()) {
            history.record(sample);
        }
        history
    }

    /// The hot percentages that have changed. Only a load near the database's peak counts, because plans are made for that.
    fn new_hot_percents(self) -> BTreeMap<DatabaseName, u8> {
        let mut counts: BTreeMap<&DatabaseName, (u64, u64)> = BTreeMap::new();
        let reports = self.meta.nodes().keys().filter_map(|node| self.resources(*node));
        for repeats in reports.flat_map(|report| &report.repeats) {
            let (compared, repeated) = counts.entry(&repeats.database).or_default();
            (*compared, *repeated) = (*compared + repeats.compared, *repeated + repeats.repeated);
        }
        let changed = counts.into_iter().filter_map(|(database, (compared, repeated))| {
            let percent = (100 * repeated / compared.max(1)).min(100) as u8;
            let has_changed = percent.abs_diff(self.meta.hot_percent(database)) >= MIN_HOT_CHANGE;
            (has_changed && compared >= MIN_COMPARED && self.is_near_write_peak(database)).then(|| {
                (
                    database.clone(),
                    if percent < MIN_HOT_CHANGE { 0 } else { percent },
                )
            })
        });
        changed.collect()
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn handle_resource_report(&mut self, now: Now, from: NodeId, report: ResourceReport) {
        if let Some(supervisor) = &mut self.supervision.supervisor {
            let reports = &mut supervisor.rebalancer.usage_history.reports;
            reports.insert(from, (report, now.monotonic));
        }
    }

    pub(in crate::node::supervisor) fn record_usage(&mut self, now: Now, meta: &Meta) {
        let Some(supervisor) = &mut self.supervision.supervisor else {
            return;
        };
        // A new leader first waits for a report from every node.
        let observer = &mut supervisor.rebalancer.usage_history;
        if now.monotonic
            < *observer
                .next_sample
                .get_or_insert(supervisor.since.after(2 * LOAD_INTERVAL))
        {
            return;
        }
        observer.next_sample = Some(now.monotonic.after(LOAD_INTERVAL));
        observer.reports.retain(|node, _| meta.nodes().contains_key(node));
        let view = View::new(meta, supervisor, now);
        let Some(sample) = view.usage_sample() else {
            return;
        };
        let (hot_percents, ratio) = (
            view.new_hot_percents(),
            view.has_sizes().then(|| view.disk_ratio()),
        );
        let observer = &mut supervisor.rebalancer.usage_history;
        let samples = meta.usage().history.additions(observer.unstored, sample);
        (observer.unstored, observer.quiet_ratio) = (
            samples.is_empty().then_some(sample),
            ratio.or(observer.quiet_ratio),
        );
        if !samples.is_empty() || !hot_percents.is_empty() {
            self.propose_change(MetaCommand::Rebalance(RebalanceCommand::RecordUsage {
                samples,
                hot_percents,
            }));
        }
    }
}
