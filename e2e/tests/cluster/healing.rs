//! Nodes that lose their volumes, and leaders that are gone.

use std::time::Duration;

use e2e::{Bed, CALM, Database, Load, Namespace, run, wait_for};
use serde_json::json;

/// Takes a node's volume away, as when its disk is broken.
fn lose_volume(namespace: &Namespace, pod: &str) {
    let claim = format!("data-{pod}");
    namespace.kubectl(&["delete", "pvc", &claim, "--wait=false"]).ok();
    namespace.kubectl(&["delete", "pod", pod, "--wait=false"]).ok();
}

/// Kills a node, which fails from then on whenever it is started.
fn keep_crashing(database: &Database<'_>, pod: &str) {
    let format = database.path(pod, "/var/lib/pliantdb/data/FORMAT");
    std::fs::write(format, "nonsense").expect("written");
    database.kill(pod);
}

#[test]
fn a_lost_volume_heals_by_itself_in_a_quorum() {
    heals_by_itself("Quorum", "db-0");
}

#[test]
fn a_lost_replica_of_one_leader_heals_by_itself() {
    heals_by_itself("OneLeader", "db-2");
}

fn heals_by_itself(mode: &str, lost: &str) {
    let _calm = CALM.read();
    let namespace = Namespace::new(&format!("healing-{}", mode.to_lowercase()));
    let database = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": mode}));
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let load = Load::on(&database);
    lose_volume(&namespace, lost);
    namespace.await_event("ReplacingNode");
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
    let came = load.end();
    println!("a volume lost: {came:?}");
    came.without_a_stop();
    assert!(database.await_equal_replicas("ledger") > 0);
}

#[test]
fn a_lost_leader_is_explained_and_replaced_by_its_owner() {
    let _calm = CALM.read();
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
    namespace
        .patch("db", &json!({"spec": {"promotion": promotion}}))
        .ok();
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
fn no_empty_database_takes_the_place_of_one_that_was_lost() {
    let _calm = CALM.read();
    let namespace = Namespace::new("lost");
    let database = Database::create(&namespace, "db", &json!({}));
    database.put("ada", &json!({"name": "Ada"}));
    lose_volume(&namespace, "db-0");
    namespace.await_condition("db", "Degraded", "True", "DataLost");
    assert!(!database.curl(&[], "default/things").success, "nobody answers");
}

#[test]
fn a_leader_that_keeps_crashing_is_replaced_when_its_owner_accepts_that_it_may_come_up() {
    let _calm = CALM.read();
    let namespace = Namespace::new("crashing");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    database.await_replica("db-1", "ada");
    keep_crashing(&database, "db-0");
    let promotion = json!({"request": "r1", "node": "db-1", "force": "AcceptSplitBrain"});
    namespace
        .patch("db", &json!({"spec": {"promotion": promotion}}))
        .ok();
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
fn of_two_nodes_the_replica_takes_the_place_of_the_leader_as_the_condition_advises() {
    let _calm = CALM.read();
    let namespace = Namespace::new("pair");
    let database = Database::create(&namespace, "db", &json!({"nodes": 2}));
    let document = json!({"name": "Ada"});
    database.put("ada", &document);
    database.await_replica("db-1", "ada");
    keep_crashing(&database, "db-0");
    let advice = "pliant promote db db-1 --force --accept-split-brain";
    wait_for(
        "advice",
        Duration::from_secs(120),
        || namespace.condition("db", "Degraded"),
        |(_, reason, message)| reason == "LeaderSilent" && message.contains(advice),
    );
    run(Bed::command("kubectl")
        .args(advice.split(' '))
        .args(["--yes", "--namespace", namespace.name()]))
    .ok();
    database.await_document("ada", &document);
    database
        .curl_at("db-1", &["-X", "PUT", "--json", "1"], "default/things/after")
        .ok();
}
