//! Compares embedded PliantDB with raw RocksDB on the same disk. Each job runs on every contender in turn,
//! for several rounds. Prints one JSON line per metric.
//!
//! `e2e/bench engine` passes the path of a build with jemalloc. Environment: `ENGINE_ROUNDS`, `ENGINE_MILLISECONDS` (per timed
//! run), `ENGINE_DOCUMENTS`, `ENGINE_MEMORY_DOCUMENTS`, `ENGINE_DIRECTORY`.

mod pliantdb;
mod raw_rocksdb;

use std::path::Path;

use load::job::Job;
use load::{Failure, env_number};

use crate::contender::{Contender, Deployment, run_jobs};
use crate::data_directory;
use crate::nodes::regression::{self, BASELINE};

const ROCKSDB_ASYNC: &str = "raw RocksDB, tasks";
const ROCKSDB_BLOCKING: &str = "raw RocksDB, threads";

/// The jobs, and their target throughput ratios to raw RocksDB.
const GOALS: [(&str, f64); 4] = [
    ("insert_64", 0.7),
    ("insert_1", 0.85),
    ("get_64", 0.6),
    ("get_1", 0.6),
];

pub fn run(arguments: &[&str]) -> Result<(), Failure> {
    match arguments {
        ["pliantdb", directory, api] => pliantdb::run(directory, api, None),
        ["pliantdb", directory, api, limit] => pliantdb::run(directory, api, Some(limit.parse()?)),
        ["rocksdb", directory, api] => raw_rocksdb::run(directory, api),
        ["regression", baseline] => compare_builds(baseline.as_ref()),
        [with_jemalloc] => compare(with_jemalloc.as_ref()),
        _ => Err("usage: benchmarks engine BENCHMARKS-WITH-JEMALLOC".into()),
    }
}

fn document_jobs(documents: u64, milliseconds: u64) -> [(&'static str, Job); 5] {
    [
        ("load", Job::Load { documents }),
        ("get_1", Job::get(1, milliseconds)),
        ("get_64", Job::get(64, milliseconds)),
        ("insert_1", Job::insert(1, milliseconds)),
        ("insert_64", Job::insert(64, milliseconds)),
    ]
}

/// Raw RocksDB has no views, so only another build can be their peer.
fn view_jobs(documents: u64, milliseconds: u64) -> [(&'static str, Job); 3] {
    [
        ("load_view", Job::LoadView { documents }),
        (
            "view_1",
            Job::View {
                clients: 1,
                milliseconds,
            },
        ),
        ("reduce", Job::Reduce { milliseconds }),
    ]
}

/// Compares the async API with that in another build of this program.
fn compare_builds(baseline: &Path) -> Result<(), Failure> {
    let (rounds, milliseconds) = regression::rounds()?;
    let directory = data_directory("NODES_DIRECTORY", "pliantdb-engine-")?;
    let start = |name, program| {
        let data = format!("{}/{name}", directory.path().display());
        Contender::start(name, program, &["engine", "pliantdb", &data, "async"])
    };
    let this = std::env::current_exe()?;
    let contenders = vec![start("embedded", &*this)?, start(BASELINE, baseline)?];
    let documents = env_number("ENGINE_DOCUMENTS", 100_000)?;
    let mut jobs = document_jobs(documents, milliseconds).to_vec();
    jobs.extend(view_jobs(documents, milliseconds));
    let samples = run_jobs(contenders, &jobs, rounds, Deployment::Embedded)?;
    for (job, _) in jobs {
        for line in samples.lines(
            regression::BENCH,
            job,
            "embedded",
            BASELINE,
            &[("per_s", regression::GOAL)],
        ) {
            println!("{line}");
        }
    }
    Ok(())
}

fn compare(with_jemalloc: &Path) -> Result<(), Failure> {
    let rounds = env_number("ENGINE_ROUNDS", 7)?.max(1);
    let milliseconds = env_number("ENGINE_MILLISECONDS", 1000)?;
    let documents = env_number("ENGINE_DOCUMENTS", 1_000_000)?;
    let directory = data_directory("ENGINE_DIRECTORY", "pliantdb-engine-")?;
    let data = |name: &str| format!("{}/{name}", directory.path().display());
    let this = std::env::current_exe()?;
    let start = |name, engine, api| {
        Contender::start(
            name,
            &this,
            &["engine", engine, &data(&format!("{engine}-{api}")), api],
        )
    };
    let contenders = vec![
        start("async", "pliantdb", "async")?,
        start(ROCKSDB_ASYNC, "rocksdb", "async")?,
        start("blocking", "pliantdb", "blocking")?,
        start(ROCKSDB_BLOCKING, "rocksdb", "blocking")?,
    ];
    let jobs = document_jobs(documents, milliseconds);
    let samples = run_jobs(contenders, &jobs, rounds, Deployment::Embedded)?;
    for (job, goal) in GOALS {
        for (ours, peer) in [("async", ROCKSDB_ASYNC), ("blocking", ROCKSDB_BLOCKING)] {
            for line in samples.lines("engine", job, ours, peer, &[("per_s", goal)]) {
                println!("{line}");
            }
        }
    }
    for (allocator, program) in [("glibc", this.as_path()), ("jemalloc", with_jemalloc)] {
        println!("{}", memory(allocator, program, &data(allocator))?);
    }
    Ok(())
}

/// Measures peak memory while a process with a 1 GiB limit loads and uses many small documents. The goal is the cache
/// size of that memory plan plus 150 MiB.
fn memory(allocator: &'static str, program: &Path, data: &str) -> Result<serde_json::Value, Failure> {
    const LIMIT: u64 = 1 << 30;
    let documents = env_number("ENGINE_MEMORY_DOCUMENTS", 10_000_000)?;
    let arguments = ["engine", "pliantdb", data, "blocking", &LIMIT.to_string()];
    let mut contender = Contender::start(allocator, program, &arguments)?;
    let mut peak = 0;
    for (name, job) in [
        ("load", Job::Load { documents }),
        ("get_64", Job::get(64, 10_000)),
        ("insert_64", Job::insert(64, 5_000)),
    ] {
        peak = contender.run_and_report(name, job, 0, Deployment::Embedded)?.peak;
    }
    drop(contender);
    std::fs::remove_dir_all(data)?;
    let goal = ((LIMIT / 4) >> 20) + 150;
    let peak = peak >> 20;
    Ok(serde_json::json!({
        "bench": "engine", "metric": format!("peak_mib_{documents}_documents_{allocator}"), "pliantdb": peak, "peer": null,
        "peer_name": null, "ratio": null, "spread": null, "goal": goal, "met": peak <= goal,
    }))
}
