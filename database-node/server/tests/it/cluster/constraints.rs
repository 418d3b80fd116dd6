//! Unique indexes and references hold on several shards while they cannot be built or confirmed.

use serde_json::{Value, json};

use super::nodes::TestCluster;
use crate::declared::{apply, ok, wait_for};
use crate::node::Node;

const OLD: &str = "
version: 1
collections:
  people: {}
  accounts: {fields: {email: {type: string}, owner: {type: string}}}";

fn listed(node: &Node) -> Vec<Value> {
    let status = ok(node.get("/v1/shop/_schema/status"));
    let examples = status["invalid"][0]["examples"].as_array().into_iter().flatten();
    examples.map(|document| document["id"].clone()).collect()
}

fn migration_enforces_its_reference(nodes: &[Node; 3]) {
    ok(nodes[0].put("/v1/shop/accounts/orphan", r#"{"owner": "gone", "note": "old"}"#));
    let new = OLD
        .replace("version: 1", "version: 2\nmigration: {}")
        .replace("owner: {", "note: {type: string}, owner: {references: people, ");
    ok(apply(&nodes[1], "shop", &new));
    wait_for(&nodes[2], "shop", "Migrating");
    assert_eq!(listed(&nodes[2]), ["orphan"]);
    nodes[2]
        .put("/v1/shop/accounts/new", r#"{"owner": "ada"}"#)
        .problem(422, "unfit-document");
    ok(nodes[0].put("/v1/shop/people/ada", "{}"));
    ok(nodes[1].put(
        "/v1/shop/accounts/new",
        r#"{"$schemaVersion": 2, "owner": "ada", "note": "new"}"#,
    ));
    nodes[2]
        .send("DELETE", "/v1/shop/people/ada", &[], "")
        .problem(409, "still-referenced");

    ok(nodes[0].send("POST", "/v1/shop/_schema/rollback", &[], ""));
    wait_for(&nodes[1], "shop", "Ready");
    assert_eq!(ok(nodes[2].get("/v1/shop/accounts/new"))["note"], "new");
}

#[test]
fn added_reference_holds_across_shards_until_the_rollback() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    ok(nodes[0].put("/v1/shop", r#"{"shards": 4}"#));
    ok(apply(&nodes[0], "shop", OLD));
    migration_enforces_its_reference(&nodes);
}

#[test]
fn failed_unique_index_holds_across_shards() {
    let cluster = TestCluster::new();
    let nodes = cluster.quorum();
    ok(nodes[0].put("/v1/shop", r#"{"shards": 4}"#));
    // An apply checks only the first 64 MiB, so it misses the duplicates after these.
    let large = json!({"text": "x".repeat(3 << 20)}).to_string();
    for number in 0..24 {
        ok(nodes[0].put(&format!("/v1/shop/accounts/a{number}"), &large));
    }
    let set = |node: &Node, id: &str, email: &str| {
        node.put(
            &format!("/v1/shop/accounts/{id}"),
            &json!({"email": email}).to_string(),
        )
    };
    for id in ["x", "y"] {
        ok(set(&nodes[0], id, "same"));
    }
    let unique = OLD.replace(
        "accounts: {",
        "accounts: {indexes: [{fields: [email], unique: true}], ",
    );
    ok(apply(&nodes[1], "shop", &unique));
    wait_for(&nodes[2], "shop", "Failed");
    for number in 0..24 {
        ok(nodes[0].send("DELETE", &format!("/v1/shop/accounts/a{number}"), &[], ""));
    }
    assert_eq!(listed(&nodes[2]), ["y"]);
    assert_eq!(set(&nodes[2], "z", "same").status, 409);
    let mut statuses = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..6)
            .zip(nodes.iter().cycle())
            .map(|(id, node)| scope.spawn(move || set(node, &id.to_string(), "other").status))
            .collect();
        Vec::from_iter(writers.into_iter().map(|writer| writer.join().unwrap()))
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 409, 409, 409, 409, 409]);
}
