//! Data written by earlier releases opens intact. `e2e/write-fixture` writes the archives in `tests/fixtures`.

mod formats;
mod killed;
mod upgrade_gate;

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use pliantdb_storage::{
    Collection, Connection, DocumentId, Emit, Map, Reduce, Schema, Storage, StorageConnection, View,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::node::{Node, command, succeed};
use crate::queue::eventually;

const BEARER: (&str, &str) = ("Authorization", "Bearer the-token-of-the-compatibility-fixture");

/// The schema that the fixtures were written with.
#[derive(Schema)]
#[schema(name = "shop", collections = [Order])]
struct Shop;

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "orders", views = [ByCountry])]
struct Order {
    country: String,
    cents: u64,
}

#[derive(View)]
#[view(collection = Order, name = "by-country", key = String, value = u64, reduce)]
struct ByCountry;

impl Map for ByCountry {
    fn map(_: &DocumentId, order: &Order, emit: &mut Emit<Self>) {
        emit.entry(order.country.clone(), order.cents);
    }
}

impl Reduce for ByCountry {
    fn reduce(cents: &[u64]) -> u64 {
        cents.iter().sum()
    }
}

/// An unpacked archive, and the commit that wrote it.
struct Fixture(TempDir, &'static str);

impl Fixture {
    fn unpack(commit: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let unpacked = Command::new("tar")
            .args(["-xzf", &format!("tests/fixtures/{commit}.tar.gz"), "-C"])
            .arg(directory.path())
            .status();
        assert!(unpacked.unwrap().success());
        Self(directory, commit)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn run(&self, arguments: &[&str]) {
        succeed(command().current_dir(&self.0).args(arguments));
    }

    fn serve(&self, directory: &str, arguments: &[&str]) -> Node {
        let token = format!("--token-file={}", self.path("token").display());
        Node::start_with(&self.path(directory), &[arguments, &[&token]].concat())
    }

    fn start_cluster(&self) -> (UdpSocket, [Node; 3]) {
        let (lock, nodes) = (lock_addresses(), self.start_nodes([1, 2, 3]));
        nodes.iter().for_each(Node::wait_until_ready);
        (lock, nodes)
    }

    /// The caller holds [`lock_addresses`].
    fn start_nodes<const N: usize>(&self, numbers: [u8; N]) -> [Node; N] {
        let start = |number| {
            let name = format!("--node-name=node-{number}");
            let address = format!("--nodes-listen=127.83.0.{number}:6482");
            self.serve(&format!("cluster/node-{number}"), &[&name, &address])
        };
        std::thread::scope(|scope| {
            let starting = numbers.map(|number| scope.spawn(move || start(number)));
            starting.map(|node| node.join().unwrap())
        })
    }

    /// The paths that the release read, and its responses.
    fn reads(&self, name: &str) -> Vec<(String, Value)> {
        let lines = std::fs::read_to_string(self.path(&format!("{name}.jsonl"))).unwrap();
        let read = |line: &str| {
            let read: Value = serde_json::from_str(line).unwrap();
            let body = serde_json::from_str(read["body"].as_str().unwrap()).unwrap();
            (read["path"].as_str().unwrap().to_owned(), body)
        };
        let reads: Vec<_> = lines.lines().map(read).collect();
        assert!(reads.len() >= 8, "{name} has only {} reads", reads.len());
        reads
    }

    /// Checks documents with their revisions, keys, users and roles.
    fn assert_served_by(&self, name: &str, node: &Node) {
        for (path, recorded) in self.reads(name) {
            assert_read(node, &path, &recorded);
        }
        let login = json!({"user": "ada", "password": "correct horse battery"});
        let session = node.send("POST", "/v1/_login", &[], &login.to_string());
        assert_eq!(session.status, 200, "{}", session.body);
        let bearer = format!("Bearer {}", session.json()["token"].as_str().unwrap());
        let as_clerk = |path| node.send("GET", path, &[("Authorization", &bearer)], "").status;
        assert_eq!(
            (as_clerk("/v1/shop/orders/1"), as_clerk("/v1/default/people/ada")),
            (200, 403)
        );
    }
}

/// The meta group has the nodes' addresses, so every test must use the same. The socket locks them against other tests.
fn lock_addresses() -> UdpSocket {
    loop {
        match UdpSocket::bind("127.83.0.1:6489") {
            Err(error) if error.kind() == ErrorKind::AddrInUse => sleep(Duration::from_millis(100)),
            bound => break bound.unwrap(),
        }
    }
}

fn assert_read(node: &Node, path: &str, recorded: &Value) {
    let response = node.send("GET", path, &[BEARER], "");
    assert!(
        includes(&response.json(), recorded),
        "{path}\nrecorded: {recorded}\nserved: {}",
        response.body
    );
}

/// Equality, except that a later release may add fields to a response. Stored values must be identical.
fn includes(served: &Value, recorded: &Value) -> bool {
    match (served, recorded) {
        (Value::Object(served), Value::Object(recorded)) => recorded.iter().all(|(name, recorded)| {
            served.get(name).is_some_and(|served| match name.as_str() {
                "body" | "value" => served == recorded,
                _ => includes(served, recorded),
            })
        }),
        (Value::Array(served), Value::Array(recorded)) => {
            served.len() == recorded.len() && served.iter().zip(recorded).all(|(a, b)| includes(a, b))
        }
        _ => served == recorded,
    }
}

fn assert_writable(node: &Node) {
    let sum = node.send(
        "POST",
        "/v1/default/_kv/counters/visits/_increment",
        &[BEARER],
        "{}",
    );
    assert_eq!(sum.json()["value"], 43, "{}", sum.body);
}

/// The stored index still has order 40, which was deleted after the last query.
fn assert_view_catches_up(directory: &Path) {
    let storage = Storage::open(directory).unwrap();
    let shop = storage.database::<Shop>("shop").unwrap();
    let cents = |country: &str| {
        shop.view::<ByCountry>()
            .key(&country.to_owned())
            .reduce()
            .unwrap()
    };
    assert_eq!(["C0", "C1", "C2", "C3"].map(cents), [180, 190, 200, 210]);
}

/// Serves a copy of the directory `standalone`.
fn assert_intact(fixture: &Fixture, directory: &str) {
    let mut node = fixture.serve(directory, &[]);
    fixture.assert_served_by("standalone", &node);
    assert_writable(&node);
    node.stop();
    assert_view_catches_up(&fixture.path(directory));
    fixture.run(&["check-data", "--data", directory]);
}

fn standalone_directory_opens(fixture: &Fixture) {
    assert_intact(fixture, "standalone");
}

fn directories_repack(fixture: &Fixture) {
    let key = format!("--master-key-file={}", fixture.path("master-key").display());
    fixture.run(&["repack", "--data", "standalone"]);
    standalone_directory_opens(fixture);
    fixture.run(&["repack", "--data", "encrypted", &key]);
    encrypted_directory_opens(fixture);
    fixture.run(&["check-data", "--data", "encrypted", &key]);
}

fn backup_restores(fixture: &Fixture) {
    fixture.run(&["restore", "--from", "backup", "--data", "restored"]);
    assert_intact(fixture, "restored");
    // From apply version 10.
    if fixture.path("encrypted-cluster.jsonl").exists() {
        let key = format!("--master-key-file={}", fixture.path("master-key").display());
        for kind in ["backup", "archive"] {
            assert_blocks_restore(fixture, "cluster", kind, &[]);
            assert_blocks_restore(fixture, "encrypted-cluster", kind, &[&key]);
        }
    }
}

/// Restores a backup of format 2, or the end of an archive, into a directory and into a seeded cluster.
fn assert_blocks_restore(fixture: &Fixture, source: &str, kind: &str, key: &[&str]) {
    let location = format!("{source}-{kind}");
    let restore = |options: &[&str]| fixture.run(&[&["restore", "--from", &location], options, key].concat());
    let (directory, seed) = (format!("{location}-restored"), format!("{location}-seed"));
    restore(&["--data", &directory]);
    fixture.run(&[&["check-data", "--data", &directory], key].concat());
    restore(&["--data", &seed, "--seed"]);
    let member = fixture.serve(
        &seed,
        &[&["--node-name=seeded", "--nodes-listen=127.0.0.1:0"], key].concat(),
    );
    member.wait_until_ready();
    restore(&[
        "--into",
        &format!("http://{}", member.admin),
        "--token-file=token",
    ]);
    for node in [member, fixture.serve(&directory, key)] {
        fixture.assert_served_by(source, &node);
        assert_writable(&node);
    }
}

fn encrypted_directory_opens(fixture: &Fixture) {
    let key = format!("--master-key-file={}", fixture.path("master-key").display());
    let node = fixture.serve("encrypted", &[&key]);
    fixture.assert_served_by("encrypted", &node);
    assert_writable(&node);
}

fn dump_loads(fixture: &Fixture) {
    fixture.run(&["load", "--from", "dump.jsonl", "--data", "loaded"]);
    let mut node = fixture.serve("loaded", &[]);
    // A dump has neither accounts nor revisions.
    for (path, mut recorded) in fixture.reads("standalone") {
        let documents = recorded.get_mut("documents").and_then(Value::as_array_mut);
        for document in documents.into_iter().flatten() {
            document.as_object_mut().unwrap().remove("revision");
        }
        if !path.starts_with("/v1/_") {
            assert_read(&node, &path, &recorded);
        }
    }
    node.stop();
    assert_view_catches_up(&fixture.path("loaded"));
}

fn cluster_restarts(fixture: &Fixture) {
    let (_addresses, nodes) = fixture.start_cluster();
    for node in &nodes {
        fixture.assert_served_by("cluster", node);
        let local = [BEARER, ("Consistency", "local")];
        let orders = node.send("GET", "/v1/shop/orders/_count", &local, "");
        assert_eq!(orders.json()["count"], 39, "{}", orders.body);
    }
    let status = nodes[0].admin_get("/admin/v1/cluster", &[BEARER]).json();
    assert_eq!(status["mode"], "Quorum", "{status}");
    assert_writable(&nodes[2]);
    assert_rebalancing_state(fixture, &nodes[2]);
    assert_replicas_agree(&nodes[0]);
    assert_splits(fixture, &nodes[1]);
}

/// The replicas that a release has written are the same, as far as a scrub compares them.
fn assert_replicas_agree(node: &Node) {
    let start = || node.admin_send("POST", "/admin/v1/cluster/scrub", &[BEARER], "");
    // It is refused until the apply version has risen.
    let started = eventually(start, |response| response.status == 202);
    let status = || node.admin_get("/admin/v1/cluster", &[BEARER]).json();
    eventually(status, |status| {
        status["integrity"]["lastScrub"]["number"] == started.json()["scrub"]
    });
    let scrub = &status()["integrity"]["lastScrub"];
    assert!(
        scrub["findings"] == json!([]) && scrub["uncheckedReplicas"] == 0 && scrub["bytes"] != 0,
        "{scrub}"
    );
}

/// Two splits in a row, with their repacks, keep the release's data, and the results of idempotency keys.
fn assert_splits(fixture: &Fixture, node: &Node) {
    let increment_once = || {
        for key in (0..32).map(|number| format!("key-{number}")) {
            let path = format!("/v1/shop/_kv/once/{key}/_increment");
            let sum = node.send("POST", &path, &[BEARER, ("Idempotency-Key", &key)], "{}");
            assert_eq!(sum.json()["value"], 1, "{}", sum.body);
        }
    };
    increment_once();
    for at in [4.0, 12.5] {
        let path = "/admin/v1/cluster/databases/shop/shards/split";
        let split = || node.admin_send("POST", path, &[BEARER], &json!({"at": at}).to_string());
        // A split is refused until the shard has settled.
        eventually(split, |response| response.status == 200);
    }
    increment_once();
    for (path, recorded) in fixture
        .reads("cluster")
        .iter()
        .filter(|(path, _)| path.starts_with("/v1/shop/"))
    {
        assert_read(node, path, recorded);
    }
}

/// A cluster at apply version 1 upgrades with default rebalancing settings. A newer fixture keeps its settings.
fn assert_rebalancing_state(fixture: &Fixture, node: &Node) {
    let get = |path: &str| {
        node.admin_get(&format!("/admin/v1/cluster{path}"), &[BEARER])
            .json()
    };
    eventually(|| get("/rebalance"), |status| status["state"] == "Balanced");
    let (bandwidth, filter) = match fixture.1 {
        "d71e3fe" => (32 << 20, Value::Null),
        _ => (7 << 20, json!("node.name != 'other'")),
    };
    assert_eq!(get("/rebalance")["settings"]["bandwidth"], bandwidth);
    assert_eq!(get("/databases/shop/placement")["placement"]["filter"], filter);
}

/// Runs every check on the fixture of each commit.
macro_rules! fixtures {
    ($($module:ident: $commit:literal),+) => {$(
        mod $module {
            fixtures!(@tests $commit: standalone_directory_opens, encrypted_directory_opens, cluster_restarts,
                directories_repack, backup_restores, dump_loads);
        }
    )+};
    (@tests $commit:literal: $($check:ident),+) => {$(
        #[test]
        fn $check() {
            super::$check(&super::Fixture::unpack($commit));
        }
    )+};
}

fixtures!(written_by_d71e3fe: "d71e3fe", written_by_d55a1ed: "d55a1ed", written_by_5b9d723: "5b9d723", written_by_d98ee7a: "d98ee7a", written_by_1c1d643: "1c1d643", written_by_5c9f81c1: "5c9f81c1", written_by_bbdbfcb2: "bbdbfcb2", written_by_e707ae2e: "e707ae2e", written_by_3428ad35: "3428ad35", written_by_93b297d3: "93b297d3", written_by_c1fa101a: "c1fa101a", written_by_01371ccb: "01371ccb", written_by_9eda57e2: "9eda57e2", written_by_78e4ae7e: "78e4ae7e", written_by_0f63234a: "0f63234a", written_by_30e28bc5: "30e28bc5");
