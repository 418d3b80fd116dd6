//! Writes continue while a unique index is built on several shards.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::nodes::TestCluster;
use crate::declared::{apply, ok, wait_for};
use crate::node::Node;

const OLD: &str = "
version: 1
collections:
  accounts: {fields: {email: {type: string}}}";
/// Each shard has too many for its writes to wait.
const ACCOUNTS: usize = 5000;
const ROUNDS: usize = 50;

fn start(cluster: &TestCluster) -> [Node; 3] {
    let nodes = cluster.quorum();
    ok(nodes[0].put("/v1/shop", r#"{"shards": 2}"#));
    ok(apply(&nodes[0], "shop", OLD));
    wait_for(&nodes[0], "shop", "Ready");
    for first in (0..ACCOUNTS).step_by(1000) {
        let insert = |number| {
            let email = format!("old-{number}");
            json!({"overwrite": {"collection": "accounts", "id": email, "body": {"email": email}}})
        };
        let changes: Vec<Value> = (first..first + 1000).map(insert).collect();
        let body = json!(changes).to_string();
        ok(nodes[0].send("POST", "/v1/shop/_transaction", &[], &body));
    }
    nodes
}

/// Adds the index, and calls `run` before any node has begun its build.
fn add_index(nodes: &[Node; 3], run: impl FnOnce()) {
    let unique = OLD.replace(
        "accounts: {",
        "accounts: {indexes: [{fields: [email], unique: true}], ",
    );
    nodes[0].with_thread_suspended("view-builds", || {
        nodes[1].with_thread_suspended("view-builds", || {
            nodes[2].with_thread_suspended("view-builds", || {
                ok(apply(&nodes[1], "shop", &unique));
                run();
            });
        });
    });
}

fn set(node: &Node, id: &str, email: &str) -> u16 {
    let body = json!({"email": email}).to_string();
    node.put(&format!("/v1/shop/accounts/{id}"), &body).status
}

fn state(node: &Node) -> Value {
    ok(node.get("/v1/shop/_schema/status"))["state"].clone()
}

#[test]
fn each_key_has_one_owner_after_a_build_under_writes() {
    let cluster = TestCluster::new();
    let nodes = start(&cluster);
    add_index(&nodes, || {
        assert_eq!(set(&nodes[0], "first", "new"), 201);
        assert_eq!(set(&nodes[2], "second", "new"), 409);
        assert_eq!(state(&nodes[1]), "Building");
    });
    // The clients compete to move old accounts to the same keys.
    let compete = |client: usize| {
        let mut won = Vec::new();
        for round in 0..ROUNDS {
            let id = format!("old-{}", 100 * round + client);
            match set(&nodes[client], &id, &format!("moved-{round}")) {
                200 => won.push((round, id)),
                status => assert_eq!(status, 409),
            }
        }
        won
    };
    let won = std::thread::scope(|scope| {
        let clients = [0, 1, 2].map(|client| scope.spawn(move || compete(client)));
        clients.map(|client| client.join().unwrap()).concat()
    });
    wait_for(&nodes[2], "shop", "Ready");
    let owners = BTreeMap::from_iter(won.iter().cloned());
    assert_eq!((won.len(), owners.len()), (ROUNDS, ROUNDS));
    for (round, id) in owners.into_iter().step_by(10) {
        assert_eq!(set(&nodes[0], "late", &format!("moved-{round}")), 409);
        assert_eq!(set(&nodes[1], "late", &format!("old-{}", 100 * round + 3)), 409);
        assert_eq!(
            set(&nodes[2], &format!("heir-{id}"), &id),
            201,
            "its old key is free"
        );
    }
}

#[test]
fn duplicate_of_an_unindexed_document_fails_the_build() {
    let cluster = TestCluster::new();
    let nodes = start(&cluster);
    add_index(&nodes, || assert_eq!(set(&nodes[0], "twin", "old-77"), 201));
    wait_for(&nodes[2], "shop", "Failed");
    let status = ok(nodes[2].get("/v1/shop/_schema/status")).to_string();
    assert!(status.contains("twin") && status.contains("old-77"), "{status}");
}
