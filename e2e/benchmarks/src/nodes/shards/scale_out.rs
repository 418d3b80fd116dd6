//! Doubles the capacity of a loaded cluster, beside a MongoDB sharded cluster. It measures the time until the data is
//! balanced, and the latency of writes meanwhile.
//!
//! One Go program, `document-load`, loads both with the same documents and then overwrites random ones on a fixed schedule.
//! Both keep three copies, and acknowledge a write when two have synced it.
//!
//! | | PliantDB | MongoDB |
//! |---|---|---|
//! | Before | Three nodes | One shard of three members, one config server, one `mongos` |
//! | After | Six nodes | Two shards of three members |
//! | The client connects to | The first node | `mongos` |
//! | The clock starts | Before the new nodes start | At `addShard`, with the new replica set running |
//! | The clock stops | At the planner state `Balanced` | At `balancerCompliant`, which allows a difference of 384 MiB |
//! | Throttling | No effective bandwidth limit; three moves at once | No delay between migrations; one at once, to three members |
//! | The old copies are deleted | During the measurement | After it |
//! | Traffic between servers | TLS | Unencrypted |
//!
//! The two stop at different degrees of balance, so the fullest server's size relative to the mean is reported too.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use load::comparison::{median, round, spread};
use load::{Failure, env_number};
use serde::Deserialize;
use tokio::runtime::Runtime;

use super::BENCH;
use crate::nodes::admin::Admin;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::mongodb::{MongoDb, Mongos};
use crate::nodes::peer::LoadProgram;

const MONGODB: &str = "MongoDB 8.3 sharded cluster";
const DOCUMENT_BYTES: u64 = 4096;
/// MongoDB moves nothing while its shards differ by less than 384 MiB.
const MIN_MIB: u64 = 512;
/// Lets the compactions and checkpoints from loading finish.
const WARM_UP_MILLISECONDS: &str = "20000";
/// Far above what a disk can write.
const BANDWIDTH: u64 = 16 << 30;
const ADDED_NODES: usize = 3;

struct Setup<'s> {
    go_programs: &'s Path,
    documents: u64,
    writes_per_second: u64,
}

/// The output of `document-load -operation overwrite`.
#[derive(Debug, Deserialize)]
struct Foreground {
    p99_ms: f64,
    failed: u64,
}

#[derive(Debug)]
struct Outcome {
    duration: Duration,
    foreground: Foreground,
    /// The bytes of each node or shard afterwards.
    sizes: Vec<u64>,
}

/// A metric's name, its accessor, and the goal for MongoDB's value divided by PliantDB's.
type Metric = (&'static str, fn(&Outcome) -> f64, Option<f64>);

const METRICS: [Metric; 3] = [
    (
        "until_balanced_s",
        |outcome| outcome.duration.as_secs_f64(),
        Some(3.0),
    ),
    (
        "foreground_p99_ms",
        |outcome| outcome.foreground.p99_ms,
        Some(1.0),
    ),
    ("fullest_over_mean", Outcome::fullest_over_mean, None),
];

pub fn run(
    runtime: &Runtime,
    node: &Path,
    go_programs: &Path,
    mongod: &Path,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let mib = env_number("SHARDS_MIB", 1024)?;
    if mib < MIN_MIB {
        return Err(format!(
            "SHARDS_MIB is {mib}, so MongoDB might move nothing; set it to {MIN_MIB} or more"
        )
        .into());
    }
    let setup = Setup {
        go_programs,
        documents: (mib << 20) / DOCUMENT_BYTES,
        writes_per_second: env_number("SHARDS_WRITES", 200)?.max(1),
    };
    // Only one side's data is on the disk at a time.
    let data = directory.join("data");
    let finish = |name: &str, outcome: Outcome| {
        eprintln!("scale-out, {name}: {outcome:?}");
        std::fs::remove_dir_all(&data)?;
        if outcome.foreground.failed > 0 {
            return Err(format!(
                "{} writes to {name} failed, so its latency is not comparable",
                outcome.foreground.failed
            )
            .into());
        }
        Ok::<_, Failure>(outcome)
    };
    let mut rounds = Vec::new();
    for _ in 0..env_number("SHARDS_SCALE_OUT_ROUNDS", 1)?.max(1) {
        let ours = finish("pliantdb", setup.pliantdb(runtime, node, &data)?)?;
        rounds.push((ours, finish(MONGODB, setup.mongodb(mongod, &data)?)?));
    }
    Ok(METRICS
        .iter()
        .filter_map(|metric| line(metric, &rounds))
        .collect())
}

impl Setup<'_> {
    fn client(&self, url: &str) -> LoadProgram {
        let (size, documents) = (DOCUMENT_BYTES.to_string(), self.documents.to_string());
        let arguments = ["-url", url, "-size", &size, "-documents", &documents];
        LoadProgram::new(self.go_programs.join("document-load"), &arguments)
    }

    fn pliantdb(&self, runtime: &Runtime, node: &Path, directory: &Path) -> Result<Outcome, Failure> {
        let mut cluster = Cluster::bootstrap(node, directory, Mode::Quorum)?;
        let admin = Admin::new(cluster.admin()?);
        runtime.block_on(admin.set_move_limits(BANDWIDTH, ADDED_NODES))?;
        let (_, address) = *cluster.http().first().ok_or("no node is running")?;
        let client = self.client(&format!("http://{address}"));
        fill(&client)?;
        let nodes = cluster.nodes().count();
        runtime.block_on(admin.wait_until_balanced(0))?;
        self.measure(&client, || {
            for _ in 0..ADDED_NODES {
                cluster.add_node()?;
            }
            runtime.block_on(admin.wait_until_balanced(nodes + ADDED_NODES))
        })
    }

    fn mongodb(&self, mongod: &Path, directory: &Path) -> Result<Outcome, Failure> {
        let replica_set = |name, members, arguments: &[&str]| {
            let set = MongoDb::start_set(mongod, &directory.join(name), name, members, arguments)?;
            self.client(&set.url()).run("initiate-empty", &[])?;
            Ok::<_, Failure>(set)
        };
        let config = replica_set(
            "config",
            1,
            &[
                "--configsvr",
                "--setParameter",
                "balancerMigrationsThrottlingMs=0",
            ],
        )?;
        let mongos = Mongos::start(&mongod.with_file_name("mongos"), directory, &config)?;
        let client = self.client(&mongos.url());
        let first = replica_set("first", 3, &["--shardsvr"])?;
        client.run("shard", &["-shard", &first.seed_list()])?;
        fill(&client)?;
        let second = replica_set("second", 3, &["--shardsvr"])?;
        self.measure(&client, || {
            Ok(serde_json::from_str(
                &client.run("add-shard", &["-shard", &second.seed_list()])?,
            )?)
        })
    }

    /// Runs `scale_out`, which returns the resulting sizes, under the foreground load.
    fn measure(
        &self,
        client: &LoadProgram,
        scale_out: impl FnOnce() -> Result<Vec<u64>, Failure>,
    ) -> Result<Outcome, Failure> {
        Command::new("sync").status()?;
        let rate = self.writes_per_second.to_string();
        let arguments = ["-rate", &rate, "-milliseconds", WARM_UP_MILLISECONDS];
        let ((sizes, duration), output) = client.run_during("overwrite", &arguments, || {
            let start = Instant::now();
            Ok((scale_out()?, start.elapsed()))
        })?;
        Ok(Outcome {
            duration,
            foreground: serde_json::from_str(&output)?,
            sizes,
        })
    }
}

fn fill(client: &LoadProgram) -> Result<(), Failure> {
    eprintln!("scale-out: loading");
    client.run("bulk-fill", &["-clients", "4"]).map(drop)
}

impl Outcome {
    fn fullest_over_mean(&self) -> f64 {
        let mean = self.sizes.iter().sum::<u64>() as f64 / self.sizes.len() as f64;
        self.sizes.iter().copied().max().unwrap_or(0) as f64 / mean
    }
}

fn line((name, value, goal): &Metric, rounds: &[(Outcome, Outcome)]) -> Option<String> {
    let (ours, theirs): (Vec<f64>, Vec<f64>) = rounds
        .iter()
        .map(|(ours, theirs)| (value(ours), value(theirs)))
        .unzip();
    let ratios: Vec<f64> = std::iter::zip(&ours, &theirs)
        .map(|(ours, theirs)| theirs / ours)
        .collect();
    let ratio = median(&ratios)?;
    let line = serde_json::json!({
        "bench": BENCH, "metric": format!("scale_out.{name}"), "pliantdb": median(&ours).map(round),
        "peer": median(&theirs).map(round), "peer_name": MONGODB, "ratio": round(ratio), "spread": spread(&ratios),
        "goal": goal, "met": goal.map(|goal| ratio >= goal),
    });
    Some(line.to_string())
}
