//! The upgrade of a cluster whose nodes cannot be upgraded one at a time.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

/// Creates a cluster of 0.1.1 with `spec`, and applies `patch` together with the current image. Nothing may change until
/// the approval, and the data must be there after it.
fn upgrade(namespace: &Namespace, mut spec: Value, mut patch: Value) {
    let old = std::env::var("PLIANT_E2E_OLD_IMAGE")
        .expect("the image of 0.1.1 is not loaded: run this test with e2e/test cluster");
    (spec["image"], patch["image"]) = (json!(old), Value::Null);
    namespace.apply(&Database::manifest("db", &spec)).ok();
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let database = Database {
        namespace,
        name: "db",
    };
    wait_for(
        "a response through the Service",
        Duration::from_secs(60),
        || database.curl(&[], "default/things"),
        |output| output.success,
    );
    let document = json!({"kept": true});
    database.put("one", &document);
    let before = pods(namespace, "uid");

    namespace.patch("db", &json!({"spec": patch})).ok();
    let generation = namespace.get("pliantcluster", "db")["metadata"]["generation"].clone();
    let status = wait_for(
        "the operator to see the new image",
        Duration::from_secs(60),
        || database.status(),
        |status| status["observedGeneration"] == generation,
    );
    assert_eq!(
        (&status["image"], &status["applyVersion"]),
        (&json!(old), &json!(5))
    );
    let message = namespace.await_condition("db", "Degraded", "True", "UpgradeRequired");
    let approval = "pliantdb.dev/restart-all-nodes=true";
    assert!(message.contains(approval), "{message}");
    assert_eq!(pods(namespace, "uid"), before);
    let sets = namespace.kubectl(&["get", "statefulsets", "-o", "name"]).ok();
    assert_eq!(sets.lines().count(), 1, "{sets}");

    namespace
        .kubectl(&["annotate", "pliantcluster", "db", approval])
        .ok();
    wait_for(
        "the apply version to rise",
        Duration::from_secs(240),
        || database.status(),
        |status| status["applyVersion"].as_u64() >= Some(11),
    );
    database.await_ready();
    database.await_document("one", &document);
    database.put("two", &document);
}

/// A field of the metadata of each of the database's pods.
fn pods(namespace: &Namespace, field: &str) -> String {
    let output = format!("--output=jsonpath={{.items[*].metadata.{field}}}");
    let selector = "--selector=app.kubernetes.io/instance=db";
    namespace.kubectl(&["get", "pods", selector, &output]).ok()
}

#[test]
fn cluster_of_0_1_1_is_held_until_its_owner_approves_a_restart_of_all_nodes() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("full-restart");
    upgrade(&namespace, json!({"nodes": 3, "mode": "Quorum"}), json!({}));
    assert_eq!(pods(&namespace, "name"), "db-0 db-1 db-2");
}

#[test]
fn node_group_of_0_1_1_is_upgraded_before_it_is_replaced() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("full-restart-groups");
    let spec = |name| json!({"mode": "OneLeader", "nodeGroups": [{"name": name, "nodes": 1}]});
    upgrade(&namespace, spec("old"), spec("new"));
    wait_for(
        "the old group to leave",
        Duration::from_secs(240),
        || pods(&namespace, "name"),
        |names| names == "db-new-0",
    );
}
