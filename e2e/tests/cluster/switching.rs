//! One leader becomes a quorum and back while clients write.

use std::time::{Duration, Instant};

use e2e::{AdminApi, Bed, CALM, Database, Load, Namespace, SwitchHold, SwitchLog, wait_for};
use serde_json::json;

/// When, relative to a mode switch, a test injects a fault.
#[derive(Clone, Copy, Debug)]
pub enum Moment {
    /// While the owner requests the switch.
    Requested,
    /// While the nodes hold the switch at a phase.
    Held(SwitchHold),
    /// Right after the nodes have completed it.
    Completed,
}

/// Calls `switch` twice for each moment, once for each direction.
pub fn at_each_moment(mut switch: impl FnMut(Moment)) {
    for moment in [
        Moment::Requested,
        Moment::Held(SwitchHold::BeforeReconfiguration),
        Moment::Held(SwitchHold::BeforeCompletion),
        Moment::Completed,
    ] {
        switch(moment);
        switch(moment);
    }
}

/// Requests the other mode, runs `fault` at the given moment, and waits until the cluster reaches the mode.
pub fn switch_while(database: &Database<'_>, moment: Moment, fault: impl FnOnce() + Send) {
    let (namespace, name) = (database.namespace, database.name);
    let mode = match database.status()["mode"]["current"] == "Quorum" {
        true => "OneLeader",
        false => "Quorum",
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
    match moment {
        Moment::Requested => std::thread::scope(|scope| {
            scope.spawn(fault);
            request();
        }),
        Moment::Held(hold) => {
            let admin = AdminApi::of(database);
            admin.hold_switches(hold);
            request();
            admin.await_switch();
            fault();
            admin.release_switches();
        }
        Moment::Completed => {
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
    Bed::await_api_server();
    await_mode(database, mode);
}

fn await_mode(database: &Database<'_>, mode: &str) {
    let message = database
        .namespace
        .await_condition(database.name, "ModeReached", "True", "AsWanted");
    assert!(message.contains(mode), "{message}");
}

#[test]
fn the_mode_changes_both_ways_under_load_and_nothing_is_lost() {
    let _calm = CALM.read();
    let namespace = Namespace::new("switching");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    assert_eq!(database.status()["leader"], "db-0");
    let load = Load::on(&database);
    let ask = |mode: &str| namespace.patch("db", &json!({"spec": {"mode": mode}})).ok();

    ask("Quorum");
    await_mode(&database, "Quorum");
    assert_eq!(database.status()["mode"]["current"], "Quorum");
    // Any node may go now.
    namespace.kubectl(&["delete", "pod", "db-1", "--wait=false"]).ok();
    database.await_ready();
    ask("OneLeader");
    await_mode(&database, "OneLeader");

    // Or amid a change: one that leads, if not all do, and another.
    for leads in [true, false] {
        at_each_moment(|moment| {
            let leader = database.leader().expect("a leader");
            let pod = ["db-0", "db-1", "db-2"]
                .into_iter()
                .find(|pod| (*pod == leader) == leads)
                .expect("a pod");
            let restarts = || database.restarts(pod);
            let before = restarts();
            switch_while(&database, moment, || database.kill(pod));
            wait_for("its restart", Duration::from_secs(60), restarts, |restarts| {
                *restarts > before
            });
            database.await_ready();
        });
    }

    // Or its owner thinks better of it.
    for moment in [0, 200, 1_000] {
        ask("Quorum");
        std::thread::sleep(Duration::from_millis(moment));
        ask("OneLeader");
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
    let came = load.end();
    println!("switched with nodes that were killed meanwhile, and given up three times: {came:?}");
    assert!(database.await_equal_replicas("ledger") > 0);
    assert!(came.operations > 100, "{came:?}");
}

#[test]
fn while_the_mode_changes_only_what_both_modes_keep_is_promised() {
    let _calm = CALM.read();
    let namespace = Namespace::new("promising");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let admin = AdminApi::of(&database);
    let checked_status = || {
        let status = admin.status("db-1");
        let is_stable_quorum = status["switch"].is_null() && status["mode"] == "Quorum";
        assert_eq!(status["survivesMinorities"], is_stable_quorum, "{status}");
        status
    };
    at_each_moment(|moment| {
        let (before, began) = (checked_status()["mode"].take(), Instant::now());
        switch_while(&database, moment, || match moment {
            Moment::Held(_) => assert!(checked_status()["switch"].is_object()),
            Moment::Requested | Moment::Completed => {
                while checked_status()["mode"] == before {
                    assert!(began.elapsed() < Duration::from_secs(120), "still {before}");
                }
            }
        });
    });
}
