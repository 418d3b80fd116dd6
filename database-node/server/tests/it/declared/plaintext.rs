//! Indexes in an encrypted store.

use super::ok;
use crate::cluster::nodes::TestCluster;
use crate::node::{HttpResponse, Node, key_file};

fn apply(node: &Node, keys: &str) -> HttpResponse {
    let schema = format!(
        "
version: 1
collections:
  teams: {{}}
  users:
    fields:
      email: {{type: string}}
      team: {{type: string, references: teams}}
      tenant: {{type: string, required: true}}
      home: {{type: object, fields: {{city: {{type: string}}, street: {{type: string}}}}}}
    {keys}"
    );
    node.send("POST", "/v1/default/_schema/apply", &[], &schema)
}

#[test]
fn encrypted_store_puts_only_listed_fields_into_keys() {
    let cluster = TestCluster::new();
    key_file(cluster.path("key"), "ab");
    let key = format!("--master-key-file={}", cluster.path("key").display());
    for node in [
        Node::start_with(&cluster.path("standalone"), &[&key]),
        cluster.start("member", &[&key]),
    ] {
        for (keys, fix) in [
            (
                "indexes: [{fields: [team, email], unique: true}]",
                "plaintext: [email]",
            ),
            (
                "indexes: [{expression: doc.email.lowerAscii()}]",
                "plaintext: [email]",
            ),
            ("shardBy: tenant", "plaintext: [tenant]"),
            (
                "indexes: [{fields: [home.street]}]\n    plaintext: [home.city]",
                "plaintext: [home.city, home.street]",
            ),
        ] {
            let refused = apply(&node, keys);
            assert!(
                refused.status == 422 && refused.body.contains(fix),
                "{keys}: {refused:?}"
            );
        }
        ok(apply(&node, "indexes: [{fields: [team]}]"));
        ok(apply(
            &node,
            "indexes: [{fields: [email]}]\n    plaintext: [email]",
        ));
        // As for a schema that an earlier release stored.
        ok(apply(&node, "indexes: [{fields: [email]}]"));
    }
}

#[test]
fn plaintext_waits_until_every_node_can_read_it() {
    let cluster = TestCluster::new();
    let node = cluster.start("a", &["--max-apply-version=11"]);
    let refused = apply(&node, "plaintext: [email]");
    assert!(
        refused.body.contains("plaintext needs apply version 12"),
        "{refused:?}"
    );
    ok(apply(&node, "indexes: [{expression: doc.email.lowerAscii()}]"));
}
