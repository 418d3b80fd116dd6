//! Patches, idempotency keys and collection listings through any node.

use serde_json::json;

use super::cli::text;
use super::nodes::{TestCluster, is_settled, names, token, until};
use crate::node::Node;
use crate::patch::patch_concurrently;

#[test]
fn every_node_serves_patches_keys_and_collections_with_or_without_a_replica() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    text(&a, &["switch", "quorum"]);
    text(
        &a,
        &[
            "placement",
            "set",
            "shop",
            "--create",
            "--filter",
            "node.name != 'd'",
        ],
    );
    let nodes = [&d, &c, &b, &a];
    let path = "/v1/shop/items/x";
    patch_concurrently(&nodes, path);

    let send =
        |node: &Node, key, method, path, body| node.send(method, path, &[("Idempotency-Key", key)], body);
    let inserted = send(&d, "insert", "POST", "/v1/shop/orders", "1");
    let patched = send(&d, "patch", "PATCH", path, r#"{"n":1}"#);
    assert_eq!((inserted.status, patched.status), (201, 200));
    assert!(!patched.header("position").is_empty());
    assert_eq!(a.put(path, "{}").status, 200);
    for node in nodes {
        assert_eq!(
            send(node, "insert", "POST", "/v1/shop/orders", "1").body,
            inserted.body
        );
        assert_eq!(
            send(node, "patch", "PATCH", path, r#"{"n":1}"#).body,
            patched.body
        );
        send(node, "insert", "POST", "/v1/shop/orders", "2").problem(422, "idempotency-key-reused");
        node.send("PATCH", "/v1/shop/items/y", &[], "{}")
            .problem(404, "unknown-document");
        assert_eq!(node.get(path).body, "{}");
        assert_eq!(
            node.get("/v1/shop").json()["collections"],
            json!([{"name": "items", "views": []}, {"name": "orders", "views": []}])
        );
    }
}
