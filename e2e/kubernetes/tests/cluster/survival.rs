//! Documents outlive pods and processes.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::json;

#[test]
fn a_document_survives_the_deletion_of_the_pod() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("pod-deletion");
    let database = Database::create(&namespace, "db", &json!({}));
    let document = json!({"name": "Ada", "born": 1815});
    database.put("ada", &document);
    let before = database.pod_uid();
    namespace.kubectl(&["delete", "pod", "db-0"]).ok();
    database.await_document("ada", &document);
    assert_ne!(database.pod_uid(), before);
    database.await_ready();
}

#[test]
fn a_document_survives_sigkill() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("kill");
    let database = Database::create(&namespace, "db", &json!({}));
    for round in 1..=3 {
        let document = json!({"round": round});
        // Write to the pod directly: after a restart, the Service may briefly drop it.
        let put = ["-X", "PUT", "--json", &document.to_string()];
        database
            .curl_at("db-0", &put, &format!("default/things/round-{round}"))
            .ok();
        database.kill("db-0");
        wait_for(
            "a restart",
            Duration::from_secs(90),
            || database.restarts("db-0"),
            |restarts| *restarts >= round,
        );
        database.await_document(&format!("round-{round}"), &document);
    }
    database.await_document("round-1", &json!({"round": 1}));
}
