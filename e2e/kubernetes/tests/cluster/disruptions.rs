//! Evictions and lost volumes in a cluster that has more nodes than replicas.

use std::time::Duration;

use e2e::{Database, Ledger, Namespace, SampleData, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::a_exclusive::rolling_updates::previous_image;
use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(300);

/// Five nodes that move nothing unless they must, with the database `sample0`.
fn five_nodes<'a>(namespace: &'a Namespace, image: &Value) -> (Database<'a>, SampleData) {
    let spec = json!({"nodes": 5, "mode": "Quorum", "image": image, "rebalance": {"approval": "Manual"}});
    let cluster = Database::create(namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let data = SampleData::create(&cluster, 1);
    (cluster, data)
}

pub fn await_ready_pod(namespace: &Namespace, pod: &str) {
    let is_ready = || namespace.get("pod", pod)["status"]["containerStatuses"][0]["ready"] == true;
    wait_for(&format!("{pod} to be ready"), TIMEOUT, is_ready, |is_ready| {
        *is_ready
    });
}

#[test]
fn evictions_restarts_and_scale_in_wait_for_a_repair() {
    check_disruptions_wait("repair", &Value::Null);
}

#[test]
fn evictions_wait_for_a_repair_by_released_nodes() {
    check_disruptions_wait("repair-released", &previous_image().into());
}

fn check_disruptions_wait(name: &str, image: &Value) {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new(name);
    let (cluster, data) = five_nodes(&namespace, image);
    // At this rate, the repair outlasts the test.
    cluster.change(&json!({"rebalance": {"bandwidth": "1Ki"}}));
    cluster.await_ready();
    let (voters, ledger) = (cluster.voters("sample0"), Ledger::start(&cluster, "sample0", 0));
    namespace
        .evict(&voters[0], TIMEOUT)
        .expect("an eviction")
        .replace_volume();
    await_ready_pod(&namespace, &voters[0]);
    let healthy = || namespace.get("pdb", "db")["status"]["currentHealthy"].take();
    wait_for("five healthy pods", TIMEOUT, healthy, |healthy| *healthy == 5);
    assert!(!namespace.may_evict(&voters[1]));

    let message = namespace.await_condition("db", "Degraded", "True", "ShardsUnderReplicated");
    assert!(
        message.contains("sample0 (slots 0-15, 2 of 3 voters)"),
        "{message}"
    );
    namespace.await_event("ShardsUnderReplicated");
    for change in [
        json!({"podTemplate": {"labels": {"restart": "1"}}}),
        json!({"nodes": 4}),
    ] {
        cluster.change(&change);
        namespace.await_condition("db", "Progressing", "True", "ChangingCluster");
        ledger.await_writes();
    }
    assert!(namespace.events("RestartingNode").is_empty() && namespace.events("RemovingNode").is_empty());
    cluster.change(&json!({"nodes": 5, "podTemplate": null, "rebalance": {"bandwidth": "8Mi"}}));
    let _evicted = namespace.evict(&voters[1], TIMEOUT).expect("an eviction");
    ledger.await_writes();
    ledger.verify(&cluster);
    assert_eq!(ledger.finish(), [""; 0]);
    data.verify(&cluster);
}

#[test]
fn shard_that_loses_two_volumes_is_reported_and_recovered_by_the_runbook() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("leaderless");
    let (cluster, data) = five_nodes(&namespace, &Value::Null);
    apply(&namespace, "sample0", &json!({"cluster": "db"})).ok();
    await_reason(&namespace, "sample0", "Ready", "Applied");
    let voters = cluster.voters("sample0");
    for pod in &voters[..2] {
        namespace
            .kubectl(&["delete", "pvc", &format!("data-{pod}"), "--wait=false"])
            .ok();
    }
    namespace
        .kubectl(&["delete", "pod", &voters[0], &voters[1], "--wait=false"])
        .ok();

    for message in [
        namespace.await_condition("db", "Ready", "False", "ShardsUnavailable"),
        namespace.await_condition("db", "Degraded", "True", "ShardsUnavailable"),
        await_reason(&namespace, "sample0", "Ready", "ShardsUnavailable"),
    ] {
        assert!(
            message.contains("sample0 (slots 0-15, 1 of 3 voters)") && message.contains("lost-quorum.md"),
            "{message}"
        );
    }
    namespace.await_event("ShardsUnavailable");
    assert_ne!(cluster.status()["rebalance"]["state"], "Balanced");
    assert!(!namespace.may_evict(&voters[2]), "it has the last replica");

    cluster
        .plugin(&["promote", "db", "--force", "--old-leader-is-gone", "--yes"])
        .ok();
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    await_reason(&namespace, "sample0", "Ready", "Applied");
    data.verify(&cluster);
}
