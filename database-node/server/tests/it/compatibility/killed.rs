//! Clusters that got SIGKILL under load, while node 3 was behind. `e2e/write-killed-fixture` writes them.

use std::collections::BTreeSet;

use pliantdb_testkit::cluster::is_caught_up;
use serde_json::{Value, json};

use super::formats::Logs;
use super::{BEARER, Fixture};
use crate::node::Node;
use crate::queue::eventually;

/// The transactions that were acknowledged after node 3 had stopped, at least.
const MISSED_WRITES: usize = 50;

/// Reads the node's own replicas.
fn read_locally(node: &Node, path: &str) -> Value {
    let read = || node.send("GET", path, &[BEARER, ("Consistency", "local")], "");
    eventually(read, |response| response.status == 200).json()
}

/// The string bodies of a collection.
fn bodies(node: &Node, collection: &str) -> BTreeSet<String> {
    let page = read_locally(node, &format!("/v1/{collection}?limit=1000"));
    assert!(page["next"].is_null(), "{collection} has several pages");
    let documents = page["documents"].as_array().unwrap().iter();
    documents
        .map(|document| document["body"].as_str().unwrap().to_owned())
        .collect()
}

fn check_restart(name: &'static str) {
    let untouched = Fixture::unpack(name);
    let [first, second, lagging] = [1, 2, 3].map(|node| Logs::of(&untouched, node).entries);
    assert!(
        lagging + MISSED_WRITES <= first.min(second),
        "{first}, {second}, {lagging}"
    );

    let fixture = Fixture::unpack(name);
    let acknowledged = std::fs::read_to_string(fixture.path("acknowledged")).unwrap();
    let acknowledged: BTreeSet<String> = acknowledged.lines().map(str::to_owned).collect();
    assert!(acknowledged.len() > MISSED_WRITES);
    let (_addresses, mut nodes) = fixture.start_cluster();
    let status = || nodes[2].admin_get("/admin/v1/cluster", &[BEARER]).json();
    eventually(status, |status| is_caught_up(status, 0));

    // A transaction that was in flight may be present or not, but it is whole, and the same on every node.
    let read_bank = || {
        nodes
            .each_ref()
            .map(|node| [bodies(node, "bank/debits"), bodies(node, "bank/credits")])
    };
    let bank = eventually(read_bank, |bank| {
        bank.as_flattened().iter().all(|ids| *ids == bank[0][0])
    });
    assert_eq!(
        Vec::from_iter(acknowledged.difference(&bank[0][0])),
        [] as [&String; 0]
    );
    let pages: BTreeSet<String> = (0..512)
        .map(|number| format!("page {number} ").repeat(1000))
        .collect();
    for node in &nodes {
        eventually(|| read_book(node) == pages, |is_whole| *is_whole);
        assert!(bodies(node, "late/texts") == BTreeSet::from(["late ".repeat(60_000)]));
    }

    // Without node 1, every write needs node 3. Updating all documents also shows that no lock is left.
    nodes[0].stop();
    let update = |id: &String| {
        ["debit", "credit"].map(|kind| {
            json!({"update": {"collection": format!("{kind}s"), "id": format!("{kind}-{id}"), "body": "settled"}})
        })
    };
    let updates = Value::from_iter(bank[0][0].iter().flat_map(update)).to_string();
    let settle = || nodes[2].send("POST", "/v1/bank/_transaction", &[BEARER], &updates);
    eventually(settle, |response| response.status == 200);
}

/// In parts, because a listing has at most 4 MiB.
fn read_book(node: &Node) -> BTreeSet<String> {
    let parts = (0..10).map(|digit| read_locally(node, &format!("/v1/book/pages?limit=1000&prefix={digit}")));
    let documents = parts.flat_map(|mut page| page["documents"].as_array_mut().map(std::mem::take).unwrap());
    documents
        .map(|document| document["body"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn cluster_of_d71e3fe_restarts_whole() {
    check_restart("d71e3fe-killed");
}

#[test]
fn cluster_of_5c9f81c1_restarts_whole() {
    check_restart("5c9f81c1-killed");
}

#[test]
fn cluster_of_9eda57e2_restarts_whole() {
    check_restart("9eda57e2-killed");
}
