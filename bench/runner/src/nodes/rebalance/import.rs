//! The bulk load that precedes a spread, and the checks after it.

use std::path::Path;
use std::process::Command;

use load::Failure;
use load::http::Connection;
use load::process::Process;
use serde_json::Value;

use super::dataset::{COLLECTION, Dataset};
use super::{MIB, host};
use crate::nodes::cluster::Cluster;

/// Imports through the leader, and waits until the followers have caught up.
pub fn import(cluster: &Cluster, program: &Path, file: &Path) -> Result<(), Failure> {
    let leader = cluster.leader()?;
    let (_, node) = cluster.nodes().nth(leader).ok_or("the leader is not running")?;
    eprintln!("rebalance: loading through the leader, PID {}", node.pid());
    let mut command = Command::new(program);
    command.args(["import", COLLECTION, "--server", &node.quic_url()]);
    host::output(command.arg("--from").arg(file))?;
    cluster.wait_until_settled()
}

/// Prints each node's peak, and returns the highest.
pub fn peak_rss_mib(cluster: &Cluster) -> Result<f64, Failure> {
    let peaks = cluster
        .nodes()
        .map(|(_, node)| Ok(Process::with_pid(node.pid()).peak()? / MIB));
    let peaks: Vec<u64> = peaks.collect::<Result<_, Failure>>()?;
    eprintln!("peak RSS by node: {peaks:?} MiB");
    Ok(peaks.into_iter().max().unwrap_or(0) as f64)
}

pub async fn check_count(cluster: &Cluster, dataset: &Dataset) -> Result<(), Failure> {
    eprintln!("rebalance: counting");
    let (_, node) = cluster.nodes().next().ok_or("no node is running")?;
    let mut connection = Connection::open(node.address).await?;
    let path = format!("/v1/default/{COLLECTION}/_count");
    let response: Value = serde_json::from_slice(connection.send("GET", &path, "").await?)?;
    if response["count"] != dataset.documents {
        return Err(format!("expected {} documents, but counted {response}", dataset.documents).into());
    }
    Ok(())
}
