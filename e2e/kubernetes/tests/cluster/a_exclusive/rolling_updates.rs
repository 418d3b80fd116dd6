//! Rolling updates restart one node at a time, without disrupting clients.
//!
//! Four of these at once starve two cores, and a starved node stalls writes by itself.

use std::time::Duration;

use e2e::{Database, Load, Namespace, TESTBED_LOCK, Testbed, wait_for};
use serde_json::json;

#[test]
fn nodes_restart_one_at_a_time_with_the_leader_last() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("rolling");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    drop(shared);
    let _exclusive = Testbed::exclusive();
    let load = Load::on(&database);
    let limits = json!({"spec": {"resources": {"limits": {"memory": "300Mi"}}}});
    namespace.patch("db", &limits).ok();
    namespace.await_condition("db", "Progressing", "True", "Restarting");
    database.await_ready();
    let created_at = |pod: &str| namespace.get("pod", pod)["metadata"]["creationTimestamp"].to_string();
    let order = ["db-2", "db-1", "db-0"].map(created_at);
    assert!(
        order.is_sorted() && order[1] < order[2],
        "the leader must restart last: {order:?}"
    );
    assert_eq!(
        namespace.events("PromotingNode").len(),
        1,
        "leadership must be transferred once, before the leader restarts"
    );
    let summary = load.end();
    println!("rolling restart: {summary:?}");
    summary.assert_no_outage();
}

/// The node image of the previous release.
pub fn previous_image() -> String {
    std::env::var("PLIANT_E2E_PREVIOUS_IMAGE")
        .expect("the previous release's image is not loaded: run this test with e2e/test cluster")
}

#[test]
fn previous_version_upgrades_under_load() {
    let previous = previous_image();
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("upgrading");
    let spec = json!({"nodes": 3, "mode": "Quorum", "image": previous});
    let database = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    drop(shared);
    let _exclusive = Testbed::exclusive();
    let load = Load::on(&database);
    database.change(&json!({"image": null}));
    let image = |pod: &str| namespace.get("pod", pod)["spec"]["containers"][0]["image"].clone();
    wait_for(
        "the new version on all nodes",
        Duration::from_secs(180),
        || ["db-0", "db-1", "db-2"].map(image),
        |images| images.iter().all(|image| image.is_string() && *image != previous),
    );
    database.await_ready();
    let summary = load.end();
    println!("upgrade from the previous version: {summary:?}");
    summary.assert_no_outage();
}

#[test]
fn bad_image_halts_the_rollout_and_can_be_corrected() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("bad-image");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    drop(shared);
    let _exclusive = Testbed::exclusive();
    let load = Load::on(&database);
    database.change(&json!({"image": "example.test/none:1"}));
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.contains("cannot pull the image example.test/none:1"),
        "{message}"
    );
    let ready = database.status()["readyNodes"].clone();
    assert_eq!(ready, 2, "the other nodes must stay ready");
    // A working image then rolls out to all nodes.
    let image = |pod: &str| namespace.get("pod", pod)["spec"]["containers"][0]["image"].clone();
    let old = image("db-0").as_str().expect("an image").to_string();
    let new = "pliantdb.invalid/pliant-node:98.0.0";
    Testbed::tag_image(&old, new);
    database.change(&json!({"image": new}));
    wait_for(
        "the image on all nodes",
        Duration::from_secs(180),
        || ["db-0", "db-1", "db-2"].map(image),
        |images| images.iter().all(|image| *image == new),
    );
    database.await_ready();
    let summary = load.end();
    println!("bad image, then a correction: {summary:?}");
    summary.assert_no_outage();
}
