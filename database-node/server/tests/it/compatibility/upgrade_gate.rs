//! Clusters of 0.1.0 and 0.1.1 that are started with this release while one of their nodes is absent.

use serde_json::Value;

use super::{BEARER, Fixture, assert_writable, lock_addresses};
use crate::node::{Node, serve};
use crate::queue::eventually;

const CLUSTER: &str = "/admin/v1/cluster";
/// How the refusal names the absent node, once the others have reported.
const BEHIND: &str = "upgrade: node-3. Start";

fn status(node: &Node) -> Value {
    node.admin_get(CLUSTER, &[BEARER]).json()
}

fn assert_waits_for_node_3(node: &Node, apply_version: u16) {
    eventually(
        || node.admin_get("/readyz", &[]).body,
        |body| body.contains(BEHIND),
    );
    let settings = format!("{CLUSTER}/rebalance/settings");
    for response in [
        node.admin_get("/readyz", &[]),
        node.send("GET", "/v1/shop/orders/1", &[BEARER], ""),
        node.send(
            "GET",
            "/v1/shop/orders/_count",
            &[BEARER, ("Consistency", "local")],
            "",
        ),
        node.send("PUT", "/v1/shop/orders/1", &[BEARER], "{}"),
        node.send("PUT", "/v1/new", &[BEARER], ""),
        node.admin_send("PATCH", &settings, &[BEARER], r#"{"approval": "Manual"}"#),
    ] {
        assert!(
            response.status == 503 && response.body.contains(BEHIND),
            "{response:?}"
        );
    }
    let status = eventually(|| status(node), |status| status["supervised"] == true);
    assert_eq!(status["applyVersion"], apply_version, "{status}");
    assert!(status["upgradePending"].to_string().contains(BEHIND), "{status}");
}

fn assert_upgraded(fixture: &Fixture, nodes: &[Node]) {
    for node in nodes {
        node.wait_until_ready();
        fixture.assert_served_by("cluster", node);
        let status = status(node);
        assert_eq!(status["applyVersion"], pliantdb_core::APPLY_VERSION);
        assert_eq!(status.get("upgradePending"), None);
    }
    assert_writable(&nodes[0]);
}

#[test]
fn cluster_of_d71e3fe_serves_once_its_last_node_starts() {
    let (fixture, _addresses) = (Fixture::unpack("d71e3fe"), lock_addresses());
    let [first, second] = fixture.start_nodes([1, 2]);
    assert_waits_for_node_3(&first, 1);
    assert_waits_for_node_3(&second, 1);
    let [third] = fixture.start_nodes([3]);
    assert_upgraded(&fixture, &[first, second, third]);
}

#[test]
fn cluster_of_5c9f81c1_serves_once_its_lost_node_is_removed() {
    let (fixture, _addresses) = (Fixture::unpack("5c9f81c1"), lock_addresses());
    let nodes = fixture.start_nodes([1, 2]);
    assert_waits_for_node_3(&nodes[0], 5);
    let path = format!("{CLUSTER}/nodes/node-3?lost=true");
    let removed = nodes[0].admin_send("DELETE", &path, &[BEARER], "");
    assert_eq!(removed.status, 204, "{}", removed.body);
    assert_upgraded(&fixture, &nodes);
}

#[test]
fn stateless_server_is_not_ready_until_its_storage_nodes_are_upgraded() {
    let (fixture, _addresses) = (Fixture::unpack("5c9f81c1"), lock_addresses());
    let nodes = fixture.start_nodes([1, 2]);
    let storage = format!("--storage=http://{}", nodes[0].admin);
    let mut command = serve(&fixture.path("server"), &["--role=server", &storage]);
    command.env("PLIANT_TOKEN_FILE", fixture.path("token"));
    let mut server = Node::launch(command);
    server.wait_for_log("the storage nodes are at apply version 5");
    assert_eq!(server.admin_get("/readyz", &[]).status, 503);
    let _third = fixture.start_nodes([3]);
    server.wait_for_listeners();
    server.wait_until_ready();
    let read = server.send("GET", "/v1/shop/orders/1", &[BEARER], "");
    assert_eq!(read.status, 200, "{}", read.body);
}
