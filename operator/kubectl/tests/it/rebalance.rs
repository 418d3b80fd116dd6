//! Rebalancing plans and placement rules.

use serde_json::{Value, json};

use crate::api::Api;

const GROUP: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/sales";

fn cluster(state: &str, plan: Option<&str>) -> Api {
    let pending = json!({"name": "rebalance-2", "kind": "Rebalance", "reason": "x", "expectedSeconds": 60, "message": "waiting for approval"});
    let window = json!({"name": "nightly", "start": "0 2 * * *", "duration": "1h"});
    Api::with(
        &json!({"mode": "Quorum", "rebalance": {"approval": "Manual"}, "maintenance": {"windows": [window]}}),
        json!({
            "observedGeneration": 1, "mode": {"current": "Quorum", "desired": "Quorum"}, "pendingOperations": [pending],
            "rebalance": {"state": state, "message": "a message", "plan": plan, "limits": "bandwidth automatic"},
        }),
    )
}

fn put_plan(api: &Api, id: u64, phase: &str) {
    let name = format!("shop-rebalance-{id}");
    let planned = json!({
        "database": "orders", "kind": "MoveReplica", "from": "shop-0", "to": "shop-3", "reason": "ByteBalance",
        "state": "Copying", "bytes": 2048, "bytesMoved": 1024,
    });
    let status = json!({
        "phase": phase, "reason": "shop-3 is empty", "bytesTotal": 2048, "bytesMoved": 1024, "bytesPerSecond": 512,
        "remainingSeconds": 2, "windowsNeeded": 2, "movesTotal": 3, "moves": [planned],
        "notBefore": "2026-12-19T02:00:00Z", "closes": "2026-12-19T03:00:00Z",
        "nodes": [
            {"name": "shop-0", "bytesBefore": 6144, "bytes": 6144, "bytesAfter": 4096},
            {"name": "shop-3", "bytesBefore": 0, "bytes": 1024, "bytesAfter": 2048},
        ],
    });
    let record =
        json!({"metadata": {"name": name}, "spec": {"cluster": "shop", "plan": id}, "status": status});
    api.put(&format!("{GROUP}/pliantrebalances/{name}"), record);
}

#[test]
fn show_draws_the_latest_plan() {
    let api = cluster("Planned", Some("shop-rebalance-10"));
    put_plan(&api, 9, "Superseded");
    put_plan(&api, 10, "Running");
    let expected = "\
plan      rebalance-10
phase     Running
reason    shop-3 is empty
window    Sat 2026-12-19 02:00 UTC to Sat 2026-12-19 03:00 UTC
windows   2 needed
moves     0 of 3 done
progress  1.0 KiB of 2.0 KiB, 512 B/s, about 2s left
limits    bandwidth automatic

shop-0  |####################----------|  6.0 KiB -> 4.0 KiB
shop-3  |#####+++++                    |  1.0 KiB -> 2.0 KiB

DATABASE  KIND         FROM    TO      SIZE     REASON       STATE
orders    MoveReplica  shop-0  shop-3  2.0 KiB  ByteBalance  Copying, 1.0 KiB done
and 2 more
";
    let output = api.run(&["rebalance", "show", "shop"]);
    assert_eq!(output.stdout, expected, "{output:?}");
}

#[test]
fn watch_ignores_an_earlier_plan_and_exits_with_the_result_of_the_next() {
    for (end, code) in [("Completed", 0), ("Failed", 1)] {
        let api = cluster("Waiting", None);
        put_plan(&api, 1, "Completed");
        let mut watch = api.start(&["rebalance", "watch", "shop", "-o", "json"]);
        let mut plans = watch
            .lines()
            .map(|line| serde_json::from_str::<Value>(&line).unwrap()["plan"].clone());
        assert_eq!(plans.next().unwrap()["name"], "rebalance-1");
        for phase in ["Paused", end] {
            put_plan(&api, 2, phase);
            assert_eq!(plans.next().unwrap()["phase"], phase);
        }
        assert_eq!(watch.wait().code, Some(code));
    }
    let output = cluster("Balanced", None).run(&["rebalance", "watch", "shop"]);
    assert_eq!(
        (output.code, output.stdout.trim()),
        (Some(0), "planner   Balanced: a message")
    );
    let output = cluster("Blocked", None).run(&["rebalance", "watch", "shop"]);
    assert_eq!(output.code, Some(1), "{output:?}");
}

#[test]
fn a_manual_plan_is_deferred_approved_for_a_window_and_cancelled() {
    let api = cluster("Planned", Some("shop-rebalance-2"));
    assert!(
        api.run(&["status", "shop"])
            .stdout
            .contains("rebalance-2  waiting for approval")
    );
    let decide = |arguments: &[&str], expected: &str| {
        api.change(|cluster| {
            cluster["status"]["observedGeneration"] = cluster["metadata"]["generation"].clone();
        });
        let output = api.run(arguments);
        assert!(output.stdout.contains(expected), "{output:?}");
        api.cluster()["spec"]["maintenance"]["decisions"][0].clone()
    };
    let deferred = decide(
        &["defer", "shop", "--until", "2126-01-01"],
        "still needs approval",
    );
    assert_eq!(deferred["inWindow"], Value::Null);
    let approved = decide(&["approve", "shop", "--next-window"], "for the next window");
    assert!(
        approved["inWindow"] == true && approved["notBefore"].is_null(),
        "{approved}"
    );
    assert_eq!(
        decide(&["cancel", "shop"], "rebalance-2 is cancelled")["cancelled"],
        true
    );
}

#[test]
fn explain_lists_each_node_of_a_refused_rule() {
    let api = cluster("Balanced", None);
    let ready = json!({
        "type": "Ready", "status": "False", "reason": "Refused", "message": "too few nodes",
        "lastTransitionTime": "2026-12-18T12:00:00Z",
    });
    let nodes = json!([
        {"name": "shop-0", "domain": "a", "hasReplica": true},
        {"name": "shop-1", "domain": "b", "excluded": "the filter is false"},
    ]);
    let database = json!({
        "metadata": {"name": "orders", "generation": 1},
        "spec": {"cluster": "shop", "placement": {"filter": "node.labels.zone == 'a'"}},
        "status": {"observedGeneration": 1, "conditions": [ready], "replicationFactor": 3, "nodes": nodes},
    });
    api.put(&format!("{GROUP}/pliantdatabases/orders"), database);
    let expected = "\
database  orders in shop
replicas  3
filter    node.labels.zone == 'a'
ready     False (Refused): too few nodes

NODE    ZONE  REPLICA  ELIGIBLE
shop-0  a     yes      yes
shop-1  b     no       no: the filter is false
";
    assert_eq!(api.run(&["placement", "explain", "orders"]).stdout, expected);
    let missing = api.run(&["placement", "explain", "other"]);
    assert!(
        missing.code == Some(1) && missing.stderr.contains("no PliantDatabase \"other\""),
        "{missing:?}"
    );
}

#[test]
fn warnings_are_shown_without_a_plan() {
    let planner = json!({"state": "Balanced", "message": "", "warnings": ["use 6 nodes"]});
    let api = Api::with(&json!({"mode": "Quorum"}), json!({"rebalance": planner}));
    let output = api.run(&["rebalance", "show", "shop"]);
    assert!(output.stdout.contains("warning   use 6 nodes"), "{output:?}");
}
