//! A light workload that continues across outages: it writes numbered documents, each until it is acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::command::{run, wait_for};
use crate::database::Database;

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(180);
/// How long a write may fail before the cluster's status must show a problem.
const DETECTION_TIME: Duration = Duration::from_secs(45);

/// Writes to the collection `entries` of a database, until it is finished or dropped.
#[derive(Debug)]
pub struct Ledger {
    collection: String,
    acknowledged: Arc<AtomicU64>,
    stop: mpsc::Sender<()>,
    /// Returns the errors of the failed attempts.
    thread: JoinHandle<Vec<String>>,
}

impl Ledger {
    /// Continues a ledger that has the entries `0..existing`.
    pub fn start(cluster: &Database<'_>, database: &str, existing: u64) -> Self {
        let (address, token) = (cluster.address(), cluster.token());
        let (collection, acknowledged) = (format!("{database}/entries"), Arc::new(AtomicU64::new(existing)));
        let mut reasons = cluster.namespace.command();
        reasons.args([
            "get",
            "pliantcluster",
            cluster.name,
            "-o",
            "jsonpath={.status.conditions[*].reason}",
        ]);
        let mut logs = cluster.namespace.command();
        logs.args([
            "logs",
            "--prefix",
            "--ignore-errors",
            "--since=90s",
            "--tail=100",
            "--selector",
        ])
        .arg(format!("app.kubernetes.io/instance={}", cluster.name));
        let (stop, stopped) = mpsc::channel();
        let (prefix, next) = (collection.clone(), Arc::clone(&acknowledged));
        let thread = std::thread::spawn(move || {
            let (mut failures, mut unreported_since) = (Vec::new(), Instant::now());
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let path = format!("{prefix}/{}", next.load(Ordering::SeqCst));
                let started = Instant::now();
                let response = run(&mut Database::curl_command(
                    &address,
                    &token,
                    &["-X", "PUT", "--json", "{}"],
                    &path,
                ));
                if response.success {
                    next.fetch_add(1, Ordering::SeqCst);
                    unreported_since = Instant::now();
                    continue;
                }
                failures.push(format!(
                    "{}, after {:?}: {} {}",
                    jiff::Timestamp::now(),
                    started.elapsed(),
                    response.stderr.trim(),
                    response.stdout
                ));
                if failures.len() == 1 {
                    // These pods may be gone by the end of the test.
                    eprintln!("--- logs at the first failed write\n{}", run(&mut logs).stdout);
                }
                let reasons = run(&mut reasons).stdout;
                if !(reasons.contains("NodesReady") && reasons.contains("AsExpected")) {
                    unreported_since = Instant::now();
                }
                assert!(
                    unreported_since.elapsed() < DETECTION_TIME,
                    "the status stays healthy while writes fail: {response:?}"
                );
                std::thread::sleep(Duration::from_secs(1));
            }
            failures
        });
        Self {
            collection,
            acknowledged,
            stop,
            thread,
        }
    }

    /// The number of acknowledged entries.
    pub fn count(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits for enough further entries to reach each of a few shards.
    #[track_caller]
    pub fn await_writes(&self) {
        let target = self.count() + 30;
        wait_for(
            &format!("{target} acknowledged writes"),
            TIMEOUT,
            || self.count(),
            |count| *count >= target,
        );
    }

    /// # Panics
    /// If an acknowledged entry is missing.
    #[track_caller]
    pub fn verify(&self, cluster: &Database<'_>) {
        let mut lost: BTreeSet<String> = (0..self.count()).map(|id| id.to_string()).collect();
        let mut after = Some(String::new());
        while let Some(query) = after {
            let read = || cluster.curl(&[], &format!("{}?limit=1000{query}", self.collection));
            let page = wait_for("the ledger", TIMEOUT, read, |page| page.success).json();
            for document in page["documents"].as_array().expect("documents") {
                lost.remove(document["id"].as_str().expect("an id"));
            }
            after = page["next"].as_str().map(|next| format!("&after={next}"));
        }
        assert!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
    }

    /// Stops writing, and returns the errors of the failed attempts.
    ///
    /// # Panics
    /// If the cluster's status stayed healthy while writes failed.
    pub fn finish(self) -> Vec<String> {
        drop(self.stop);
        self.thread.join().expect("the status reports every outage")
    }
}
