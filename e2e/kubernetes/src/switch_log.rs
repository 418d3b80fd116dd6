//! Follows the logs of a cluster's nodes, to act right after a mode switch completes.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

use crate::database::Database;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The log message of a switch, in the current and the released wording. Upgrade tests read both.
const MESSAGES: [&str; 2] = [
    "mode or leader switch entered a new phase",
    "the mode or the leader changes",
];

/// The logs of a database's nodes since a point in time.
#[derive(Debug)]
pub struct SwitchLog<'a> {
    database: &'a Database<'a>,
    pods: Vec<String>,
    since: Timestamp,
}

impl<'a> SwitchLog<'a> {
    /// Covers the log lines from now on.
    pub fn from_now(database: &'a Database<'a>) -> Self {
        Self {
            database,
            pods: database.members("Active"),
            since: Timestamp::now(),
        }
    }

    /// Returns as soon as a node logs the completion of a switch.
    ///
    /// # Panics
    /// When none does in time.
    #[track_caller]
    pub fn await_completion(&self) {
        let (sender, receiver) = channel();
        let _followers: Vec<_> = self
            .pods
            .iter()
            .map(|pod| {
                let mut kubectl = self.database.namespace.command();
                let log = ["logs", "--follow", &self.since_time(), pod];
                let mut log = kubectl.args(log).stdout(Stdio::piped()).spawn().expect("kubectl");
                let lines = BufReader::new(log.stdout.take().expect("a pipe")).lines();
                let (sender, since) = (sender.clone(), self.since);
                std::thread::spawn(move || {
                    let mut lines = lines.map_while(Result::ok);
                    if lines.any(|line| completed_at(&line).is_some_and(|at| at >= since)) {
                        // Fails if another node has already reported it.
                        let _ = sender.send(());
                    }
                });
                LogFollower(log)
            })
            .collect();
        drop(sender);
        receiver
            .recv_timeout(TIMEOUT)
            .expect("a node logs the completion of the switch");
    }

    /// kubectl only supports whole seconds here.
    fn since_time(&self) -> String {
        format!("--since-time={}", self.since)
    }
}

/// The time of a log line, if it reports the completion of a switch.
fn completed_at(line: &str) -> Option<Timestamp> {
    if !MESSAGES.iter().any(|message| line.contains(message)) {
        return None;
    }
    let line: Value = serde_json::from_str(line).ok()?;
    let has_ended = line["phase"] == "Ended";
    has_ended.then(|| line["timestamp"].as_str()?.parse().ok())?
}

/// A `kubectl logs --follow` process, killed on drop.
struct LogFollower(Child);

impl Drop for LogFollower {
    fn drop(&mut self) {
        // Fails only if it has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
