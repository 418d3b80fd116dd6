//! Measures how long writes stall when a database's leader is killed in quorum mode.
//!
//! A few clients write continuously and move to the next node after an error. The result is the time from the leader's
//! exit to the first acknowledgement of a write sent after it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use load::comparison::{median, round, spread};
use load::http::Connection as Http;
use load::{Failure, env_number};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Mode};
use super::metrics::{LEADERSHIPS, Metrics};

const CLIENTS: usize = 8;
/// The delay between a client's writes. Together, the clients write about 400 times per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The target for the 99th percentile, in seconds.
const GOAL: f64 = 1.5;

/// Runs all trials.
pub fn run(runtime: &Runtime, node: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let trials = env_number("NODES_FAILOVERS", 50)?.max(1);
    let mut cluster = Cluster::bootstrap(node, &directory.join("pliantdb"), Mode::Quorum)?;
    let mut seconds = Vec::new();
    let leader = cluster.leader()?;
    for trial in 0..trials {
        let took = runtime.block_on(run_trial(&mut cluster, leader))?;
        eprintln!("failover {trial}: {:.0} ms", took.as_secs_f64() * 1000.0);
        seconds.push(took.as_secs_f64());
        cluster.start(leader)?;
        cluster.wait_until_settled()?;
        runtime.block_on(wait_until_leading(&cluster, leader))?;
    }
    let mut sorted = seconds.clone();
    sorted.sort_by(f64::total_cmp);
    let at = ((sorted.len() - 1) as f64 * 0.99).ceil() as usize;
    let p99 = sorted.get(at).copied().unwrap_or(f64::NAN);
    let line = |metric: &str, value: f64, goal: Option<f64>| {
        serde_json::json!({
            "bench": "nodes", "metric": metric, "pliantdb": round(value), "pliantdb_spread": spread(&seconds),
            "peer": null, "peer_name": null, "ratio": null, "spread": null, "goal": goal,
            "met": goal.map(|goal| value <= goal),
        })
        .to_string()
    };
    Ok(vec![
        line("failover_p50_s", median(&seconds).unwrap_or(f64::NAN), None),
        line("failover_p99_s", p99, Some(GOAL)),
    ])
}

/// Waits until the leadership has returned to the restarted node, so that the next trial does not kill a follower.
///
/// The cluster's status names the desired leader, not the current one. The node's own counter starts at zero, and the
/// meta group has another desired leader.
async fn wait_until_leading(cluster: &Cluster, leader: usize) -> Result<(), Failure> {
    let node = cluster.nodes().find(|(index, _)| *index == leader);
    let (_, node) = node.ok_or("the leader is not running")?;
    let leading = async {
        while Metrics::scrape(node).await?.value(LEADERSHIPS).unwrap_or(0.0) < 1.0 {
            sleep(WRITE_INTERVAL).await;
        }
        Ok(())
    };
    timeout(TIMEOUT, leading)
        .await
        .map_err(|_| format!("the restarted node did not lead within {TIMEOUT:?}"))?
}

async fn run_trial(cluster: &mut Cluster, leader: usize) -> Result<Duration, Failure> {
    let (acks, mut acknowledged) = unbounded_channel();
    let nodes: Arc<[SocketAddr]> = cluster.http().into_iter().map(|(_, address)| address).collect();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| tokio::spawn(write(client, Arc::clone(&nodes), acks.clone())))
        .collect();
    // Let the load start, and kill at a random point between two heartbeats.
    let nanos = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)?
        .subsec_nanos();
    sleep(Duration::from_millis(500 + u64::from(nanos % 300))).await;
    cluster.kill(leader);
    let killed = Instant::now();
    let first = async {
        loop {
            let (sent, at): (Instant, Instant) =
                acknowledged.recv().await.ok_or("all clients have exited")?;
            if sent >= killed {
                return Ok::<_, Failure>(at.duration_since(killed));
            }
        }
    };
    let took = timeout(TIMEOUT, first).await;
    for client in clients {
        client.abort();
    }
    took.map_err(|_| format!("no write was acknowledged within {TIMEOUT:?}"))?
}

/// Writes in a loop, and reports the send time and acknowledgement time of each successful write.
async fn write(client: usize, nodes: Arc<[SocketAddr]>, acks: UnboundedSender<(Instant, Instant)>) {
    let mut at = client;
    let path = format!("/v1/default/_kv/failover/k{client}");
    let mut connection = None;
    loop {
        let Some(address) = nodes.get(at % nodes.len()) else {
            return;
        };
        if connection.is_none() {
            connection = Http::open(*address).await.ok();
        }
        let sent = Instant::now();
        let is_done = match &mut connection {
            Some(open) => open.send("PUT", &path, "\"light\"").await.is_ok(),
            None => false,
        };
        if is_done {
            // Fails only when the trial is over.
            let _ = acks.send((sent, Instant::now()));
        } else {
            (connection, at) = (None, at + 1);
        }
        sleep(WRITE_INTERVAL).await;
    }
}
