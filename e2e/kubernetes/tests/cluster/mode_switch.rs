//! Switches between one-leader and quorum mode under load.

use std::time::{Duration, Instant};

use e2e::{AdminApi, Database, Load, Namespace, SwitchHold, SwitchLog, TESTBED_LOCK, Testbed, wait_for};
use serde_json::json;

/// When, relative to a mode switch, a test injects a fault.
#[derive(Clone, Copy, Debug)]
pub enum FaultTiming {
    /// While the user requests the switch.
    Requested,
    /// While the nodes hold the switch at a phase.
    Held(SwitchHold),
    /// Right after the nodes have completed it.
    Completed,
}

/// Calls `switch` twice for each timing, once for each direction.
pub fn for_each_timing(mut switch: impl FnMut(FaultTiming)) {
    for timing in [
        FaultTiming::Requested,
        FaultTiming::Held(SwitchHold::BeforeReconfiguration),
        FaultTiming::Held(SwitchHold::BeforeCompletion),
        FaultTiming::Completed,
    ] {
        switch(timing);
        switch(timing);
    }
}

/// Requests the other mode, runs `fault` at the given timing, and waits until the cluster reaches the mode.
pub fn switch_while(database: &Database<'_>, timing: FaultTiming, fault: impl FnOnce() + Send) {
    let (namespace, name) = (database.namespace, database.name);
    let mode = if database.status()["mode"]["current"] == "Quorum" {
        "OneLeader"
    } else {
        "Quorum"
    };
    let request = || {
        // The fault may have taken the API server down.
        wait_for(
            "the API server to accept the change",
            Duration::from_secs(60),
            || namespace.patch(name, &json!({"spec": {"mode": mode}})),
            |response| response.success,
        );
    };
    match timing {
        FaultTiming::Requested => std::thread::scope(|scope| {
            scope.spawn(fault);
            request();
        }),
        FaultTiming::Held(hold) => {
            let admin = AdminApi::of(database);
            admin.hold_switches(hold);
            request();
            admin.await_switch();
            fault();
            admin.release_switches();
        }
        FaultTiming::Completed => {
            let log = SwitchLog::from_now(database);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    log.await_completion();
                    fault();
                });
                request();
            });
        }
    }
    Testbed::await_api_server();
    await_mode(database, mode);
}

fn await_mode(database: &Database<'_>, mode: &str) {
    let message = database
        .namespace
        .await_condition(database.name, "ModeReached", "True", "AsWanted");
    assert!(message.contains(mode), "{message}");
}

#[test]
fn switches_both_ways_under_load_without_data_loss() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("switching");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    assert_eq!(database.status()["leader"], "db-0");
    let load = Load::on(&database);
    let set_mode = |mode: &str| database.change(&json!({"mode": mode}));

    set_mode("Quorum");
    await_mode(&database, "Quorum");
    assert_eq!(database.status()["mode"]["current"], "Quorum");
    // A quorum tolerates the loss of any node.
    namespace.kubectl(&["delete", "pod", "db-1", "--wait=false"]).ok();
    database.await_ready();
    set_mode("OneLeader");
    await_mode(&database, "OneLeader");

    // Kill a node during a switch: first the leader of `default`, then another node.
    for kill_leader in [true, false] {
        for_each_timing(|timing| {
            let leader = database.leader().expect("a leader");
            let pod = ["db-0", "db-1", "db-2"]
                .into_iter()
                .find(|pod| (*pod == leader) == kill_leader)
                .expect("a pod");
            let restarts = || database.restarts(pod);
            let before = restarts();
            switch_while(&database, timing, || database.kill(pod));
            wait_for(
                "the node to restart",
                Duration::from_secs(60),
                restarts,
                |restarts| *restarts > before,
            );
            database.await_ready();
        });
    }

    // Revert a switch while it is in progress.
    for delay_ms in [0, 200, 1_000] {
        set_mode("Quorum");
        std::thread::sleep(Duration::from_millis(delay_ms));
        set_mode("OneLeader");
        await_mode(&database, "OneLeader");
    }
    database.await_ready();
    await_mode(&database, "OneLeader");
    wait_for(
        "a leader",
        Duration::from_secs(30),
        || database.status()["leader"].clone(),
        |leader| leader.is_string(),
    );
    let summary = load.end();
    println!("switches with node kills and three reverts: {summary:?}");
    assert!(database.await_equal_replicas("ledger") > 0);
    assert!(summary.operations > 100, "{summary:?}");
}

#[test]
fn status_claims_quorum_guarantees_only_outside_a_switch() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("promising");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let admin = AdminApi::of(&database);
    let checked_status = || {
        let status = admin.status("db-1");
        let is_stable_quorum = status["switch"].is_null() && status["mode"] == "Quorum";
        assert_eq!(status["survivesMinorities"], is_stable_quorum, "{status}");
        status
    };
    for_each_timing(|timing| {
        let (before, began) = (checked_status()["mode"].take(), Instant::now());
        switch_while(&database, timing, || match timing {
            FaultTiming::Held(_) => assert!(checked_status()["switch"].is_object()),
            FaultTiming::Requested | FaultTiming::Completed => {
                while checked_status()["mode"] == before {
                    assert!(began.elapsed() < Duration::from_secs(120), "still {before}");
                }
            }
        });
    });
}
