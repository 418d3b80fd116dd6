//! Failures that keep a database from running are reported in its status and in events.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, wait_for};
use serde_json::json;

#[test]
fn crashing_node_is_reported_in_status_and_events() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("failing");
    let invalid = json!({"podTemplate": {"env": [{"name": "PLIANT_LOG_FORMAT", "value": "morse"}]}});
    namespace.apply(&Database::manifest("db", &invalid)).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.starts_with("db-0 keeps failing: ") && message.contains("morse"),
        "{message}"
    );
    // The event is published after the status.
    namespace.await_event("NodesFailing");
    let events = namespace
        .kubectl(&["get", "events", "--field-selector", "reason=NodesFailing"])
        .ok();
    assert!(events.contains("pliantcluster/db"), "{events}");
    namespace
        .patch("db", &json!({"spec": {"podTemplate": {"env": null}}}))
        .ok();
    Database {
        namespace: &namespace,
        name: "db",
    }
    .await_ready();
}

#[test]
fn name_conflict_is_reported_and_the_object_is_untouched() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("taken");
    namespace
        .kubectl(&["create", "service", "clusterip", "db", "--tcp=80"])
        .ok();
    namespace.apply(&Database::manifest("db", &json!({}))).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NameTaken");
    assert!(
        message.contains("the Service db already exists and does not belong to this PliantCluster"),
        "{message}"
    );
    assert_eq!(namespace.get("service", "db")["spec"]["ports"][0]["port"], 80);
    namespace.kubectl(&["delete", "service", "db"]).ok();
    Database {
        namespace: &namespace,
        name: "db",
    }
    .await_ready();
}

#[test]
fn foreign_pvc_is_not_mounted_and_reconciliation_continues() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("neighbour");
    let pvc = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data-db-2", "labels": {"app.kubernetes.io/name": "postgresql"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
    });
    namespace.apply(&pvc).ok();
    let database = Database::create(&namespace, "db", &json!({"nodes": 2}));
    let spec = json!({"nodes": 3, "promotion": {"request": "r1", "node": "db-1"}});
    namespace.patch("db", &json!({"spec": spec})).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NameTaken");
    assert!(message.contains("data-db-2"), "{message}");
    let timeout = Duration::from_secs(120);
    wait_for(
        "db-1 to become the leader",
        timeout,
        || database.status(),
        |status| status["leader"] == "db-1",
    );
    assert_eq!(namespace.get("statefulset", "db")["spec"]["replicas"], 2);

    namespace
        .kubectl(&["label", "pvc", "data-db-2", "app.kubernetes.io/name-"])
        .ok();
    database.await_members(3, timeout);
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
}

#[test]
fn unschedulable_pod_is_reported() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("nowhere");
    let unschedulable = json!({"podTemplate": {"nodeSelector": {"example.test/planet": "mars"}}});
    namespace.apply(&Database::manifest("db", &unschedulable)).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(message.contains("db-0 cannot be scheduled"), "{message}");
    assert!(
        Testbed::kubectl(&["-n", namespace.name(), "get", "plc"])
            .ok()
            .contains("NodesFailing")
    );
}
