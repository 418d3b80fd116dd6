//! Helpers that run a cluster of node processes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pliantdb_conformance::ports::reserved_address;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::node::{HttpResponse, Node, serve};

/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The base path of the cluster admin API.
pub(super) const ADMIN: &str = "/admin/v1/cluster";

/// Starts nodes, each with its own directory under one temporary root.
pub(super) struct TestCluster {
    root: TempDir,
    env: &'static [(&'static str, &'static str)],
}

impl TestCluster {
    pub(super) fn new() -> Self {
        Self::with_env(&[])
    }

    /// Every node gets these environment variables.
    pub(super) fn with_env(env: &'static [(&'static str, &'static str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        Self { root, env }
    }

    /// The data directory of a node.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Starts a node. It bootstraps a cluster, unless its directory already belongs to one.
    pub(super) fn start(&self, name: &str, args: &[&str]) -> Node {
        let address = reserved_address().to_string();
        let nodes = ["--nodes-listen", &address, "--node-name", name];
        let mut command = serve(&self.path(name), &[&nodes[..], args].concat());
        command.envs(self.env.iter().copied());
        Node::spawn(command)
    }

    /// Starts a node that joins with a response from [`token`].
    pub(super) fn join(&self, name: &str, join_token: &Value, args: &[&str]) -> Node {
        let token = self.root.path().join(format!("{name}.token"));
        std::fs::write(&token, join_token["token"].as_str().unwrap()).unwrap();
        let seeds: Vec<_> = join_token["seeds"]
            .as_array()
            .unwrap()
            .iter()
            .map(|seed| seed.as_str().unwrap())
            .collect();
        let seeds = seeds.join(",");
        let join = ["--join", &seeds, "--join-token-file", token.to_str().unwrap()];
        self.start(name, &[&join[..], args].concat())
    }

    /// Starts three nodes: the leader `a`, `b` and `c`.
    pub(super) fn three(&self) -> [Node; 3] {
        self.three_with(&[])
    }

    pub(super) fn three_with(&self, args: &[&str]) -> [Node; 3] {
        let a = self.start("a", args);
        let [b, c] = ["b", "c"].map(|name| self.join(name, &token(&a), args));
        until(&a, |status| {
            names(status) == ["a", "b", "c"] && is_settled(status)
        });
        [a, b, c]
    }
}

/// Creates a join token. The response includes the seed addresses.
pub(super) fn token(node: &Node) -> Value {
    until(node, |status| status["supervised"] == true);
    let created = node.admin_send("POST", &format!("{ADMIN}/join-tokens"), &[], "{}");
    assert_eq!(created.status, 201, "{}", created.body);
    created.json()
}

/// Sends a request to the cluster admin API.
pub(super) fn send(node: &Node, method: &str, path: &str, body: &Value) -> HttpResponse {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    node.admin_send(method, &format!("{ADMIN}{path}"), &[], &body)
}

/// The cluster status, or `{}` if the request fails.
pub(super) fn status(node: &Node) -> Value {
    let response = node.admin_get(ADMIN, &[]);
    match response.status {
        200 => response.json(),
        _ => json!({}),
    }
}

/// Polls the cluster status until `condition` holds, and returns it.
pub(super) fn until(node: &Node, condition: impl Fn(&Value) -> bool) -> Value {
    let start = Instant::now();
    loop {
        let status = status(node);
        if condition(&status) {
            return status;
        }
        assert!(
            start.elapsed() < TIMEOUT,
            "timed out waiting for the cluster status: {status:#}\n{}",
            node.log()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub(super) fn names(status: &Value) -> Vec<&str> {
    let nodes = status["nodes"].as_array();
    nodes
        .into_iter()
        .flatten()
        .map(|node| node["name"].as_str().unwrap())
        .collect()
}

pub(super) fn node<'a>(status: &'a Value, name: &str) -> &'a Value {
    let nodes = status["nodes"].as_array().unwrap();
    nodes.iter().find(|node| node["name"] == name).unwrap()
}

/// Whether there is a meta leader and no switch, every node is live and caught up, and every group has settled.
pub(super) fn is_settled(status: &Value) -> bool {
    let is_live = |node: &Value| {
        node["lag"] == 0
            && node["silentSeconds"]
                .as_f64()
                .is_some_and(|seconds| seconds < 2.0)
    };
    status["supervised"] == true
        && status["switch"].is_null()
        && status["nodes"].as_array().unwrap().iter().all(is_live)
        && status["settled"] == status["groups"]
}
