//! Compares `pliant-node`, over QUIC and HTTP, with PostgreSQL on the same machine and disk. Each job runs on every
//! contender in turn, for several rounds. Prints one JSON line per metric.
//!
//! `e2e/bench server` passes the paths of the binaries. Environment: `SERVER_ROUNDS`, `SERVER_MILLISECONDS` (per timed
//! run), `SERVER_DOCUMENTS`, `SERVER_DIRECTORY`.

mod node_contender;
mod postgres_contender;

use load::job::Job;
use load::{Failure, env_number};

use crate::contender::{Contender, Deployment, run_jobs};
use crate::data_directory;

const POSTGRES: &str = "PostgreSQL 15";

/// The target throughput ratio to PostgreSQL.
const GOAL: f64 = 1.0;

pub fn run(arguments: &[&str]) -> Result<(), Failure> {
    match arguments {
        ["node", directory, node, protocol] => {
            node_contender::run(directory.as_ref(), node.as_ref(), protocol)
        }
        ["postgres", directory, programs] => postgres_contender::run(directory, programs),
        [node, postgres] => compare(node, postgres),
        _ => Err("usage: benchmarks server PLIANT-NODE POSTGRES-PROGRAMS".into()),
    }
}

fn compare(node: &str, postgres: &str) -> Result<(), Failure> {
    let rounds = env_number("SERVER_ROUNDS", 5)?.max(1);
    let milliseconds = env_number("SERVER_MILLISECONDS", 3000)?;
    let documents = env_number("SERVER_DOCUMENTS", 100_000)?;
    let directory = data_directory("SERVER_DIRECTORY", "pliantdb-server-")?;
    let data = |name: &str| format!("{}/{name}", directory.path().display());
    let this = std::env::current_exe()?;
    let contenders = vec![
        Contender::start("quic", &this, &["server", "node", &data("quic"), node, "quic"])?,
        Contender::start("http", &this, &["server", "node", &data("http"), node, "http"])?,
        Contender::start(POSTGRES, &this, &["server", "postgres", &data("pg"), postgres])?,
    ];
    let jobs = [
        ("load", Job::Load { documents }),
        ("get_64", Job::get(64, milliseconds)),
        ("insert_64", Job::insert(64, milliseconds)),
    ];
    let samples = run_jobs(contenders, &jobs, rounds, Deployment::Server)?;
    for protocol in ["quic", "http"] {
        for job in ["insert_64", "get_64"] {
            for line in samples.lines("server", job, protocol, POSTGRES, &[("per_s", GOAL)]) {
                println!("{line}");
            }
        }
    }
    Ok(())
}
