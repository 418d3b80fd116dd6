//! Creating, inspecting and splitting databases with several shards.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use pliantdb_core::SlotCount;
use serde_json::{Value, json};

use super::cli::{json, refused, text};
use super::nodes::{TestCluster, is_settled, names, send, token, until};
use crate::node::Node;

fn shards(node: &Node, database: &str) -> Vec<Value> {
    let response = send(node, "GET", &format!("/shards?database={database}"), &Value::Null);
    response.json()["shards"].as_array().cloned().unwrap_or_default()
}

fn first_slots(node: &Node, database: &str) -> Vec<u64> {
    Vec::from_iter(
        shards(node, database)
            .iter()
            .filter_map(|shard| shard["firstSlot"].as_u64()),
    )
}

#[test]
fn standalone_server_validates_the_layout_and_refuses_several_shards() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path());
    for (body, field, value) in [
        (json!({"shards": 0}), "shards", "0"),
        (json!({"shards": 257}), "shards", "257"),
        (json!({"shards": -1}), "shards", "-1"),
        (json!({"shards": "2"}), "shards", "\"2\""),
        (json!({"shards": 4, "slots": 0}), "slots", "0"),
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
fn sharded_database_is_listed_once_and_merges_for_one_leader_mode() {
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
        [
            "default 0-15",
            "shop 0..5.3125",
            "shop 5.3125..10.625",
            "shop 10.625..16"
        ]
    );
    assert_eq!(json(&b, &["shards", "--database", "default"])["lastSlot"], 15);
    assert!(refused(&b, &["shards", "--database", "nothing"], 1).contains("nothing"));

    text(&a, &["switch", "one-leader", "--timeout", "2m"]);
    assert_eq!(first_slots(&a, "shop"), [0]);
    assert_eq!(json(&a, &["shards", "minimum", "shop"])["minimum"], 3);
    text(&a, &["switch", "quorum"]);
    until(&a, |_| shards(&a, "shop").len() == 3);
}

#[test]
fn manual_split_returns_the_new_shards_and_raises_the_minimum() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    assert!(refused(&b, &["shards", "split", "default"], 1).contains("only quorum mode"));
    text(&a, &["rebalance", "configure", "--approval", "manual"]);
    text(&a, &["switch", "quorum"]);
    assert_eq!(text(&b, &["shards", "split", "default"]).lines().count(), 2);
    text(&b, &["shards", "split", "default", "--at", "10"]);
    text(&b, &["shards", "split", "default"]);
    assert_eq!(first_slots(&b, "default"), [0, 4, 8, 10]);
    assert_eq!(json(&b, &["shards", "minimum", "default"])["minimum"], 4);
    for at in ["0", "8", "16"] {
        assert!(
            refused(&b, &["shards", "split", "default", "--at", at], 1).contains("from 0.0625 to 15.9375")
        );
    }
    send(&b, "POST", "/databases/nothing/shards/split", &json!({})).problem(404, "unknown-database");
    send(&b, "PUT", "/databases/default/shards", &json!({"minimum": 257})).invalid("minimum", "257");
    send(&b, "POST", "/databases/default/shards/split", &json!({"at": 3.3})).invalid("at", "3.3");
    assert!(refused(&b, &["shards", "split", "default", "--at", "NaN"], 3).contains("3.25"));
}

#[test]
fn splits_within_a_slot_are_followed_through_any_node() {
    const SPLIT: &str = "/databases/default/shards/split";
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    text(&a, &["rebalance", "configure", "--approval", "manual"]);
    text(&a, &["switch", "quorum"]);
    assert_eq!(send(&a, "POST", SPLIT, &json!({"at": 3.5})).status, 200);
    text(&a, &["shards", "split", "default", "--at", "3.25", "--no-wait"]);
    until(&b, |_| {
        let response = send(&b, "GET", &format!("{SPLIT}?at=3.25"), &Value::Null);
        assert!(matches!(response.status, 200 | 202), "{}", response.body);
        response.status == 200
    });
    let bounds = |shard: &Value| json!(["start", "end", "firstSlot", "lastSlot"].map(|field| &shard[field]));
    assert_eq!(
        Value::from_iter(shards(&b, "default").iter().map(bounds)),
        json!([[0, 3.25, 0, 3], [3.25, 3.5, 3, 3], [3.5, 16, 3, 15]])
    );
    assert!(text(&b, &["shards"]).contains("default\t3.25..3.5\t"));
    send(&b, "GET", &format!("{SPLIT}?at=5"), &Value::Null).problem(409, "refused");
    send(&b, "GET", SPLIT, &Value::Null).invalid("at", "");
}

#[test]
fn manual_split_is_cancelled_while_a_replica_is_unreachable() {
    let cluster = TestCluster::new();
    let [a, _b, c] = cluster.three();
    text(&a, &["switch", "quorum"]);
    drop(c);
    until(&a, |status| {
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.any(|node| node["silentSeconds"].as_f64() > Some(3.0))
    });
    let error = refused(&a, &["shards", "split", "default"], 1);
    // The shard's leadership may still be moving off the lost node, in which case the split does not start.
    assert!(
        error.contains("unreachable: c") || error.contains("is being moved"),
        "{error}"
    );
    assert_eq!(first_slots(&a, "default"), [0]);
}

#[test]
fn plan_describes_splits_of_shards_that_do_not_exist_yet() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.three();
    let configure = |args: &[&'static str]| [&["rebalance", "configure"], args].concat();
    assert_eq!(
        json(&a, &configure(&["--approval", "manual"]))["shardSize"],
        1 << 30
    );
    assert!(refused(&a, &configure(&["--shard-size", "63Ki"]), 3).contains("64Ki"));
    assert_eq!(
        json(&a, &configure(&["--shard-size", "1Mi"]))["shardSize"],
        1 << 20
    );
    text(&a, &["switch", "quorum"]);
    text(&a, &["shards", "minimum", "default", "4"]);

    let plan = || send(&a, "GET", "/rebalance", &Value::Null).json()["plan"].take();
    until(&a, |_| {
        plan()["reason"]
            .as_str()
            .is_some_and(|reason| reason.starts_with("3 splits to reach"))
    });
    let proposed = plan();
    let repack = &proposed["moves"][0];
    assert_eq!(
        (&repack["step"], &repack["kind"]),
        (&json!("Repack"), &json!("MoveReplica"))
    );
    assert_eq!(
        (&proposed["phase"], &proposed["bytesTotal"]),
        (&json!("Proposed"), &repack["bytes"])
    );
    assert!(text(&a, &["rebalance", "show"]).contains("default\trepack"));
    let splits = proposed["moves"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|step| step["kind"] == "Split");
    let slots = BTreeSet::from_iter(splits.map(|step| step["slots"].as_str()));
    assert_eq!(slots, BTreeSet::from([None, Some("0-7"), Some("8-15")]));
    text(&a, &["rebalance", "approve"]);
    until(&a, |_| first_slots(&a, "default") == [0, 4, 8, 12]);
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
    assert!(refused(&a, &set(&["--shards", "4", "--slots", "0"]), 3).contains("choose 1 to 256"));

    let created = json(&a, &set(&["--shards", "4", "--slots", "8"]));
    assert_eq!((&created["shards"], &created["slots"]), (&json!(4), &json!(8)));
    let nodes = created["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["hasReplica"] == true), "{created:#}");
    for unchanged in [&["--shards", "4"][..], &["--slots", "8"], &[]] {
        assert_eq!(json(&a, &set(unchanged))["shards"], 4);
    }
    assert!(refused(&a, &set(&["--slots", "16"]), 1).contains("slots is 16, but the database shop has 8"));
    assert!(refused(&a, &set(&["--shards", "257"]), 3).contains("choose 1 to 256"));
    for minimum in ["2", "4"] {
        let changed = json(&a, &set(&["--shards", minimum]));
        assert_eq!(
            (changed["minimumShards"].to_string().as_str(), &changed["shards"]),
            (minimum, &json!(4))
        );
    }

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

#[test]
fn watch_fails_when_an_oversized_shard_cannot_be_split() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.three();
    text(&a, &["switch", "quorum"]);
    text(
        &a,
        &[
            "rebalance",
            "configure",
            "--shard-size",
            "64Ki",
            "--approval",
            "manual",
        ],
    );
    assert_eq!(a.put("/v1/shop", "").status, 201);
    let response = a.put("/v1/shop/items/large", &json!("x".repeat(256 << 10)).to_string());
    assert_eq!(response.status, 201, "{}", response.body);
    // The document gets a shard of one subslot.
    let slots = SlotCount::default();
    let index = slots.subslot_of(b"large").index(slots);
    for cut in [index, index + 1] {
        if (1..slots.subslot_count()).contains(&cut) {
            text(
                &a,
                &["shards", "split", "shop", "--at", &slots.subslot(cut).to_string()],
            );
        }
    }
    text(&a, &["rebalance", "configure", "--approval", "automatic"]);
    until(&a, |_| {
        send(&a, "GET", "/rebalance", &Value::Null).json()["state"] == "Blocked"
    });
    let error = refused(&a, &["rebalance", "watch"], 1);
    assert!(error.contains("Database shop"), "{error}");
}

/// A node forwards some transactions and coordinates others. If the two shared a batch, each conflict between them would last
/// until the coordinator gives up, and the clients would not finish.
#[test]
fn conflicting_forwarded_transactions_do_not_deadlock() {
    let cluster = TestCluster::new();
    let nodes = cluster.three();
    text(&nodes[0], &["switch", "quorum"]);
    assert_eq!(nodes[0].put("/v1/shop", r#"{"shards": 2}"#).status, 201);
    let status = until(&nodes[0], is_settled);
    let leader = |shard: usize| shards(&nodes[0], "shop")[shard]["leader"].take();
    until(&nodes[0], |_| {
        leader(0).is_string() && leader(1).is_string() && leader(0) != leader(1)
    });
    let entry = leader(1);
    let entry = &nodes[names(&status).iter().position(|name| entry == *name).unwrap()];
    let deadline = Instant::now() + Duration::from_secs(180);
    std::thread::scope(|scope| {
        for client in 0..6 {
            scope.spawn(move || {
                for round in 0..60 {
                    // The first document decides which shard coordinates.
                    let ids = (0..8).map(|number| format!("item-{}", (client + round + number) % 8));
                    let writes = Value::from_iter(
                        ids.map(|id| json!({"overwrite": {"collection": "items", "id": id, "body": round}})),
                    );
                    let response = entry.send("POST", "/v1/shop/_transaction", &[], &writes.to_string());
                    assert_eq!(response.status, 200, "{}", response.body);
                    assert!(
                        Instant::now() < deadline,
                        "client {client} is only at round {round}"
                    );
                }
            });
        }
    });
}
