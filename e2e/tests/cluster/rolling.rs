//! A change of what the nodes run reaches them one at a time, and nobody notices.

use std::time::Duration;

use e2e::{Bed, CALM, Database, Load, Namespace, wait_for};
use serde_json::json;

#[test]
fn nodes_restart_one_after_the_other_the_leader_last() {
    let _calm = CALM.read();
    let namespace = Namespace::new("rolling");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let load = Load::on(&database);
    let limits = json!({"spec": {"resources": {"limits": {"memory": "300Mi"}}}});
    namespace.patch("db", &limits).ok();
    namespace.await_condition("db", "Progressing", "True", "Restarting");
    database.await_ready();
    let made = |pod: &str| namespace.get("pod", pod)["metadata"]["creationTimestamp"].to_string();
    let order = ["db-2", "db-1", "db-0"].map(made);
    assert!(
        order.is_sorted() && order[1] < order[2],
        "the leader goes last: {order:?}"
    );
    assert_eq!(
        namespace.events("PromotingNode").len(),
        1,
        "another leads before the leader restarts"
    );
    let came = load.end();
    println!("three nodes restarted: {came:?}");
    came.without_a_stop();
}

#[test]
fn nodes_of_an_earlier_version_are_upgraded_while_clients_write() {
    let previous = std::env::var("PLIANT_E2E_PREVIOUS_IMAGE")
        .expect("PLIANT_E2E_PREVIOUS_IMAGE is not set: run this test with e2e/test cluster");
    let _calm = CALM.read();
    let namespace = Namespace::new("upgrading");
    let spec = json!({"nodes": 3, "mode": "Quorum", "image": previous});
    let database = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let load = Load::on(&database);
    namespace.patch("db", &json!({"spec": {"image": null}})).ok();
    let image = |pod: &str| namespace.get("pod", pod)["spec"]["containers"][0]["image"].clone();
    wait_for(
        "the new version on all nodes",
        Duration::from_secs(180),
        || ["db-0", "db-1", "db-2"].map(image),
        |images| images.iter().all(|image| image.is_string() && *image != previous),
    );
    database.await_ready();
    let came = load.end();
    println!("three nodes were upgraded from an earlier version: {came:?}");
    came.without_a_stop();
}

#[test]
fn an_image_that_fails_stops_at_the_first_node_and_can_be_corrected() {
    let _calm = CALM.read();
    let namespace = Namespace::new("bad-image");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let load = Load::on(&database);
    namespace
        .patch("db", &json!({"spec": {"image": "example.test/none:1"}}))
        .ok();
    let message = namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    assert!(
        message.contains("cannot get the image example.test/none:1"),
        "{message}"
    );
    let ready = database.status()["readyNodes"].clone();
    assert_eq!(ready, 2, "the others go on");
    // Corrected to another one that works, which then reaches all nodes.
    let image = |pod: &str| namespace.get("pod", pod)["spec"]["containers"][0]["image"].clone();
    let old = image("db-0").as_str().expect("an image").to_string();
    let new = "docker.io/pliantdb/pliant-node:98.0.0";
    Bed::name_image_again(&old, new);
    namespace.patch("db", &json!({"spec": {"image": new}})).ok();
    wait_for(
        "the image on all nodes",
        Duration::from_secs(180),
        || ["db-0", "db-1", "db-2"].map(image),
        |images| images.iter().all(|image| *image == new),
    );
    database.await_ready();
    let came = load.end();
    println!("a failing image, and then another: {came:?}");
    came.without_a_stop();
}
