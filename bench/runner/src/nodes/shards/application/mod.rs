//! Runs a shop's requests on a database of eight shards, and compares it with a database of one shard on the same nodes
//! or with a sharded MongoDB.
//!
//! The Go program `shop-load` defines the requests, generates all load and checks the results.

mod contender;
mod report;
pub mod setup;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use load::{Failure, env_number};
use tokio::runtime::Runtime;

use crate::nodes::rounds::wait_until_idle;
use contender::Contender;

const SHARDS: usize = 8;
const ONE_SHARD: &str = "1_shard";
const EIGHT_SHARDS: &str = "8_shards";
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Schema {
    Plain,
    /// The orders have `shardBy: customer`.
    ShardBy,
}

/// An operation of `shop-load`, and the goals for eight shards relative to one.
struct Row {
    name: &'static str,
    operation: &'static str,
    schema: Schema,
    min_rate: f64,
    max_busiest_cpu: Option<f64>,
}

const BUY: &str = "buy";
const BUY_HOT: &str = "buy_hot";

const ROWS: &[Row] = &[
    Row::new("get", 0.85, Some(1.0)),
    Row::new("put", 0.8, Some(1.0)),
    Row::new("by_email", 0.6, Some(1.0)),
    Row::new("history", 0.4, None),
    Row::new("sign_up", 0.5, None),
    Row::new(BUY, 0.4, None),
    Row::new(BUY_HOT, 0.3, None),
    Row::new("put_order_hot", 0.4, None),
    Row::new("history_shard_by", 0.6, Some(1.0)).with_shard_by("history"),
    Row::new("buy_shard_by", 0.4, None).with_shard_by(BUY),
];

impl Row {
    const fn new(name: &'static str, min_rate: f64, max_busiest_cpu: Option<f64>) -> Self {
        Self {
            name,
            operation: name,
            schema: Schema::Plain,
            min_rate,
            max_busiest_cpu,
        }
    }

    const fn with_shard_by(self, operation: &'static str) -> Self {
        Self {
            operation,
            schema: Schema::ShardBy,
            ..self
        }
    }
}

/// Compares with MongoDB if `mongod` is given, and otherwise with one shard.
pub fn run(
    runtime: &Runtime,
    node: &Path,
    go_programs: &Path,
    mongod: Option<&Path>,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let rows = selected_rows()?;
    let rounds = env_number("APPLICATION_ROUNDS", 3)?.max(1);
    let milliseconds = env_number("APPLICATION_MILLISECONDS", 5000)?;
    let nodes = usize::try_from(env_number("APPLICATION_NODES", 6)?)?;
    if nodes < setup::REPLICAS {
        return Err(format!(
            "APPLICATION_NODES is {nodes}: set it to {} or more",
            setup::REPLICAS
        )
        .into());
    }
    let cluster = setup::cluster(runtime, node, &directory.join("pliantdb"), nodes, None)?;
    let mut sharded = Contender::pliantdb(EIGHT_SHARDS, &cluster);
    let mongodb = mongod
        .map(|mongod| setup::ShardedMongoDb::start(mongod, go_programs, directory, nodes))
        .transpose()?;
    let mut baseline = match &mongodb {
        Some(mongodb) => Contender::mongodb(go_programs, mongodb)?,
        None => Contender::pliantdb(ONE_SHARD, &cluster),
    };
    for schema in rows.iter().map(|row| row.schema).collect::<BTreeSet<_>>() {
        let create = |shards| setup::database(runtime, &cluster, schema, shards);
        sharded.add_database(go_programs, schema, &create(SHARDS)?)?;
        if mongodb.is_none() {
            baseline.add_database(go_programs, schema, &create(1)?)?;
        }
    }

    let pids: BTreeSet<u32> = sharded.pids.iter().chain(&baseline.pids).copied().collect();
    for round in 0..rounds {
        for row in &rows {
            let mut order = [&mut baseline, &mut sharded];
            order.rotate_left(usize::from(round % 2 == 1));
            for contender in order {
                wait_until_idle(&pids, IDLE_TIMEOUT)?;
                Command::new("sync").status()?;
                contender.measure(runtime, row, milliseconds)?;
            }
        }
    }
    baseline.verify()?;
    sharded.verify()?;
    Ok(match mongodb {
        Some(_) => report::against_mongodb(&rows, &sharded, &baseline),
        None => report::against_one_shard(&rows, &sharded, &baseline),
    })
}

fn selected_rows() -> Result<Vec<&'static Row>, Failure> {
    let names = std::env::var("APPLICATION_ROWS").unwrap_or_default();
    if names.trim().is_empty() {
        return Ok(ROWS.iter().collect());
    }
    let find = |name: &str| {
        ROWS.iter().find(|row| row.name == name).ok_or_else(|| {
            let known: Vec<_> = ROWS.iter().map(|row| row.name).collect();
            Failure::from(format!(
                "APPLICATION_ROWS contains '{name}': use {}",
                known.join(", ")
            ))
        })
    };
    names.split_whitespace().map(find).collect()
}
