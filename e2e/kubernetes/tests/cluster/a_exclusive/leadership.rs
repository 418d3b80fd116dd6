//! Leader election between two operator replicas.

use std::time::Duration;

use e2e::{Database, Namespace, OperatorRestored, TESTBED_LOCK, Testbed, wait_for};
use serde_json::json;

fn holder() -> String {
    let lease = [
        "-n",
        Testbed::OPERATOR_NAMESPACE,
        "get",
        "lease",
        "pliant-operator",
    ];
    Testbed::kubectl(&[&lease[..], &["-o", "jsonpath={.spec.holderIdentity}"]].concat()).ok()
}

#[test]
fn standby_operator_takes_over_promptly_when_the_leader_stops() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("leadership");
    let database = Database::create(&namespace, "db", &json!({}));
    drop(shared);

    let _exclusive = Testbed::exclusive();
    let _restored = OperatorRestored;
    Testbed::upgrade_operator(&["replicas=2"]);
    let is_pod = |holder: &String| holder.starts_with("pliant-operator-");
    let first = wait_for("a leader", Duration::from_secs(60), holder, is_pod);
    Testbed::kubectl(&[
        "-n",
        Testbed::OPERATOR_NAMESPACE,
        "delete",
        "pod",
        &first,
        "--wait=false",
    ])
    .ok();
    // An unreleased lease would take 30 seconds to expire.
    wait_for("another leader", Duration::from_secs(20), holder, |holder| {
        is_pod(holder) && *holder != first
    });
    // The new leader also reconciles.
    database.set_retention("Delete");
}
