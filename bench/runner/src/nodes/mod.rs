//! Benchmarks local clusters of three `pliant-node` processes. It compares them with etcd, with PostgreSQL with a
//! synchronous replica, with a MongoDB replica set, and with a standalone node. It also measures write stalls during a
//! failover or a mode switch. Prints one JSON line per metric.
//!
//! `e2e/bench nodes` passes the part to run and the binaries, and lists the environment variables.
//!
//! The benchmarks `backup`, `capacity`, `isolation`, `overwrites`, `rebalance`, `regression`, `shards` and `windows` run the other parts, and list their variables.

mod admin;
mod backup;
mod cgroup;
mod clients;
mod cluster;
mod documents;
mod etcd;
mod failover;
mod foreground;
mod isolation;
mod metrics;
mod mongodb;
mod open_loop;
mod overwrites;
mod peer;
mod profile;
mod rebalance;
pub mod regression;
mod rounds;
mod scrub;
mod shards;
mod switch;
mod throughput;

use std::path::Path;

use load::Failure;

use crate::data_directory;

const USAGE: &str = "usage: benchmarks nodes quorum PLIANT-NODE GO-PROGRAMS POSTGRES-PROGRAMS, \
     benchmarks nodes documents|scale-out PLIANT-NODE GO-PROGRAMS MONGOD, \
     benchmarks nodes capacity|isolation PLIANT-NODE GO-PROGRAMS [MONGOD], \
     benchmarks nodes standalone-backup|sharded-backup PLIANT-NODE GO-PROGRAMS [MONGOD MONGO-TOOLS], \
     benchmarks nodes scrub PLIANT-NODE GO-PROGRAMS, \
     benchmarks nodes regression PLIANT-NODE BASELINE-NODE, \
     benchmarks nodes overwrites PLIANT-NODE BASELINE-NODE GO-PROGRAMS, \
     benchmarks nodes windows PLIANT-NODE KUBECTL, \
     or benchmarks nodes one-leader|failover|switch|spread PLIANT-NODE";

pub fn run(arguments: &[&str]) -> Result<(), Failure> {
    let (part, paths) = arguments.split_first().ok_or(USAGE)?;
    let paths: Vec<&Path> = paths.iter().map(Path::new).collect();
    let temporary = data_directory("NODES_DIRECTORY", "pliantdb-nodes-")?;
    let directory = temporary.path();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let lines = match (*part, paths.as_slice()) {
        ("quorum", [node, go, postgres]) => throughput::quorum(&runtime, node, go, postgres, directory),
        ("documents", [node, go, mongod]) => documents::run(&runtime, node, go, mongod, directory),
        ("one-leader", [node]) => throughput::one_leader(&runtime, node, directory),
        ("failover", [node]) => failover::run(&runtime, node, directory),
        ("switch", [node]) => switch::run(&runtime, node, directory),
        ("spread", [node]) => rebalance::spread::run(&runtime, node, directory),
        ("windows", [node, kubectl]) => runtime.block_on(rebalance::windows::run(node, kubectl, directory)),
        ("regression", [node, baseline]) => return regression::run(&runtime, node, baseline, directory),
        ("capacity", [node, go, peer @ ..]) => {
            return shards::capacity::run(&runtime, node, go, peer.first().copied(), directory);
        }
        ("isolation", [node, go, peer @ ..]) => {
            return isolation::run(node, go, peer.first().copied(), directory);
        }
        ("overwrites", [node, baseline, go]) => overwrites::run(&runtime, [node, baseline], go, directory),
        ("scrub", [node, go]) => scrub::run(&runtime, node, go, directory),
        ("scale-out", [node, go, mongod]) => shards::scale_out::run(&runtime, node, go, mongod, directory),
        ("standalone-backup", [node, go, peer @ ..]) => {
            backup::run(&runtime, backup::Layout::Standalone, node, go, peer, directory)
        }
        ("sharded-backup", [node, go, peer @ ..]) => {
            backup::run(&runtime, backup::Layout::Sharded, node, go, peer, directory)
        }
        _ => Err(USAGE.into()),
    }?;
    for line in lines {
        println!("{line}");
    }
    Ok(())
}
