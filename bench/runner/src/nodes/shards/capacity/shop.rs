//! A filled database, and the runs of one row on it.

use std::collections::BTreeSet;
use std::fmt;
use std::iter::zip;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use load::comparison::round;
use load::{Failure, env_number};
use serde::Deserialize;
use serde_json::Value;

use super::rows::Row;
use super::{Config, Servers};
use crate::nodes::metrics::{LEADERSHIPS, Metrics};
use crate::nodes::peer::LoadProgram;
use crate::nodes::rounds::{cpu, wait_until_idle};

const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts per request, and the counters that are summed over all nodes for them. They include the heartbeats.
const COUNTS: [(&str, &str); 4] = [
    ("peer_calls", "pliantdb_cluster_requests_sent_total"),
    ("raft_envelopes", "pliantdb_cluster_envelopes_sent_total"),
    ("log_entries", "pliantdb_cluster_log_entries_total"),
    ("log_syncs", "pliantdb_cluster_log_syncs_total"),
];

/// The output of `shop-load`, and what the servers did meanwhile.
#[derive(Deserialize)]
pub struct Run {
    pub per_second: f64,
    pub failed: f64,
    p99_ms: f64,
    /// Including the warm-up.
    requests: f64,
    /// The input of the operation `verify`.
    writes: Value,
    /// The percentage of its quota that each node used.
    #[serde(skip)]
    utilization: Vec<f64>,
    /// The gain that the planner predicted for the layout.
    #[serde(skip)]
    pub predicted_gain: Option<f64>,
    #[serde(skip)]
    costs: Vec<(&'static str, f64)>,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = [
            ("per_s", self.per_second),
            ("p99_ms", self.p99_ms),
            ("failed", self.failed),
        ];
        for (name, value) in outcome.iter().chain(&self.costs) {
            write!(f, "{name}={} ", round(*value))?;
        }
        write!(f, "quota_percent={:.0?}", self.utilization)
    }
}

pub struct Shop<'a> {
    servers: &'a dyn Servers,
    name: &'a str,
    program: LoadProgram,
    cores_per_node: f64,
    predicted_gain: Option<f64>,
    /// The writes of each run.
    writes: Mutex<Vec<Value>>,
}

impl<'a> Shop<'a> {
    pub(super) fn fill(
        config: &Config<'_>,
        servers: &'a dyn Servers,
        name: &'a str,
        row: &Row,
    ) -> Result<Self, Failure> {
        let customers = env_number("CAPACITY_CUSTOMERS", 10_000)?.to_string();
        let target = servers.create_database(name)?;
        let mut arguments = vec!["-database", name, "-customers", &customers, "-mix", &row.mix];
        arguments.extend(target.iter().map(String::as_str));
        let mut shop = Self {
            servers,
            name,
            program: LoadProgram::new(config.go_programs.join("shop-load"), &arguments),
            cores_per_node: config.millicores as f64 / 1000.0,
            predicted_gain: None,
            writes: Mutex::default(),
        };
        shop.prepare(&|| shop.program.run("fill", &[]).map(drop))?;
        shop.predicted_gain = servers.adapt(name, &|duration| shop.run(duration).map(drop))?;
        // This fills the caches, and the connection pools between the servers.
        shop.prepare(&|| shop.run(Duration::from_secs(1)).map(drop))?;
        Ok(shop)
    }

    /// Runs `work`, and the background work that it causes, without the quotas.
    fn prepare(&self, work: &dyn Fn() -> Result<(), Failure>) -> Result<(), Failure> {
        self.servers.without_quotas(&|| {
            work()?;
            wait_until_idle(&self.pids()?.into_iter().flatten().collect(), IDLE_TIMEOUT)
        })
    }

    pub fn run(&self, duration: Duration) -> Result<Run, Failure> {
        let (before, cpu_before, start) = (self.servers.metrics()?, self.cpu()?, Instant::now());
        let milliseconds = duration.as_millis().to_string();
        let output = self
            .program
            .run_with_log("run", &["-milliseconds", &milliseconds])?;
        let (cpu_after, quota) = (self.cpu()?, start.elapsed().as_secs_f64() * self.cores_per_node);
        let after = self.servers.metrics()?;

        let mut run: Run = serde_json::from_str(&output)?;
        run.predicted_gain = self.predicted_gain;
        let mut writes = self.writes.lock().map_err(|error| error.to_string())?;
        writes.push(run.writes.take());
        let cpu: Vec<f64> = zip(cpu_after, cpu_before)
            .map(|(after, before)| after - before)
            .collect();
        run.utilization = cpu.iter().map(|seconds| 100.0 * seconds / quota).collect();
        run.costs = vec![("cpu_us", cpu.iter().sum::<f64>() * 1e6 / run.requests)];
        for (name, counter) in COUNTS {
            let count = increase(counter, &before, &after);
            run.costs.extend(count.map(|count| (name, count / run.requests)));
        }
        let elections = increase(LEADERSHIPS, &before, &after).filter(|count| *count > 0.0);
        run.costs.extend(elections.map(|count| ("ELECTIONS", count)));
        Ok(run)
    }

    /// Checks the customers, the orders and the stock against the writes of all runs.
    pub fn verify_and_delete(self) -> Result<(), Failure> {
        let writes = serde_json::to_string(&self.writes)?;
        self.prepare(&|| {
            self.program.run("verify", &["-writes", &writes])?;
            self.servers.delete_database(self.name)
        })
    }

    /// The processes of each node.
    fn pids(&self) -> Result<Vec<BTreeSet<u32>>, Failure> {
        let cgroups = self.servers.cgroups().into_iter();
        cgroups
            .map(|cgroup| Ok(cgroup.pids()?.into_iter().collect()))
            .collect()
    }

    /// The CPU seconds of each node.
    fn cpu(&self) -> Result<Vec<f64>, Failure> {
        self.pids()?.iter().map(cpu).collect()
    }
}

/// A counter's increase on all nodes; `None` if they do not export it.
fn increase(counter: &str, before: &[Metrics], after: &[Metrics]) -> Option<f64> {
    before.first()?;
    zip(after, before)
        .map(|(after, before)| Some(after.value(counter)? - before.value(counter)?))
        .sum()
}
