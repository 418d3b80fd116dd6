//! The bulk load that precedes a spread, and its costs.

use std::path::Path;
use std::process::Command;

use load::Failure;
use load::http::Connection;
use load::process::Process;
use serde_json::Value;
use tokio::time::Instant;

use super::dataset::{COLLECTION, Dataset};
use super::{MIB, host};
use crate::nodes::cluster::Cluster;
use crate::nodes::foreground::timed;
use crate::nodes::profile::{Profile, Role, Usage};

pub struct Loaded {
    pub seconds: f64,
    /// The bytes that the average node wrote to disk, per byte of the file.
    pub written_per_byte: f64,
    pub peak_rss_mib: f64,
}

/// Imports through the leader. The costs include the followers' catch-up; the duration does not.
pub async fn import(cluster: &Cluster, program: &Path, file: &Path) -> Result<Loaded, Failure> {
    let leader = cluster.leader()?;
    let (_, node) = cluster.nodes().nth(leader).ok_or("the leader is not running")?;
    eprintln!("rebalance: loading through the leader, PID {}", node.pid());
    let before = Usage::read_all(cluster).await?;
    let mut command = Command::new(program);
    command.args(["import", COLLECTION, "--server", &node.quic_url()]);
    let (_, seconds) = timed(|| host::output(command.arg("--from").arg(file)))?;
    cluster.wait_until_settled()?;
    let after = Usage::read_all(cluster).await?;
    let (mut profile, mut written) = (Profile::default(), 0);
    for (index, (before, after)) in before.iter().zip(&after).enumerate() {
        let role = if index == leader {
            Role::Leader
        } else {
            Role::Followers
        };
        profile.add(role, before, after, 1);
        written += after.disk_bytes - before.disk_bytes;
    }
    let written_per_byte = written as f64 / after.len() as f64 / file.metadata()?.len() as f64;
    eprintln!("  {seconds:.1} s, {written_per_byte:.2} bytes written per node and byte");
    profile.print_cpu_seconds("CPU s of the load", [Role::Leader, Role::Followers]);
    Ok(Loaded {
        seconds,
        written_per_byte,
        peak_rss_mib: peak_rss_mib(cluster)?,
    })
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

/// Returns the seconds that counting took.
pub async fn check_count(cluster: &Cluster, dataset: &Dataset) -> Result<f64, Failure> {
    eprintln!("rebalance: counting");
    let (_, node) = cluster.nodes().next().ok_or("no node is running")?;
    let mut connection = Connection::open(node.address).await?;
    let (path, start) = (format!("/v1/default/{COLLECTION}/_count"), Instant::now());
    let response: Value = serde_json::from_slice(connection.send("GET", &path, "").await?)?;
    if response["count"] != dataset.documents {
        return Err(format!("expected {} documents, but counted {response}", dataset.documents).into());
    }
    Ok(start.elapsed().as_secs_f64())
}
