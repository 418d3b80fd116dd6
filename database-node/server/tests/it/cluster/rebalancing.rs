//! Rebalancing and placement on real nodes, through the admin API and the command line.

use std::time::Duration;

use pliantdb_testkit::poll;
use serde_json::{Value, json};

use super::cli::{command_at, json, refused, text};
use super::nodes::{TestCluster, is_settled, names, send, token, until};
use crate::node::{Node, key_file};

fn until_rebalance(node: &Node, is_reached: impl Fn(&Value) -> bool) -> Value {
    let status = || send(node, "GET", "/rebalance", &Value::Null).json();
    poll(
        Duration::from_secs(120),
        Duration::from_millis(100),
        status,
        is_reached,
    )
    .unwrap_or_else(|status| panic!("{status:#}\n{}", node.log()))
}

fn configure(node: &Node, approval: &str, bandwidth: &str) {
    let settings = ["--approval", approval, "--bandwidth", bandwidth];
    text(node, &[["rebalance", "configure"].as_slice(), &settings].concat());
}

fn replica_counts(status: &Value) -> Vec<u64> {
    let nodes = status["nodes"].as_array().unwrap();
    nodes
        .iter()
        .map(|node| node["replicas"].as_u64().unwrap())
        .collect()
}

#[test]
fn an_approved_plan_spreads_databases_over_new_nodes_and_a_drain_takes_them_back() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.three();
    text(&a, &["switch", "quorum"]);
    configure(&a, "manual", "1Ki");
    let databases = ["default", "one", "two", "three", "four"];
    let document = json!({"text": "x".repeat(50_000)}).to_string();
    for name in databases {
        assert!(name == "default" || a.put(&format!("/v1/{name}"), "").status == 201);
        for id in 0..4 {
            assert_eq!(a.put(&format!("/v1/{name}/things/{id}"), &document).status, 201);
        }
    }
    let [_d, e] = ["d", "e"].map(|name| cluster.join(name, &token(&a), &[]));
    let proposed = until_rebalance(&e, |status| {
        status["plan"]["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.len() == 5)
    });
    let plan = &proposed["plan"];
    assert_eq!(
        (&plan["phase"], replica_counts(&proposed)),
        (&json!("Proposed"), vec![5, 5, 5, 0, 0])
    );
    assert!(
        (1_200_000..1_300_000).contains(&plan["bytesTotal"].as_u64().unwrap()),
        "{plan:#}"
    );
    let output = text(&e, &["rebalance", "show"]);
    assert!(
        output.contains("6 moves to even out data") && output.contains("|++++"),
        "{output}"
    );

    let error = refused(&e, &["rebalance", "defer", "--until", "2020-01-01T00:00:00Z"], 3);
    assert!(
        error.contains("2020-01-01T00:00:00Z, which is in the past"),
        "{error}"
    );

    // At this bandwidth, no move finishes during the test.
    text(&e, &["rebalance", "approve"]);
    until_rebalance(&a, |status| status["plan"]["bytesMoved"].as_u64() > Some(0));
    text(&e, &["rebalance", "defer", "--until", "2999-01-01T00:00:00Z"]);
    until_rebalance(&a, |status| status["plan"]["phase"] == "Paused");
    until(&a, is_settled);
    text(&e, &["rebalance", "cancel"]);
    assert_eq!(json(&e, &["rebalance", "show"])["plan"]["phase"], "Cancelled");

    configure(&a, "automatic", "32Mi");
    text(&a, &["rebalance", "approve", &plan["id"].to_string()]);
    let balanced = json(&a, &["rebalance", "watch", "--timeout", "2m"]);
    assert_eq!(replica_counts(&balanced), [3; 5]);
    let mut history = balanced["history"].as_array().unwrap().iter();
    let ended = history.find(|ended| ended["id"] == plan["id"]).unwrap();
    assert_eq!(
        (&ended["phase"], &ended["bytesMoved"]),
        (&json!("Completed"), &ended["bytesTotal"])
    );

    for name in ["d", "e"] {
        text(&a, &["remove", name, "--timeout", "2m"]);
    }
    until(&a, |status| {
        names(status) == ["a", "b", "c"] && is_settled(status)
    });
    for name in databases {
        assert_eq!(a.get(&format!("/v1/{name}/things/_count")).json()["count"], 4);
    }
}

#[test]
fn placement_rules_select_nodes_and_bad_input_names_the_fix() {
    let cluster = TestCluster::new();
    let [a, _b, _c] = cluster.three_with(&["--node-attributes", "region=eu"]);
    let set = |args: &[&'static str]| [&["placement", "set", "shop", "--create"], args].concat();
    let in_europe = set(&["--filter", "node.labels.region == 'eu'"]);
    assert!(refused(&a, &in_europe, 1).contains("filter needs quorum mode"));
    text(&a, &["switch", "quorum"]);
    let _d = cluster.join("d", &token(&a), &[]);
    until(&a, |status| names(status).len() == 4 && is_settled(status));

    let nested = format!("{}true{}", "(".repeat(400), ")".repeat(400));
    let invalid_rules = [
        ("filter", "node.labels.region ==", "column"),
        ("filter", "node.name", "not bool"),
        ("filter", "node.region == 'eu'", "only the fields name and labels"),
        ("filter", &nested, "is invalid"),
        (
            "filter",
            "[1].all(a, [1].all(b, [1].all(c, true)))",
            "more than 2 times",
        ),
        ("prefer", "nodes.name == 'a'", "nodes"),
        ("spreadBy", "rack", "no node has that attribute"),
    ];
    for (field, value, fix) in invalid_rules {
        let response = send(
            &a,
            "PUT",
            "/databases/shop/placement?create=true",
            &json!({field: value}),
        );
        assert!(
            response.status == 400 && response.body.contains(field) && response.body.contains(fix),
            "{}",
            response.body
        );
    }
    let too_few = refused(
        &a,
        &set(&["--filter", "node.labels.region == 'eu' && node.name != 'a'"]),
        1,
    );
    assert!(
        too_few.contains("a: filter is false; b: eligible; c: eligible; d: the node has no label \"region\""),
        "{too_few}"
    );
    assert!(refused(&a, &set(&["--replication-factor", "4"]), 1).contains("choose 3, 5 or 7"));
    assert!(refused(&a, &["rebalance", "configure", "--bandwidth", "0"], 1).contains("bandwidth is 0"));
    let expired = [
        "rebalance",
        "approve",
        "--not-before",
        "2020-01-01T00:00:00Z",
        "--for",
        "1h",
    ];
    assert!(refused(&a, &expired, 3).contains("ended at 2020-01-01T01:00:00Z"));
    assert!(refused(&a, &["rebalance", "approve", "99"], 1).contains("plan 99 is not the current plan"));
    assert_eq!(a.get("/v1/shop").status, 404, "a refused rule creates nothing");

    let holders = || {
        let explanation = json(&a, &["placement", "explain", "shop"]);
        let nodes = explanation["nodes"].as_array().unwrap().iter();
        nodes
            .filter(|node| node["hasReplica"] == true)
            .map(|node| node["name"].as_str().unwrap())
            .collect::<String>()
    };
    text(&a, &in_europe);
    assert_eq!(holders(), "abc");
    assert_eq!(a.put("/v1/shop/orders/1", "1").status, 201);
    assert!(refused(&a, &["drain", "c"], 1).contains("Database shop"));
    assert!(refused(&a, &["switch", "one-leader"], 1).contains("placement filter: shop"));

    // The meta leader evaluates the stored rule again when attributes change.
    assert_eq!(
        send(
            &a,
            "PUT",
            "/nodes/d/topology",
            &json!({"attributes": {"region": "eu"}})
        )
        .status,
        204
    );
    until(&a, |_| {
        send(&a, "POST", "/nodes/c/drain", &Value::Null).status == 204
    });
    text(&a, &["drain", "c", "--timeout", "2m"]);
    assert_eq!(holders(), "abd");
    assert_eq!(a.get("/v1/shop/orders/1").status, 200);
}

#[test]
fn forced_recovery_takes_databases_from_other_survivors_and_names_the_lost_ones() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let [d, _e] = ["d", "e"].map(|name| cluster.join(name, &token(&a), &[]));
    until(&a, |status| names(status).len() == 5 && is_settled(status));
    text(&a, &["rebalance", "configure", "--approval", "manual"]);
    text(&a, &["switch", "quorum"]);
    for name in ["abc", "abd", "abe"] {
        let filter = format!("'{name}'.contains(node.name)");
        text(&a, &["placement", "set", name, "--create", "--filter", &filter]);
        assert_eq!(a.put(&format!("/v1/{name}/things/1"), "1").status, 201);
    }
    until(&d, is_settled);
    for mut node in [a, b, c] {
        node.kill();
    }
    until(&d, |status| status["supervised"] == false);
    let recovery = [
        "promote",
        "d",
        "--force",
        "--old-leader-is-gone",
        "--unsafe-recovery",
    ];
    let output = command_at(&d, &recovery).output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    let lost = notes.lines().find(|line| line.contains("not recovered yet"));
    assert!(
        output.status.success() && lost.is_some_and(|line| line.contains("abc") && !line.contains("abe")),
        "{notes}"
    );
    for name in ["abd", "abe"] {
        assert_eq!(d.get(&format!("/v1/{name}/things/1")).status, 200, "{name}");
    }
}

#[test]
fn a_held_back_cluster_serves_and_rises_when_it_is_released() {
    let cluster = TestCluster::new();
    let mut a = cluster.start("a", &["--max-apply-version", "11"]);
    assert_eq!(until(&a, is_settled)["applyVersion"], 11);
    assert_eq!(
        json(&a, &["rebalance", "configure", "--bandwidth", "1Mi"])["bandwidth"],
        1 << 20
    );
    a.stop();
    let a = cluster.start("a", &[]);
    until(&a, |status| {
        status["applyVersion"] == pliantdb_core::APPLY_VERSION
    });
}

#[test]
fn a_balanced_cluster_warns_of_unequal_zones() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &["--node-attributes", "zone=x"]);
    let _others = [("b", "zone=y"), ("c", "zone=z"), ("d", "zone=y"), ("e", "zone=z")]
        .map(|(name, zone)| cluster.join(name, &token(&a), &["--node-attributes", zone]));
    let document = json!({"text": "x".repeat(400_000)}).to_string();
    for id in 0..4 {
        assert_eq!(a.put(&format!("/v1/default/things/{id}"), &document).status, 201);
    }
    until(&a, |status| names(status).len() == 5 && is_settled(status));
    text(&a, &["switch", "quorum"]);
    let status = until_rebalance(&a, |status| {
        status["state"] == "Balanced" && status["warnings"].is_array()
    });
    let warning = status["warnings"][0].as_str().unwrap();
    assert!(
        warning.contains("leaves a with") && warning.contains("Use 6 nodes"),
        "{warning}"
    );
}

#[test]
fn encrypted_shards_move_across_a_pause_under_writes_and_kills() {
    let cluster = TestCluster::new();
    let key = cluster.path("key");
    key_file(&key, "ab");
    let args = ["--master-key-file", key.to_str().unwrap()];
    let [a, _b, _c] = cluster.three_with(&args);
    text(&a, &["switch", "quorum"]);
    configure(&a, "manual", "4Ki");
    text(&a, &["shards", "split", "default"]);
    let document = json!({"text": "x".repeat(10_000)}).to_string();
    let write = |ids: std::ops::Range<u32>| {
        for id in ids {
            assert_eq!(a.put(&format!("/v1/default/things/{id}"), &document).status, 201);
        }
    };
    write(0..150);
    let mut d = cluster.join("d", &token(&a), &args);
    until(&a, |status| names(status).len() == 4 && is_settled(status));
    text(
        &a,
        &["placement", "set", "default", "--filter", "node.name != 'c'"],
    );
    until_rebalance(&a, |status| {
        status["plan"]["bytesTotal"].as_u64() > Some(1_400_000)
    });
    text(&a, &["rebalance", "approve"]);
    until_rebalance(&a, |status| status["plan"]["bytesMoved"].as_u64() > Some(0));
    text(&a, &["rebalance", "defer", "--until", "2999-01-01T00:00:00Z"]);
    until_rebalance(&a, |status| {
        status["plan"]["phase"] == "Paused" && status["plan"]["bytesMoved"].as_u64() > Some(0)
    });
    until(&a, |_| text(&a, &["rebalance", "show"]).contains("suspended at"));
    write(150..160);
    d.kill();
    let mut d = cluster.start("d", &args);
    text(&a, &["rebalance", "approve"]);
    configure(&a, "automatic", "auto");
    write(160..170);
    assert_eq!(
        replica_counts(&json(&a, &["rebalance", "watch", "--timeout", "2m"])),
        [2, 2, 0, 2]
    );
    d.kill();
    let d = cluster.start("d", &args);
    until(&d, is_settled);
    assert_eq!(d.get("/v1/default/things/_count").json()["count"], 170);
    for id in 0..170 {
        assert_eq!(d.get(&format!("/v1/default/things/{id}")).status, 200);
    }
}
