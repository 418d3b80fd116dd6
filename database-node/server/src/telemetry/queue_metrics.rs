//! The queue's metrics. Only the broker reports values other than zero, so sum them over all nodes.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pliantdb_queue::Load;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: &'static str,
}

#[derive(Debug, Clone)]
pub(crate) struct QueueMetrics {
    queued: Gauge<u64, AtomicU64>,
    running: Gauge<u64, AtomicU64>,
    workers: Gauge<u64, AtomicU64>,
    outcomes: Family<Labels, Counter>,
    wait_seconds: Histogram,
}

impl QueueMetrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let metrics = Self {
            queued: gauge(
                "tasks_queued",
                "Tasks that wait for a worker; sum it over all nodes",
            ),
            running: gauge(
                "tasks_running",
                "Tasks that a worker has leased; sum it over all nodes",
            ),
            workers: gauge(
                "task_workers",
                "Workers with a recent heartbeat; sum it over all nodes",
            ),
            outcomes: Family::default(),
            wait_seconds: Histogram::new(exponential_buckets(1e-3, 4.0, 11)),
        };
        for outcome in ["succeeded", "failed", "retried", "dead", "cancelled", "refused"] {
            metrics.outcomes.get_or_create(&Labels { outcome }).inc_by(0);
        }
        let help = "Task attempts and submissions, by outcome: succeeded, failed, retried, dead, cancelled, or refused by a full queue";
        registry.register("task_outcomes", help, metrics.outcomes.clone());
        let help = "Time from when a task is due until a worker leases it";
        registry.register_with_unit("task_wait", help, Unit::Seconds, metrics.wait_seconds.clone());
        metrics
    }

    pub(crate) fn count(&self, outcome: &'static str) {
        self.outcomes.get_or_create(&Labels { outcome }).inc();
    }

    pub(crate) fn observe_wait(&self, waited: Duration) {
        self.wait_seconds.observe(waited.as_secs_f64());
    }

    pub(crate) fn set_load(&self, load: Load) {
        self.queued.set(load.queued);
        self.running.set(load.running);
        self.workers.set(load.workers);
    }
}
