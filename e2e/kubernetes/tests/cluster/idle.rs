//! An idle operator writes nothing to the API server.

use std::io::{Read, Seek, SeekFrom};
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed};
use serde_json::{Value, json};

const OBSERVATION_TIME: Duration = Duration::from_secs(30);

#[test]
fn idle_cluster_causes_no_writes() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("rest");
    for name in ["one", "two"] {
        Database::create(&namespace, name, &json!({}));
    }
    // Let the work from creating them finish.
    std::thread::sleep(Duration::from_secs(10));
    let mut log = std::fs::File::open(Testbed::audit_log()).expect("the audit log");
    log.seek(SeekFrom::End(0)).expect("a seek to the end");
    // An irrelevant annotation triggers a reconciliation with nothing to do.
    for pod in ["one-0", "two-0"] {
        namespace
            .kubectl(&["annotate", "pod", pod, "example.test/looked=at"])
            .ok();
    }
    std::thread::sleep(OBSERVATION_TIME);
    let mut text = String::new();
    log.read_to_string(&mut text).expect("a readable audit log");

    let operator = format!(
        "system:serviceaccount:{}:pliant-operator",
        Testbed::OPERATOR_NAMESPACE
    );
    let (writes, reads): (Vec<Value>, Vec<Value>) = text
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|request| request["user"]["username"] == operator.as_str())
        .filter(|request| request["objectRef"]["namespace"] == namespace.name())
        .partition(|request| {
            !["get", "list", "watch"].contains(&request["verb"].as_str().unwrap_or_default())
        });
    assert!(
        !reads.is_empty(),
        "the operator did not reconcile, so the test proves nothing"
    );
    assert!(writes.is_empty(), "the idle operator wrote: {writes:#?}");
    println!("idle: 0 writes and {} reads after annotating 2 pods", reads.len());
}
