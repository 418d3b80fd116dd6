//! Foreground writes on a fixed schedule.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use load::http::Connection;
use load::{Failure, next_random};
use pliantdb_core::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// The most writes per second of one client.
const CLIENT_RATE: u64 = 10;
/// A write that takes longer has failed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the path and the body of a request from a random number.
type Request = dyn Fn(u64) -> (String, String) + Send + Sync;

/// Clients that write on a fixed schedule, spread over all nodes. They do not retry.
pub struct Writers {
    clients: JoinSet<()>,
    writes: Arc<Mutex<Writes>>,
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
    pub fn with_request(nodes: &[SocketAddr], per_second: u64, request: Arc<Request>) -> Self {
        Self::with_method(nodes, None, per_second, "PUT", request)
    }

    /// With `GET`, the clients read instead.
    pub fn with_method(
        nodes: &[SocketAddr],
        token: Option<&str>,
        per_second: u64,
        method: &'static str,
        request: Arc<Request>,
    ) -> Self {
        let writes = Arc::default();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let count = per_second.div_ceil(CLIENT_RATE);
        let spacing = Duration::from_secs(1).div_f64(per_second as f64);
        let (start, mut clients) = (Instant::now(), JoinSet::new());
        for (number, node) in (0..count).zip(nodes.iter().copied().cycle()) {
            let client = Client {
                node,
                token: token.map(str::to_owned),
                method,
                request: Arc::clone(&request),
                writes: Arc::clone(&writes),
                seed: number,
                connection: None,
            };
            let (first, period) = (
                start + spacing.mul_f64(number as f64),
                spacing.mul_f64(count as f64),
            );
            clients.spawn(client.run(first, period, Arc::clone(&is_stopped)));
        }
        Self {
            clients,
            writes,
            is_stopped,
        }
    }

    /// The 99th percentile of the writes that have completed since `start`.
    pub fn recent_p99_ms(&self, start: Instant) -> Option<f64> {
        let writes = self.writes.lock();
        let newest_first = writes.latencies.iter().rev();
        p99_ms(newest_first.take_while(|(due, latency)| *due + *latency >= start))
    }

    pub async fn stop(mut self) -> Result<Writes, Failure> {
        self.is_stopped.store(true, Ordering::Relaxed);
        while self.clients.join_next().await.transpose()?.is_some() {}
        Ok(std::mem::take(&mut *self.writes.lock()))
    }
}

impl Writes {
    /// The 99th percentile of the writes that were due in a period.
    pub fn p99_ms(&self, period: &Range<Instant>) -> Option<f64> {
        self.p99_across_ms(std::slice::from_ref(period))
    }

    pub fn p99_across_ms(&self, periods: &[Range<Instant>]) -> Option<f64> {
        let is_measured = |due: &Instant| periods.iter().any(|period| period.contains(due));
        p99_ms(self.latencies.iter().filter(|(due, _)| is_measured(due)))
    }
}

fn p99_ms<'w>(writes: impl Iterator<Item = &'w (Instant, Duration)>) -> Option<f64> {
    let mut latencies: Vec<_> = writes.map(|(_, latency)| *latency).collect();
    latencies.sort();
    Some(latencies.get(latencies.len() * 99 / 100)?.as_secs_f64() * 1000.0)
}

struct Client {
    node: SocketAddr,
    token: Option<String>,
    method: &'static str,
    request: Arc<Request>,
    writes: Arc<Mutex<Writes>>,
    seed: u64,
    connection: Option<Connection>,
}

impl Client {
    async fn run(mut self, mut due: Instant, period: Duration, is_stopped: Arc<AtomicBool>) {
        let mut has_failed = false;
        while !is_stopped.load(Ordering::Relaxed) {
            let (path, body) = (self.request)(next_random(&mut self.seed));
            sleep_until(due).await;
            let written = timeout(WRITE_TIMEOUT, self.write(&path, &body)).await;
            let mut writes = self.writes.lock();
            match written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => writes.latencies.push((due, due.elapsed())),
                Err(error) => {
                    if !has_failed {
                        eprintln!("{} {path} failed: {error}", self.method);
                    }
                    has_failed = true;
                    writes.failed += 1;
                }
            }
            due += period;
        }
    }

    /// After a failure the next write reconnects.
    async fn write(&mut self, path: &str, body: &str) -> Result<(), Failure> {
        let mut connection = match (self.connection.take(), &self.token) {
            (Some(connection), _) => connection,
            (None, Some(token)) => Connection::open(self.node).await?.with_token(token),
            (None, None) => Connection::open(self.node).await?,
        };
        connection.send(self.method, path, body).await?;
        self.connection = Some(connection);
        Ok(())
    }
}
