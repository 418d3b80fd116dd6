//! Initial data, and foreground writes on a fixed schedule.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use load::http::Connection;
use load::{Failure, next_random, text};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::nodes::clients::{KEYS, VALUE_BYTES};

const TRANSACTION_BYTES: u64 = 256 << 10;
/// The most documents in one transaction.
const TRANSACTION_DOCUMENTS: u64 = 256;
/// The most writes per second of one client.
const CLIENT_RATE: u64 = 10;
/// A write that takes longer has failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads `bytes` of documents with random letters, through all nodes at once.
pub async fn fill(
    nodes: &[SocketAddr],
    database: &str,
    bytes: u64,
    document_bytes: u64,
) -> Result<(), Failure> {
    let documents = bytes.div_ceil(document_bytes);
    let batch = (TRANSACTION_BYTES / document_bytes).clamp(1, TRANSACTION_DOCUMENTS);
    let stride = batch as usize * nodes.len();
    let mut loaders = JoinSet::new();
    for (loader, node) in (0..).zip(nodes.iter().copied()) {
        let path = format!("/v1/{database}/_transaction");
        loaders.spawn(async move {
            let mut connection = Connection::open(node).await?;
            for first in (loader * batch..documents).step_by(stride) {
                let changes = (first..documents.min(first + batch)).map(|id| {
                    let body = text(id, document_bytes as usize);
                    format!(r#"{{"overwrite":{{"collection":"data","id":"{id:010}","body":"{body}"}}}}"#)
                });
                let body = format!("[{}]", changes.collect::<Vec<_>>().join(","));
                connection.send("POST", &path, &body).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    loaders.join_all().await.into_iter().collect()
}

/// Clients that write on a fixed schedule, spread over all nodes. They do not retry.
pub struct Writers {
    clients: JoinSet<Writes>,
    is_stopped: Arc<AtomicBool>,
}

/// The outcomes of writes.
#[derive(Default)]
pub struct Writes {
    /// When each successful write was due, and its latency from then. Time spent behind a slow write counts.
    latencies: Vec<(Instant, Duration)>,
    pub failed: u64,
}

impl Writers {
    pub fn start(nodes: &[SocketAddr], database: &'static str, per_second: u64) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let count = per_second.div_ceil(CLIENT_RATE);
        let spacing = Duration::from_secs(1).div_f64(per_second as f64);
        let (start, mut clients) = (Instant::now(), JoinSet::new());
        for (number, node) in (0..count).zip(nodes.iter().copied().cycle()) {
            let client = Client {
                node,
                database,
                seed: number,
                connection: None,
            };
            let (first, period) = (
                start + spacing.mul_f64(number as f64),
                spacing.mul_f64(count as f64),
            );
            clients.spawn(client.run(first, period, Arc::clone(&is_stopped)));
        }
        Self { clients, is_stopped }
    }

    pub async fn stop(mut self) -> Result<Writes, Failure> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut all = Writes::default();
        while let Some(writes) = self.clients.join_next().await.transpose()? {
            all.latencies.extend(writes.latencies);
            all.failed += writes.failed;
        }
        Ok(all)
    }
}

impl Writes {
    /// The longest latency of the writes that were due in a period.
    pub fn longest_ms(&self, period: &Range<Instant>) -> Option<f64> {
        let within = self.latencies.iter().filter(|(due, _)| period.contains(due));
        Some(within.map(|(_, latency)| *latency).max()?.as_secs_f64() * 1000.0)
    }

    /// The 99th percentile of the writes that were due in a period.
    pub fn p99_ms(&self, period: &Range<Instant>) -> Option<f64> {
        let within = self.latencies.iter().filter(|(due, _)| period.contains(due));
        let mut latencies: Vec<_> = within.map(|(_, latency)| *latency).collect();
        latencies.sort();
        Some(latencies.get(latencies.len() * 99 / 100)?.as_secs_f64() * 1000.0)
    }
}

struct Client {
    node: SocketAddr,
    database: &'static str,
    seed: u64,
    connection: Option<Connection>,
}

impl Client {
    async fn run(mut self, mut due: Instant, period: Duration, is_stopped: Arc<AtomicBool>) -> Writes {
        let body = format!("\"{}\"", text(self.seed, VALUE_BYTES - 2));
        let mut writes = Writes::default();
        while !is_stopped.load(Ordering::Relaxed) {
            sleep_until(due).await;
            let written = timeout(WRITE_TIMEOUT, self.write(&body)).await;
            match written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => writes.latencies.push((due, due.elapsed())),
                Err(error) => {
                    if writes.failed == 0 {
                        eprintln!("a write to {} failed: {error}", self.database);
                    }
                    writes.failed += 1;
                }
            }
            due += period;
        }
        writes
    }

    /// After a failure the next write reconnects.
    async fn write(&mut self, body: &str) -> Result<(), Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.node).await?,
        };
        let key = next_random(&mut self.seed) % KEYS;
        let path = format!("/v1/{}/_kv/bench/k{key}", self.database);
        connection.send("PUT", &path, body).await?;
        self.connection = Some(connection);
        Ok(())
    }
}
