//! The upgrade of a cluster whose nodes cannot be upgraded one at a time.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::json;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];

#[test]
fn cluster_of_0_1_1_is_held_until_its_owner_approves_a_restart_of_all_nodes() {
    let old = std::env::var("PLIANT_E2E_OLD_IMAGE")
        .expect("the image of 0.1.1 is not loaded: run this test with e2e/test cluster");
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("full-restart");
    let spec = json!({"nodes": 3, "mode": "Quorum", "image": old});
    namespace.apply(&Database::manifest("db", &spec)).ok();
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let database = Database {
        namespace: &namespace,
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
    let uids = || PODS.map(|pod| namespace.get("pod", pod)["metadata"]["uid"].clone());
    let before = uids();

    namespace.patch("db", &json!({"spec": {"image": null}})).ok();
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
    assert_eq!(uids(), before);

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
