//! Administers a [`Cluster`] through its first node.

use std::ops::DerefMut;
use std::time::Duration;

use serde_json::{Value, json};

use super::{ADMIN, Cluster, ClusterNode, is_caught_up, node_name, nodes};
use crate::http::request;
use crate::{NodeProcess, poll};

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Under load, a node always lags by a few entries.
const MAX_LAG: u64 = 50;

impl<N: ClusterNode> Cluster<N> {
    /// Sends a request to the cluster admin API. It retries, because elections and other changes refuse some.
    #[track_caller]
    pub fn admin(&self, method: &str, path: &str, body: &Value) -> Value {
        request(
            self.admin_addresses()[0],
            &format!("{method} {ADMIN}{path}"),
            &[],
            body,
        )
    }

    /// The value of `--pull` and `--into`.
    pub fn urls(&self) -> String {
        Vec::from_iter(
            self.admin_addresses()
                .iter()
                .map(|address| format!("http://{address}")),
        )
        .join(",")
    }

    /// Polls the cluster status until `condition` holds, and returns it.
    #[track_caller]
    pub fn until(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let get = |path: &str| self.admin("GET", path, &Value::Null);
        match poll(TIMEOUT, POLL_INTERVAL, || get(""), condition) {
            Ok(status) => status,
            Err(status) => panic!(
                "timed out at the cluster status {status:#}\n{:#}",
                get("/rebalance")
            ),
        }
    }

    /// Waits until all nodes have joined, and no change is in progress. Clients may be writing.
    #[track_caller]
    pub fn settle(&self) {
        self.until(|status| self.is_settled(status));
    }

    fn is_settled(&self, status: &Value) -> bool {
        status["supervised"] == true
            && nodes(status).count() == self.nodes.len()
            && is_caught_up(status, MAX_LAG)
    }

    #[track_caller]
    pub fn switch(&self, mode: &str) {
        self.admin("PUT", "/mode", &json!({"mode": mode}));
        self.until(|status| status["mode"] == mode && self.is_settled(status));
    }

    pub fn set_approval(&self, approval: &str) {
        self.admin("PATCH", "/rebalance/settings", &json!({"approval": approval}));
    }

    /// Splits a database's widest shard.
    pub fn split(&self, database: &str) {
        self.admin("POST", &format!("/databases/{database}/shards/split"), &json!({}));
    }

    pub fn shards(&self, database: &str) -> Vec<Value> {
        let mut listed = self.admin("GET", &format!("/shards?database={database}"), &Value::Null);
        serde_json::from_value(listed["shards"].take()).unwrap()
    }

    /// The index of the node that leads a database's last shard.
    pub(super) fn leader(&self, database: &str) -> usize {
        let read = || self.shards(database).pop().unwrap()["leader"].take();
        let leader = poll(TIMEOUT, POLL_INTERVAL, read, Value::is_string).unwrap();
        (0..self.nodes.len())
            .find(|index| leader == node_name(*index))
            .unwrap()
    }

    /// The number of a database's shards on each node.
    pub fn replicas(&self, database: &str) -> Vec<usize> {
        let shards = self.shards(database);
        let roles = shards
            .iter()
            .flat_map(|shard| [&shard["voters"], &shard["learners"]]);
        let members = Vec::from_iter(
            roles
                .filter_map(Value::as_array)
                .flatten()
                .filter_map(Value::as_str),
        );
        let count = |index| {
            members
                .iter()
                .filter(|member| **member == node_name(index))
                .count()
        };
        (0..self.nodes.len()).map(count).collect()
    }
}

impl<N: ClusterNode + DerefMut<Target = NodeProcess>> Cluster<N> {
    pub fn create(&self, database: &str, shards: usize) {
        request(
            self.http(),
            &format!("PUT /v1/{database}"),
            &[],
            &json!({"shards": shards}),
        );
        self.settle();
    }

    pub fn delete(&self, database: &str) {
        request(self.http(), &format!("DELETE /v1/{database}"), &[], &Value::Null);
    }
}
