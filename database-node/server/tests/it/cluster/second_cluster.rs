//! The first node of a cluster returns with an empty disk and its old settings.

use std::fs;
use std::net::SocketAddr;
use std::time::SystemTime;

use pliantdb_cluster_transport::Authority;
use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::cluster::MemberConfig;
use rustix::process::Signal;
use serde_json::Value;

use super::nodes::{TestCluster, is_settled, names, send, switch_to_quorum, token, until};
use super::startup::certificate_flags;
use crate::node::{Node, serve};

/// Starts the node `a` as a user does, without waiting for its listeners.
fn launch(cluster: &TestCluster, address: SocketAddr, arguments: &[&str]) -> Node {
    let mut command = serve(&cluster.path("a"), arguments);
    command.args(MemberConfig::new("a", address, None).arguments());
    command.env_remove("PLIANT_TEST_NO_BOOTSTRAP_WAIT");
    Node::launch(command)
}

fn lose_disk(cluster: &TestCluster, mut a: Node) {
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    a.kill();
    fs::remove_dir_all(cluster.path("a")).unwrap();
}

#[track_caller]
fn assert_stops(mut node: Node) {
    node.wait_for_log("has bootstrapped a second cluster");
    assert_eq!(node.wait().code(), Some(1), "{}", node.log());
}

#[test]
fn first_node_with_a_new_disk_stops_and_can_rejoin() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let mut a = cluster.start_at("a", address, &[]);
    let [b, _c] = ["b", "c"].map(|name| cluster.join(name, &token(&a), &[]));
    until(&a, |status| names(status).len() == 3 && is_settled(status));
    switch_to_quorum(&a);
    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);
    a.kill();
    fs::remove_dir_all(cluster.path("a")).unwrap();
    assert_stops(launch(&cluster, address, &[]));

    // The steps that the error names.
    let remove = || send(&b, "DELETE", "/nodes/a?lost=true", &Value::Null).status;
    until(&b, |status| {
        !names(status).contains(&"a") && names(status).len() == 2 || remove() == 204
    });
    fs::remove_dir_all(cluster.path("a")).unwrap();
    let a = cluster.join("a", &token(&b), &[]);
    until(&a, |status| names(status).len() == 3 && is_settled(status));
    assert_eq!(a.get("/v1/default/people/ada").body, "36");
}

#[test]
fn second_cluster_stops_when_the_first_returns_and_stays_stopped() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let a = cluster.start_at("a", address, &[]);
    let mut b = cluster.join("b", &token(&a), &[]);
    lose_disk(&cluster, a);
    b.signal(Signal::STOP);
    let second = cluster.start_at("a", address, &[]);
    b.signal(Signal::CONT);
    assert_stops(second);

    b.kill();
    let restarted = serve(&cluster.path("a"), &[])
        .args(MemberConfig::new("a", address, None).arguments())
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&restarted.stderr);
    assert!(error.contains("delete the file SECOND-CLUSTER"), "{error}");
    fs::remove_file(cluster.path("a").join("SECOND-CLUSTER")).unwrap();
    cluster.start_at("a", address, &[]).wait_until_ready();
}

#[test]
fn restarted_second_cluster_stops_when_the_first_returns() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let a = cluster.start_at("a", address, &[]);
    let b = cluster.join("b", &token(&a), &[]);
    lose_disk(&cluster, a);
    b.signal(Signal::STOP);
    let mut second = cluster.start_at("a", address, &[]);
    second.wait_until_ready();
    second.kill();
    let restarted = cluster.start_at("a", address, &[]);
    b.signal(Signal::CONT);
    assert_stops(restarted);
}

/// As in the Compose example: the nodes share a CA, and start together.
#[test]
fn joining_node_does_not_stop_a_new_cluster_but_a_former_member_does() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let authority = Authority::create(&cluster.path("authority"), "mine", SystemTime::now()).unwrap();
    let flags = certificate_flags(&authority, &cluster.path("certificate"));
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let mut a = launch(&cluster, address, &flags);
    let _b = cluster.start("b", &[&flags[..], &["--join", &address.to_string()]].concat());
    a.wait_for_listeners();
    lose_disk(&cluster, a);
    assert_stops(launch(&cluster, address, &flags));
}

#[test]
fn joining_node_that_rejects_the_certificate_does_not_stop_a_new_cluster() {
    let (cluster, address) = (TestCluster::new(), reserved_address());
    let a = cluster.start_at("a", address, &[]);
    assert_eq!(a.put("/v1/default/people/ada", "36").status, 201);

    let authority = Authority::create(&cluster.path("authority"), "other", SystemTime::now()).unwrap();
    let mut command = serve(&cluster.path("stranger"), &["--join", &address.to_string()]);
    command.args(MemberConfig::new("stranger", reserved_address(), None).arguments());
    command.args(certificate_flags(&authority, &cluster.path("certificate")));
    let _stranger = Node::launch(command);
    a.wait_for_log("the peer rejected this node's certificate");

    let b = cluster.join("b", &token(&a), &[]);
    until(&a, |status| names(status) == ["a", "b"] && is_settled(status));
    assert_eq!(b.get("/v1/default/people/ada").body, "36");
    assert!(!cluster.path("a").join("SECOND-CLUSTER").exists());
}
