//! Benchmarks local clusters of three `pliant-node` processes. It compares them with etcd, with PostgreSQL with a
//! synchronous replica, and with a standalone node. It also measures write stalls during a failover or a mode switch.
//! Prints one JSON line per metric.
//!
//! `e2e/bench nodes` passes the part to run and the binaries. Environment: `NODES_ROUNDS`, `NODES_MILLISECONDS` (per
//! timed run), `NODES_FAILOVERS`, `NODES_SWITCHES`, `NODES_DIRECTORY`, and the comma-separated filters `NODES_JOBS` and
//! `NODES_CONTENDERS`.
//!
//! `e2e/bench rebalance` runs the part `rebalance`, and lists its variables.

mod clients;
mod cluster;
mod etcd;
mod failover;
mod rebalance;
mod switch;
mod throughput;

use std::path::PathBuf;

use load::Failure;

use crate::data_directory;

const USAGE: &str = "usage: benchmarks nodes quorum|one-leader|failover|switch PLIANT-NODE ETCD ETCD-LOAD POSTGRES-PROGRAMS, \
     or benchmarks nodes rebalance PLIANT-NODE";

struct Programs {
    node: PathBuf,
    etcd: PathBuf,
    etcd_load: PathBuf,
    postgres: PathBuf,
}

pub fn run(arguments: &[&str]) -> Result<(), Failure> {
    let argument = |at: usize| arguments.get(at).copied().ok_or(USAGE);
    let part = argument(0)?;
    let program = |at| argument(at).map(PathBuf::from);
    let programs = || {
        Ok::<_, Failure>(Programs {
            node: program(1)?,
            etcd: program(2)?,
            etcd_load: program(3)?,
            postgres: program(4)?,
        })
    };
    let directory = data_directory("NODES_DIRECTORY", "pliantdb-nodes-")?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let lines = match part {
        "quorum" => throughput::quorum(&runtime, &programs()?, directory.path()),
        "one-leader" => throughput::one_leader(&runtime, &programs()?, directory.path()),
        "failover" => failover::run(&runtime, &programs()?, directory.path()),
        "switch" => switch::run(&runtime, &programs()?, directory.path()),
        "rebalance" => rebalance::run(&runtime, &program(1)?, directory.path()),
        _ => Err(USAGE.into()),
    }?;
    for line in lines {
        println!("{line}");
    }
    Ok(())
}
