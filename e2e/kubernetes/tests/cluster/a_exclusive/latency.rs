//! Measures write stalls during mode switches, promotions and graceful leader restarts.

use std::net::SocketAddr;
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, wait_for};
use load::fixed_rate::FixedRateWriters;
use load::metric::report_latency;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::mode_switch::{FaultTiming, switch_while};

/// Each client writes 20 times per second.
const CLIENTS: u32 = 25;
/// The target for the worst latency.
const GOAL: Duration = Duration::from_millis(500);
/// The minimum election timeout, counted from the last contact with the leader.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1_100);
/// Repeats each measurement, so that a brief load spike on the host does not skew the result.
const ROUNDS: usize = 3;

#[test]
fn paced_writes_succeed_during_switches_promotions_and_leader_restarts() {
    let shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("pace");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    drop(shared);

    let _exclusive = Testbed::exclusive();
    let pods = ["db-0", "db-1", "db-2"];
    let address = |pod: &str| -> SocketAddr {
        let address = format!("{}:6480", database.pod_ip(pod));
        address.parse().expect("an address")
    };
    let nodes = pods.map(address);
    let token = database.token();
    let runtime = Runtime::new().expect("a runtime");
    let mut waits = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for waits in &mut waits {
            let load = runtime.block_on(async { FixedRateWriters::start(&nodes, Some(&token), CLIENTS) });
            switch_while(&database, FaultTiming::Requested, || {});
            let slowest = runtime
                .block_on(load.stop())
                .expect("every write is acknowledged");
            waits.push(slowest.latency);
            database.await_ready();
        }
    }
    report_latency("kubernetes_switch_to_quorum_ms", &waits[0], GOAL);
    report_latency("kubernetes_switch_to_one_leader_ms", &waits[1], GOAL);

    let mut waits = Vec::new();
    for (round, pod) in ["db-1", "db-2", "db-0"].into_iter().enumerate() {
        let load = runtime.block_on(async { FixedRateWriters::start(&nodes, Some(&token), CLIENTS) });
        let request = format!("r{round}");
        let promotion = json!({"spec": {"promotion": {"request": request, "node": pod}}});
        namespace.patch("db", &promotion).ok();
        wait_for(
            "the promotion",
            Duration::from_secs(60),
            || database.status()["promotion"].clone(),
            |promotion| promotion["request"] == request && promotion["phase"] == "Done",
        );
        let slowest = runtime
            .block_on(load.stop())
            .expect("every write is acknowledged");
        waits.push(slowest.latency);
    }
    report_latency("kubernetes_promotion_ms", &waits, ELECTION_TIMEOUT);

    switch_while(&database, FaultTiming::Requested, || {});
    let mut waits = Vec::new();
    for _ in 0..ROUNDS {
        let leader = database.leader().expect("a leader");
        let others: Vec<_> = pods
            .into_iter()
            .filter(|pod| *pod != leader)
            .map(address)
            .collect();
        let load = runtime.block_on(async { FixedRateWriters::start(&others, Some(&token), CLIENTS) });
        namespace.kubectl(&["delete", "pod", &leader]).ok();
        database.await_ready();
        let slowest = runtime
            .block_on(load.stop())
            .expect("every write is acknowledged");
        waits.push(slowest.latency);
    }
    report_latency("kubernetes_leader_pod_deletion_ms", &waits, ELECTION_TIMEOUT);
}
