//! Declared schemas in both modes and on shards.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::cli::text;
use super::nodes::{TestCluster, is_settled, send, switch_to_quorum, until};
use crate::declared::{NEXT_SCHEMA, SCHEMA, apply, cache, cursors, fill, find, live, ok, wait_for, writes};
use crate::node::Node;
use crate::queue::eventually;

const READS: [&str; 5] = [
    "get_user?country=Germany",
    "get_user?country=United+States&limit=2",
    "orders/1003",
    "open_orders?since=2026-02-15",
    "freight_by_customer",
];

fn reads(node: &Node) -> Vec<Value> {
    READS
        .iter()
        .map(|path| ok(node.get(&format!("/api/shop/{path}"))))
        .collect()
}

fn prepare(node: &Node, layout: &str) {
    ok(node.put("/v1/shop", layout));
    ok(apply(node, "shop", SCHEMA));
    fill(node, "shop");
}

/// Every node responds like a standalone one, enforces references, and migrates under load.
fn behaves_like_a_standalone_node(nodes: &[Node; 3], layout: &str) {
    let data = tempfile::tempdir().unwrap();
    let standalone = Node::start(data.path());
    prepare(&standalone, "{}");
    prepare(&nodes[1], layout);
    assert_eq!(reads(&nodes[2]), reads(&standalone));
    wait_for(&nodes[2], "shop", "Ready");
    for node in nodes {
        assert_eq!(reads(node), reads(&standalone));
    }
    for node in nodes {
        node.send("DELETE", "/v1/shop/customers/alder", &[], "")
            .problem(409, "still-referenced");
        node.put(
            "/v1/shop/lines/x",
            r#"{"order": "7", "product": "1", "quantity": 1}"#,
        )
        .problem(422, "unfit-document");
        let placed = ok(node.send(
            "POST",
            "/api/shop/place_order",
            &[],
            r#"{"customer": "heron", "product": "4"}"#,
        ));
        ok(node.send(
            "DELETE",
            &format!("/v1/shop/orders/{}", placed["items"][0]["id"].as_str().unwrap()),
            &[],
            "",
        ));
        node.get(&format!(
            "/v1/shop/lines/{}",
            placed["items"][1]["id"].as_str().unwrap()
        ))
        .problem(404, "unknown-document");
    }
    nodes[0]
        .send(
            "POST",
            "/api/shop/place_order",
            &[],
            r#"{"customer": "heron", "product": "4"}"#,
        )
        .problem(409, "no-match");

    let is_running = AtomicBool::new(true);
    let written = std::thread::scope(|scope| {
        let old_client = scope.spawn(|| {
            let mut written = 0;
            while written == 0 || is_running.load(Ordering::Relaxed) {
                let node = &nodes[written % 3];
                ok(node.put(
                    &format!("/v1/shop/customers/c{written}"),
                    r#"{"name": "C", "country": "Chile", "fax": "1"}"#,
                ));
                assert_eq!(
                    ok(node.get("/api/shop/get_user?country=Norway"))["items"][0]["name"],
                    "Fjord Sailmakers"
                );
                written += 1;
            }
            written
        });
        let migration = scope.spawn(|| {
            ok(apply(&nodes[2], "shop", NEXT_SCHEMA));
            wait_for(&nodes[0], "shop", "Migrating");
        });
        let migrated = migration.join();
        is_running.store(false, Ordering::Relaxed);
        migrated.unwrap();
        old_client.join().unwrap()
    });
    assert_eq!(
        ok(nodes[1].get("/api/shop/get_user?country=Norway&schemaVersion=2"))["items"][0]["company"],
        "Fjord Sailmakers"
    );
    ok(nodes[0].send("POST", "/v1/shop/_schema/confirm", &[], ""));
    for (number, node) in (0..written).zip(nodes.iter().cycle()) {
        assert_eq!(
            ok(node.get(&format!("/v1/shop/customers/c{number}"))),
            json!({"company": "C", "country": "Chile"})
        );
    }
    wait_for(&nodes[1], "shop", "Ready");
    assert_eq!(
        ok(nodes[2].get("/api/shop/get_user?country=Chile"))["items"]
            .as_array()
            .unwrap()
            .len(),
        written.min(50)
    );
}

#[test]
fn one_leader_mode_serves_declared_schemas() {
    let cluster = TestCluster::new();
    let nodes = cluster.three();
    behaves_like_a_standalone_node(&nodes, "{}");
    cache::other_nodes_invalidate(&nodes[1], &nodes[2], "{}");
    find::works_on_every_node(&nodes, 1);
}

#[test]
fn shards_serve_declared_schemas() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    behaves_like_a_standalone_node(&nodes, r#"{"shards": 4}"#);
    cache::other_nodes_invalidate(&nodes[1], &nodes[2], r#"{"shards": 4}"#);
    cursors::work_on_every_node(&nodes, r#"{"shards": 4}"#);

    // The merged shard has the schema and the indexes of all four.
    let before = reads(&nodes[0]);
    text(&nodes[0], &["switch", "one-leader"]);
    until(&nodes[0], is_settled);
    assert_eq!(ok(nodes[1].get("/v1/shop"))["shards"], 1);
    assert_eq!(reads(&nodes[1]), before);
}

#[test]
fn live_results_continue_across_a_split_a_leader_loss_and_a_schema_change() {
    let cluster = TestCluster::new();
    let mut nodes = Vec::from(cluster.three());
    text(&nodes[0], &["rebalance", "configure", "--approval", "manual"]);
    switch_to_quorum(&nodes[0]);
    live::prepare(&nodes[0], r#"{"shards": 2}"#);
    until(&nodes[0], is_settled);
    let mut subscribers: Vec<_> = nodes
        .iter()
        .flat_map(|node| live::subscribe_to_posts(node, 10))
        .collect();
    live::assert_one_evaluation_per_write(&Vec::from_iter(&nodes), &mut subscribers);

    std::thread::scope(|scope| {
        let split = scope.spawn(|| text(&nodes[0], &["shards", "split", "blog"]));
        for round in (0..u32::MAX).take_while(|_| !split.is_finished()) {
            live::rename(&nodes[1], &round.to_string());
            live::assert_author(&mut subscribers, &round.to_string());
        }
    });
    assert_eq!(ok(nodes[0].get("/v1/blog"))["shards"], 3);
    live::assert_one_evaluation_per_write(&Vec::from_iter(&nodes), &mut subscribers);

    let leader = || {
        let listed = send(&nodes[0], "GET", "/shards?database=blog", &Value::Null).json();
        ["a", "b", "c"]
            .iter()
            .position(|name| listed["shards"][0]["leader"] == *name)
    };
    let lost = eventually(leader, Option::is_some).unwrap();
    nodes.remove(lost).kill();
    subscribers.drain(lost * 10..(lost + 1) * 10);
    live::rename(&nodes[0], "after the failover");
    live::assert_author(&mut subscribers, "after the failover");
    live::assert_one_evaluation_per_write(&Vec::from_iter(&nodes), &mut subscribers);

    ok(apply(
        &nodes[0],
        "blog",
        &live::BLOG.replace("include: [by], ", ""),
    ));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.items(), json!([{"id": "1", "author": "ada"}]));
    }
}

#[test]
fn find_merges_all_shards() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    find::works_on_every_node(&nodes, 4);
}

#[test]
fn keyed_calls_take_effect_once_across_shards_and_a_failover() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    writes::take_effect_once(&nodes, r#"{"shards": 4}"#);

    let [lost, survivor, _other] = nodes;
    let add = |node: &Node, key: &str| {
        let call = || {
            let response = writes::keyed(node, key, "PUT", "counters/a");
            (response.status, response.body)
        };
        eventually(call, |(status, _)| *status == 200).1
    };
    let first = add(&lost, "first");
    drop(lost);
    assert_eq!(add(&survivor, "second"), r#"{"id":"a","value":2}"#);
    assert_eq!(add(&survivor, "first"), first);
}
