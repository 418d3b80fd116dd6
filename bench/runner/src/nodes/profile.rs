//! The cost of an operation on PliantDB's nodes: CPU time by role and thread name, and disk syncs.
//!
//! The figures of the role `followers` are the sum over all followers, so the roles add up to the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use load::Failure;
use load::comparison::median;
use load::metric::{Goal, json_line};
use load::process::{Process, ThreadCpu};
use pliantdb_testkit::NodeProcess;

use super::cluster::Cluster;
use super::metrics::Metrics;

/// The row of a whole process.
const CPU_TOTAL: &str = "cpu_us";
/// The CPU time of a process that none of its running threads accounts for, including rounding errors.
const CPU_EXITED: &str = "cpu_us.exited_threads";
/// Rows, and the counters that they come from. A sync serves many operations, so the rows are per 1,000.
const SYNCS: [(&str, &str); 2] = [
    ("syncs_per_1000.raft_log", "pliantdb_cluster_log_syncs_total"),
    ("syncs_per_1000.store_wal", "pliantdb_store_wal_syncs_total"),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Leader,
    Followers,
    Standalone,
    Sources,
    Targets,
}

impl Role {
    fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Followers => "followers",
            Self::Standalone => "standalone",
            Self::Sources => "sources",
            Self::Targets => "targets",
        }
    }
}

/// A node's cumulative usage at one point in time.
pub struct Usage {
    pub disk_bytes: u64,
    cpu: f64,
    threads: BTreeMap<u32, ThreadCpu>,
    metrics: Metrics,
}

impl Usage {
    pub async fn read(node: &NodeProcess) -> Result<Self, Failure> {
        let process = Process::with_pid(node.pid());
        Ok(Self {
            metrics: Metrics::scrape(node).await?,
            threads: process.cpu_by_thread()?,
            cpu: process.cpu()?,
            disk_bytes: process.disk_bytes()?,
        })
    }

    /// The CPU time of all nodes' compaction threads.
    pub async fn compaction_seconds(cluster: &Cluster) -> Result<f64, Failure> {
        let nodes = Self::read_all(cluster).await?;
        let threads = nodes.iter().flat_map(|node| node.threads.values());
        Ok(threads
            .filter(|thread| thread.name == "rocksdb:low")
            .map(|thread| thread.seconds)
            .sum())
    }

    pub async fn read_all(cluster: &Cluster) -> Result<Vec<Self>, Failure> {
        futures::future::try_join_all(cluster.nodes().map(|(_, node)| Self::read(node))).await
    }
}

/// The costs per operation of one run, by row and role.
#[derive(Default)]
pub struct Profile(BTreeMap<(String, Role), f64>);

impl Profile {
    /// Adds what one node used for `operations` operations.
    pub fn add(&mut self, role: Role, before: &Usage, after: &Usage, operations: u64) {
        self.add_weighted(role, before, after, 1.0 / operations as f64);
    }

    /// Adds a multiple of what one node used. A negative weight subtracts background usage.
    pub fn add_weighted(&mut self, role: Role, before: &Usage, after: &Usage, weight: f64) {
        let mut add = |row: &str, amount: f64| {
            *self.0.entry((row.to_owned(), role)).or_default() += amount * weight;
        };
        let mut remainder = after.cpu - before.cpu;
        add(CPU_TOTAL, remainder * 1e6);
        for (id, thread) in &after.threads {
            let seconds = thread.seconds - before.threads.get(id).map_or(0.0, |thread| thread.seconds);
            add(&format!("{CPU_TOTAL}.{}", thread.name), seconds * 1e6);
            remainder -= seconds;
        }
        // Round to the clock's resolution, to drop floating-point noise.
        add(CPU_EXITED, (remainder * 100.0).round().max(0.0) * 1e4);
        for (row, counter) in SYNCS {
            if let Some((before, after)) = before.metrics.value(counter).zip(after.metrics.value(counter)) {
                add(row, (after - before) * 1e3);
            }
        }
    }

    /// The CPU microseconds per operation of all threads of a role.
    pub fn cpu(&self, role: Role) -> f64 {
        self.value(CPU_TOTAL, role)
    }

    /// Prints the CPU seconds by thread name to stderr.
    pub fn print_cpu_seconds(&self, title: &str, roles: [Role; 2]) {
        eprintln!("{title:<44}{:>12}{:>12}", roles[0].name(), roles[1].name());
        let rows: BTreeSet<_> = self.0.keys().map(|(row, _)| row).collect();
        for row in rows {
            let [first, second] = roles.map(|role| self.value(row, role) / 1e6);
            if row.starts_with(CPU_TOTAL) && first.abs() + second.abs() >= 0.01 {
                let thread = row.split_once('.').map_or("total", |(_, thread)| thread);
                eprintln!("  {thread:<42}{first:>12.2}{second:>12.2}");
            }
        }
    }

    fn value(&self, row: &str, role: Role) -> f64 {
        self.0.get(&(row.to_owned(), role)).copied().unwrap_or(0.0)
    }
}

/// Prints the medians of the rounds to stderr as a table, and returns them as JSON lines. Omits figures that are zero in
/// every round.
pub fn report(name: &str, rounds: &[Profile]) -> Vec<String> {
    let cells = rounds.iter().flat_map(|profile| &profile.0);
    let used = cells.filter(|(_, value)| **value > 0.0);
    let (rows, roles): (BTreeSet<&str>, BTreeSet<Role>) =
        used.map(|((row, role), _)| (row.as_str(), *role)).unzip();
    let mut table = format!("{:<44}", format!("{name}, per operation"));
    table.extend(roles.iter().map(|role| format!("{:>12}", role.name())));
    let mut lines = Vec::new();
    for row in rows {
        table += &format!("\n  {row:<42}");
        for role in &roles {
            let values: Vec<f64> = rounds.iter().map(|profile| profile.value(row, *role)).collect();
            table += &format!("{:>12.2}", median(&values).unwrap_or(f64::NAN));
            if values.iter().any(|value| *value > 0.0) {
                let metric = format!("{name}.{}.{row}", role.name());
                lines.extend(json_line("nodes", &metric, &values, Goal::None));
            }
        }
    }
    eprintln!("{table}");
    lines
}
