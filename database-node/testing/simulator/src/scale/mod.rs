//! Counts what a large cluster costs when it is idle, when all shards are written, and when a node fails.
//!
//! The consensus core takes no virtual time, and the network has unlimited bandwidth. The results therefore show how much work a
//! node has, but not whether its hardware keeps up.

mod cluster;
mod writers;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use pliantdb_cluster::Meta;

use crate::world::{MS, SECOND, Time, Traffic};
use cluster::Cluster;
use writers::Writers;

const IDLE_SECONDS: u64 = 30;
const ACTIVE_SECONDS: u64 = 3;
/// How often the clients act. This is the resolution of the failover time.
const STEP: Time = 10 * MS;
const TIMEOUT: Time = 120 * SECOND;

/// Receives the name and value of each metric.
pub type Reporter<'a> = &'a mut dyn FnMut(&str, f64);

/// Simulates a cluster in quorum mode, with three replicas per shard.
///
/// # Errors
/// If the size is invalid, or the cluster does not settle or stops serving a shard.
pub fn measure(seed: u64, nodes: usize, shards: usize, report: Reporter<'_>) -> Result<()> {
    ensure!(nodes >= 3, "the number of nodes is {nodes}; choose at least 3");
    ensure!(shards >= 1, "the number of shards is 0; choose at least 1");
    let mut cluster = Cluster::bootstrap(seed, nodes)?;
    cluster.create_shards(shards)?;
    cluster.wait_until_idle()?;
    let (_, leader) = cluster.meta_leader()?;
    let (meta, bytes) = leader
        .meta()
        .zip(leader.meta_bytes())
        .context("the meta state is missing")?;
    report("nodes", meta.nodes().len() as f64);
    report("shards", meta.shards().count() as f64);
    report("shard_peers_per_node", shard_peers_per_node(meta));
    report("meta.state_bytes", bytes as f64);
    report("meta.log_entries", leader.meta_applied() as f64);
    let mut writers = Writers::new(meta);

    count_traffic(&mut cluster, "idle", report, |cluster| {
        cluster.run_for(IDLE_SECONDS * SECOND);
        Ok(())
    })?;

    // The first second wakes the groups.
    writers.write_each_second(&mut cluster, 1)?;
    count_traffic(&mut cluster, "active", report, |cluster| {
        writers.write_each_second(cluster, ACTIVE_SECONDS)
    })?;
    writers.finish(&mut cluster)?;

    // Without the meta leader, its shards need elections and every node must report all its replicas again.
    cluster.wait_until_idle()?;
    let (host, leader) = cluster.meta_leader()?;
    report("failover.lost_leaders", leader.led_groups().len() as f64);
    let killed = cluster.world.now();
    cluster.world.crash(host);
    writers.write_all(&mut cluster)?;
    report(
        "failover.all_shards_written_ms",
        ((cluster.world.now() - killed) / MS) as f64,
    );
    cluster.wait_until("a new meta leader", |cluster| cluster.meta_leader().is_ok())?;
    ensure!(
        cluster.world.divergences.is_empty(),
        "replicas diverged: {:?}",
        cluster.world.divergences
    );
    Ok(())
}

/// The mean number of other nodes with which a node shares a shard. Idle nodes exchange heartbeats with those.
fn shard_peers_per_node(meta: &Meta) -> f64 {
    let mut pairs = BTreeSet::new();
    for (_, record, _) in meta.shards() {
        for node in &record.voters {
            pairs.extend(
                record
                    .voters
                    .iter()
                    .filter(|peer| *peer != node)
                    .map(|peer| (node, peer)),
            );
        }
    }
    pairs.len() as f64 / meta.nodes().len() as f64
}

fn count_traffic(
    cluster: &mut Cluster,
    phase: &str,
    report: Reporter<'_>,
    run: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let start = cluster.world.now();
    cluster.world.traffic = Some(Traffic::default());
    run(cluster)?;
    let seconds = (cluster.world.now() - start) as f64 / SECOND as f64;
    let traffic = cluster
        .world
        .traffic
        .replace(Traffic::default())
        .unwrap_or_default();
    let (leader, _) = cluster.meta_leader()?;
    for (unit, mut by_host) in [("messages", traffic.messages), ("bytes", traffic.bytes)] {
        let of_leader = by_host.remove(&leader).unwrap_or(0) as f64;
        let of_others = by_host.values().sum::<usize>() as f64 / (cluster.world.hosts.len() - 1) as f64;
        report(&format!("{phase}.node_{unit}_per_s"), of_others / seconds);
        report(&format!("{phase}.meta_leader_{unit}_per_s"), of_leader / seconds);
    }
    report(
        &format!("{phase}.largest_report_bytes"),
        traffic.largest_report as f64,
    );
    Ok(())
}
