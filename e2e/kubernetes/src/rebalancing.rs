//! Sample databases for rebalancing tests, and the plans that move them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::command::{Output, run_with_input, wait_for};
use crate::database::Database;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Databases of equal size, each with one large document.
pub struct SampleData {
    /// The names of the databases.
    pub names: Vec<String>,
}

impl SampleData {
    /// The approximate size of each database.
    pub const BYTES: u64 = 512 << 10;

    pub fn create(cluster: &Database<'_>, count: usize) -> Self {
        let names: Vec<String> = (0..count).map(|index| format!("sample{index}")).collect();
        let (address, token) = (cluster.address(), cluster.token());
        for name in &names {
            for (path, body) in [
                (name.clone(), "{}".into()),
                (format!("{name}/things/large"), document(name)),
            ] {
                let mut put = Database::curl_command(&address, &token, &["-X", "PUT", "--json", "@-"], &path);
                // Creating a database includes an election, which is slow on a busy machine.
                run_with_input(put.args(["--max-time", "60"]), &body).ok();
            }
        }
        Self { names }
    }

    /// Checks that every database still has its document.
    ///
    /// # Panics
    /// When one does not.
    #[track_caller]
    pub fn verify(&self, cluster: &Database<'_>) {
        let (address, token) = (cluster.address(), cluster.token());
        for name in &self.names {
            let mut get = Database::curl_command(
                &address,
                &token,
                &["--retry", "3", "--retry-all-errors"],
                &format!("{name}/things/large"),
            );
            assert!(
                run_with_input(&mut get, "").ok().ends_with(&document(name)),
                "the document in {name} changed"
            );
        }
    }
}

/// Pseudo-random text, so that compression does not shorten a move.
fn document(database: &str) -> String {
    let mut state = database
        .bytes()
        .fold(1_u64, |state, byte| state * 31 + u64::from(byte));
    let words = (0..SampleData::BYTES / 8).map(|_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        format!("{:08x}", state >> 32)
    });
    json!({"text": String::from_iter(words)}).to_string()
}

impl Database<'_> {
    /// Merges `spec` into the cluster's spec.
    #[track_caller]
    pub fn change(&self, spec: &Value) {
        self.namespace.patch(self.name, &json!({"spec": spec})).ok();
    }

    /// Runs `kubectl pliant` in the cluster's namespace.
    pub fn plugin(&self, arguments: &[&str]) -> Output {
        let mut kubectl = crate::Testbed::command("kubectl");
        kubectl
            .args(["pliant", "--namespace", self.namespace.name()])
            .args(arguments);
        run_with_input(&mut kubectl, "")
    }

    /// Waits until the status of the latest `PliantRebalance` satisfies `holds`, and returns it.
    #[track_caller]
    pub fn await_plan(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let show = || {
            self.plugin(&["rebalance", "show", self.name, "-o", "json"])
                .json()
        };
        wait_for(what, TIMEOUT, show, |shown| holds(&shown["plan"]))["plan"].take()
    }

    /// Waits until the latest plan is in `phase`.
    #[track_caller]
    pub fn await_phase(&self, phase: &str) -> Value {
        self.await_plan(&format!("a plan in the phase {phase}"), |plan| {
            plan["phase"] == phase
        })
    }

    /// Waits until the cluster has exactly `nodes` members and nothing is left to move.
    #[track_caller]
    pub fn await_balanced(&self, nodes: usize) {
        wait_for(
            &format!("{nodes} balanced nodes"),
            TIMEOUT,
            || self.status(),
            |status| {
                status["members"].as_array().map(Vec::len) == Some(nodes)
                    && status["rebalance"]["state"] == "Balanced"
            },
        );
    }

    /// The nodes that vote for `database`, sorted.
    ///
    /// # Panics
    /// When the database does not exist.
    #[track_caller]
    pub fn voters(&self, database: &str) -> Vec<String> {
        let status = self.cluster_status();
        let mut databases = status["databases"].as_array().into_iter().flatten();
        let found = databases
            .find(|found| found["name"] == database)
            .expect("the database");
        let mut voters: Vec<String> = serde_json::from_value(found["voters"].clone()).expect("names");
        voters.sort();
        voters
    }
}
