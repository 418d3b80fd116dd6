//! Replays a year against the decision, against a threshold rule, and with hindsight.
//!
//! The window opens every Sunday at 03:00. A volume can change once in six hours, and a plan takes an hour. A split needs
//! the free space for a repack.
//! `cargo test -p pliant-sizing year -- --nocapture` prints the table of docs/performance.md.

use pliant_sizing::{Input, Policy, Volume, Volumes, decide};
use pliantdb_core::admin::capacity::{self as admin, CapacityStatus, Growth, Projection};
use pliantdb_planner::capacity::{History, Sample, millicores};

use crate::cluster::{GIB, Simulated, ZONES, demand};
use crate::workloads::{Hour, Workload};

const HOUR: u64 = 3_600;
const WEEK: usize = 7 * 24;
const WINDOW: usize = 6 * 24 + 3;
const SIZE: u64 = 64 * GIB;
const MAX_SIZE: u64 = 256 * GIB;
const EXPANSION_HOURS: usize = 6;
const POLICY: Policy = Policy {
    min_nodes: 3,
    max_nodes: 24,
    disk_percent: 70,
    cpu_percent: 60,
    scale_in_after: WEEK as u64 * HOUR,
};

#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Sizing,
    /// As a HorizontalPodAutoscaler on the mean CPU and disk use, with volumes that grow by half at their target.
    Threshold,
}

#[derive(Default, Debug)]
struct Outcome {
    hours_with_refused_writes: usize,
    /// Changes of the number of nodes within a week of an opposite one.
    reversals: usize,
    node_hours: u64,
}

struct Run<'a> {
    year: &'a [Hour],
    cluster: Simulated,
    history: History,
    /// With the size of the data at which they were made.
    projections: (Vec<Projection>, u64),
    expanded: Option<usize>,
    /// The size of an expansion that the provider delays.
    stuck: Option<u64>,
    may_rebalance: bool,
    is_urgent: bool,
    must_split: bool,
}

/// The highest load of the day and of the seven before it.
fn weekly_peak(year: &[Hour], hour: usize) -> u64 {
    let hours = &year[(hour / 24).saturating_sub(7) * 24..=hour];
    hours.iter().map(|hour| hour.requests_per_second).max().unwrap()
}

fn until_window(hour: usize) -> usize {
    (WINDOW + WEEK - hour % WEEK) % WEEK
}

impl Run<'_> {
    fn project(&mut self, hour: usize) {
        self.cluster.set_peak(weekly_peak(self.year, hour));
        self.projections = (self.cluster.projections(), self.year[hour].bytes);
    }

    fn observe(&mut self, hour: usize) -> CapacityStatus {
        let (bytes, load) = (self.year[hour].bytes, demand(self.year[hour].requests_per_second));
        self.history.record(Sample {
            at_ms: 1_000 * HOUR * (hour + WEEK) as u64,
            nodes: self.cluster.nodes(),
            data_bytes: bytes,
            peak_data_bytes: bytes,
            peak_load_millicores: Some(millicores([load; 2])),
            ..Sample::default()
        });
        let history = self.history.samples().iter().map(|sample| admin::Sample {
            unix_seconds: sample.at_ms / 1_000,
            nodes: sample.nodes,
            data_bytes: sample.data_bytes,
            peak_data_bytes: sample.peak_data_bytes,
            peak_load_millicores: sample.peak_load_millicores,
            ..admin::Sample::default()
        });
        let (projections, projected_bytes) = &self.projections;
        let projections = projections.iter().map(|projection| Projection {
            disk_bytes: (projection.disk_bytes as f64 * bytes as f64 / *projected_bytes as f64) as u64,
            ..*projection
        });
        let forecast = self.history.forecast().into_iter();
        CapacityStatus {
            nodes: self.cluster.report(),
            history: history.collect(),
            forecast: forecast
                .map(|(seconds, bytes)| Growth { seconds, bytes })
                .collect(),
            projections: projections.collect(),
            ..CapacityStatus::default()
        }
    }

    fn expand(&mut self, size: u64, hour: usize) {
        if self.expanded.is_none_or(|at| hour >= at + EXPANSION_HOURS) {
            (self.cluster.volume_size, self.expanded, self.stuck) = (size, Some(hour), None);
        } else {
            self.stuck = Some(size);
        }
    }

    /// Returns the number of nodes to have.
    fn follow_sizing(&mut self, hour: usize) -> u32 {
        let (status, nodes, wait) = (self.observe(hour), self.cluster.nodes(), until_window(hour));
        let volumes = Volumes {
            size: self.cluster.volume_size,
            // As the operator reports a stuck expansion.
            max_size: self.stuck.map_or(MAX_SIZE, |_| self.cluster.volume_size),
            is_shared: false,
            measured: status.nodes.iter().filter_map(Volume::of).collect(),
        };
        let mut decision = decide(&Input {
            policy: POLICY,
            status: &status,
            nodes,
            zones: ZONES as u32,
            volumes: &[volumes],
            windows: [wait, wait + WEEK].map(|hours| Some(hours as u64 * HOUR)),
        });
        if let Some(growth) = decision.growths.remove(0).filter(|growth| growth.in_seconds == 0) {
            self.expand(growth.size, hour);
        }
        (self.may_rebalance, self.is_urgent) = (wait == 0, decision.is_urgent);
        self.must_split = !decision.urgent_splits.is_empty();
        let is_due = |wanted: u32| wait == 0 || (decision.is_urgent && wanted > nodes);
        let Some(resize) = decision.resize.filter(|resize| is_due(resize.nodes)) else {
            return nodes;
        };
        if let Some(growth) = resize.growths.iter().flatten().next() {
            self.expand(growth.size, hour);
        }
        if self.stuck.is_some() && resize.nodes < nodes {
            nodes
        } else {
            resize.nodes
        }
    }

    fn follow_threshold(&mut self, hour: usize) -> u32 {
        let (nodes, size) = (self.cluster.nodes(), self.cluster.volume_size);
        if size < MAX_SIZE
            && self
                .cluster
                .disks()
                .any(|disk| disk.percent() >= POLICY.disk_percent)
        {
            self.expand(MAX_SIZE.min(size + size / 2), hour);
        }
        self.may_rebalance = until_window(hour) == 0;
        let peak = self
            .projections
            .0
            .iter()
            .find(|projection| projection.nodes == nodes)
            .unwrap();
        let load = self.year[hour].requests_per_second as f64 / weekly_peak(self.year, hour) as f64;
        let disk = 300.0 * self.year[hour].bytes as f64
            / f64::from(nodes)
            / Simulated::usable_bytes(MAX_SIZE) as f64;
        let ratio = (f64::from(peak.cpu_percent) * load / f64::from(POLICY.cpu_percent))
            .max(disk / f64::from(POLICY.disk_percent));
        if (ratio - 1.0).abs() <= 0.1 {
            return nodes;
        }
        ((f64::from(nodes) * ratio).ceil() as u32).clamp(POLICY.min_nodes, POLICY.max_nodes)
    }
}

fn replay(year: &[Hour], rule: Rule) -> Outcome {
    let mut run = Run {
        year,
        cluster: Simulated::new(SIZE),
        history: History::default(),
        projections: (Vec::new(), 1),
        expanded: None,
        stuck: None,
        may_rebalance: false,
        is_urgent: false,
        must_split: false,
    };
    let (mut outcome, mut last_change) = (Outcome::default(), None);
    for (hour, Hour { bytes, .. }) in year.iter().enumerate() {
        run.cluster.set_bytes(*bytes);
        if let Some(size) = run.stuck {
            run.expand(size, hour);
        }
        let is_full = run.cluster.disks().any(|disk| disk.percent() >= 100);
        outcome.hours_with_refused_writes += usize::from(is_full);
        if run.must_split && run.cluster.has_oversized_shard() {
            run.cluster.rebalance();
        }
        // Plans follow each other until the cluster is balanced.
        for _ in 0..4 {
            run.may_rebalance = run.may_rebalance && run.cluster.rebalance();
            run.is_urgent = run.is_urgent && run.cluster.relieve_fullest();
        }
        if hour % 24 == WINDOW % 24 || hour == 0 {
            run.project(hour);
        }
        let before = run.cluster.nodes();
        let wanted = match rule {
            Rule::Sizing => run.follow_sizing(hour),
            Rule::Threshold => run.follow_threshold(hour),
        };
        if wanted != before {
            run.cluster.add_nodes(wanted);
            run.cluster.remove_nodes(wanted);
        }
        if run.cluster.nodes() != before {
            let is_addition = wanted > before;
            let is_undone = |(at, was_addition)| was_addition != is_addition && hour < at + WEEK;
            outcome.reversals += usize::from(last_change.is_some_and(is_undone));
            last_change = Some((hour, is_addition));
            run.project(hour);
        }
        outcome.node_hours += u64::from(run.cluster.nodes());
    }
    outcome
}

/// The node-hours of the fewest nodes, in whole zones, that meet both targets from each window to the next.
fn hindsight(year: &[Hour]) -> u64 {
    let weeks = year.chunk_by({
        let mut hour = 0;
        move |_, _| {
            hour += 1;
            until_window(hour) != 0
        }
    });
    let mut cluster = Simulated::new(MAX_SIZE);
    cluster.add_nodes(POLICY.max_nodes);
    let node_hours = weeks.map(|week| {
        cluster.set_bytes(week.iter().map(|hour| hour.bytes).max().unwrap());
        cluster.set_peak(week.iter().map(|hour| hour.requests_per_second).max().unwrap());
        let fewest = cluster.projections().into_iter().find(|projection| {
            projection.nodes.is_multiple_of(ZONES as u32)
                && projection.cpu_percent <= POLICY.cpu_percent
                && projection.disk_bytes * 100
                    <= Simulated::usable_bytes(MAX_SIZE) * u64::from(POLICY.disk_percent)
        });
        u64::from(fewest.unwrap().nodes) * week.len() as u64
    });
    node_hours.sum()
}

/// The sums over ten seeds, and the highest ratio of node-hours.
fn measure(workload: Workload, rule: Rule) -> (usize, usize, f64) {
    let (mut refused, mut reversals, mut worst) = (0, 0, 0.0_f64);
    for seed in 0..10 {
        let year = workload.year(seed);
        let outcome = replay(&year, rule);
        refused += outcome.hours_with_refused_writes;
        reversals += outcome.reversals;
        worst = worst.max(outcome.node_hours as f64 / hindsight(&year) as f64);
    }
    (refused, reversals, worst)
}

#[test]
fn no_write_is_refused_no_change_is_undone_and_few_node_hours_are_wasted() {
    let results = Workload::ALL.map(|workload| (workload, measure(workload, Rule::Sizing)));
    println!("hours with refused writes, reversals, node-hours: {results:.2?}");
    for (workload, (refused, reversals, node_hours)) in results {
        assert!(
            refused == 0 && reversals == 0 && node_hours <= 1.25,
            "{workload:?}"
        );
    }
}

#[test]
fn threshold_rule_refuses_writes_and_undoes_its_changes() {
    let results = Workload::ALL.map(|workload| (workload, measure(workload, Rule::Threshold)));
    println!("hours with refused writes, reversals, node-hours: {results:.2?}");
    assert!(results.iter().any(|(_, (refused, ..))| *refused > 0));
    assert!(results.iter().any(|(_, (_, reversals, _))| *reversals > 0));
}
