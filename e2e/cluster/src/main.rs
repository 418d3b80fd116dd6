//! Benchmarks the consensus core and its driver on three nodes. Prints one JSON line per metric.
//!
//! - `cluster-bench idle`: many idle groups, with one process per node on a real disk; then kills each node in turn
//! - `cluster-bench fsyncs`: 64 writers on 16 groups, with the same setup
//! - `cluster-bench throughput`: small commands to three nodes in one process, on in-memory stores
//! - `cluster-bench node …`: runs one node process
//!
//! Environment: `CLUSTER_DIRECTORY`, `CLUSTER_ROUNDS`, `CLUSTER_IDLE_GROUPS`, `CLUSTER_IDLE_SECONDS` (per round),
//! `CLUSTER_WRITERS`, `CLUSTER_GROUPS`, `CLUSTER_MILLISECONDS` (per round), `CLUSTER_IN_FLIGHT`, `CLUSTER_ENCODE`
//! (whether in-process nodes serialize their envelopes).

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

mod fsyncs;
mod idle;
mod metrics;
mod node;
mod processes;
mod sockets;
mod throughput;
mod workload;

use load::Failure;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const NODES: usize = 3;

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments.as_slice() {
        ["node", index, directory] => node::serve(index.parse()?, directory.as_ref()),
        ["idle"] => idle::run(),
        ["fsyncs"] => fsyncs::run(),
        ["throughput"] => throughput::run(),
        _ => Err("usage: cluster-bench idle|fsyncs|throughput".into()),
    }
}

/// Creates a temporary directory for the nodes' data.
fn directory() -> Result<tempfile::TempDir, Failure> {
    let directory = std::env::var("CLUSTER_DIRECTORY").unwrap_or_else(|_| "/var/tmp".to_owned());
    let builder = tempfile::Builder::new()
        .prefix("pliantdb-cluster-")
        .tempdir_in(directory)?;
    Ok(builder)
}
