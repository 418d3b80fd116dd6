//! Planning by the week's peak, on clusters of whole nodes.

use std::collections::BTreeSet;

use pliantdb_core::admin::capacity::{CapacityStatus, Disk};
use pliantdb_core::admin::rebalance::{Approval, MoveReason, PlannerState};
use pliantdb_planner::capacity::{Demand, Limit};

use super::rebalancing::SIZE;
use super::*;
use crate::meta::{PlanEnd, ReshardCommand, StepKind, width};
use crate::wire::{LoadReport, Repeats, ResourceReport};

const FREE: u64 = 1 << 40;
const DAY_MS: u64 = 24 * 3_600_000;
const GETS: Demand = Demand {
    reads: 30_000,
    lookups: 30_000,
    scans: 0,
    query_micros: 0,
    writes: 0,
    changes: 0,
    spanning_changes: 0,
    computed_changes: 0,
};

impl Cluster {
    /// Each node receives `demand` for some seconds, and is saturated by it.
    fn serve(&mut self, demand: Demand, seconds: u32) {
        let is_idle = demand == Demand::default();
        let report = LoadReport {
            millicores: 1_000,
            used_millicores: if is_idle { 10 } else { 1_000 },
            demand: Vec::from_iter((!is_idle).then(|| (self.database_of(GROUP), demand))),
        };
        for host in self.up().collect::<Vec<_>>() {
            self.node_mut(host).set_load(report.clone());
        }
        self.advance((Duration::from_secs(seconds.into()).as_millis() / TICK.as_millis()) as u32);
    }

    /// Three nodes that have served `demand`, and are now idle. Plans need a permit.
    fn after_peak(demand: Demand, seconds: u32) -> Self {
        let mut cluster = Self::quiescent(3, 1, true);
        cluster.configure(Approval::Manual, 600);
        cluster.measure(SIZE, FREE);
        cluster.serve(demand, seconds);
        cluster.serve(Demand::default(), 1);
        cluster
    }

    fn scale_out(&mut self, bytes: u64) {
        self.add_nodes(3);
        self.measure(bytes, FREE);
        self.serve(Demand::default(), 10);
    }

    /// For some intervals, each node reports this disk use, and that this percentage of its writes repeat.
    fn use_disks(&mut self, used_bytes: u64, repeated: u64, intervals: u32) {
        let report = ResourceReport {
            disk: Disk {
                size_bytes: 110 << 30,
                usable_bytes: 100 << 30,
                used_bytes,
            },
            millicores: 1_000,
            used_millicores: 500,
            repeats: vec![Repeats {
                database: self.database_of(GROUP),
                compared: 100,
                repeated,
            }],
        };
        for _ in 0..intervals {
            for host in self.up().collect::<Vec<_>>() {
                self.node_mut(host).set_resources(report.clone());
            }
            self.advance((crate::node::LOAD_INTERVAL.as_millis() / TICK.as_millis()) as u32);
        }
    }

    fn capacity(&self) -> CapacityStatus {
        let leader = self.node(self.leader(META).unwrap());
        leader.capacity_draft(self.now()).unwrap().finish(&[])
    }

    fn planned_kinds(&self) -> Vec<StepKind> {
        let steps = self.plan().into_iter().flat_map(|plan| &plan.steps);
        steps.map(|step| step.change.kind).collect()
    }

    /// Runs the plan, while the nodes measure `bytes` per shard.
    fn run_plan(&mut self, bytes: u64) {
        self.permit(0, None);
        assert_eq!(self.until_plan_ends(), PlanEnd::Completed);
        self.measure(bytes, FREE);
        self.serve(Demand::default(), 15);
    }
}

#[test]
fn read_peak_outlasts_a_restart_and_brings_read_replicas_for_a_week() {
    let mut cluster = Cluster::after_peak(GETS, 80);
    assert!(cluster.plan().is_none(), "all three nodes have a replica");
    for host in 0..3 {
        cluster.stop(host);
        cluster.start(host);
    }
    cluster.until(200, |cluster| {
        cluster.leader(GROUP).is_some() && cluster.leader(META).is_some()
    });
    cluster.wall_offset_ms += 6 * DAY_MS;
    cluster.scale_out(SIZE);
    assert_eq!(cluster.planned_kinds(), [StepKind::AddReadReplica; 3]);
    let details = cluster.meta().plan_details(cluster.plan().unwrap().id);
    let forecast = details.unwrap().forecast.unwrap();
    assert!(
        forecast.limited_by == Limit::Reads && (160..=200).contains(&forecast.gain_percent),
        "{forecast:?}"
    );

    cluster.run_plan(SIZE);
    cluster.serve(GETS, 80);
    assert_eq!(cluster.progress().state, PlannerState::Balanced);
    cluster.serve(Demand::default(), 20);
    cluster.wall_offset_ms += 8 * DAY_MS;
    cluster.serve(Demand::default(), 5);
    assert_eq!(cluster.planned_kinds(), [StepKind::RemoveReadReplica; 3]);
}

#[test]
fn short_burst_is_no_peak() {
    let mut cluster = Cluster::after_peak(GETS, 40);
    cluster.scale_out(SIZE);
    assert_eq!(cluster.progress().state, PlannerState::Balanced);
}

#[test]
fn waiting_plan_is_replaced_when_the_load_needs_another_layout() {
    let mut cluster = Cluster::after_peak(GETS.scaled(0.5), 80);
    cluster.scale_out(SIZE);
    let first = cluster.plan().unwrap().id;
    cluster.serve(GETS, 80);
    assert_eq!(cluster.plan().unwrap().id, first, "more of the same load");

    let puts = Demand {
        writes: 100_000,
        changes: 100_000,
        ..Demand::default()
    };
    cluster.wall_offset_ms += 8 * DAY_MS;
    cluster.serve(puts, 80);
    assert!(cluster.planned_kinds().contains(&StepKind::Split));
    cluster.run_plan(SIZE);
    let database = cluster.database_of(GROUP);
    let shards = || cluster.meta().shards_of(&database);
    let widths: BTreeSet<_> = shards()
        .map(|(_, _, shard)| width(&shard.range(), shard.entry.slots))
        .collect();
    assert!(
        widths.last().unwrap() - widths.first().unwrap() <= 1,
        "{widths:?}"
    );
    let leaders: BTreeSet<_> = shards().map(|(_, record, _)| record.leader).collect();
    assert_eq!(leaders.len(), shards().count());
    assert_eq!(cluster.progress().state, PlannerState::Balanced);
}

#[test]
fn spare_boundary_takes_the_repack_off_a_scale_out() {
    let bytes = 800 << 20;
    let mut cluster = Cluster::after_peak(Demand::default(), 0);
    cluster.measure(bytes, FREE);
    cluster.serve(Demand::default(), 10);
    let is_preparing = |cluster: &Cluster| {
        let mut steps = cluster.plan().unwrap().steps.iter();
        steps.all(|step| step.change.is_repack() && step.change.reason == MoveReason::FutureSplit)
            && cluster.progress().state == PlannerState::Balanced
    };
    assert!(is_preparing(&cluster));
    cluster.run_plan(bytes);
    assert!(cluster.plan().is_none());

    cluster.scale_out(bytes);
    let kinds = cluster.planned_kinds();
    assert!(
        kinds.contains(&StepKind::Split) && !kinds.contains(&StepKind::Repack),
        "{kinds:?}"
    );
    cluster.run_plan(bytes / 2);
    assert!(is_preparing(&cluster));
}

#[test]
fn usage_history_outlasts_a_restart_in_both_modes() {
    for is_quorum in [false, true] {
        let mut cluster = Cluster::quiescent(3, 1, is_quorum);
        cluster.measure(SIZE, FREE);
        for gib in 10..22 {
            cluster.use_disks(gib << 30, 0, 1);
        }
        let full_in = cluster.capacity().full_in_seconds.unwrap();
        assert!((700..900).contains(&full_in), "{full_in}");
        let recorded = cluster.meta().usage().clone();
        assert!(recorded.history.samples().len() >= 9, "{recorded:?}");
        for host in 0..3 {
            cluster.stop(host);
            cluster.start(host);
        }
        cluster.until(200, |cluster| cluster.leader(META).is_some());
        cluster.advance(10);
        assert_eq!(cluster.meta().usage(), &recorded);
    }
}

#[test]
fn node_without_a_recent_report_has_no_disk() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.use_disks(1 << 30, 0, 1);
    let follower = (cluster.leader(META).unwrap() + 1) % 3;
    cluster.stop(follower);
    cluster.use_disks(1 << 30, 0, 4);
    let nodes = cluster.capacity().nodes;
    assert_eq!(nodes.iter().filter(|node| node.disk.is_none()).count(), 1);
}

#[test]
fn largest_shard_is_reported_by_its_voters_while_it_may_be_split() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.configure(Approval::Manual, 600);
    cluster.add_nodes(1);
    cluster.measure(SIZE, FREE);
    cluster.use_disks(1 << 30, 0, 1);
    let needed = |cluster: &Cluster| {
        let nodes = cluster.capacity().nodes.into_iter();
        Vec::from_iter(nodes.filter_map(|node| Some(node.largest_shard?.repack_bytes)))
    };
    assert_eq!(needed(&cluster), [pliantdb_planner::repack_space(SIZE); 3]);
    cluster.change(MetaCommand::Reshard(ReshardCommand::SetLimits {
        database: cluster.database_of(GROUP),
        minimum: None,
        maximum: Some(1),
    }));
    assert_eq!(needed(&cluster), [0; 0]);
}

#[test]
fn hot_document_is_remembered_and_named_as_the_limit() {
    let patches = Demand {
        writes: 5_000,
        changes: 5_000,
        computed_changes: 5_000,
        ..Demand::default()
    };
    let outlook = |repeated| {
        let mut cluster = Cluster::quiescent(3, 1, true);
        cluster.configure(Approval::Manual, 600);
        cluster.measure(SIZE, FREE);
        cluster.serve(patches, 1);
        cluster.use_disks(1 << 30, repeated, 10);
        cluster.serve(Demand::default(), 20);
        cluster.use_disks(1 << 30, 0, 3);
        let status = cluster.capacity();
        let cpu = |nodes| f64::from(status.projection(nodes).unwrap().cpu_percent);
        (cpu(3) / cpu(9), status.cpu_limit.clone().unwrap())
    };
    let ((even_gain, _), (hot_gain, limit)) = (outlook(0), outlook(100));
    assert!(even_gain > 2.5 && hot_gain < 1.3, "{even_gain} and {hot_gain}");
    assert!(
        limit.starts_with("one document takes at least 100% of the writes"),
        "{limit}"
    );
}
