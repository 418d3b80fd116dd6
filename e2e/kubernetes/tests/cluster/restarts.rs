//! Planned restarts fail no request, even for a client without retries.

use e2e::{Database, Namespace, StrictWriter, TESTBED_LOCK};
use serde_json::json;

#[test]
fn deleting_a_follower_fails_no_request() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("follower");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    assert_eq!(database.status()["leader"], "db-0");
    let writer = StrictWriter::start(&database);
    for follower in ["db-1", "db-2"] {
        namespace.kubectl(&["delete", "pod", follower]).ok();
        database.await_ready();
    }
    writer.finish();
}

#[test]
fn plugin_restarts_every_node_and_fails_no_request() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("restart");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let uids = || ["db-0", "db-1", "db-2"].map(|pod| namespace.get("pod", pod)["metadata"]["uid"].clone());
    let before = uids();
    let writer = StrictWriter::start(&database);
    database
        .plugin(&["restart", "db", "--wait", "--timeout", "4m"])
        .ok();
    let after = uids();
    writer.finish();
    assert!(
        after.iter().all(|uid| uid.is_string() && !before.contains(uid)),
        "{before:?} {after:?}"
    );
}
