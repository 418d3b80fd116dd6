//! Deleting a namespace removes everything in it, even during an operation.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, wait_for};
use serde_json::{Value, json};

/// Runs kubectl on the operator's pods.
fn operator(arguments: &[&str]) -> String {
    let pods = [
        "-n",
        Testbed::OPERATOR_NAMESPACE,
        "-l",
        "app.kubernetes.io/component=operator",
    ];
    Testbed::kubectl(&[arguments, &pods].concat()).ok()
}

/// The UID and restart count of each operator pod that is not terminating.
fn restarts() -> Vec<(Value, Value)> {
    let pods: Value = serde_json::from_str(&operator(&["get", "pods", "-o", "json"])).expect("JSON");
    let pods = pods["items"].as_array().into_iter().flatten();
    pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .map(|pod| {
            let container = &pod["status"]["containerStatuses"][0];
            (pod["metadata"]["uid"].clone(), container["restartCount"].clone())
        })
        .collect()
}

#[test]
fn namespace_deletion_during_a_change_leaves_nothing() {
    let _shared = TESTBED_LOCK.read();
    let (deleted, surviving) = (Namespace::new("going"), Namespace::new("staying"));
    Database::create(&deleted, "db", &json!({}));
    let before = restarts();
    deleted
        .patch("db", &json!({"spec": {"nodes": 3, "mode": "Quorum"}}))
        .ok();
    deleted.await_event("JoiningNode");
    Testbed::kubectl(&["delete", "namespace", deleted.name(), "--timeout=90s"]).ok();
    let volumes = format!(
        r#"jsonpath={{.items[?(@.spec.claimRef.namespace=="{}")].metadata.name}}"#,
        deleted.name()
    );
    wait_for(
        "its PersistentVolumes to be deleted",
        Duration::from_secs(30),
        || Testbed::kubectl(&["get", "persistentvolumes", "-o", &volumes]).ok(),
        String::is_empty,
    );

    // The operator keeps reconciling other namespaces.
    surviving
        .apply(&Database::manifest("db", &json!({"paused": true})))
        .ok();
    surviving.await_condition("db", "Progressing", "False", "Paused");
    assert_eq!(restarts(), before);
    let log = operator(&["logs", "--tail=-1"]);
    let panics: Vec<&str> = log.lines().filter(|line| line.contains("panicked")).collect();
    assert!(!log.is_empty() && panics.is_empty(), "{panics:?}");
}
