//! Rebalancing after scale-out, and placement rules.

use std::time::Duration;

use e2e::{Database, Load, Namespace, SampleData, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::users::{await_status, resource};

#[test]
fn scale_out_is_balanced_after_approval_and_scale_in_needs_none() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("rebalancing");
    let spec = json!({"nodes": 3, "mode": "Quorum", "rebalance": {"approval": "Manual"}});
    let cluster = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let data = SampleData::create(&cluster, 6);
    let load = Load::on(&cluster);

    cluster.change(&json!({"nodes": 5}));
    cluster.await_members(5, Duration::from_secs(180));
    cluster.await_ready();
    let plan = cluster.await_plan("a proposal for five nodes", |plan| {
        plan["nodes"].as_array().map(Vec::len) == Some(5) && plan["message"] == "waiting for approval"
    });
    assert_eq!(
        (&plan["phase"], &plan["bytesMoved"]),
        (&json!("Proposed"), &json!(0))
    );
    assert!(
        plan["bytesTotal"].as_u64() > Some(2 * SampleData::BYTES),
        "{plan:#}"
    );
    let pending = || cluster.status()["pendingOperations"][0].clone();
    let pending = wait_for("the pending plan", Duration::from_secs(30), pending, |it| {
        let name = it["name"].as_str().and_then(|name| name.rsplit_once('-'));
        name.is_some_and(|(short, _)| plan["name"] == short)
    });
    assert!(
        pending["kind"] == "Rebalance" && pending["bytes"].as_u64() > Some(0),
        "{pending}"
    );
    let health = || {
        let conditions = cluster.status()["conditions"].clone();
        let endpoints = [
            "get",
            "endpointslices",
            "-o",
            "jsonpath={.items[*].metadata.generation}",
        ];
        let since = [0, 2].map(|index| conditions[index]["lastTransitionTime"].clone());
        (since, namespace.kubectl(&endpoints).ok())
    };
    let before = health();

    // The low bandwidth keeps the plan running until it is cancelled.
    cluster.change(&json!({"rebalance": {"bandwidth": "4Ki"}}));
    cluster.plugin(&["approve", "db"]).ok();
    cluster.await_phase("Running");
    namespace.await_condition("db", "Progressing", "True", "Rebalancing");
    cluster.plugin(&["cancel", "db"]).ok();
    cluster.await_phase("Cancelled");
    cluster.change(&json!({"rebalance": {"bandwidth": "8Mi"}}));
    cluster.plugin(&["approve", "db", "--next-window"]).ok();
    cluster.await_phase("Completed");
    namespace.await_event("RebalanceCompleted");
    for event in ["RebalanceStarted", "RebalanceCancelled", "RebalanceCompleted"] {
        assert_eq!(namespace.events(event).len(), 1, "{event}");
    }
    assert_eq!(
        health(),
        before,
        "Ready, Degraded and the endpoints did not change"
    );
    let voters: Vec<_> = data.names.iter().flat_map(|name| cluster.voters(name)).collect();
    for node in cluster.members("Active") {
        let replicas = voters.iter().filter(|voter| **voter == node).count();
        assert!(replicas >= 2, "{node} has {replicas} of {voters:?}");
    }

    cluster.change(&json!({"nodes": 3}));
    wait_for(
        "three pods",
        Duration::from_secs(180),
        || namespace.names("pods"),
        |pods| pods.len() == 3,
    );
    cluster.await_ready();
    println!("rebalanced from 3 to 5 to 3 nodes: {:?}", load.end());
    data.verify(&cluster);
}

pub fn apply(namespace: &Namespace, name: &str, spec: &Value) -> e2e::Output {
    namespace.apply(&resource("PliantDatabase", name, spec))
}

/// Waits until a condition of a PliantDatabase has `reason`, and returns its message.
#[track_caller]
pub fn await_reason(namespace: &Namespace, name: &str, type_: &str, reason: &str) -> String {
    await_status(namespace, &format!("pliantdatabase/{name}"), type_, reason)
}

#[test]
fn placement_rules_move_replicas_and_impossible_changes_are_refused() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("placement");
    let delete = |name| {
        namespace
            .kubectl(&["delete", "pliantdatabase", name, "--timeout=60s"])
            .ok()
    };
    let orders =
        |filter: &str| json!({"cluster": "db", "deletionPolicy": "Delete", "placement": {"filter": filter}});
    apply(&namespace, "orders", &orders("node.name != 'db-0'")).ok();
    await_reason(&namespace, "orders", "Ready", "ClusterNotFound");
    let cluster = Database::create(&namespace, "db", &json!({"nodes": 4, "mode": "Quorum"}));
    await_reason(&namespace, "orders", "Placed", "Placed");
    assert_eq!(cluster.voters("orders"), ["db-1", "db-2", "db-3"]);
    cluster
        .curl(&["-X", "PUT", "--json", "1"], "orders/things/one")
        .ok();

    // A drain and a mode switch that would break the rule.
    for (change, undo) in [
        (json!({"nodes": 3}), json!({"nodes": 4})),
        (json!({"mode": "OneLeader"}), json!({"mode": "Quorum"})),
    ] {
        cluster.change(&change);
        let message = namespace.await_condition("db", "Degraded", "True", "ChangeRefused");
        assert!(message.contains("orders"), "{message}");
        cluster.change(&undo);
        namespace.await_condition("db", "Degraded", "False", "AsExpected");
    }

    apply(&namespace, "orders", &orders("node.name ==")).ok();
    let message = await_reason(&namespace, "orders", "Ready", "Refused");
    assert!(message.contains("filter"), "{message}");
    apply(&namespace, "orders", &orders("node.name == 'db-0'")).ok();
    await_reason(&namespace, "orders", "Ready", "Refused");
    let explained = cluster.plugin(&["placement", "explain", "orders"]).ok();
    assert_eq!(explained.matches(" no: ").count(), 3, "{explained}");
    assert_eq!(cluster.voters("orders"), ["db-1", "db-2", "db-3"]);
    apply(&namespace, "orders", &orders("node.name != 'db-3'")).ok();
    await_reason(&namespace, "orders", "Placed", "Placed");
    assert_eq!(cluster.voters("orders"), ["db-0", "db-1", "db-2"]);

    // A resource that was never accepted does not delete the database that it names.
    cluster
        .curl(&["-X", "PUT", "--json", "1"], "default/things/one")
        .ok();
    apply(&namespace, "default", &orders("node.name == 'db-0'")).ok();
    await_reason(&namespace, "default", "Ready", "Refused");
    delete("default");
    assert_eq!(cluster.curl(&[], "default/things/one").ok(), "1");

    let duplicate = json!({"cluster": "db", "name": "orders", "deletionPolicy": "Delete"});
    apply(&namespace, "second", &duplicate).ok();
    await_reason(&namespace, "second", "Ready", "Conflict");
    delete("second");
    assert_eq!(cluster.curl(&[], "orders/things/one").ok(), "1");
    delete("orders");
    let read = || cluster.curl(&[], "orders/things/one");
    wait_for("the deletion", Duration::from_secs(30), read, |read| {
        read.stdout.contains("unknown-database")
    });

    apply(
        &namespace,
        "orphan",
        &json!({"cluster": "db", "deletionPolicy": "Delete"}),
    )
    .ok();
    await_reason(&namespace, "orphan", "Ready", "Applied");
    namespace.kubectl(&["delete", "pliantcluster", "db"]).ok();
    delete("orphan");
}

#[test]
fn invalid_settings_are_rejected_and_a_database_waits_for_its_cluster() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("early-database");
    for (field, value) in [
        ("bandwidth", json!("0")),
        ("maxConcurrentMoves", json!(0)),
        ("repairDelay", json!("9s")),
    ] {
        let manifest = Database::manifest("db", &json!({"rebalance": {field: value}}));
        let refusal = namespace.apply(&manifest).refused();
        assert!(refusal.contains(&format!("spec.rebalance.{field}")), "{refusal}");
    }
    let refusal = apply(
        &namespace,
        "orders",
        &json!({"cluster": "db", "replicationFactor": 4}),
    )
    .refused();
    assert!(refusal.contains("must be 3, 5 or 7"), "{refusal}");
    apply(&namespace, "orders", &json!({"cluster": "db"})).ok();
    for spec in [
        json!({"cluster": "other"}),
        json!({"cluster": "db", "name": "other"}),
    ] {
        assert!(apply(&namespace, "orders", &spec).refused().contains("immutable"));
    }

    Database::create(&namespace, "db", &json!({}));
    await_reason(&namespace, "orders", "Ready", "Applied");
}
