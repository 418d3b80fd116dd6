//! Nodes that would protect the cluster's data less than its members do.

use std::fs;

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::{Join, MemberConfig};

use super::cli::command_at;
use super::nodes::{TestCluster, is_settled, names, status, token, until};
use crate::node::{Node, key_file, serve};
use crate::queue::TOKEN;

/// Starts `b` without further settings, and expects it to exit with this advice.
fn assert_refused(cluster: &TestCluster, seed: &Node, advice: &str) {
    let join = Join::from_response(&token(seed), cluster.path("join-token")).unwrap();
    let mut command = serve(&cluster.path("b"), &[]);
    command.args(MemberConfig::new("b", reserved_address(), Some(join)).arguments());
    let mut node = Node::launch(command);
    assert!(!node.wait().success());
    node.wait_for_log(advice);
}

#[test]
fn node_without_a_master_key_joins_an_encrypted_cluster_only_if_allowed() {
    let cluster = TestCluster::new();
    let key = cluster.path("key");
    key_file(&key, "ab");
    let a = cluster.start("a", &["--master-key-file", key.to_str().unwrap()]);
    assert_refused(&cluster, &a, "--allow-unencrypted");
    assert_eq!(names(&status(&a)), ["a"]);
    let notes = String::from_utf8(command_at(&a, &["join"]).output().unwrap().stderr).unwrap();
    assert!(notes.contains("--master-key-file"), "{notes}");

    let _b = cluster.join("b", &token(&a), &["--allow-unencrypted"]);
    until(&a, |status| names(status) == ["a", "b"]);
}

#[test]
fn node_without_the_token_file_neither_joins_nor_restarts_unless_allowed() {
    let cluster = TestCluster::new();
    fs::write(cluster.path("token"), TOKEN).unwrap();
    let token_file = format!("--token-file={}", cluster.path("token").display());
    let mut a = cluster.start("a", &[&token_file]);
    a.token = Some(TOKEN);
    assert_refused(&cluster, &a, "--allow-unauthenticated");
    assert_eq!(names(&status(&a)), ["a"]);

    let mut b = cluster.join("b", &token(&a), &[&token_file]);
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    b.kill();
    assert_refused(&cluster, &a, "tokenFile is unset");
    let b = cluster.start("b", &["--allow-unauthenticated"]);
    assert_eq!(b.get("/v1/_users").status, 200);
}
