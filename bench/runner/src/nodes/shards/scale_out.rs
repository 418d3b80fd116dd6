//! Doubles the capacity of a loaded cluster, beside a MongoDB sharded cluster. It measures the time until the data is
//! balanced, and the latency of writes meanwhile.
//!
//! One Go program, `document-load`, loads both with the same documents and then overwrites random ones on a fixed schedule.
//! Both keep three copies, and acknowledge a write when two have synced it.
//!
//! | | PliantDB | MongoDB |
//! |---|---|---|
//! | Before | Three nodes, with no plan left | One shard of three members, one config server, one `mongos` |
//! | After | Six nodes | Two shards of three members |
//! | The client connects to | The first node | `mongos` |
//! | The clock starts | Before the new nodes start | At `addShard`, with the new replica set running |
//! | The clock stops | At the planner state `Balanced` | At `balancerCompliant`, which allows a difference of 384 MiB |
//! | Throttling | No effective bandwidth limit; three moves at once | No delay between migrations; one at once, to three members |
//! | The old copies are deleted | During the measurement | After it |
//! | Traffic between servers | TLS | Unencrypted |
//!
//! The two stop at different degrees of balance, so the fullest server's size relative to the mean is reported too.
//! So is the rate: the uncompressed bytes of all copies on the new servers, divided by the time.

use std::path::Path;

use load::comparison::{cost_line, rate_line};
use load::{Failure, env_number};
use tokio::runtime::Runtime;

use crate::nodes::admin::Admin;
use crate::nodes::cluster::{Cluster, Mode};
use crate::nodes::foreground::{Measured, WARM_UP_AFTER_FILL, Workload};
use crate::nodes::mongodb::{MongoDb, Mongos};

const BENCH: &str = "shards";
const MONGODB: &str = "MongoDB 8.3 sharded cluster";
/// MongoDB moves nothing while its shards differ by less than 384 MiB.
const MIN_MIB: u64 = 512;
/// Far above what a disk can write.
const BANDWIDTH: u64 = 16 << 30;
const ADDED_NODES: usize = 3;

/// A timed scale-out. Its `result` lists the final data size of each server in bytes, with the added servers last.
type Outcome = Measured<Vec<u64>>;

/// A metric's name, its accessor, and the goal for MongoDB's value divided by PliantDB's.
type Metric = (&'static str, fn(&Outcome) -> f64, Option<f64>);

const METRICS: [Metric; 3] = [
    ("until_balanced_s", |outcome| outcome.seconds, Some(1.0)),
    ("foreground_p99_ms", |outcome| outcome.p99_ms, Some(1.0)),
    ("fullest_over_mean", fullest_over_mean, None),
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
    let workload = Workload {
        go_programs,
        mib,
        writes_per_second: env_number("SHARDS_WRITES", 200)?.max(1),
    };
    // Only one side's data is on the disk at a time.
    let data = directory.join("data");
    let finish = |name: &str, outcome: Outcome| {
        eprintln!("scale-out, {name}: {outcome:?}");
        std::fs::remove_dir_all(&data).map(|()| outcome)
    };
    let mut rounds = Vec::new();
    for _ in 0..env_number("SHARDS_SCALE_OUT_ROUNDS", 1)?.max(1) {
        let ours = finish("pliantdb", pliantdb(&workload, runtime, node, &data)?)?;
        rounds.push((ours, finish(MONGODB, mongodb(&workload, mongod, &data)?)?));
    }
    let line = |(name, value, goal): &Metric| {
        let pairs: Vec<_> = rounds
            .iter()
            .map(|(ours, theirs)| (value(ours), value(theirs)))
            .collect();
        cost_line(BENCH, &format!("scale_out.{name}"), MONGODB, &pairs, *goal)
    };
    let rates: Vec<_> = rounds
        .iter()
        .map(|(ours, theirs)| (moved_mib_per_s(ours), moved_mib_per_s(theirs)))
        .collect();
    let rate = rate_line(BENCH, "scale_out.moved_mib_per_s", MONGODB, &rates, Some(2.0));
    Ok(METRICS.iter().filter_map(line).chain(rate).collect())
}

fn pliantdb(
    workload: &Workload<'_>,
    runtime: &Runtime,
    node: &Path,
    directory: &Path,
) -> Result<Outcome, Failure> {
    let mut cluster = Cluster::bootstrap(node, directory, Mode::Quorum)?;
    let admin = Admin::new(cluster.admin()?);
    runtime.block_on(admin.set_move_limits(BANDWIDTH, ADDED_NODES))?;
    let (_, address) = *cluster.http().first().ok_or("no node is running")?;
    let url = format!("http://{address}");
    workload.fill(&url)?;
    let nodes = cluster.nodes().count();
    runtime.block_on(admin.wait_until_at_rest())?;
    workload.measure(&url, WARM_UP_AFTER_FILL, || {
        for _ in 0..ADDED_NODES {
            cluster.add_node()?;
        }
        runtime.block_on(admin.wait_until_balanced(nodes + ADDED_NODES))
    })
}

fn mongodb(workload: &Workload<'_>, mongod: &Path, directory: &Path) -> Result<Outcome, Failure> {
    let replica_set = |name, members, arguments: &[&str]| {
        let set = MongoDb::start_set(mongod, &directory.join(name), name, members, arguments)?;
        workload.client(&set.url()).run("initiate-empty", &[])?;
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
    let client = workload.client(&mongos.url());
    let first = replica_set("first", 3, &["--shardsvr"])?;
    client.run("shard", &["-shard", &first.seed_list()])?;
    workload.fill(&mongos.url())?;
    let second = replica_set("second", 3, &["--shardsvr"])?;
    workload.measure(&mongos.url(), WARM_UP_AFTER_FILL, || {
        let sizes = client.run("add-shard", &["-shard", &second.seed_list()])?;
        let shards: [u64; 2] = serde_json::from_str(&sizes)?;
        Ok(shards.map(|bytes| [bytes; ADDED_NODES]).concat())
    })
}

fn moved_mib_per_s(outcome: &Outcome) -> f64 {
    let bytes: u64 = outcome.result.iter().rev().take(ADDED_NODES).sum();
    bytes as f64 / f64::from(1 << 20) / outcome.seconds
}

fn fullest_over_mean(outcome: &Outcome) -> f64 {
    let sizes = &outcome.result;
    let mean = sizes.iter().sum::<u64>() as f64 / sizes.len() as f64;
    sizes.iter().copied().max().unwrap_or(0) as f64 / mean
}
