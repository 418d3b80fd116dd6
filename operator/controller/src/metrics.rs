//! The operator's metrics, in the OpenMetrics text format.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::PliantBackupScheduleStatus;
use pliantdb_core::sync::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, text::encode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

/// The names and descriptions of the values in [`Metrics::record_schedule`].
const SCHEDULE_GAUGES: [(&str, &str); 7] = [
    (
        "backup_missed",
        "1 if the schedule's last backup failed or a backup is overdue, else 0",
    ),
    (
        "backup_last_success_timestamp_seconds",
        "When the schedule's newest backup completed",
    ),
    (
        "archive_failing",
        "1 if the schedule's archive is failing or lagging, else 0",
    ),
    ("archive_lag_seconds", "How far the archive is behind its cluster"),
    (
        "archive_recoverable_from_timestamp_seconds",
        "The start of the newest recoverable range",
    ),
    (
        "archive_recoverable_until_timestamp_seconds",
        "The end of the newest recoverable range",
    ),
    (
        "archive_last_gap_timestamp_seconds",
        "When the archive last had a gap, or 0",
    ),
];

/// The operator's metrics.
pub struct Metrics {
    registry: Registry,
    reconciliations: Family<ResultLabel, Counter>,
    reconciliation_time: Histogram,
    writes: Family<WriteLabels, Counter>,
    leader: Gauge,
    rebalance_events: Family<EventLabel, Counter>,
    rebalance_running: Family<ClusterLabels, Gauge>,
    rebalance_remaining: Family<ClusterLabels, Gauge>,
    rebalance_blocked: Family<ClusterLabels, Gauge>,
    disk_full: Family<ClusterLabels, Gauge>,
    ready: Family<ClusterLabels, Gauge>,
    hibernated: Family<ClusterLabels, Gauge>,
    schedule_gauges: [Family<ScheduleLabels, Gauge>; SCHEDULE_GAUGES.len()],
    /// The labels of each schedule, by namespace and name.
    schedules: Mutex<HashMap<(String, String), ScheduleLabels>>,
}

/// What a cluster's status says for alerts.
#[derive(Clone, Copy, Debug)]
pub struct ClusterHealth {
    /// Every node serves requests.
    pub is_ready: bool,
    /// `spec.hibernated` is true.
    pub is_hibernated: bool,
    /// A shard fits nowhere, or the pending plan fits no window.
    pub is_rebalance_blocked: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ScheduleLabels {
    cluster_namespace: String,
    cluster_name: String,
    schedule: String,
}

fn gauges<L>(registry: &mut Registry, name: &str, help: &str) -> Family<L, Gauge>
where
    L: Clone + std::fmt::Debug + Eq + std::hash::Hash + EncodeLabelSet + Send + Sync + 'static,
{
    let family = Family::<L, Gauge>::default();
    registry.register(name, help, family.clone());
    family
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClusterLabels {
    // Prometheus sets `namespace` to that of the operator's pod.
    cluster_namespace: String,
    cluster_name: String,
}

impl ClusterLabels {
    fn new(namespace: &str, name: &str) -> Self {
        Self {
            cluster_namespace: namespace.into(),
            cluster_name: name.into(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EventLabel {
    event: RebalanceEvent,
}

/// A transition of a rebalancing plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum RebalanceEvent {
    /// The nodes made the plan.
    Proposed,
    /// Its first move started.
    Started,
    /// Its permit ended or was revoked.
    Paused,
    /// It continued after a pause or a cancellation.
    Resumed,
    /// All its moves are done.
    Completed,
    /// A user cancelled it.
    Cancelled,
    /// The cluster changed.
    Superseded,
    /// A move failed repeatedly.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabel {
    result: Outcome,
}

/// How a reconciliation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Outcome {
    /// It succeeded.
    Success,
    /// It failed and is retried with backoff.
    Error,
    /// It was skipped because the cluster is in backoff.
    Pause,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WriteLabels {
    verb: Verb,
    kind: String,
}

/// The kind of a write request to the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Verb {
    /// An object was created or changed by server-side apply, or changed by a patch.
    Patch,
    /// An object was created.
    Create,
    /// An object was deleted.
    Delete,
}

impl Metrics {
    /// Registers all metrics.
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("pliant_operator");
        let reconciliations = Family::default();
        registry.register(
            "reconciliations",
            "Reconciliations of PliantClusters",
            reconciliations.clone(),
        );
        let reconciliation_time = Histogram::new(exponential_buckets(0.005, 2.0, 12));
        registry.register_with_unit(
            "reconciliation_duration",
            "Duration of reconciliations",
            Unit::Seconds,
            reconciliation_time.clone(),
        );
        let writes = Family::default();
        registry.register("api_writes", "Write requests to the API server", writes.clone());
        let leader = Gauge::<i64>::default();
        registry.register(
            "leader",
            "1 if this replica is the elected leader, 0 if it is on standby",
            leader.clone(),
        );
        let rebalance_events = Family::default();
        registry.register(
            "rebalance_events",
            "Transitions of rebalancing plans",
            rebalance_events.clone(),
        );
        let rebalance_running = Family::default();
        registry.register(
            "rebalance_running",
            "1 while a plan is running, else 0",
            rebalance_running.clone(),
        );
        let rebalance_remaining = Family::default();
        registry.register_with_unit(
            "rebalance_remaining",
            "Bytes that the current plan has yet to copy",
            Unit::Bytes,
            rebalance_remaining.clone(),
        );
        registry.register(
            "build",
            "The running version",
            Info::new([("version", env!("CARGO_PKG_VERSION"))]),
        );
        Self {
            rebalance_blocked: gauges(
                &mut registry,
                "rebalance_blocked",
                "1 if a shard fits no node or the pending plan fits no window, else 0",
            ),
            disk_full: gauges(
                &mut registry,
                "disk_full_timestamp_seconds",
                "When a disk is expected to be full, if that is before the next window, else 0",
            ),
            ready: gauges(
                &mut registry,
                "cluster_ready",
                "1 if the Ready condition is true, else 0",
            ),
            hibernated: gauges(
                &mut registry,
                "cluster_hibernated",
                "1 if spec.hibernated is true, else 0",
            ),
            schedule_gauges: SCHEDULE_GAUGES.map(|(name, help)| gauges(&mut registry, name, help)),
            schedules: Mutex::default(),
            registry,
            reconciliations,
            reconciliation_time,
            writes,
            leader,
            rebalance_events,
            rebalance_running,
            rebalance_remaining,
        }
    }

    /// Counts a reconciliation.
    pub fn record_reconcile(&self, result: Outcome, duration: Duration) {
        self.reconciliations.get_or_create(&ResultLabel { result }).inc();
        self.reconciliation_time.observe(duration.as_secs_f64());
    }

    /// Counts a request that changes an object of `kind`.
    pub fn record_write(&self, verb: Verb, kind: &str) {
        self.writes
            .get_or_create(&WriteLabels {
                verb,
                kind: kind.into(),
            })
            .inc();
    }

    /// Records whether this replica is the leader.
    pub fn set_leader(&self, set_leader: bool) {
        self.leader.set(i64::from(set_leader));
    }

    /// Counts a transition of a rebalancing plan.
    pub fn rebalance_event(&self, event: RebalanceEvent) {
        self.rebalance_events.get_or_create(&EventLabel { event }).inc();
    }

    /// Records the progress of a cluster's current plan.
    pub fn rebalance_progress(&self, namespace: &str, name: &str, is_running: bool, remaining_bytes: i64) {
        let labels = ClusterLabels::new(namespace, name);
        self.rebalance_running
            .get_or_create(&labels)
            .set(i64::from(is_running));
        self.rebalance_remaining
            .get_or_create(&labels)
            .set(remaining_bytes);
    }

    /// Records when a disk fills before the next window, in seconds since the Unix epoch.
    pub fn record_disk_forecast(&self, namespace: &str, name: &str, full_at: Option<i64>) {
        self.disk_full
            .get_or_create(&ClusterLabels::new(namespace, name))
            .set(full_at.unwrap_or(0));
    }

    /// Removes the series of a deleted cluster.
    pub fn forget_cluster(&self, namespace: &str, name: &str) {
        let labels = ClusterLabels::new(namespace, name);
        for family in [
            &self.rebalance_running,
            &self.rebalance_remaining,
            &self.rebalance_blocked,
            &self.disk_full,
            &self.ready,
            &self.hibernated,
        ] {
            family.remove(&labels);
        }
    }

    /// Records the state of a cluster.
    pub fn record_cluster(&self, namespace: &str, name: &str, health: ClusterHealth) {
        let labels = ClusterLabels::new(namespace, name);
        for (family, value) in [
            (&self.ready, health.is_ready),
            (&self.hibernated, health.is_hibernated),
            (&self.rebalance_blocked, health.is_rebalance_blocked),
        ] {
            family.get_or_create(&labels).set(value.into());
        }
    }

    /// Records the state of a backup schedule. An unknown value has no series.
    pub fn record_schedule(
        &self,
        namespace: &str,
        cluster: &str,
        name: &str,
        is_missed: bool,
        is_archive_failing: Option<bool>,
        status: &PliantBackupScheduleStatus,
    ) {
        let labels = ScheduleLabels {
            cluster_namespace: namespace.into(),
            cluster_name: cluster.into(),
            schedule: name.into(),
        };
        let (range, seconds) = (status.recoverable.as_ref(), |time: &Time| time.0.as_second());
        let last_success = status.last_success.as_ref();
        let values = [
            Some(i64::from(is_missed)),
            last_success
                .and_then(|backup| backup.finished_at.as_ref())
                .map(seconds),
            is_archive_failing.map(i64::from),
            status.archive_lag_seconds,
            range.map(|range| seconds(&range.from)),
            range.map(|range| seconds(&range.until)),
            is_archive_failing.map(|_| status.last_gap.as_ref().map_or(0, |gap| seconds(&gap.at))),
        ];
        for (family, value) in self.schedule_gauges.iter().zip(values) {
            if let Some(value) = value {
                family.get_or_create(&labels).set(value);
            } else {
                family.remove(&labels);
            }
        }
        let replaced = self
            .schedules
            .lock()
            .insert((namespace.into(), name.into()), labels.clone());
        self.remove_schedule(replaced.filter(|replaced| *replaced != labels));
    }

    /// Removes the series of a deleted resource that refers to a cluster. Only schedules have any.
    pub fn forget_resource(&self, kind: &str, namespace: &str, name: &str) {
        if kind == "PliantBackupSchedule" {
            let labels = self.schedules.lock().remove(&(namespace.into(), name.into()));
            self.remove_schedule(labels);
        }
    }

    fn remove_schedule(&self, labels: Option<ScheduleLabels>) {
        if let Some(labels) = labels {
            for family in &self.schedule_gauges {
                family.remove(&labels);
            }
        }
    }

    /// All metrics as OpenMetrics text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        match encode(&mut text, &self.registry) {
            Ok(()) => text,
            // Writing to a String does not fail.
            Err(_) => String::new(),
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;

    use super::*;

    /// `e2e/docs` builds the metrics reference from the snapshot. A metric with labels appears only once it has a
    /// sample.
    #[test]
    fn exported_metrics_match_the_snapshot() {
        let metrics = Metrics::new();
        metrics.record_reconcile(Outcome::Success, Duration::ZERO);
        metrics.record_write(Verb::Create, "Service");
        metrics.rebalance_event(RebalanceEvent::Started);
        metrics.rebalance_progress("default", "shop", true, 1);
        let health = ClusterHealth {
            is_ready: true,
            is_hibernated: false,
            is_rebalance_blocked: false,
        };
        metrics.record_cluster("default", "shop", health);
        metrics.record_disk_forecast("default", "shop", Some(1));
        let time = "1970-01-01T00:00:01Z";
        let status = serde_json::json!({
            "lastSuccess": {"phase": "Completed", "finishedAt": time}, "recoverable": {"from": time, "until": time},
            "archiveLagSeconds": 3, "lastGap": {"at": time, "database": "", "reason": ""},
        });
        let status: PliantBackupScheduleStatus = serde_json::from_value(status).expect("a status");
        for name in ["nightly", "deleted"] {
            metrics.record_schedule("default", "shop", name, false, Some(false), &status);
        }
        metrics.forget_resource("PliantBackupSchedule", "default", "deleted");
        let text = metrics.text().replace(env!("CARGO_PKG_VERSION"), "VERSION");
        let lines = text
            .split_inclusive('\n')
            .filter(|line| !line.contains("_bucket{"));
        expect_file!["metrics.txt"].assert_eq(&lines.collect::<String>());
    }
}
