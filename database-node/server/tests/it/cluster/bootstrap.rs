//! Nodes that wait for an admin request to bootstrap or join a cluster.

use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use pliantdb_cluster_transport::Authority;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::nodes::{ADMIN, is_settled, names, node, send, until};
use super::startup::certificate_flags;
use crate::node::{HttpResponse, Node, serve};

const TOKEN: &str = "0123456789abcdef";

/// Hosts that all start their node with the same flags, as on Kubernetes.
struct Hosts {
    folder: TempDir,
    authority: Authority,
}

impl Hosts {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("token"), TOKEN).unwrap();
        let authority = folder.path().join("authority");
        let authority = Authority::create(&authority, "mine", SystemTime::now()).unwrap();
        Self { folder, authority }
    }

    fn data(&self, name: &str) -> PathBuf {
        self.folder.path().join(name).join("data")
    }

    /// Starts a node without waiting for its client listeners.
    fn start(&self, name: &str) -> Node {
        let host = self.folder.path().join(name);
        let mut command = serve(&host.join("data"), &["--await-bootstrap"]);
        command
            .args(["--nodes-listen", "127.0.0.1:0", "--node-name", name])
            .args(certificate_flags(&self.authority, &host.join("certificate")))
            .arg("--token-file")
            .arg(self.folder.path().join("token"));
        let mut node = Node::launch(command);
        node.token = Some(TOKEN);
        node
    }

    /// Starts a node and bootstraps a cluster on it.
    fn bootstrap(&self, name: &str) -> Node {
        let mut node = self.start(name);
        assert!(!wait_until_pending(&node));
        assert_eq!(request_bootstrap(&node, &[]).status, 202);
        node.wait_for_listeners();
        node
    }

    /// Starts a node and joins it to the cluster of `other`.
    fn join(&self, name: &str, other: &Node) -> Node {
        let mut node = self.start(name);
        assert!(!wait_until_pending(&node));
        assert_eq!(request_bootstrap(&node, &[&address(other)]).status, 202);
        node.wait_for_listeners();
        node
    }
}

/// Waits until the node awaits a bootstrap request. Returns whether it has databases.
fn wait_until_pending(node: &Node) -> bool {
    node.wait_for_log("Waiting for an instruction");
    let problem = node.admin_get(ADMIN, &[]).problem(409, "awaits-formation");
    problem["hasDatabases"].as_bool().unwrap()
}

/// Requests a join through these seeds, or a bootstrap if there are none.
fn request_bootstrap(node: &Node, join: &[&str]) -> HttpResponse {
    let request = match join {
        [] => json!("bootstrap"),
        seeds => json!({ "join": seeds }),
    };
    send(node, "POST", "/bootstrap", &request)
}

/// The node's peer address.
fn address(member: &Node) -> String {
    let status = until(member, |status| status["supervised"] == true);
    let name = status["node"].as_str().unwrap();
    node(&status, name)["address"].as_str().unwrap().to_owned()
}

#[test]
fn node_waits_for_bootstrap_request() {
    let hosts = Hosts::new();
    let mut a = hosts.start("a");
    assert!(!wait_until_pending(&a));
    assert_eq!(a.admin_get("/healthz", &[]).status, 200);
    a.admin_get("/readyz", &[])
        .explains(503, "not-ready", "waiting for an instruction");
    a.admin_get("/metrics", &[]).problem(503, "starting");
    send(&a, "PUT", "/mode", &json!({"mode": "Quorum"})).problem(503, "starting");

    // The request needs the admin token and a valid body.
    a.token = None;
    a.admin_get(ADMIN, &[]).problem(401, "unauthorized");
    request_bootstrap(&a, &[]).problem(401, "unauthorized");
    let ada = [("Authorization", "Basic YWRhOnNlY3JldC1vZi1hZGE=")];
    a.admin_get(ADMIN, &ada).problem(503, "unavailable");
    a.token = Some(TOKEN);
    request_bootstrap(&a, &["db-1:0"]).invalid("join", "db-1:0");
    for body in [json!({}), json!([]), json!("join"), json!({"join": []})] {
        send(&a, "POST", "/bootstrap", &body).problem(400, "invalid-value");
    }
    assert!(!wait_until_pending(&a), "the node still waits");

    assert_eq!(request_bootstrap(&a, &[]).status, 202);
    request_bootstrap(&a, &[]).explains(409, "refused", "this node");
    a.wait_for_listeners();
    a.wait_until_ready();
    request_bootstrap(&a, &[]).explains(409, "refused", "already part of a cluster");
    assert!(
        a.log().contains("bootstrap cluster"),
        "the bootstrap is in the audit log"
    );
    a.stop();
    // After a restart, the node keeps its identity and does not wait.
    let mut a = hosts.start("a");
    a.wait_for_listeners();
    assert_eq!(names(&until(&a, |status| status["supervised"] == true)), ["a"]);
}

#[test]
fn waiting_node_stops_on_sigterm() {
    let hosts = Hosts::new();
    let mut a = hosts.start("a");
    wait_until_pending(&a);
    a.terminate();
    assert!(a.wait().success(), "{}", a.log());
    assert!(
        !wait_until_pending(&hosts.start("a")),
        "the node joined no cluster"
    );
}

#[test]
fn wiped_node_rejoins_after_removal() {
    let hosts = Hosts::new();
    let a = hosts.bootstrap("a");
    let mut b = hosts.join("b", &a);
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    b.kill();
    fs::remove_dir_all(hosts.data("b")).unwrap();

    let mut b = hosts.start("b");
    assert!(!wait_until_pending(&b), "the node does not bootstrap by itself");
    assert_eq!(request_bootstrap(&b, &[&address(&a)]).status, 202);
    b.wait_for_log("cannot join the cluster");
    b.admin_get("/readyz", &[])
        .explains(503, "not-ready", "is joining a cluster");
    b.admin_get(ADMIN, &[]).problem(503, "starting");
    assert_eq!(send(&a, "DELETE", "/nodes/b?lost=true", &Value::Null).status, 204);
    b.wait_for_listeners();
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    b.wait_until_ready();
}

#[test]
fn standalone_data_blocks_join_and_survives_bootstrap() {
    let hosts = Hosts::new();
    let mut standalone = Node::start(&hosts.data("a"));
    assert_eq!(standalone.put("/v1/default/people/ada", "36").status, 201);
    standalone.stop();

    let mut a = hosts.start("a");
    assert!(wait_until_pending(&a));
    request_bootstrap(&a, &["127.0.0.1:1"]).explains(409, "refused", "would be lost");
    assert_eq!(request_bootstrap(&a, &[]).status, 202);
    a.wait_for_listeners();
    let bearer = format!("Bearer {TOKEN}");
    let ada = a.send("GET", "/v1/default/people/ada", &[("Authorization", &bearer)], "");
    assert_eq!(ada.body, "36");
}
