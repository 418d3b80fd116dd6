//! A node transfers leadership before a graceful shutdown.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use load::metric::report_latency;
use pliantdb_conformance::concurrency::StopOnDrop;
use serde_json::{Value, json};

use super::nodes::{ADMIN, TestCluster, is_settled, node, send, status, until};
use crate::node::{Node, agent, http_request};

/// The minimum election timeout. An election starts 1.1 s to 2 s after the last contact with the leader.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1_100);
/// Several leaders are stopped, so that one stall on a busy host does not fail the test.
const ROUNDS: usize = 3;

/// The outcomes of a writer's requests, in order.
#[derive(Default)]
struct Written {
    acknowledged: Vec<(Instant, String)>,
    refused: Vec<String>,
}

impl Written {
    /// The longest interval without an acknowledgement after `from`.
    fn longest_gap(&self, from: Instant) -> Duration {
        let times: Vec<Instant> = self.acknowledged.iter().map(|(at, _)| *at).collect();
        let gaps = times.windows(2).filter(|pair| pair[1] >= from);
        gaps.map(|pair| pair[1] - pair[0]).max().unwrap_or(Duration::MAX)
    }
}

/// Writes documents sequentially through one node until `stop` is set.
fn write(to: SocketAddr, round: usize, written: &Mutex<Written>, stop: &AtomicBool) {
    let agent = agent();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let path = format!("/v1/default/things/{round}-{number}");
        let response = http_request(&agent, to, "PUT", &path, &[], "1").unwrap();
        let mut written = written.lock().unwrap();
        match response.status {
            201 => written.acknowledged.push((Instant::now(), path)),
            status => written
                .refused
                .push(format!("{path}: {status} {}", response.body)),
        }
    }
}

/// Waits until the cluster settles, and returns the leader of the database `default`.
fn leader(any: &Node) -> String {
    let leads = |status: &Value| {
        let leader = &status["databases"][0]["leader"];
        is_settled(status)
            && leader
                .as_str()
                .is_some_and(|leader| node(status, leader)["leads"] != 0)
    };
    let status = until(any, leads);
    status["databases"][0]["leader"].as_str().unwrap().to_owned()
}

/// Checks that a stopped node transferred the leadership of all but `kept` groups before it exited.
#[track_caller]
fn assert_transferred_leadership(node: &Node, kept: usize) {
    node.wait_for_log("leadership transfer finished");
    assert!(
        node.log().contains(&format!("\"kept\":{kept},")),
        "{}",
        node.log()
    );
}

#[test]
fn leader_shutdown_avoids_election_delay() {
    let cluster = TestCluster::new();
    let mut nodes = cluster.quorum();
    let mut gaps = Vec::new();
    for round in 0..ROUNDS {
        let leader = leader(&nodes[0]);
        let names = ["a", "b", "c"];
        let index = names.iter().position(|name| *name == leader).unwrap();
        let other = nodes[(index + 1) % 3].address;
        let (written, stop) = (Mutex::new(Written::default()), AtomicBool::new(false));
        let stopped = std::thread::scope(|scope| {
            let _over = StopOnDrop(&stop);
            let writing = scope.spawn(|| write(other, round, &written, &stop));
            while written.lock().unwrap().acknowledged.len() < 20 && !writing.is_finished() {
                std::thread::sleep(Duration::from_millis(5));
            }
            let stopped = Instant::now();
            nodes[index].terminate();
            assert!(nodes[index].wait().success(), "{}", nodes[index].log());
            assert_transferred_leadership(&nodes[index], 0);
            // Keep writing for as long as an election would take to start.
            std::thread::sleep(2 * ELECTION_TIMEOUT);
            stopped
        });
        let written = written.into_inner().unwrap();
        assert_eq!(written.refused, Vec::<String>::new());
        gaps.push(written.longest_gap(stopped));
        nodes[index] = cluster.start(names[index], &[]);
        for node in &nodes {
            let (_, last) = written.acknowledged.last().unwrap();
            assert_eq!(node.get(last).status, 200, "{last}");
        }
        for (_, path) in &written.acknowledged {
            assert_eq!(nodes[index].get(path).status, 200, "{path} was acknowledged");
        }
    }
    report_latency("write_gap_when_leader_stops_ms", &gaps, ELECTION_TIMEOUT * 3 / 4);
}

#[test]
fn one_leader_restart_keeps_leader_and_transfers_meta_group() {
    let cluster = TestCluster::new();
    let [mut a, b, c] = cluster.three();
    assert_eq!(a.put("/v1/default/things/x", "1").status, 201);
    a.stop();
    // It keeps the database and transfers the meta group, so the others need no election.
    assert_transferred_leadership(&a, 1);
    let stopped = Instant::now();
    let failover = json!({"policy": "Manual"});
    let response = send(&c, "PUT", "/failover", &failover);
    assert_eq!(response.status, 204, "{}", response.body);
    report_latency(
        "meta_change_after_leader_stops_ms",
        &[stopped.elapsed()],
        ELECTION_TIMEOUT,
    );
    assert_eq!(status(&b)["leader"], "a");
    let a = cluster.start("a", &[]);
    until(&b, |status| {
        is_settled(status) && node(status, "a")["role"] == "Leader"
    });
    assert_eq!(a.get("/v1/default/things/x").body, "1");
    assert_eq!(b.put("/v1/default/things/y", "1").status, 201);
}

#[test]
fn automatic_failover_promotes_before_leader_stops() {
    let cluster = TestCluster::new();
    let [mut a, b, c] = cluster.three();
    let failover = json!({"policy": "Automatic", "delay": "5s"});
    let response = a.admin_send("PUT", &format!("{ADMIN}/failover"), &[], &failover.to_string());
    assert_eq!(response.status, 204, "{}", response.body);
    until(&a, is_settled);
    assert_eq!(b.put("/v1/default/things/x", "1").status, 201);
    a.stop();
    let status = until(&b, |status| status["leader"] != "a" && status["switch"].is_null());
    assert!(status["leader"] == "b" || status["leader"] == "c");
    assert_eq!(c.get("/v1/default/things/x").body, "1");
    assert_eq!(b.put("/v1/default/things/y", "1").status, 201);
    let a = cluster.start("a", &[]);
    until(&b, |status| {
        is_settled(status) && node(status, "a")["role"] == "Replica"
    });
    assert_eq!(a.get("/v1/default/things/y").body, "1");
}
