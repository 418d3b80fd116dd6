//! What is promised of nodes that are away for a while, and of those that are left.

use std::time::Duration;

use chaos::clients::http::request_id;
use e2e::{CALM, Database, Listener, Namespace, run, wait_for};
use pliantdb_client::{Connection, Error, Subscriber};
use serde_json::json;

use crate::doors::by_websocket;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];
/// By then no node takes another that is silent for one that is there.
const SILENCE: Duration = Duration::from_secs(4);
/// For what a stopped node would have to answer: it must go on before it is taken for one that hangs, and started anew.
const SOON: [&str; 2] = ["--max-time", "5"];

#[test]
fn nodes_that_are_away_for_a_while_keep_what_is_promised() {
    let _calm = CALM.read();
    let namespace = Namespace::new("away");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    assert_eq!(database.status()["leader"], "db-0");
    a_subscriber_is_told_of_what_it_missed(&database);
    a_key_that_was_deleted_meanwhile_is_refused_there_too(&database);
    a_write_with_an_id_is_made_once_and_a_client_knows_of_its_lost_connection(&database);
    a_replica_reads_by_itself_only_what_is_not_too_old(&database);
    deleted_leader_transfers_leadership_despite_manual_failover(&database);
    what_only_the_old_leader_had_is_kept(&database);
}

fn a_subscriber_is_told_of_what_it_missed(database: &Database<'_>) {
    let publish = || database.curl_at("db-0", &["--json", "1"], "default/_topics/news");
    let path = "default/_subscribe?topic=news";
    let mut listener = Listener::at(&database.node("db-1"), &database.token(), path);
    wait_for("a subscriber", Duration::from_secs(30), publish, |answer| {
        answer.stdout.contains('1')
    });
    database.signal("db-1", "STOP");
    std::thread::sleep(SILENCE);
    publish().ok();
    database.signal("db-1", "CONT");
    listener.await_line("event: lagged");
    database.await_ready();
}

fn a_key_that_was_deleted_meanwhile_is_refused_there_too(database: &Database<'_>) {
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
    let read = |pod, path| run(&mut Database::ask(&database.node(pod), key, &[], path));
    for pod in PODS {
        read(pod, "shop/orders").ok();
        assert!(read(pod, "default/things").failed_with(403), "{pod}");
    }
    database.signal("db-2", "STOP");
    std::thread::sleep(SILENCE);
    let deleted = database.curl_at("db-0", &["-X", "DELETE"], "_keys/till");
    let at_another = read("db-1", "shop/orders");
    database.signal("db-2", "CONT");
    deleted.ok();
    assert!(at_another.failed_with(401), "{at_another:?}");
    wait_for(
        "the key to be refused",
        Duration::from_secs(30),
        || read("db-2", "shop/orders"),
        |answer| answer.failed_with(401),
    );
    database.await_ready();
}

fn a_write_with_an_id_is_made_once_and_a_client_knows_of_its_lost_connection(database: &Database<'_>) {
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
    let remote = by_websocket(database, "db-0");
    let messages = remote.subscribe(&["news"]).expect("a subscription");
    database.kill("db-0");
    let read = || database.curl_at("db-0", &[], "default/_kv/visits/home");
    wait_for("its restart", Duration::from_secs(90), read, |answer| {
        answer.success
    });
    count_everywhere();
    assert_eq!(read().ok(), "1");
    wait_for(
        "word of missing messages",
        Duration::from_secs(60),
        || messages.try_receive().err(),
        |told| matches!(told, Some(Error::Lagged(_))),
    );
    database.await_ready();
}

fn a_replica_reads_by_itself_only_what_is_not_too_old(database: &Database<'_>) {
    database.put("ada", &json!(1));
    let read = |staleness: &str| {
        let staleness = format!("Max-Staleness: {staleness}");
        let local = ["--header", "Consistency: local", "--header", &staleness];
        database.curl_at("db-2", &[&SOON[..], &local].concat(), "default/things/ada")
    };
    wait_for(
        "a replica of it",
        Duration::from_secs(30),
        || read("5"),
        |answer| answer.success,
    );
    database.signal("db-0", "STOP");
    std::thread::sleep(SILENCE);
    let (old, young) = (read("60"), read("1"));
    let linearizable = database.curl_at("db-2", &SOON, "default/things/ada");
    let put = [&SOON[..], &["-X", "PUT", "--json", "1"]].concat();
    let written = database.curl_at("db-2", &put, "default/things/alan");
    database.signal("db-0", "CONT");
    written.refused();
    assert_eq!(old.ok(), "1");
    young.refused();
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

fn what_only_the_old_leader_had_is_kept(database: &Database<'_>) {
    let old = database.leader().expect("a leader");
    let others: Vec<_> = PODS.into_iter().filter(|pod| *pod != old).collect();
    for pod in &others {
        database.signal(pod, "STOP");
    }
    // What is sent to them meanwhile would be there when they go on.
    std::thread::sleep(SILENCE);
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
    // As long as nobody was answered by the next leader, the group may yet go on with what the old one has.
    let write = || database.curl_at(others[0], &["-X", "PUT", "--json", "3"], "default/things/after");
    wait_for(
        "a write by the next leader",
        Duration::from_secs(60),
        write,
        |answer| answer.success,
    );
    database.signal(&old, "CONT");
    database.await_members(3, Duration::from_secs(120));
    database.await_ready();
    let lost = ["exec", &old, "--", "pliant-node", "cluster", "lost"];
    wait_for(
        "what was lost",
        Duration::from_secs(30),
        || database.namespace.kubectl(&lost),
        |lost| lost.stdout.contains("grace") && !lost.stdout.contains("ada"),
    );
    // Until it has heard of the other the old leader answers by what it has: that is what was accepted.
    database.curl(&[], "default/things/grace").refused();
    database.await_document("ada", &json!(1));
    database.await_document("after", &json!(3));
}
