//! Nodes find each other after their addresses have changed.

use pliantdb_conformance::ports::reserved_address;
use serde_json::Value;

use super::nodes::{TestCluster, is_settled, node, until};

#[test]
fn nodes_that_all_moved_find_each_other_through_one_seed_each() {
    let cluster = TestCluster::new();
    let mut nodes = cluster.quorum();
    assert_eq!(nodes[0].put("/v1/default/people/ada", "36").status, 201);
    for node in &mut nodes {
        node.kill();
    }
    let addresses = [(); 3].map(|()| reserved_address());
    let seed = format!("--join={}", addresses[2]);
    let a = cluster.start_at("a", addresses[0], &[&seed]);
    let b = cluster.start_at("b", addresses[1], &[&seed]);
    a.admin_get("/readyz", &[])
        .explains(503, "not-ready", "has not reached the meta leader");

    // The seed starts last, and knows no current address itself.
    let c = cluster.start_at("c", addresses[2], &[]);
    for node in [&a, &b, &c] {
        node.wait_until_ready();
        assert_eq!(node.get("/v1/default/people/ada").body, "36");
    }
    until(&a, is_settled);
}

#[test]
fn moved_node_finds_a_meta_leader_that_moved_while_it_was_down() {
    let cluster = TestCluster::new();
    let [mut a, mut b] = cluster.two();
    b.stop();
    a.stop();
    let address = reserved_address();
    let a = cluster.start_at("a", address, &[]);
    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);

    let b = cluster.start("b", &[&format!("--join={address}")]);
    b.wait_until_ready();
    assert_eq!(b.get("/v1/default/people/ada").body, "36");
    let is_published = |status: &Value| node(status, "b").to_string().contains(&b.address.to_string());
    until(&a, |status| is_settled(status) && is_published(status));
}
