//! How long writes wait while the mode changes or another node is promoted, and when a leader is stopped in good order.

use std::net::SocketAddr;
use std::time::Duration;

use e2e::{Bed, CALM, Database, Namespace, wait_for};
use load::alone::report_latency;
use load::pace::Paced;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::switching::{Moment, switch_while};

/// 20 writes a second each.
const CLIENTS: u32 = 25;
/// What is wanted of the longest wait.
const GOAL: Duration = Duration::from_millis(500);
/// Without a leader a group waits for an election for 1.1 s at least, from when it last heard of it.
const ELECTION: Duration = Duration::from_millis(1_100);
/// How often the mode changes each way, and a leader is stopped: a machine that is busy for a moment is not to count.
const ROUNDS: usize = 3;

#[test]
fn paced_writes_succeed_during_switches_promotions_and_leader_restarts() {
    let calm = CALM.read();
    let namespace = Namespace::new("pace");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    drop(calm);

    let _alone = Bed::alone();
    let pods = ["db-0", "db-1", "db-2"];
    let address = |pod: &str| -> SocketAddr {
        let address = format!("{}:6480", database.node(pod));
        address.parse().expect("an address")
    };
    let nodes = pods.map(address);
    let token = database.token();
    let runtime = Runtime::new().expect("a runtime");
    let mut waits = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for waits in &mut waits {
            let load = runtime.block_on(async { Paced::begin(&nodes, Some(&token), CLIENTS) });
            switch_while(&database, Moment::Requested, || {});
            let waited = runtime.block_on(load.end()).expect("every write is acknowledged");
            waits.push(waited.longest);
            database.await_ready();
        }
    }
    report_latency("kubernetes_switch_to_quorum_ms", &waits[0], GOAL);
    report_latency("kubernetes_switch_to_one_leader_ms", &waits[1], GOAL);

    let mut waits = Vec::new();
    for (round, pod) in ["db-1", "db-2", "db-0"].into_iter().enumerate() {
        let load = runtime.block_on(async { Paced::begin(&nodes, Some(&token), CLIENTS) });
        let request = format!("r{round}");
        let promotion = json!({"spec": {"promotion": {"request": request, "node": pod}}});
        namespace.patch("db", &promotion).ok();
        wait_for(
            "the promotion",
            Duration::from_secs(60),
            || database.status()["promotion"].clone(),
            |promotion| promotion["request"] == request && promotion["phase"] == "Done",
        );
        let waited = runtime.block_on(load.end()).expect("every write is acknowledged");
        waits.push(waited.longest);
    }
    report_latency("kubernetes_promotion_ms", &waits, ELECTION);

    switch_while(&database, Moment::Requested, || {});
    let mut waits = Vec::new();
    for _ in 0..ROUNDS {
        let leader = database.leader().expect("a leader");
        let others: Vec<_> = pods
            .into_iter()
            .filter(|pod| *pod != leader)
            .map(address)
            .collect();
        let load = runtime.block_on(async { Paced::begin(&others, Some(&token), CLIENTS) });
        namespace.kubectl(&["delete", "pod", &leader]).ok();
        database.await_ready();
        let waited = runtime.block_on(load.end()).expect("every write is acknowledged");
        waits.push(waited.longest);
    }
    report_latency("kubernetes_leader_pod_deletion_ms", &waits, ELECTION);
}
