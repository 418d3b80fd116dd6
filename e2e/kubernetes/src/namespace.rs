//! A per-test namespace, deleted on drop.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::command::{Output, run, run_with_input, wait_for};
use crate::testbed::Testbed;

/// A namespace in which pods must meet the restricted Pod Security level.
#[derive(Debug)]
pub struct Namespace {
    name: String,
    /// Whether the test created it, and so deletes it.
    is_owned: bool,
}

impl Namespace {
    /// Creates the namespace `e2e-{name}`.
    ///
    /// # Panics
    /// If it cannot be created.
    pub fn new(name: &str) -> Self {
        let name = format!("e2e-{name}");
        Testbed::kubectl(&["create", "namespace", &name]).ok();
        let level = "pod-security.kubernetes.io/enforce=restricted";
        Testbed::kubectl(&["label", "namespace", &name, level]).ok();
        Self { name, is_owned: true }
    }

    /// The namespace of the quickstart database that `e2e/up` creates. It is not deleted.
    pub fn of_quickstart() -> Self {
        Self {
            name: "default".into(),
            is_owned: false,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Builds a kubectl command for this namespace.
    pub(crate) fn command(&self) -> Command {
        let mut kubectl = Testbed::command("kubectl");
        kubectl.args(["--namespace", &self.name]);
        kubectl
    }

    /// Runs kubectl in this namespace.
    pub fn kubectl(&self, arguments: &[&str]) -> Output {
        run(self.command().args(arguments))
    }

    /// `kubectl apply` of a manifest.
    pub fn apply(&self, manifest: &Value) -> Output {
        run_with_input(self.command().args(["apply", "-f", "-"]), &manifest.to_string())
    }

    /// `kubectl patch` of a PliantCluster.
    pub fn patch(&self, cluster: &str, patch: &Value) -> Output {
        self.kubectl(&[
            "patch",
            "pliantcluster",
            cluster,
            "--type=merge",
            "-p",
            &patch.to_string(),
        ])
    }

    /// An object as JSON; `null` when there is none.
    pub fn get(&self, kind: &str, name: &str) -> Value {
        let output = self.kubectl(&["get", kind, name, "--ignore-not-found", "-o", "json"]);
        if output.success && output.stdout.is_empty() {
            Value::Null
        } else {
            output.json()
        }
    }

    /// The names of all objects of a kind.
    pub fn names(&self, kind: &str) -> Vec<String> {
        let names = self
            .kubectl(&["get", kind, "-o", "jsonpath={.items[*].metadata.name}"])
            .ok();
        names.split_whitespace().map(String::from).collect()
    }

    /// A PliantCluster's condition as (status, reason, message). All are empty if it is missing.
    pub fn condition(&self, cluster: &str, type_: &str) -> (String, String, String) {
        condition(&self.get("pliantcluster", cluster), type_)
    }

    /// Waits until a PliantCluster's condition has `status` and `reason`, and returns its message.
    ///
    /// # Panics
    /// After two minutes.
    #[track_caller]
    pub fn await_condition(&self, cluster: &str, type_: &str, status: &str, reason: &str) -> String {
        let what = format!("{cluster}: {type_} {status} {reason}");
        let seen = wait_for(
            &what,
            Duration::from_secs(120),
            || {
                // Read everything from one object, so that a stale condition is not attributed to a later generation.
                let cluster = self.get("pliantcluster", cluster);
                (
                    condition(&cluster, type_),
                    cluster["status"]["observedGeneration"].clone(),
                    cluster["metadata"]["generation"].clone(),
                )
            },
            |((found_status, found_reason, _), observed, generation)| {
                found_status == status && found_reason == reason && observed == generation
            },
        );
        seen.0.2
    }
}

impl Namespace {
    /// The notes of all events with `reason`, oldest first.
    pub fn events(&self, reason: &str) -> Vec<String> {
        let selector = format!("reason={reason}");
        let events = [
            "get",
            "events.events.k8s.io",
            "--field-selector",
            &selector,
            "-o",
            "json",
        ];
        let mut events = self.kubectl(&events).json()["items"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        events.sort_by_key(|event| event["eventTime"].as_str().map(str::to_string));
        let notes = events.iter().filter_map(|event| event["note"].as_str());
        notes.map(str::to_string).collect()
    }

    /// Waits for an event with `reason`.
    ///
    /// # Panics
    /// After two minutes.
    #[track_caller]
    pub fn await_event(&self, reason: &str) {
        let what = format!("an event {reason}");
        wait_for(
            &what,
            Duration::from_secs(120),
            || self.events(reason),
            |events| !events.is_empty(),
        );
    }
}

fn condition(cluster: &Value, type_: &str) -> (String, String, String) {
    let conditions = cluster["status"]["conditions"].as_array();
    let found = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition["type"] == type_);
    let text = |key: &str| {
        let text = found.and_then(|found| found[key].as_str());
        text.unwrap_or_default().to_string()
    };
    (text("status"), text("reason"), text("message"))
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Print diagnostics for the failed test.
            for what in [&["describe", "pliantclusters"][..], &["get", "all,pvc,events"]] {
                let output = self.kubectl(what);
                eprintln!(
                    "--- kubectl -n {} {}\n{}",
                    self.name,
                    what.join(" "),
                    output.stdout
                );
            }
        }
        if self.is_owned {
            Testbed::kubectl(&["delete", "namespace", &self.name, "--wait=false"]);
        }
    }
}
