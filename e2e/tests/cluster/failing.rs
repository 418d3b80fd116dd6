//! What keeps a database from running is told where its owner looks.

use std::time::Duration;

use e2e::{Bed, CALM, Database, Namespace, wait_for};
use serde_json::json;

#[test]
fn a_node_that_cannot_start_says_why_in_the_status_and_in_events() {
    let _calm = CALM.read();
    let namespace = Namespace::new("failing");
    let wrong = json!({"podTemplate": {"env": [{"name": "PLIANT_LOG_FORMAT", "value": "morse"}]}});
    namespace.apply(&Database::manifest("db", &wrong)).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.starts_with("db-0 keeps failing: ") && message.contains("morse"),
        "{message}"
    );
    // It is published after the status.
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
fn a_name_that_is_taken_is_left_alone_and_told() {
    let _calm = CALM.read();
    let namespace = Namespace::new("taken");
    namespace
        .kubectl(&["create", "service", "clusterip", "db", "--tcp=80"])
        .ok();
    namespace.apply(&Database::manifest("db", &json!({}))).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NameTaken");
    assert!(
        message.contains("the Service db exists and does not belong to this PliantCluster"),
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
fn the_volume_of_another_program_is_not_mounted_and_the_nodes_are_still_looked_after() {
    let _calm = CALM.read();
    let namespace = Namespace::new("neighbour");
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data-db-2", "labels": {"app.kubernetes.io/name": "postgresql"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
    });
    namespace.apply(&claim).ok();
    let database = Database::create(&namespace, "db", &json!({"nodes": 2}));
    let spec = json!({"nodes": 3, "promotion": {"request": "r1", "node": "db-1"}});
    namespace.patch("db", &json!({"spec": spec})).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NameTaken");
    assert!(message.contains("data-db-2"), "{message}");
    let patience = Duration::from_secs(120);
    wait_for(
        "another leader",
        patience,
        || database.status(),
        |status| status["leader"] == "db-1",
    );
    assert_eq!(namespace.get("statefulset", "db")["spec"]["replicas"], 2);

    namespace
        .kubectl(&["label", "pvc", "data-db-2", "app.kubernetes.io/name-"])
        .ok();
    database.await_members(3, patience);
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
}

#[test]
fn a_pod_that_fits_nowhere_is_told() {
    let _calm = CALM.read();
    let namespace = Namespace::new("nowhere");
    let far_away = json!({"podTemplate": {"nodeSelector": {"example.test/planet": "mars"}}});
    namespace.apply(&Database::manifest("db", &far_away)).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(message.contains("db-0 finds no Kubernetes node"), "{message}");
    assert!(
        Bed::kubectl(&["-n", namespace.name(), "get", "plc"])
            .ok()
            .contains("NodesFailing")
    );
}
