//! Requests splits, merges and read replicas through the admin API. Each request runs on a thread of its own, so that the round's other
//! fault can hit the transfer.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use load::Failure;
use load::http::Connection;
use pliantdb_core::admin::shards::Shards;

use crate::clients::command::DATABASE;
use crate::nemesis::progress;
use crate::testbed::control::ADMIN;
use crate::testbed::hosts::enter_namespace;

/// How long a request is retried. A shard cannot be split while it moves or during a mode switch.
const RETRY_BUDGET: Duration = Duration::from_secs(10);
/// A paused node never responds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(200);
/// With two shards left, bank transfers still cross shards.
const MERGE_MINIMUM: u16 = 2;
const READ_REPLICAS_TIMEOUT: Duration = Duration::from_secs(120);
const DEFAULT_SLOTS: usize = 16;

/// The requests of a run. Each thread returns whether its request succeeded.
pub struct Resharding {
    /// The network namespace of each node.
    namespaces: Vec<PathBuf>,
    token: String,
    splits: Vec<JoinHandle<bool>>,
    merges: Vec<JoinHandle<bool>>,
}

impl Resharding {
    #[must_use]
    pub fn new(namespaces: Vec<PathBuf>, token: String) -> Self {
        Self {
            namespaces,
            token,
            splits: Vec::new(),
            merges: Vec::new(),
        }
    }

    /// Splits within a slot or, every second time, the widest shard. Either repacks the shard first.
    pub fn split(&mut self) {
        let number = self.splits.len();
        let mut bodies = Vec::new();
        if number.is_multiple_of(2) {
            let at = (number / 2 * 7 % DEFAULT_SLOTS) as f64 + 0.25;
            bodies.resize(self.namespaces.len(), serde_json::json!({ "at": at }).to_string());
        }
        // A fraction is refused if a shard starts there already.
        bodies.push("{}".to_owned());
        self.splits.push(self.spawn("POST", "shards/split", bodies));
    }

    /// Lowers the minimum number of shards. The planner then merges shards until the next split raises it.
    pub fn merge(&mut self) {
        let body = serde_json::json!({ "minimum": MERGE_MINIMUM }).to_string();
        self.merges.push(self.spawn("PUT", "shards", vec![body]));
    }

    /// Sets the database's `readReplicas`, and waits until every shard has one.
    ///
    /// # Errors
    /// If the request is refused, or the read replicas do not appear.
    pub fn add_read_replicas(&self, count: u16) -> Result<(), Failure> {
        let body = serde_json::json!({ "readReplicas": count }).to_string();
        if !self.spawn("PUT", "shards", vec![body]).join().unwrap_or(false) {
            return Err("readReplicas was refused; see the rejection above".into());
        }
        let wait = || {
            let (path, start) = (
                format!("/admin/v1/cluster/shards?database={DATABASE}"),
                Instant::now(),
            );
            while start.elapsed() < READ_REPLICAS_TIMEOUT {
                let list: Shards =
                    serde_json::from_slice(&send(&self.namespaces[0], &self.token, "GET", &path, "")?)?;
                if list.shards.iter().all(|shard| !shard.read_replicas.is_empty()) {
                    return Ok(());
                }
                thread::sleep(BACKOFF);
            }
            Err("timed out waiting for read replicas".into())
        };
        thread::scope(|scope| scope.spawn(wait).join()).map_err(|_| "the wait for read replicas panicked")?
    }

    /// Waits for all requests.
    ///
    /// # Errors
    /// If splits were requested and none succeeded.
    pub fn finish(&mut self) -> Result<(), Failure> {
        let count = |requests: &mut Vec<JoinHandle<bool>>| {
            let results = requests.drain(..).map(|request| request.join().unwrap_or(false));
            results.filter(|has_succeeded| *has_succeeded).count()
        };
        let requested = self.splits.len();
        let (splits, merges) = (count(&mut self.splits), count(&mut self.merges));
        if requested == 0 {
            return Ok(());
        }
        progress(&format!(
            "resharding: {splits} of {requested} splits succeeded; the minimum was lowered {merges} times"
        ));
        if splits == 0 {
            return Err(
                format!("none of {requested} requested splits succeeded; see the rejections above").into(),
            );
        }
        Ok(())
    }

    /// Each attempt sends the next of `bodies`, or else the last.
    fn spawn(&self, method: &'static str, resource: &str, bodies: Vec<String>) -> JoinHandle<bool> {
        let path = format!("/admin/v1/cluster/databases/{DATABASE}/{resource}");
        let (namespaces, token) = (self.namespaces.clone(), self.token.clone());
        thread::spawn(move || {
            let start = Instant::now();
            let bodies = bodies.iter().chain(bodies.last().into_iter().cycle());
            for (namespace, body) in namespaces.iter().cycle().zip(bodies) {
                match send(namespace, &token, method, &path, body) {
                    Ok(_) => {
                        progress(&format!("resharding: {method} {path} {body} succeeded"));
                        return true;
                    }
                    Err(_) if start.elapsed() < RETRY_BUDGET => thread::sleep(BACKOFF),
                    Err(error) => {
                        progress(&format!("resharding: {error}"));
                        break;
                    }
                }
            }
            false
        })
    }
}

/// Moves the current thread to a node's host, because its admin listener is reachable only from there.
fn send(namespace: &Path, token: &str, method: &str, path: &str, body: &str) -> Result<Vec<u8>, Failure> {
    enter_namespace(&File::open(namespace)?)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let request = async {
        let mut connection = Connection::open(ADMIN.parse()?).await?.with_token(token);
        connection
            .send(method, path, body)
            .await
            .map(|response| response.to_vec())
    };
    runtime.block_on(async { tokio::time::timeout(ATTEMPT_TIMEOUT, request).await? })
}
