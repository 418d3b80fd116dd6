//! A cluster whose nodes keep their addresses across restarts.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::{request, urls, wait_for};
use crate::cluster::nodes::{ADMIN, TestCluster, names, status, token};
use crate::node::Node;

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    peer_addresses: Vec<SocketAddr>,
    arguments: Vec<String>,
    pub(super) directories: TestCluster,
}

pub(super) fn node_name(index: usize) -> String {
    format!("node-{index}")
}

impl Cluster {
    /// Three or more nodes are in quorum mode. Shards stay in place unless a test moves them.
    pub(super) fn start(count: usize) -> Self {
        Self::start_in(TestCluster::new(), count, &[])
    }

    pub(super) fn start_in(directories: TestCluster, count: usize, arguments: &[&str]) -> Self {
        let mut cluster = Self {
            nodes: vec![directories.start(&node_name(0), arguments)],
            peer_addresses: Vec::new(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            directories,
        };
        cluster.set_approval("Manual");
        for _ in 1..count {
            cluster.add_node();
        }
        if count >= 3 {
            cluster.switch("Quorum");
        }
        cluster.record_addresses();
        cluster
    }

    pub(super) fn add_node(&mut self) {
        let arguments = Vec::from_iter(self.arguments.iter().map(String::as_str));
        let node = self
            .directories
            .join(&node_name(self.nodes.len()), &token(&self.nodes[0]), &arguments);
        self.nodes.push(node);
        self.record_addresses();
    }

    fn record_addresses(&mut self) {
        let status = self.settle();
        let nodes = status["nodes"].as_array().unwrap().iter();
        self.peer_addresses = nodes
            .map(|node| node["address"].as_str().unwrap().parse().unwrap())
            .collect();
    }

    /// Starts a killed node.
    pub(super) fn restart(&mut self, index: usize) {
        let (http, admin) = (
            self.nodes[index].address.to_string(),
            self.nodes[index].admin.to_string(),
        );
        let mut arguments = vec!["--listen", &http, "--admin-listen", &admin];
        arguments.extend(self.arguments.iter().map(String::as_str));
        self.nodes[index] =
            self.directories
                .start_at(&node_name(index), self.peer_addresses[index], &arguments);
    }

    /// Kills the leader of a database's last shard, and returns its index.
    pub(super) fn kill_leader(&mut self, database: &str) -> usize {
        let leader = wait_for(
            || self.shards(database).pop().unwrap()["leader"].take(),
            Value::is_string,
        );
        let index = (0..self.nodes.len())
            .find(|index| leader == node_name(*index))
            .unwrap();
        self.nodes[index].kill();
        index
    }

    pub(super) fn http(&self) -> SocketAddr {
        self.nodes[0].address
    }

    pub(super) fn admin_addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.admin).collect()
    }

    /// The value of `--pull` and `--into`.
    pub(super) fn urls(&self) -> String {
        urls(&self.admin_addresses())
    }

    #[track_caller]
    pub(super) fn admin(&self, method: &str, path: &str, body: &Value) -> Value {
        request(self.nodes[0].admin, &format!("{method} {ADMIN}{path}"), &[], body)
    }

    /// Allows some lag, because clients may be writing.
    pub(super) fn settle(&self) -> Value {
        wait_for(
            || status(&self.nodes[0]),
            |status| {
                status["supervised"] == true
                    && names(status).len() == self.nodes.len()
                    && pliantdb_testkit::cluster::is_caught_up(status, 50)
            },
        )
    }

    pub(super) fn set_approval(&self, approval: &str) {
        self.admin("PATCH", "/rebalance/settings", &json!({"approval": approval}));
    }

    pub(super) fn switch(&self, mode: &str) {
        self.admin("PUT", "/mode", &json!({"mode": mode}));
        wait_for(|| self.settle(), |status| status["mode"] == mode);
    }

    pub(super) fn create(&self, database: &str, shards: usize) {
        request(
            self.http(),
            &format!("PUT /v1/{database}"),
            &[],
            &json!({"shards": shards}),
        );
        self.settle();
    }

    pub(super) fn delete(&self, database: &str) {
        request(self.http(), &format!("DELETE /v1/{database}"), &[], &Value::Null);
    }

    pub(super) fn split(&self, database: &str) {
        self.admin("POST", &format!("/databases/{database}/shards/split"), &json!({}));
    }

    pub(super) fn shards(&self, database: &str) -> Vec<Value> {
        let mut listed = self.admin("GET", &format!("/shards?database={database}"), &Value::Null);
        serde_json::from_value(listed["shards"].take()).unwrap()
    }

    /// The number of a database's shards on each node.
    pub(super) fn replicas(&self, database: &str) -> Vec<usize> {
        let shards = self.shards(database);
        let members = shards
            .iter()
            .flat_map(|shard| [&shard["voters"], &shard["learners"]]);
        let members = Vec::from_iter(
            members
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

    /// No node reads or writes the database, at any consistency.
    #[track_caller]
    pub(super) fn assert_not_served(&self, database: &str) {
        let path = format!("/v1/{database}/things");
        for node in &self.nodes {
            for response in [
                node.get(&path),
                node.send("GET", &path, &[("Consistency", "local")], ""),
                node.get(&format!("/v1/{database}/_kv/values")),
                node.get(&format!("/v1/{database}/_changes")),
                node.put(&format!("{path}/early"), "1"),
            ] {
                assert!(matches!(response.status, 404 | 503), "{response:?}");
            }
        }
    }
}
