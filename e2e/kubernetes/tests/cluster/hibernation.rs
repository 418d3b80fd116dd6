//! `spec.hibernated`.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK};
use serde_json::json;

use crate::schemas::run_guide;

#[test]
fn hibernation_page_works_as_written() {
    let output = run_guide(
        include_str!("../../../../docs/kubernetes/hibernate.md"),
        "hibernate-page",
        "",
        "400",
    );
    assert!(output.contains("data-quickstart-2") && !output.contains("pod/quickstart"));
}

#[test]
fn broken_image_that_is_set_during_hibernation_reaches_only_one_node() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("hibernation-upgrade");
    let cluster = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    cluster.put("ada", &json!(1815));
    namespace.patch("db", &json!({"spec": {"hibernated": true}})).ok();
    namespace.await_condition("db", "Ready", "False", "Hibernated");
    namespace
        .patch(
            "db",
            &json!({"spec": {"hibernated": false, "version": "missing"}}),
        )
        .ok();
    namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    let images = namespace
        .kubectl(&[
            "get",
            "pods",
            "-o",
            "jsonpath={.items[*].spec.containers[0].image}",
        ])
        .ok();
    assert_eq!(images.matches(":missing").count(), 1, "{images}");
    cluster.await_document("ada", &json!(1815));
}

#[test]
fn all_members_resume_before_a_scale_in() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("hibernation");
    let spec = json!({"nodes": 3, "mode": "Quorum", "roles": "ServerWorker", "servers": {"replicas": 1}});
    let cluster = Database::create(&namespace, "db", &spec);
    cluster.put("ada", &json!(1815));
    namespace.patch("db", &json!({"spec": {"hibernated": true}})).ok();
    namespace.await_condition("db", "Ready", "False", "Hibernated");
    assert_eq!(
        (namespace.names("pods"), namespace.names("pvc").len()),
        (Vec::new(), 3)
    );
    assert_eq!(namespace.condition("db", "Degraded").0, "False");

    // One node alone has no quorum.
    namespace
        .patch(
            "db",
            &json!({"spec": {"hibernated": false, "mode": "OneLeader", "nodes": 1}}),
        )
        .ok();
    cluster.await_members(1, Duration::from_secs(300));
    cluster.await_ready();
    cluster.await_document("ada", &json!(1815));
}
