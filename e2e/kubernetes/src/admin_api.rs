//! The admin API of a database's nodes, including the routes of the feature `test-hooks`.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::command::{Output, run, wait_for};
use crate::database::Database;

const SWITCH_HOLD: &str = "admin/test/switch-hold";

/// The phase at which the nodes hold a mode switch.
#[derive(Clone, Copy, Debug)]
pub enum SwitchHold {
    /// The switch is committed, and no group has changed its membership.
    BeforeReconfiguration,
    /// Groups change their membership, but the switch does not complete.
    BeforeCompletion,
}

/// Calls the nodes directly, so it also works while the API server is down.
pub struct AdminApi {
    /// By pod name.
    addresses: BTreeMap<String, String>,
    token: String,
}

impl AdminApi {
    /// Targets the database's active nodes at their current addresses.
    pub fn of(database: &Database<'_>) -> Self {
        let pods = database.members("Active").into_iter();
        Self {
            addresses: pods.map(|pod| (pod.clone(), database.pod_ip(&pod))).collect(),
            token: database.token(),
        }
    }

    /// The cluster's status as one node reports it.
    pub fn status(&self, pod: &str) -> Value {
        self.call(pod, "admin/v1/cluster", &[]).json()
    }

    /// Reads a route below `/admin/v1/cluster/` from one node; `null` if the request fails.
    pub fn get(&self, pod: &str, path: &str) -> Value {
        let response = self.call(pod, &format!("admin/v1/cluster/{path}"), &[]);
        if response.success {
            response.json()
        } else {
            Value::Null
        }
    }

    /// The current rebalancing plan, from the first node that responds; `null` if there is none.
    pub fn plan(&self) -> Value {
        let mut responses = self
            .addresses
            .keys()
            .map(|pod| self.call(pod, "admin/v1/cluster/rebalance", &[]));
        let response = responses.find(|response| response.success);
        response.map_or(Value::Null, |response| response.json()["plan"].take())
    }

    /// The pod that leads the meta group.
    pub fn meta_leader(&self) -> String {
        let leads = |pod: &&String| {
            self.call(pod, "metrics", &[])
                .stdout
                .contains("\npliantdb_cluster_is_meta_leader 1")
        };
        let find = || self.addresses.keys().find(leads).cloned();
        wait_for("a meta leader", Duration::from_secs(60), find, Option::is_some).unwrap_or_default()
    }

    /// Makes every node hold the next switch, whichever of them is the meta leader then.
    pub fn hold_switches(&self, hold: SwitchHold) {
        for pod in self.addresses.keys() {
            let body = format!("\"{hold:?}\"");
            self.call(pod, SWITCH_HOLD, &["-X", "PUT", "--json", &body]).ok();
        }
    }

    /// Waits until every node reports a switch in progress.
    pub fn await_switch(&self) {
        for pod in self.addresses.keys() {
            wait_for(
                &format!("a switch in progress at {pod}"),
                Duration::from_secs(120),
                || self.status(pod),
                |status| status["switch"].is_object(),
            );
        }
    }

    /// Lets the held switch continue.
    pub fn release_switches(&self) {
        for pod in self.addresses.keys() {
            // The call fails at a node that the test has killed, which has lost its hold anyway.
            self.call(pod, SWITCH_HOLD, &["-X", "PUT", "--json", "null"]);
        }
    }

    fn call(&self, pod: &str, path: &str, arguments: &[&str]) -> Output {
        run(Command::new("curl")
            .args(["--silent", "--show-error", "--fail-with-body", "--insecure"])
            .args(["--max-time", "20", "--oauth2-bearer", &self.token])
            .args(arguments)
            .arg(format!("https://{}:6483/{path}", self.addresses[pod])))
    }
}
