//! Creating and inspecting databases with several shards.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::cli::{json, refused, text};
use super::nodes::{TestCluster, is_settled, names, send, token, until};
use crate::node::Node;

fn shards(node: &Node, database: &str) -> Vec<Value> {
    let response = send(node, "GET", &format!("/shards?database={database}"), &Value::Null);
    response.json()["shards"].as_array().cloned().unwrap_or_default()
}

#[test]
fn standalone_server_validates_the_layout_and_refuses_several_shards() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    for (body, field, value) in [
        (json!({"shards": 0}), "shards", "0"),
        (json!({"shards": 65}), "shards", "65"),
        (json!({"shards": -1}), "shards", "-1"),
        (json!({"shards": "2"}), "shards", "\"2\""),
        (json!({"shards": 4, "slots": 3}), "slots", "3"),
        (json!({"slots": 257}), "slots", "257"),
    ] {
        node.put("/v1/shop", &body.to_string()).invalid(field, value);
    }
    let response = node.put("/v1/shop", r#"{"shards": 2}"#);
    response.problem(422, "unfit-request");
    assert!(response.body.contains("standalone"), "{}", response.body);
    assert_eq!(node.put("/v1/shop", r#"{"shards": 1, "slots": 4}"#).status, 201);
    assert_eq!(node.get("/v1/shop").json()["shards"], 1);
    send(&node, "GET", "/shards", &Value::Null).problem(409, "no-cluster");
}

#[test]
fn held_back_cluster_creates_only_default_layouts() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &["--max-apply-version", "2"]);
    assert_eq!(until(&a, is_settled)["applyVersion"], 2);
    for body in [r#"{"shards": 2}"#, r#"{"slots": 32}"#] {
        let response = a.put("/v1/shop", body);
        assert!(
            response.body.contains("PLIANT_MAX_APPLY_VERSION"),
            "{}",
            response.body
        );
    }
    assert_eq!(a.put("/v1/shop", r#"{"shards": 1}"#).status, 201);
}

#[test]
fn sharded_database_is_listed_once_and_blocks_one_leader_mode() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    let response = b.put("/v1/shop", r#"{"shards": 3}"#);
    assert!(response.body.contains("only quorum mode"), "{}", response.body);
    text(&a, &["switch", "quorum"]);
    assert_eq!(b.put("/v1/shop", r#"{"shards": 3}"#).status, 201);
    b.put("/v1/shop", r#"{"shards": 3}"#)
        .problem(409, "database-exists");
    assert_eq!(a.get("/v1/shop").json()["shards"], 3);

    let status = until(&b, is_settled);
    let databases = status["databases"].as_array().unwrap();
    assert_eq!((databases.len(), &status["groups"]), (2, &json!(5)), "{status:#}");
    assert_eq!(databases[1]["voters"], json!(["a", "b", "c"]));

    until(&b, |_| {
        let shards = shards(&b, "shop");
        let leaders = BTreeSet::from_iter(shards.iter().filter_map(|shard| shard["leader"].as_str()));
        let is_measured = |shard: &Value| shard["bytes"].is_u64() && shard["writesPerSecond"].is_number();
        leaders.len() == 3 && shards.iter().all(is_measured)
    });
    let table = text(&b, &["shards"]);
    let rows = table
        .lines()
        .map(|line| Vec::from_iter(line.split('\t').take(2)).join(" "));
    assert_eq!(
        Vec::from_iter(rows),
        ["default 0-15", "shop 0-4", "shop 5-9", "shop 10-15"]
    );
    assert_eq!(json(&b, &["shards", "--database", "default"])["lastSlot"], 15);
    assert!(refused(&b, &["shards", "--database", "nothing"], 1).contains("nothing"));

    assert!(refused(&a, &["switch", "one-leader"], 1).contains("have several: shop"));
    assert_eq!(a.send("DELETE", "/v1/shop", &[], "").status, 204);
    assert_eq!(until(&a, is_settled)["groups"], 2);
    text(&a, &["switch", "one-leader"]);
}

#[test]
fn placement_creates_shards_and_a_plan_names_each_shard_that_it_moves() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.three();
    let set = |args: &[&'static str]| [&["placement", "set", "shop", "--create"], args].concat();
    assert!(refused(&a, &set(&["--shards", "4", "--dry-run"]), 1).contains("only quorum mode"));
    assert!(refused(&a, &set(&["--shards", "4", "--prefer", "true"]), 1).contains("only quorum mode"));
    let _d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    text(&a, &["rebalance", "configure", "--approval", "manual"]);
    text(&a, &["switch", "quorum"]);
    assert!(refused(&a, &set(&["--shards", "4", "--slots", "2"]), 3).contains("choose 4 to 256"));

    let created = json(&a, &set(&["--shards", "4", "--slots", "8"]));
    assert_eq!((&created["shards"], &created["slots"]), (&json!(4), &json!(8)));
    let nodes = created["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["hasReplica"] == true), "{created:#}");
    for unchanged in [&["--shards", "4"][..], &["--slots", "8"], &[]] {
        assert_eq!(json(&a, &set(unchanged))["shards"], 4);
    }
    assert!(refused(&a, &set(&["--shards", "2"]), 1).contains("shards is 2, but the database shop has 4"));

    until(&a, is_settled);
    let on_d = |shard: &&Value| shard["voters"].as_array().unwrap().contains(&json!("d"));
    let slots = |shard: &Value| json!(format!("{}-{}", shard["firstSlot"], shard["lastSlot"]));
    let leaving = Vec::from_iter(shards(&a, "shop").iter().filter(on_d).map(slots));
    text(&a, &set(&["--filter", "node.name != 'd'"]));
    until(&a, |_| {
        let status = send(&a, "GET", "/rebalance", &Value::Null).json();
        let moves = status["plan"]["moves"].as_array().cloned().unwrap_or_default();
        leaving.iter().all(|slots| {
            moves
                .iter()
                .any(|change| change["slots"] == *slots && change["from"] == "d")
        })
    });
    assert_eq!(json(&a, &["placement", "explain", "shop"])["satisfied"], false);
    text(&a, &["drain", "d", "--timeout", "2m"]);
    assert_eq!(json(&a, &["placement", "explain", "shop"])["satisfied"], true);
}
