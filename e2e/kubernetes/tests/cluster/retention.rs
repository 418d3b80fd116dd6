//! Deleting a cluster honours its volume retention policy.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(90);

fn delete(namespace: &Namespace) {
    namespace.kubectl(&["delete", "pliantcluster", "db"]).ok();
    wait_for(
        "the pod to be deleted",
        TIMEOUT,
        || namespace.names("pods"),
        Vec::is_empty,
    );
}

#[test]
fn recreated_cluster_reuses_retained_data() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("retain");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"kept": true});
    database.put("one", &document);
    delete(&namespace);
    let remaining = [
        namespace.names("services"),
        namespace.names("secrets"),
        namespace.names("statefulsets"),
    ]
    .concat();
    assert_eq!(remaining, Vec::<String>::new(), "only the PVC may remain");
    assert_eq!(namespace.names("pvc"), ["data-db-0"]);
    Database::create(&namespace, "db", &json!({})).await_document("one", &document);
}

#[test]
fn delete_policy_removes_the_pvc() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("delete");
    Database::create(
        &namespace,
        "db",
        &json!({"storage": {"size": "256Mi", "retention": "Delete"}}),
    );
    assert_eq!(namespace.names("pvc"), ["data-db-0"]);
    delete(&namespace);
    wait_for(
        "the PVC to be deleted",
        TIMEOUT,
        || namespace.names("pvc"),
        Vec::is_empty,
    );
}
