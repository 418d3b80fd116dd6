//! Planned transfers of leadership, mostly by shutdowns with `PLIANT_TRANSFER_ON_SHUTDOWN`.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use pliantdb_conformance::concurrency::StopOnDrop;
use pliantdb_conformance::ports::reserved_address;
use pliantdb_core::SlotCount;
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{Api, Database, Server};
use pliantdb_testkit::cluster::node_name;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::nodes::{TestCluster, is_settled, node, send, start_cluster_in, token, until};
use crate::node::{Node, agent, http_request};
use crate::queue::eventually;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn test_cluster() -> TestCluster {
    TestCluster::with_env(&[("PLIANT_TRANSFER_ON_SHUTDOWN", "true")])
}

/// Writes over one keep-alive connection without retries, until `stop` or until the node announces the connection's end.
/// Returns the acknowledged paths.
fn write(to: SocketAddr, round: usize, started: &AtomicUsize, stop: &AtomicBool) -> Vec<String> {
    let (agent, mut paths) = (agent(), Vec::new());
    while !stop.load(Ordering::Relaxed) {
        let path = format!("/v1/default/things/{round}-{}-{}", to.port(), paths.len());
        let response = http_request(&agent, to, "PUT", &path, &[], "1").unwrap();
        assert_eq!(response.status, 201, "{path}: {}", response.body);
        started.fetch_add(paths.is_empty().into(), Ordering::Relaxed);
        paths.push(path);
        if response.header("connection") == "close" {
            break;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    paths
}

/// Stops the leader of the default database while clients write to every node. Returns its index.
fn stop_leader_under_load(nodes: &mut [Node; 3], round: usize) -> usize {
    let status = until(&nodes[0], is_settled);
    let leader = &status["databases"][0]["leader"];
    let leader = NAMES.iter().position(|name| leader == name).unwrap();
    let (started, stop) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    let paths = std::thread::scope(|scope| {
        let over = StopOnDrop(stop);
        let addresses = nodes.each_ref().map(|node| node.address);
        let writers = addresses.map(|to| scope.spawn(move || write(to, round, started, stop)));
        while started.load(Ordering::Relaxed) < 3 && !writers.iter().any(|writer| writer.is_finished()) {
            std::thread::sleep(Duration::from_millis(5));
        }
        nodes[leader].terminate();
        assert!(nodes[leader].wait().success(), "{}", nodes[leader].log());
        drop(over);
        let log = nodes[leader].log();
        writers.map(|writer| writer.join().expect(&log)).concat()
    });
    let survivor = &nodes[(leader + 1) % 3];
    let response = survivor.put(&format!("/v1/default/things/after-{round}"), "1");
    assert_eq!(response.status, 201, "{}", nodes[leader].log());
    for path in paths {
        assert_eq!(survivor.get(&path).status, 200, "{path} was acknowledged");
    }
    leader
}

#[track_caller]
fn assert_never_forced(status: &Value) {
    assert_eq!(status["databases"][0]["forced"], 0, "{status:#}");
}

#[test]
fn stopping_the_leader_fails_no_write_with_either_failover_policy() {
    let cluster = test_cluster();
    let mut nodes = cluster.three_with(&["--shutdown-timeout", "30s"]);
    let first = stop_leader_under_load(&mut nodes, 0);
    nodes[first] = cluster.start(NAMES[first], &[]);
    let automatic = json!({"policy": "Automatic", "delay": "60s"});
    assert_eq!(send(&nodes[first], "PUT", "/failover", &automatic).status, 204);
    let second = stop_leader_under_load(&mut nodes, 1);
    assert_ne!(first, second);
    assert_never_forced(&until(&nodes[first], |status| status["switch"].is_null()));
}

#[test]
fn stopping_a_quorum_leader_fails_no_write() {
    let cluster = test_cluster();
    let mut nodes = cluster.quorum();
    stop_leader_under_load(&mut nodes, 0);
}

#[test]
fn a_leader_without_a_live_follower_stays_the_leader() {
    let cluster = test_cluster();
    let [mut a, mut b] = cluster.two();
    b.kill();
    assert_eq!(a.put("/v1/default/things/x", "1").status, 201);
    a.stop();
    a.wait_for_log("no follower is reachable");
    let a = cluster.start("a", &[]);
    let status = until(&a, |status| status["supervised"] == true);
    assert!(
        status["leader"] == "a" && status["switch"].is_null(),
        "{status:#}"
    );
    assert_never_forced(&status);
    assert_eq!(a.get("/v1/default/things/x").body, "1");
}

#[cfg(feature = "test-hooks")]
#[test]
fn another_follower_takes_over_when_the_successor_crashes() {
    let cluster = test_cluster();
    let [mut a, mut b, mut c] = cluster.three_with(&["--shutdown-timeout", "60s"]);
    assert_eq!(a.put("/v1/default/things/x", "1").status, 201);
    let hold = |phase: Value| a.admin_send("PUT", "/admin/test/switch-hold", &[], &phase.to_string());
    assert_eq!(hold(json!("BeforeReconfiguration")).status, 204);
    a.terminate();
    until(&a, |status| status["switch"].is_object());
    a.wait_for_log("Transferring leadership");
    if a.log().contains(r#""to":"c""#) {
        std::mem::swap(&mut b, &mut c);
    }
    b.kill();
    a.wait_for_log("aborting the switch");
    assert_eq!(hold(Value::Null).status, 204);
    assert!(a.wait().success());
    assert_eq!(c.put("/v1/default/things/y", "1").status, 201, "{}", a.log());
    assert_eq!(c.get("/v1/default/things/x").body, "1");
    assert_never_forced(&until(&c, |status| status["switch"].is_null()));
}

/// A call cannot be retried, so the node that runs it must deliver the response.
#[derive(Serialize, Deserialize, Api)]
#[api(name = "slow", response = u64, error = String)]
struct Slow {}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_call_finishes_before_the_old_leader_exits() {
    let cluster = test_cluster();
    let ((begin, begun), (release, released)) = (mpsc::channel(), mpsc::channel());
    let released = Mutex::new(released);
    let slow = move |_: &Database, _: Slow| {
        begin.send(()).unwrap();
        released.lock().unwrap().recv().map_err(|error| error.to_string())
    };
    let mut leader = cluster.start("a", &[]);
    let b = cluster.join("b", &token(&leader), &[]);
    let status = until(&leader, is_settled);
    leader.kill();
    let free = || Some(reserved_address().to_string());
    let inputs = Inputs {
        data: Some(cluster.path("a")),
        quic_listen: free(),
        admin_listen: free(),
        nodes_listen: node(&status, "a")["address"].as_str().map(str::to_owned),
        node_name: Some("a".to_owned()),
        ..Inputs::default()
    };
    let builder = Server::builder(Settings::load(inputs, None).unwrap());
    let a = builder
        .api(slow)
        .transfer_on_shutdown(true)
        .embed()
        .await
        .unwrap();
    until(&b, is_settled);
    let to = b.address;
    let call = std::thread::spawn(move || http_request(&agent(), to, "POST", "/api/slow", &[], "{}"));
    begun.recv_timeout(Duration::from_secs(20)).unwrap();
    let stopping = tokio::spawn(a.stop());
    until(&b, |status| status["leader"] == "b" && status["switch"].is_null());
    // Without a drain, the node would close its connections now.
    tokio::time::sleep(Duration::from_millis(500)).await;
    release.send(7).unwrap();
    let response = call.join().unwrap().unwrap();
    assert_eq!((response.status, response.body.as_str()), (200, "7"));
    stopping.await.unwrap();
}

#[test]
fn forwarded_transaction_keeps_its_outcome_when_the_leadership_moves_while_it_prepares() {
    check_transaction_outlasts_its_leader(false);
}

#[test]
fn forwarded_transaction_keeps_its_outcome_when_its_leader_stops_while_it_prepares() {
    check_transaction_outlasts_its_leader(true);
}

fn check_transaction_outlasts_its_leader(leader_stops: bool) {
    let cluster = start_cluster_in(tempfile::tempdir().unwrap(), 4, &["--transfer-on-shutdown"]);
    cluster.create("shop", 4);
    let shards = cluster.shards("shop");
    let node_of = |name: &Value| &cluster.nodes[(0..4).find(|index| *name == node_name(*index)).unwrap()];
    let coordinator = &shards[0]["leader"];
    let voters = shards[0]["voters"].as_array().unwrap().iter();
    let followers = Vec::from_iter(voters.filter(|voter| *voter != coordinator));
    // A drain transfers the leadership to the first follower.
    let (entry, participant) = (node_of(followers[0]), followers[1]);
    let other = shards
        .iter()
        .position(|shard| shard["leader"] == *participant)
        .unwrap();
    let id_in = |shard: usize| {
        let slot = |id: &String| usize::from(SlotCount::default().slot_of(id.as_bytes()).get());
        (0..)
            .map(|number| format!("t{number}"))
            .find(|id| slot(id) / 4 == shard)
            .unwrap()
    };
    let changes = json!([
        {"delete": {"collection": "things", "id": id_in(0)}},
        {"insert": {"collection": "things", "id": id_in(other), "body": 1}},
    ]);
    let response = std::thread::scope(|scope| {
        let sending = node_of(participant).with_thread_suspended("node-applier", || {
            let sending =
                scope.spawn(|| entry.send("POST", "/v1/shop/_transaction", &[], &changes.to_string()));
            // The pauses only make the overlap likely. The outcome must be the same without them.
            std::thread::sleep(Duration::from_millis(300));
            if leader_stops {
                node_of(coordinator).terminate();
                std::thread::sleep(Duration::from_millis(1500));
            } else {
                let drain = format!("/nodes/{}/drain", coordinator.as_str().unwrap());
                cluster.admin("POST", &drain, &json!({}));
                let leader = || cluster.shards("shop")[0]["leader"].take();
                eventually(leader, |leader| leader.is_string() && leader != coordinator);
                std::thread::sleep(Duration::from_millis(300));
            }
            sending
        });
        sending.join().unwrap()
    });
    assert_eq!(response.status, 404, "{}", response.body);
}
