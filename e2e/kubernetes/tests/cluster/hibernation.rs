//! `spec.hibernated`.

use std::time::Duration;

use e2e::{Database, Namespace, SampleData, TESTBED_LOCK, wait_for};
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
    cluster.change(&json!({"hibernated": true}));
    namespace.await_condition("db", "Ready", "False", "Hibernated");
    cluster.change(&json!({"hibernated": false, "version": "missing"}));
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
    cluster.change(&json!({"hibernated": true}));
    namespace.await_condition("db", "Ready", "False", "Hibernated");
    assert_eq!(
        (namespace.names("pods"), namespace.names("pvc").len()),
        (Vec::new(), 3)
    );
    assert_eq!(namespace.condition("db", "Degraded").0, "False");

    // One node alone has no quorum.
    cluster.change(&json!({"hibernated": false, "mode": "OneLeader", "nodes": 1}));
    cluster.await_members(1, Duration::from_secs(300));
    cluster.await_ready();
    cluster.await_document("ada", &json!(1815));
}

fn hibernate(cluster: &Database<'_>) {
    cluster.change(&json!({"hibernated": true}));
    cluster
        .namespace
        .await_condition(cluster.name, "Ready", "False", "Hibernated");
}

#[test]
fn stuck_rollouts_are_reported_and_resume_with_the_pods_that_last_worked() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("hibernation-rollout");
    let spec = json!({"nodes": 3, "mode": "Quorum", "roles": "ServerWorker", "servers": {"replicas": 2}});
    let cluster = Database::create(&namespace, "db", &spec);
    cluster.put("ada", &json!(1815));
    let budget = || namespace.get("pdb", "db-servers")["status"].take();
    wait_for(
        "the servers' budget",
        Duration::from_secs(120),
        budget,
        |status| status["expectedPods"] == 2 && status["disruptionsAllowed"] == 1,
    );

    let cpus = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
    cluster.change(&json!({"servers": cpus("6400")}));
    let message = namespace.await_condition("db", "Degraded", "True", "ServersFailing");
    assert!(message.contains("Insufficient cpu"), "{message}");
    cluster.change(&cpus("6400"));
    namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    hibernate(&cluster);
    cluster.change(&json!({"hibernated": false}));
    // The rollout starts again, and stops at its first pod.
    namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    cluster.await_document("ada", &json!(1815));
    assert_eq!(cluster.status()["readyNodes"], 2);

    cluster.change(&cpus("100m"));
    cluster.change(&json!({"servers": {"resources": null}}));
    cluster.await_ready();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
}

#[test]
fn running_plan_is_paused_during_hibernation() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("hibernation-move");
    let cluster = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    let data = SampleData::create(&cluster, 4);
    cluster.change(&json!({"nodes": 4, "rebalance": {"bandwidth": "4Ki"}}));
    cluster.await_plan("a running move", |plan| {
        plan["phase"] == "Running" && plan["bytesTotal"].as_u64() > Some(SampleData::BYTES)
    });
    hibernate(&cluster);
    let (plan, status) = (cluster.await_phase("Paused"), cluster.status());
    for message in [
        &plan["message"],
        &status["rebalance"]["message"],
        &status["pendingOperations"][0]["message"],
    ] {
        assert_eq!(message, "waiting: spec.hibernated is true");
    }
    cluster.change(&json!({"hibernated": false, "rebalance": {"bandwidth": "8Mi"}}));
    cluster.await_balanced(4);
    data.verify(&cluster);
}
