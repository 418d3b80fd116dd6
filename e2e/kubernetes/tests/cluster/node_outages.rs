//! The guarantees that hold while nodes are temporarily down.

use std::time::Duration;

use chaos::clients::http::request_id;
use e2e::{Database, Namespace, Subscription, TESTBED_LOCK, run, wait_for};
use pliantdb_client::{Connection, Error, Subscriber};
use serde_json::json;

use crate::protocols::connect_websocket;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];
/// After this long, every node considers a stopped peer unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(4);
/// For requests that need a stopped node. The node must resume before its liveness probe restarts it.
const SHORT_TIMEOUT: [&str; 2] = ["--max-time", "5"];

#[test]
fn guarantees_hold_during_temporary_node_outages() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("away");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    assert_eq!(database.status()["leader"], "db-0");
    subscriber_is_notified_of_missed_messages(&database);
    api_key_deleted_during_outage_is_rejected(&database);
    idempotent_write_applies_once_across_a_crash(&database);
    local_reads_respect_max_staleness(&database);
    deleted_leader_transfers_leadership_despite_manual_failover(&database);
    forced_failover_preserves_unreplicated_writes_as_lost(&database);
}

fn subscriber_is_notified_of_missed_messages(database: &Database<'_>) {
    let publish = || database.curl_at("db-0", &["--json", "1"], "default/_topics/news");
    let path = "default/_subscribe?topic=news";
    let mut subscription = Subscription::open(&database.pod_ip("db-1"), &database.token(), path);
    wait_for("a subscriber", Duration::from_secs(30), publish, |response| {
        response.stdout.contains('1')
    });
    database.signal("db-1", "STOP");
    std::thread::sleep(UNREACHABLE_AFTER);
    publish().ok();
    database.signal("db-1", "CONT");
    subscription.await_line("event: lagged");
    database.await_ready();
}

fn api_key_deleted_during_outage_is_rejected(database: &Database<'_>) {
    let role = json!({"permissions": ["read on collection shop/orders"]}).to_string();
    let key = json!({"name": "till", "roles": ["clerk"]}).to_string();
    database
        .curl_at("db-0", &["-X", "PUT", "--json", "{}"], "shop")
        .ok();
    database
        .curl_at("db-1", &["-X", "PUT", "--json", &role], "_roles/clerk")
        .ok();
    let key = database.curl_at("db-2", &["--json", &key], "_keys").json();
    let key = key["key"].as_str().expect("a key");
    let read = |pod, path| run(&mut Database::curl_command(&database.pod_ip(pod), key, &[], path));
    for pod in PODS {
        read(pod, "shop/orders").ok();
        assert!(read(pod, "default/things").failed_with(403), "{pod}");
    }
    database.signal("db-2", "STOP");
    std::thread::sleep(UNREACHABLE_AFTER);
    let deleted = database.curl_at("db-0", &["-X", "DELETE"], "_keys/till");
    let on_other_node = read("db-1", "shop/orders");
    database.signal("db-2", "CONT");
    deleted.ok();
    assert!(on_other_node.failed_with(401), "{on_other_node:?}");
    wait_for(
        "the key to be refused",
        Duration::from_secs(30),
        || read("db-2", "shop/orders"),
        |response| response.failed_with(401),
    );
    database.await_ready();
}

fn idempotent_write_applies_once_across_a_crash(database: &Database<'_>) {
    let id = format!("Idempotency-Key: {}", request_id().expect("an id"));
    let count_everywhere = || {
        for pod in PODS {
            let counted = database.curl_at(
                pod,
                &["--header", &id, "--json", "{}"],
                "default/_kv/visits/home/_increment",
            );
            assert_eq!(counted.json()["value"], 1, "{pod}");
        }
    };
    count_everywhere();
    let remote = connect_websocket(database, "db-0");
    let messages = remote.subscribe(&["news"]).expect("a subscription");
    database.kill("db-0");
    let read = || database.curl_at("db-0", &[], "default/_kv/visits/home");
    wait_for("db-0 to restart", Duration::from_secs(90), read, |response| {
        response.success
    });
    count_everywhere();
    assert_eq!(read().ok(), "1");
    wait_for(
        "a Lagged error",
        Duration::from_secs(60),
        || messages.try_receive().err(),
        |error| matches!(error, Some(Error::Lagged(_))),
    );
    database.await_ready();
}

fn local_reads_respect_max_staleness(database: &Database<'_>) {
    database.put("ada", &json!(1));
    let read = |staleness: &str| {
        let staleness = format!("Max-Staleness: {staleness}");
        let local = ["--header", "Consistency: local", "--header", &staleness];
        database.curl_at(
            "db-2",
            &[&SHORT_TIMEOUT[..], &local].concat(),
            "default/things/ada",
        )
    };
    wait_for(
        "the document on the replica",
        Duration::from_secs(30),
        || read("5"),
        |response| response.success,
    );
    database.signal("db-0", "STOP");
    std::thread::sleep(UNREACHABLE_AFTER);
    let (stale, fresh) = (read("60"), read("1"));
    let linearizable = database.curl_at("db-2", &SHORT_TIMEOUT, "default/things/ada");
    let put = [&SHORT_TIMEOUT[..], &["-X", "PUT", "--json", "1"]].concat();
    let written = database.curl_at("db-2", &put, "default/things/alan");
    database.signal("db-0", "CONT");
    written.refused();
    assert_eq!(stale.ok(), "1");
    fresh.refused();
    linearizable.refused();
    database.await_ready();
}

fn deleted_leader_transfers_leadership_despite_manual_failover(database: &Database<'_>) {
    database.namespace.kubectl(&["delete", "pod", "db-0"]).ok();
    database.await_ready();
    let leader = database.status()["leader"].clone();
    assert!(leader.is_string() && leader != "db-0", "{leader}");
    database.await_document("ada", &json!(1));
}

fn forced_failover_preserves_unreplicated_writes_as_lost(database: &Database<'_>) {
    let old = database.leader().expect("a leader");
    let others: Vec<_> = PODS.into_iter().filter(|pod| *pod != old).collect();
    for pod in &others {
        database.signal(pod, "STOP");
    }
    // Wait until the leader stops sending to them. Otherwise they would receive the write when they resume.
    std::thread::sleep(UNREACHABLE_AFTER);
    let written = database.curl_at(&old, &["-X", "PUT", "--json", "2"], "default/things/grace");
    database.signal(&old, "STOP");
    for pod in &others {
        database.signal(pod, "CONT");
    }
    written.ok();
    let promotion = json!({"request": "r1", "node": others[0], "force": "AcceptSplitBrain"});
    database
        .namespace
        .patch("db", &json!({"spec": {"promotion": promotion}}))
        .ok();
    wait_for(
        "the promotion",
        Duration::from_secs(60),
        || database.status()["promotion"].clone(),
        |promotion| promotion["phase"] == "Done",
    );
    // Until the new leader has served a request, the group may still resume from the old leader's log.
    let write = || database.curl_at(others[0], &["-X", "PUT", "--json", "3"], "default/things/after");
    wait_for(
        "a write on the new leader",
        Duration::from_secs(60),
        write,
        |response| response.success,
    );
    database.signal(&old, "CONT");
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
    let lost = ["exec", &old, "--", "pliant-node", "cluster", "lost-writes"];
    wait_for(
        "the lost write to be listed",
        Duration::from_secs(30),
        || database.namespace.kubectl(&lost),
        |lost| lost.stdout.contains("grace") && !lost.stdout.contains("ada"),
    );
    // The old leader serves its own data until it learns of the new one. `AcceptSplitBrain` allows that.
    database.curl(&[], "default/things/grace").refused();
    database.await_document("ada", &json!(1));
    database.await_document("after", &json!(3));
}
