//! Starts a whole cluster, or single node processes for the tests that form a cluster themselves.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_server::config::Inputs;
use pliantdb_server::{Builder, Embedded};
pub(crate) use pliantdb_testkit::cluster::ADMIN;
use pliantdb_testkit::cluster::{Cluster, Join, MemberConfig, NodeConfig, is_caught_up, nodes};
use pliantdb_testkit::poll;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::node::{HttpResponse, Node, command, serve};

/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type ProcessCluster = Cluster<Node>;
pub(crate) type EmbeddedCluster = Cluster<Embedded>;

/// A cluster of processes whose plans need a permit.
pub(crate) fn start_cluster(count: usize) -> ProcessCluster {
    start_cluster_in(tempfile::tempdir().unwrap(), count, &[])
}

pub(crate) fn start_cluster_in(root: TempDir, count: usize, arguments: &[&str]) -> ProcessCluster {
    let arguments = Vec::from_iter(arguments.iter().map(ToString::to_string));
    Cluster::start(
        root,
        count,
        "Manual",
        reserved_address,
        move |config: NodeConfig| {
            let mut command = config.serve(command());
            command.args(&arguments);
            Node::launch(command)
        },
    )
}

/// A cluster in this process. The test needs a multi-threaded runtime.
pub(crate) fn embed_cluster(
    root: TempDir,
    count: usize,
    approval: &str,
    builder: impl Fn(Inputs) -> Builder + Send + Sync + 'static,
) -> EmbeddedCluster {
    Cluster::start(
        root,
        count,
        approval,
        reserved_address,
        move |config: NodeConfig| {
            let embedding = builder(config.inputs()).memory_limit(128 << 20).embed();
            block_in_place(|| Handle::current().block_on(embedding)).unwrap()
        },
    )
}

/// Starts nodes, each with its own directory under one temporary root.
pub(crate) struct TestCluster {
    root: TempDir,
    env: &'static [(&'static str, &'static str)],
}

impl TestCluster {
    pub(crate) fn new() -> Self {
        Self::with_env(&[])
    }

    /// Every node gets these environment variables.
    pub(crate) fn with_env(env: &'static [(&'static str, &'static str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        Self { root, env }
    }

    /// The data directory of a node.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Starts a node. It bootstraps a cluster, unless its directory already belongs to one.
    pub(crate) fn start(&self, name: &str, args: &[&str]) -> Node {
        self.start_at(name, reserved_address(), args)
    }

    /// Like [`Self::start`], with this address for the other nodes.
    pub(crate) fn start_at(&self, name: &str, address: SocketAddr, args: &[&str]) -> Node {
        self.spawn(name, address, None, args)
    }

    fn spawn(&self, name: &str, address: SocketAddr, join: Option<Join>, args: &[&str]) -> Node {
        let mut command = serve(&self.path(name), args);
        command.args(MemberConfig::new(name, address, join).arguments());
        command.envs(self.env.iter().copied());
        Node::spawn(command)
    }

    /// Starts a node that joins with a response from [`token`].
    pub(crate) fn join(&self, name: &str, join_token: &Value, args: &[&str]) -> Node {
        let join = Join::from_response(join_token, self.path(&format!("{name}.token")));
        self.spawn(name, reserved_address(), Some(join.unwrap()), args)
    }

    /// Starts two nodes: the leader `a`, and `b`.
    pub(crate) fn two(&self) -> [Node; 2] {
        let a = self.start("a", &[]);
        let b = self.join("b", &token(&a), &[]);
        until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
        [a, b]
    }

    /// Starts three nodes in quorum mode.
    pub(crate) fn quorum(&self) -> [Node; 3] {
        let nodes = self.three();
        switch_to_quorum(&nodes[0]);
        nodes
    }

    /// Starts three nodes: the leader `a`, `b` and `c`.
    pub(crate) fn three(&self) -> [Node; 3] {
        self.three_with(&[])
    }

    pub(crate) fn three_with(&self, args: &[&str]) -> [Node; 3] {
        let a = self.start("a", args);
        let [b, c] = ["b", "c"].map(|name| self.join(name, &token(&a), args));
        until(&a, |status| {
            names(status) == ["a", "b", "c"] && is_settled(status)
        });
        [a, b, c]
    }
}

/// Switches a settled cluster to quorum mode, and waits until it has settled again.
pub(crate) fn switch_to_quorum(node: &Node) {
    let started = send(node, "PUT", "/mode", &json!({"mode": "Quorum"}));
    assert_eq!(started.status, 202, "{}", started.body);
    until(node, |status| status["mode"] == "Quorum" && is_settled(status));
}

/// Creates a join token. The response includes the seed addresses. A new cluster is kept in one-leader mode.
pub(crate) fn token(node: &Node) -> Value {
    let status = until(node, |status| status["supervised"] == true);
    if names(&status).len() == 1 {
        let chosen = send(node, "PUT", "/mode", &json!({"mode": "OneLeader"}));
        assert_eq!(chosen.status, 200, "{}", chosen.body);
    }
    token_without_mode(node)
}

/// Like [`token`], but chooses no mode.
pub(crate) fn token_without_mode(node: &Node) -> Value {
    until(node, |status| status["supervised"] == true);
    let created = node.admin_send("POST", &format!("{ADMIN}/join-tokens"), &[], "{}");
    assert_eq!(created.status, 201, "{}", created.body);
    created.json()
}

/// Sends a request to the cluster admin API.
pub(crate) fn send(node: &Node, method: &str, path: &str, body: &Value) -> HttpResponse {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    node.admin_send(method, &format!("{ADMIN}{path}"), &[], &body)
}

/// The cluster status, or `{}` if the request fails.
pub(crate) fn status(node: &Node) -> Value {
    let response = node.admin_get(ADMIN, &[]);
    match response.status {
        200 => response.json(),
        _ => json!({}),
    }
}

/// Polls the cluster status until `condition` holds, and returns it.
pub(crate) fn until(node: &Node, condition: impl Fn(&Value) -> bool) -> Value {
    let result = poll(TIMEOUT, Duration::from_millis(50), || status(node), condition);
    result.unwrap_or_else(|status| panic!("timed out at the cluster status {status:#}\n{}", node.log()))
}

pub(crate) fn names(status: &Value) -> Vec<&str> {
    nodes(status).map(|node| node["name"].as_str().unwrap()).collect()
}

pub(crate) fn node<'a>(status: &'a Value, name: &str) -> &'a Value {
    nodes(status).find(|node| node["name"] == name).unwrap()
}

/// Whether there is a meta leader and no switch, every node is live and caught up, and every group has settled.
pub(crate) fn is_settled(status: &Value) -> bool {
    status["supervised"] == true && is_caught_up(status, 0)
}
