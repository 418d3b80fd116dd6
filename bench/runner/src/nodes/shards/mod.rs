//! Compares a database of eight shards with one of a single shard, in quorum mode.
//!
//! Both databases are on the same three nodes. A second cluster has eight shards on six nodes. All load comes from the
//! client library. Each round runs every job once, so that the two sides of a comparison alternate.

pub mod application;
pub mod database;
pub mod scale_out;
pub mod stalls;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use load::clients::Run;
use load::comparison::{Sample, Samples};
use load::metric::{Goal, json_line};
use load::process::Process;
use load::{Failure, env_number};
use tokio::runtime::Runtime;

use super::clients::{Operation, run_library};
use super::cluster::{Cluster, Mode};
use super::rounds::wait_until_idle;
use workload::Span;

const BENCH: &str = "shards";
const SHARDS: usize = 8;
/// The number of writing clients.
const CLIENTS: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

const PUT: &str = "put_64";
const TRANSACT: &str = "transact_64";
const LIST: &str = "list_100_idle";
const LIST_UNDER_LOAD: &str = "list_100_under_writes";
/// The writes that run during [`LIST_UNDER_LOAD`].
const WRITES_UNDER_LISTS: &str = "writes_under_list_100";

const ONE_SHARD: &str = "1_shard";
const EIGHT_SHARDS: &str = "8_shards";
const SIX_NODES: &str = "8_shards_6_nodes";
const SAME_SHARD: &str = "same_shard";
const TWO_SHARDS: &str = "two_shards";

pub fn run(runtime: &Runtime, node: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let rounds = env_number("SHARDS_ROUNDS", 5)?.max(1);
    let milliseconds = env_number("SHARDS_MILLISECONDS", 3000)?;
    let time = Duration::from_millis(milliseconds);
    let three = Cluster::bootstrap(node, &directory.join("three"), Mode::Quorum)?;
    let mut six = Cluster::bootstrap(node, &directory.join("six"), Mode::Quorum)?;
    for _ in 0..3 {
        six.add_node()?;
    }
    six.wait_until_settled()?;
    let single = database::create(runtime, &three, "single", 1)?;
    let sharded = database::create(runtime, &three, "sharded", SHARDS)?;
    let spread = database::create(runtime, &six, "sharded", SHARDS)?;
    let map = runtime
        .block_on(database::shard_map(&sharded))?
        .ok_or("the database has no shard map")?;

    let mut results = Results {
        pids: three
            .nodes()
            .chain(six.nodes())
            .map(|(_, node)| node.pid())
            .collect(),
        ..Results::default()
    };
    for round in 0..rounds {
        results.round = round;
        let writers = [
            (ONE_SHARD, &three, &single),
            (EIGHT_SHARDS, &three, &sharded),
            (SIX_NODES, &six, &spread),
        ];
        for (contender, cluster, database) in writers {
            results.wait_until_idle()?;
            let before = cpu_by_node(cluster)?;
            let run = runtime.block_on(run_library(database, CLIENTS, milliseconds, Operation::Put))?;
            let used = std::iter::zip(cpu_by_node(cluster)?, before).map(|(after, before)| after - before);
            let per_write = used.fold(0.0, f64::max) / run.all_operations as f64 * 1e6;
            results.busiest_cpu.entry(contender).or_default().push(per_write);
            results.add(PUT, contender, run);
        }
        for (contender, span) in [(SAME_SHARD, Span::OneShard), (TWO_SHARDS, Span::TwoShards)] {
            results.wait_until_idle()?;
            let run = runtime.block_on(workload::transact(&sharded, &map, span, CLIENTS, time))?;
            results.add(TRANSACT, contender, run);
        }
        let readers = [(ONE_SHARD, &single), (EIGHT_SHARDS, &sharded)];
        for (contender, database) in readers {
            results.wait_until_idle()?;
            results.add(LIST, contender, runtime.block_on(workload::list(database, time))?);
        }
        for (contender, database) in readers {
            results.wait_until_idle()?;
            let both = futures::future::try_join(
                workload::list(database, time),
                workload::overwrite(database, time),
            );
            let (lists, writes) = runtime.block_on(both)?;
            results.add(LIST_UNDER_LOAD, contender, lists);
            results.add(WRITES_UNDER_LISTS, contender, writes);
        }
    }
    Ok(results.lines())
}

/// The total CPU seconds of each node.
fn cpu_by_node(cluster: &Cluster) -> Result<Vec<f64>, Failure> {
    cluster
        .nodes()
        .map(|(_, node)| Process::with_pid(node.pid()).cpu())
        .collect()
}

#[derive(Default)]
struct Results {
    /// The nodes of both clusters.
    pids: BTreeSet<u32>,
    round: u64,
    samples: Samples,
    /// The busiest node's CPU microseconds per write, by contender and round.
    busiest_cpu: BTreeMap<&'static str, Vec<f64>>,
}

impl Results {
    /// Keeps the previous run's background work and dirty pages out of the next one.
    fn wait_until_idle(&self) -> Result<(), Failure> {
        wait_until_idle(&self.pids, IDLE_TIMEOUT)?;
        Command::new("sync").status()?;
        Ok(())
    }

    fn add(&mut self, job: &'static str, contender: &'static str, run: Run) {
        eprintln!(
            "{job}, round {}, {contender}: {:.0}/s, p50 {:.0} us, p99 {:.0} us",
            self.round, run.per_second, run.p50, run.p99,
        );
        let sample = Sample {
            run,
            bytes_per_byte: None,
            syncs_per_1000: None,
        };
        self.samples.add(job, contender, self.round, sample);
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = self
            .samples
            .lines(BENCH, PUT, EIGHT_SHARDS, ONE_SHARD, &[("per_s", 0.9)]);
        for (contender, rounds) in &self.busiest_cpu {
            let metric = format!("{PUT}_{contender}.busiest_node_cpu_us");
            lines.extend(json_line(BENCH, &metric, rounds, Goal::None));
        }
        let cpu = |contender| self.busiest_cpu.get(contender).into_iter().flatten();
        let ratios: Vec<f64> = cpu(SIX_NODES)
            .zip(cpu(EIGHT_SHARDS))
            .map(|(six, three)| six / three)
            .collect();
        lines.extend(json_line(
            BENCH,
            "busiest_node_cpu_6_over_3_nodes",
            &ratios,
            Goal::Below(1.0),
        ));
        lines.extend(
            self.samples
                .lines(BENCH, TRANSACT, TWO_SHARDS, SAME_SHARD, &[("per_s", 0.25)]),
        );
        for job in [LIST, LIST_UNDER_LOAD, WRITES_UNDER_LISTS] {
            lines.extend(self.samples.lines(BENCH, job, EIGHT_SHARDS, ONE_SHARD, &[]));
        }
        lines
    }
}
