//! A cluster in which one node is short of disk space.

use super::cli::{json, text};
use super::nodes::{TestCluster, is_settled, token, until};

#[test]
fn leader_with_a_full_disk_transfers_leadership_and_forwards_writes() {
    let cluster = TestCluster::new();
    let [a, b, _c] = cluster.three();
    text(&a, &["switch", "quorum"]);
    text(&a, &["rebalance", "configure", "--approval", "manual"]);
    assert_eq!(until(&a, is_settled)["databases"][0]["leader"], "b");
    drop(b);
    let b = cluster.start("b", &["--min-free-space", "1000000Gi"]);
    until(&b, |status| {
        is_settled(status) && status["databases"][0]["leader"] != "b"
    });
    for (id, node) in [&a, &b].into_iter().enumerate() {
        let written = node.put(&format!("/v1/default/things/{id}"), "1");
        assert_eq!(written.status, 201, "{}", written.body);
    }
}

#[test]
fn status_of_any_node_names_the_full_disks() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.join("b", &token(&a), &[]);
    until(&b, is_settled);
    assert!(!text(&b, &["status"]).contains("degraded"));
    drop(a);
    let a = cluster.start("a", &["--min-free-space", "1000000Gi"]);
    until(&b, is_settled);
    until(&b, |_| {
        json(&b, &["status"])["fullDisks"] == serde_json::json!(["a"])
    });
    let status = text(&a, &["status"]);
    assert!(status.contains("degraded     the disk is full on a,"), "{status}");
}
