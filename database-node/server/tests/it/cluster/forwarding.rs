//! Requests through nodes that do not lead the database.

use serde_json::json;

use super::cli::text;
use super::nodes::{TestCluster, is_settled, names, token, until};
use crate::declared::{isolation, ok};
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

#[test]
fn concurrent_forwarded_writes_each_get_their_own_response() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    assert_eq!(a.put("/v1/default/items/taken", "{}").status, 201);
    let write = |node: &Node| {
        let conflict = node.send("PUT", "/v1/default/items/taken", &[("If-None-Match", "*")], "{}");
        assert_eq!(conflict.status, 412);
        node.send("POST", "/v1/default/_kv/counts/n/_increment", &[], "{}")
            .json()["value"]
            .as_u64()
            .unwrap()
    };
    let mut counts: Vec<u64> = std::thread::scope(|scope| {
        let writers = [&b, &c]
            .repeat(8)
            .into_iter()
            .map(|node| scope.spawn(move || [(); 10].map(|()| write(node))));
        let writers: Vec<_> = writers.collect();
        writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=160));
}

#[test]
fn small_forwarded_write_returns_a_previous_value_that_is_too_large_for_a_batch() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    let large = "x".repeat(9 << 20);
    assert_eq!(
        a.put("/v1/default/_kv/n/k", &json!(large).to_string()).status,
        201
    );
    let replaced = b.put("/v1/default/_kv/n/k?return_previous=true", "1").json();
    assert!(replaced == json!({"status": "updated", "previous": large}));
}

#[test]
fn the_leader_counts_local_and_forwarded_writes_in_its_metrics() {
    let cluster = TestCluster::new();
    let nodes = cluster.three();
    for (id, node) in nodes.iter().enumerate() {
        assert_eq!(node.put(&format!("/v1/default/things/{id}"), "{}").status, 201);
    }
    for name in [
        "documents_written_total",
        "commit_batch_size_sum",
        "commit_duration_seconds_count",
    ] {
        let series = format!("pliantdb_{name}");
        let [leader, b, c] = nodes.each_ref().map(|node| node.metric(&series));
        assert!(leader >= 3.0 && b + c == 0.0, "{name}: {leader}, {b}, {c}");
    }
}

#[test]
fn forwarded_reads_are_cancelled_and_do_not_hold_up_another_database() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    text(&a, &["switch", "quorum"]);
    for database in ["busy", "quiet"] {
        text(
            &a,
            &[
                "placement",
                "set",
                database,
                "--create",
                "--filter",
                "node.name != 'd'",
            ],
        );
    }
    isolation::prepare(&d, "busy");
    let nodes = [&d, &a, &b, &c];
    isolation::reads_end_with_their_clients(&nodes, "busy");
    isolation::quiet_database_is_served(&nodes, "busy", "quiet");
}

#[test]
fn reads_across_shards_are_cancelled_and_do_not_hold_up_another_database() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    for database in ["busy", "quiet"] {
        ok(nodes[0].put(&format!("/v1/{database}"), r#"{"shards": 3}"#));
    }
    isolation::prepare(&nodes[0], "busy");
    isolation::reads_end_with_their_clients(&nodes.each_ref(), "busy");
    isolation::quiet_database_is_served(&nodes.each_ref(), "busy", "quiet");
}
