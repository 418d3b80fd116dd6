//! Read replicas on real nodes.

use std::time::Duration;

use pliantdb_testkit::poll;
use serde_json::{Value, json};

use super::cli::{refused, text};
use super::nodes::{TestCluster, is_settled, names, send, token, until};
use crate::node::Node;

/// Waits until each shard is settled, and has its number of read replicas.
fn until_read_replicas(node: &Node, counts: &[usize]) {
    let listed = || send(node, "GET", "/shards?database=default", &Value::Null).json();
    let is_reached = |list: &Value| {
        let shards = list["shards"].as_array().unwrap().iter();
        let settled = shards.map(|shard| {
            shard["readReplicas"]
                .as_array()
                .filter(|_| shard["settled"] == true)
        });
        settled
            .map(|nodes| nodes.map(Vec::len))
            .eq(counts.iter().copied().map(Some))
    };
    poll(
        Duration::from_secs(120),
        Duration::from_millis(100),
        listed,
        is_reached,
    )
    .unwrap_or_else(|found| panic!("{found}\n{}", node.log()));
}

fn put(node: &Node, number: u32) {
    let response = node.put(
        "/v1/default/counters/one",
        &json!({ "number": number }).to_string(),
    );
    assert!(response.status < 300, "{response:?}");
}

fn get(node: &Node) -> Value {
    node.get("/v1/default/counters/one").json()["number"].clone()
}

#[test]
fn read_replica_serves_linearizable_reads_and_its_loss_fails_no_request() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.quorum();
    let d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    put(&a, 0);
    let output = text(&a, &["shards", "read-replicas", "default", "1"]);
    assert!(output.contains("per shard of default is 1"), "{output}");
    until_read_replicas(&a, &[1]);
    assert_eq!(super::cli::json(&a, &["shards"])["readReplicas"], json!(["d"]));
    for number in 1..50 {
        put(&b, number);
        assert_eq!(get(&d), number);
    }

    // The replica lags, so its node must not read from it.
    d.with_thread_suspended("node-applier", || {
        put(&a, 50);
        assert_eq!(get(&d), 50);
    });
    drop(d);
    put(&a, 51);
    assert_eq!(get(&b), 51);
    let d = cluster.start("d", &[]);
    d.wait_until_ready();
    assert_eq!(get(&d), 51);

    text(&a, &["shards", "split", "default"]);
    until_read_replicas(&a, &[1, 1]);
    assert_eq!(get(&d), 51);
    text(&a, &["shards", "read-replicas", "default", "0"]);
    until_read_replicas(&a, &[0, 0]);
    assert_eq!(get(&d), 51);
}

#[test]
fn invalid_count_names_the_fix() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.quorum();
    let error = refused(&a, &["shards", "read-replicas", "default", "many"], 3);
    assert!(error.contains("choose Auto or a number"), "{error}");
    for count in [json!("many"), json!(-1), json!(1.5)] {
        let response = send(
            &a,
            "PUT",
            "/databases/default/shards",
            &json!({ "readReplicas": count }),
        );
        assert_eq!(response.status, 400);
        assert!(
            response.json().to_string().contains("readReplicas must be"),
            "{response:?}"
        );
    }
    assert!(text(&a, &["shards", "read-replicas", "default"]).contains("is Auto"));
}
