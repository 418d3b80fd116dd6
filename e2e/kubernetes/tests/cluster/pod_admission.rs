//! Pods that the API server refuses.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::json;

#[test]
fn unknown_priority_class_keeps_the_running_pod_and_is_reported() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("priority");
    let database = Database::create(&namespace, "db", &json!({}));
    let before = database.pod_uid();
    database.change(&json!({"podTemplate": {"priorityClassName": "nope"}}));
    let message = namespace.await_condition("db", "Degraded", "True", "Refused");
    assert!(message.contains("no PriorityClass with name nope"), "{message}");
    assert_eq!(namespace.condition("db", "Ready").0, "True");
    assert_eq!(database.pod_uid(), before);
    database.put("one", &json!(1));

    // A pod that is evicted meanwhile comes back with the last template that was admitted.
    namespace.kubectl(&["delete", "pod", "db-0"]).ok();
    database.await_document("one", &json!(1));
    database.change(&json!({"podTemplate": null}));
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    database.await_ready();
}

#[test]
fn quota_refusal_is_reported_and_a_full_quota_still_allows_restarts() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("cpu-quota");
    namespace
        .kubectl(&["create", "quota", "cpu", "--hard=limits.cpu=1"])
        .ok();
    let quota = || namespace.get("quota", "cpu");
    wait_for(
        "the quota to take effect",
        Duration::from_secs(120),
        quota,
        |quota| quota["status"]["used"].is_object(),
    );
    namespace.apply(&Database::manifest("db", &json!({}))).ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.starts_with("db-0 cannot be created: ") && message.contains("must specify limits.cpu"),
        "{message}"
    );

    let database = Database {
        namespace: &namespace,
        name: "db",
    };
    database.change(&json!({"resources": {"limits": {"cpu": 1}}}));
    database.await_ready();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");

    let before = database.pod_uid();
    database.change(&json!({"resources": {"limits": {"memory": "300Mi"}}}));
    database.await_ready();
    assert_ne!(database.pod_uid(), before);
}
