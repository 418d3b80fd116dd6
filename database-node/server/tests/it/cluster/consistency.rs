//! Changes made through one node are visible through all: sessions, users, keys, databases, positions and messages.

use std::time::{Duration, Instant};

use pliantdb_client::blocking::{Client, RemoteSnapshot};
use pliantdb_client::{Collection, Connection, Options, StorageConnection, TakeSnapshot};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::nodes::{TestCluster, is_settled, names, send as administer, switch_to_quorum, token, until};
use crate::accounts::{PASSWORD, send, session};
use crate::messages::EventStream;
use crate::node::{HttpResponse, Node, command, run_ok, succeed};
use crate::queue::eventually;

#[derive(serde::Serialize, serde::Deserialize, Collection)]
#[collection(name = "items", id = String)]
struct Item(u32);

fn expect(response: &HttpResponse, status: u16) {
    assert_eq!(response.status, status, "{}", response.body);
}

/// Waits until the node's local replica has the document. Replicas can lag behind an acknowledged write.
fn await_replica(node: &Node, path: &str, document: &Value) {
    let read = || node.send("GET", path, &[("Consistency", "local")], "").json();
    eventually(read, |found| found == document);
}

#[test]
fn accounts_and_sessions_apply_on_every_node() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let root = json!({ "password": PASSWORD, "roles": ["administrator"] });
    expect(&send(&b, "", "PUT", "/v1/_users/root", &root), 204);
    // Every node requires authentication immediately.
    for node in [&a, &b, &c] {
        expect(&node.get("/v1"), 401);
    }
    let session = session(&c, "root");
    for node in [&a, &b, &c] {
        expect(&send(node, &session, "GET", "/v1/_whoami", &Value::Null), 200);
    }
    let new_key = json!({ "name": "ci", "roles": ["administrator"] });
    let key = send(&a, &session, "POST", "/v1/_keys", &new_key);
    expect(&key, 201);
    let key = format!("Bearer {}", key.json()["key"].as_str().unwrap());
    for node in [&b, &c, &a] {
        expect(&send(node, &key, "GET", "/v1", &Value::Null), 200);
    }
    expect(&send(&c, &session, "DELETE", "/v1/_keys/ci", &Value::Null), 204);
    for node in [&b, &a, &c] {
        expect(&send(node, &key, "GET", "/v1", &Value::Null), 401);
    }
    let unknown_role = json!({ "name": "ci", "roles": ["nobody"] });
    let refused = send(&b, &session, "POST", "/v1/_keys", &unknown_role);
    assert!(
        refused.status >= 400 && refused.body.contains("nobody"),
        "{}",
        refused.body
    );
    expect(&send(&a, &session, "POST", "/v1/_logout", &Value::Null), 204);
    for node in [&b, &c, &a] {
        expect(&send(node, &session, "GET", "/v1/_whoami", &Value::Null), 401);
    }
}

#[test]
fn writes_are_readable_through_every_node() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    expect(&c.put("/v1/shop", "{}"), 201);
    for (number, node) in [&a, &b, &c].into_iter().enumerate() {
        expect(
            &send(node, "", "PUT", "/v1/shop/items/x", &json!({ "number": number })),
            200 + u16::from(number == 0),
        );
        for other in [&a, &b, &c] {
            let read = other.get("/v1/shop/items/x");
            expect(&read, 200);
            assert_eq!(read.json()["number"], number);
        }
    }
    // The response's position gives read-your-writes on any replica.
    let written = b.put("/v1/shop/items/y", "1");
    expect(&written, 201);
    let position = written.header("position").to_owned();
    let read = c.send("GET", "/v1/shop/items/y", &[("At-Least", &position)], "");
    expect(&read, 200);
    assert!(!read.header("position").is_empty());
    let local = [("Consistency", "local"), ("Max-Staleness", "30")];
    // A local read sees the write only after it has replicated.
    await_replica(&b, "/v1/shop/items/y", &json!(1));
    expect(&b.send("GET", "/v1/shop/items/y", &local, ""), 200);
    for (name, value) in [
        ("Consistency", "eventual"),
        ("At-Least", "1.2.3"),
        ("Max-Staleness", "3"),
    ] {
        let refused = b.send("GET", "/v1/shop/items/y", &[(name, value)], "");
        refused.invalid(name, value);
    }
    let other = position.replacen(|first: char| first.is_ascii_digit(), "9", 1);
    let refused = b.send("GET", "/v1/shop/items/y", &[("At-Least", &other)], "");
    assert!(
        refused.status == 422 && refused.body.contains("another database"),
        "{}",
        refused.body
    );

    switch_to_quorum(&b);
    for node in [&c, &b, &a] {
        let read = node.send("GET", "/v1/shop/items/y", &[("At-Least", &position)], "");
        expect(&read, 200);
    }
    expect(&send(&a, "", "DELETE", "/v1/shop", &Value::Null), 204);
    for node in [&a, &b, &c] {
        expect(&node.get("/v1/shop/items/y"), 404);
    }
}

#[test]
fn leaderless_replica_honours_max_staleness() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    expect(&a.put("/v1/default/items/x", "1"), 201);
    let read = |staleness| {
        let local = [("Consistency", "local"), ("Max-Staleness", staleness)];
        b.send("GET", "/v1/default/items/x", &local, "").status
    };
    await_replica(&b, "/v1/default/items/x", &json!(1));
    assert_eq!(read("5"), 200);
    drop(a);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!((read("60"), read("1")), (200, 503));
    // Default reads and writes wait for a leader, then fail with 503.
    std::thread::scope(|scope| {
        for (method, body) in [("GET", Value::Null), ("PUT", json!(2))] {
            let b = &b;
            scope.spawn(move || expect(&send(b, "", method, "/v1/default/items/x", &body), 503));
        }
    });
}

#[test]
fn lagging_replica_does_not_block_reads() {
    let cluster = TestCluster::new();
    let [a, _b, c] = cluster.three();
    let read = |headers: &[(&str, &str)]| {
        let read = c.send("GET", "/v1/default/items/x", headers, "");
        expect(&read, 200);
        read.json()
    };
    expect(&a.put("/v1/default/items/x", "0"), 201);
    assert_eq!(read(&[]), 0);
    c.with_thread_suspended("node-applier", || {
        let start = Instant::now();
        for number in 1..10 {
            let written = send(&a, "", "PUT", "/v1/default/items/x", &json!(number));
            expect(&written, 200);
            assert_eq!(read(&[]), number);
            assert_eq!(read(&[("At-Least", written.header("position"))]), number);
            assert!(read(&[("Consistency", "local")]).is_number());
            let listed = c.get("/v1/default/items");
            assert!(listed.body.contains(&number.to_string()), "{}", listed.body);
        }
        assert!(start.elapsed().as_secs() < 10, "{:?}", start.elapsed());
    });
    assert_eq!(read(&[]), 9);
    until(&a, is_settled);
    let local = [("Consistency", "local"), ("Max-Staleness", "5")];
    assert_eq!(read(&local), 9);
}

#[test]
fn at_least_position_gives_monotonic_reads() {
    let cluster = TestCluster::new();
    let [a, b, c] = cluster.three();
    let path = "/v1/default/items/x";
    let read = |node: &Node, after: &HttpResponse| {
        node.send("GET", path, &[("At-Least", after.header("position"))], "")
    };
    let first = a.put(path, "1");
    await_replica(&b, path, &json!(1));
    b.with_thread_suspended("node-applier", || {
        expect(&a.put(path, "2"), 200);
        // Wait until c returns newer data than the requested position.
        let later = eventually(|| read(&c, &first), |response| response.json() == 2);
        assert_eq!(read(&b, &later).json(), 2);
    });
}

#[test]
fn forwarded_read_enforces_response_size_limit() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    b.with_thread_suspended("node-applier", || {
        let ids: Vec<String> = (0..17).map(|id| id.to_string()).collect();
        let large = json!("a".repeat(1_000_000));
        for id in &ids {
            expect(
                &send(&a, "", "PUT", &format!("/v1/default/items/{id}"), &large),
                201,
            );
        }
        for node in [&a, &b] {
            let refused = send(node, "", "POST", "/v1/default/items/_get", &json!(ids));
            assert!(refused.body.contains("answer-too-large"), "{}", refused.body);
        }
    });
}

#[test]
fn switch_to_quorum_is_rejected_with_full_disk() {
    let cluster = TestCluster::new();
    let [a, _b, c] = cluster.three();
    drop(c);
    let c = cluster.start("c", &["--min-free-space", "1000000Gi"]);
    // The restarted node has a new port, which the others must learn first.
    let address = c.address.to_string();
    until(&a, |status| status["nodes"][2].to_string().contains(&address));
    for node in [&a, &c] {
        let refused = administer(node, "PUT", "/mode", &json!({"mode": "Quorum"}));
        expect(&refused, 409);
        assert!(
            refused.body.contains("the disk of c is nearly full"),
            "{}",
            refused.body
        );
    }
}

#[test]
fn paused_node_catches_up_on_accounts() {
    let cluster = TestCluster::new();
    let [a, _b, c] = cluster.three();
    c.signal(Signal::STOP);
    let root = json!({ "password": PASSWORD, "roles": ["administrator"] });
    let start = Instant::now();
    expect(&send(&a, "", "PUT", "/v1/_users/root", &root), 204);
    assert!(
        start.elapsed().as_secs() < 10,
        "the paused node delays the write too long"
    );
    expect(&a.get("/v1"), 401);
    c.signal(Signal::CONT);
    while c.get("/v1").status != 401 {
        assert!(start.elapsed().as_secs() < 40, "{}", c.log());
    }
}

#[test]
fn paused_subscriber_learns_dropped_message_count() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    let mut events = EventStream::open(b.address, "/v1/default/_subscribe?topic=news", "");
    let publish = || send(&a, "", "POST", "/v1/default/_topics/news", &json!(1)).json()["receivers"].clone();
    eventually(publish, |receivers| *receivers == 1);
    events.event("message");
    b.signal(Signal::STOP);
    std::thread::sleep(Duration::from_secs(4));
    for _ in 0..3 {
        assert_eq!(publish(), 0);
    }
    b.signal(Signal::CONT);
    // The dropped messages may be reported over several events.
    let mut dropped = 0;
    while dropped < 3 {
        let data = events.event("lagged");
        let data: Value = serde_json::from_str(data.strip_prefix("data: ").unwrap()).unwrap();
        dropped += data["dropped"].as_u64().unwrap();
    }
    assert_eq!(dropped, 3);
}

#[test]
fn backup_from_any_node_restores_standalone() {
    let cluster = TestCluster::new();
    let backups = cluster.path("backups");
    let allowed = ["--backup-destinations", backups.to_str().unwrap()];
    let [a, b, c] = cluster.three_with(&allowed);
    switch_to_quorum(&a);
    let root = json!({ "password": PASSWORD, "roles": ["administrator"] });
    expect(&send(&b, "", "PUT", "/v1/_users/root", &root), 204);
    let admin = session(&c, "root");
    expect(&send(&c, &admin, "PUT", "/v1/shop", &json!({})), 201);
    // Each backup includes all earlier writes, whichever node took them.
    for (number, (writer, backup_node)) in [(&a, &b), (&b, &c), (&c, &a)].into_iter().enumerate() {
        let item = format!("/v1/shop/items/{number}");
        expect(
            &send(writer, &admin, "PUT", &item, &json!({ "number": number })),
            201,
        );
        let mut backing_up = command();
        backing_up.args(["backup", "--to", allowed[1], "--server", &backup_node.quic_url()]);
        backing_up.args(["--user", "root"]);
        succeed(backing_up.env("PLIANT_PASSWORD", PASSWORD));
        let restored = cluster.path(&format!("restored-{number}"));
        run_ok(&[
            "restore",
            "--from",
            allowed[1],
            "--data",
            restored.to_str().unwrap(),
        ]);
        let standalone = Node::start(&restored);
        expect(&standalone.get(&item), 401);
        let admin = session(&standalone, "root");
        for number in 0..=number {
            let item = format!("/v1/shop/items/{number}");
            let read = send(&standalone, &admin, "GET", &item, &Value::Null);
            expect(&read, 200);
            assert_eq!(read.json()["number"], number);
        }
    }
    // A restored backup can bootstrap a cluster.
    let again = cluster.start("restored-2", &[]);
    let admin = session(&again, "root");
    expect(
        &send(&again, &admin, "GET", "/v1/shop/items/2", &Value::Null),
        200,
    );
}

#[test]
fn snapshot_is_consistent_on_node_without_replica() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let [b, c, d] = ["b", "c", "d"].map(|name| cluster.join(name, &token(&a), &[]));
    until(&a, |status| {
        names(status) == ["a", "b", "c", "d"] && is_settled(status)
    });
    expect(&administer(&a, "PUT", "/mode", &json!({"mode": "Quorum"})), 202);
    expect(&a.put("/v1/shop", "{}"), 201);
    let status = until(&a, |status| status["mode"] == "Quorum" && is_settled(status));
    let databases = status["databases"].as_array().unwrap();
    let shop = databases
        .iter()
        .find(|database| database["name"] == "shop")
        .unwrap();
    assert_eq!(shop["voters"].as_array().unwrap().len(), 3, "{shop}");
    let count = |snapshot: &RemoteSnapshot| snapshot.collection::<Item>().list().all().unwrap().len();
    for (number, node) in [&a, &b, &c, &d].into_iter().enumerate() {
        let options = Options {
            finds_nodes: false,
            ..Options::default()
        };
        let client = Client::connect(&node.quic_url(), options).unwrap();
        let shop = client.database::<()>("shop").unwrap();
        let put = |id: &str| {
            expect(&c.put(&format!("/v1/shop/items/{number}-{id}"), "1"), 201);
        };
        put("before");
        let snapshot = shop.snapshot().unwrap();
        let second = shop.snapshot().unwrap();
        put("after");
        assert_eq!(count(&snapshot), 2 * number + 1);
        drop(snapshot);
        assert_eq!(count(&second), 2 * number + 1);
        assert_eq!(count(&shop.snapshot().unwrap()), 2 * number + 2);
    }
}

#[test]
fn backup_is_rejected_without_meta_leader() {
    let cluster = TestCluster::new();
    let backups = cluster.path("backups");
    let allowed = ["--backup-destinations", backups.to_str().unwrap()];
    let [a, mut b, mut c] = cluster.three_with(&allowed);
    let back_up = || {
        let mut backing_up = command();
        backing_up.args(["backup", "--to", allowed[1], "--server", &a.quic_url()]);
        backing_up.output().unwrap()
    };
    assert!(back_up().status.success());
    b.kill();
    c.kill();
    until(&a, |status| status["supervised"] == false);
    // a still leads its databases, but without the meta group it cannot rule out newer user or database changes.
    expect(&a.put("/v1/default/items/x", "1"), 201);
    let refused = back_up();
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && reason.contains("no node can serve the request"),
        "{reason}"
    );
}
