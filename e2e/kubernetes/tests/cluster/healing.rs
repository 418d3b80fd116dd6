//! Recovery from lost volumes and lost leaders.

use std::time::Duration;

use e2e::{Database, Load, Namespace, TESTBED_LOCK, Testbed, run, wait_for};
use serde_json::json;

/// Deletes a node's PVC and pod, as after a disk failure.
fn lose_volume(namespace: &Namespace, pod: &str) {
    let pvc = format!("data-{pod}");
    namespace.kubectl(&["delete", "pvc", &pvc, "--wait=false"]).ok();
    namespace.kubectl(&["delete", "pod", pod, "--wait=false"]).ok();
}

/// Corrupts a node's data directory and kills it, so that it crash-loops.
fn cause_crash_loop(database: &Database<'_>, pod: &str) {
    let format = database.path(pod, "/var/lib/pliantdb/data/FORMAT");
    std::fs::write(format, "nonsense").expect("the file is overwritten");
    database.kill(pod);
}

#[test]
fn lost_volume_heals_in_quorum_mode() {
    check_volume_loss_heals("Quorum", "db-0");
}

#[test]
fn lost_replica_volume_heals_in_one_leader_mode() {
    check_volume_loss_heals("OneLeader", "db-2");
}

fn check_volume_loss_heals(mode: &str, lost: &str) {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new(&format!("healing-{}", mode.to_lowercase()));
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": mode}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let load = Load::on(&database);
    lose_volume(&namespace, lost);
    namespace.await_event("ReplacingNode");
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
    let summary = load.end();
    println!("volume loss: {summary:?}");
    summary.assert_no_outage();
    assert!(database.await_equal_replicas("ledger") > 0);
}

#[test]
fn lost_leader_is_reported_and_replaced_by_forced_promotion() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("lost-leader");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    let pod = database.status()["leader"]
        .as_str()
        .expect("a leader")
        .to_string();
    database.await_replica("db-1", "ada");
    // A leader that can still run would transfer leadership, and nothing would be lost.
    database.signal(&pod, "STOP");
    namespace
        .kubectl(&["delete", "pvc", &format!("data-{pod}"), "--wait=false"])
        .ok();
    namespace
        .kubectl(&["delete", "pod", &pod, "--now", "--wait=false"])
        .ok();
    let message = namespace.await_condition("db", "Degraded", "True", "LeaderLost");
    assert!(message.contains("kubectl pliant promote db"), "{message}");

    let promotion = json!({"request": "r1", "node": "db-1", "force": "OldLeaderIsGone"});
    database.change(&json!({"promotion": promotion}));
    wait_for(
        "the promotion",
        Duration::from_secs(120),
        || database.status()["promotion"].clone(),
        |promotion| promotion["phase"] == "Done",
    );
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
    assert_eq!(database.status()["leader"], "db-1");
    database.await_document("ada", &document);
}

#[test]
fn lost_database_is_not_replaced_by_an_empty_one() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("lost");
    let database = Database::create(&namespace, "db", &json!({}));
    database.put("ada", &json!({"name": "Ada"}));
    lose_volume(&namespace, "db-0");
    namespace.await_condition("db", "Degraded", "True", "DataLost");
    assert!(!database.curl(&[], "default/things").success, "no node may serve");
}

#[test]
fn crash_looping_leader_is_replaced_with_accept_split_brain() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("crashing");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    database.await_replica("db-1", "ada");
    cause_crash_loop(&database, "db-0");
    let promotion = json!({"request": "r1", "node": "db-1", "force": "AcceptSplitBrain"});
    database.change(&json!({"promotion": promotion}));
    let promotion = || database.status()["promotion"].clone();
    wait_for("the promotion", Duration::from_secs(60), promotion, |promotion| {
        promotion["phase"] == "Done"
    });
    assert_eq!(database.status()["leader"], "db-1");
    database.await_document("ada", &document);
    namespace.await_condition("db", "Degraded", "True", "NodesFailing");
    lose_volume(&namespace, "db-0");
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
}

#[test]
fn two_node_cluster_fails_over_with_the_suggested_command() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("pair");
    let database = Database::create(&namespace, "db", &json!({"nodes": 2}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    database.await_replica("db-1", "ada");
    cause_crash_loop(&database, "db-0");
    let advice = "pliant promote db db-1 --force --accept-split-brain";
    wait_for(
        "a condition that suggests the promotion",
        Duration::from_secs(120),
        || namespace.condition("db", "Degraded"),
        |(_, reason, message)| reason == "LeaderSilent" && message.contains(advice),
    );
    run(Testbed::command("kubectl")
        .args(advice.split(' '))
        .args(["--yes", "--namespace", namespace.name()]))
    .ok();
    database.await_document("ada", &document);
    database
        .curl_at("db-1", &["-X", "PUT", "--json", "1"], "default/things/after")
        .ok();
}
