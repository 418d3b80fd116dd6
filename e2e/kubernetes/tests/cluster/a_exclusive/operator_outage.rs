//! Databases while the operator is down.

use std::time::Duration;

use e2e::{Database, Namespace, OperatorRestored, TESTBED_LOCK, Testbed, wait_for};
use serde_json::json;

#[test]
fn databases_survive_an_operator_outage_and_interrupted_work_resumes() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("no-operator");
    let database = Database::create(&namespace, "db", &json!({}));
    let storage = json!({"storage": {"size": "256Mi", "retention": "Delete"}});
    let half_way = Database::create(&namespace, "half-way", &storage);
    let kept = json!({"kept": true});
    half_way.put("one", &kept);
    drop(shared);

    let _exclusive = Testbed::exclusive();
    let before = half_way.pod_uid();
    let restored = OperatorRestored;
    Testbed::scale_operator("0");
    Testbed::await_no_operator();
    // Simulate an operator that was killed right after deleting the StatefulSet to recreate it with a larger volume.
    namespace
        .kubectl(&["delete", "statefulset", "half-way", "--cascade=orphan"])
        .ok();
    half_way.change(&json!({"paused": true}));
    let document = json!({"written": "while the operator was away"});
    database.put("alone", &document);
    namespace.kubectl(&["delete", "pod", "db-0"]).ok();
    database.await_document("alone", &document);
    drop(restored);

    database.await_ready();
    wait_for(
        "the StatefulSet to be recreated, even while paused",
        Duration::from_secs(60),
        || namespace.get("statefulset", "half-way"),
        |set| !set.is_null(),
    );
    half_way.change(&json!({"paused": false}));
    half_way.await_ready();
    assert_eq!(
        half_way.pod_uid(),
        before,
        "the new StatefulSet must adopt the running pod"
    );
    half_way.await_document("one", &kept);
}
