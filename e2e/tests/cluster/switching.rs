//! One leader becomes a quorum and back while clients write.

use std::process::Command;
use std::time::{Duration, Instant};

use e2e::{Bed, CALM, Database, Load, Namespace, Phase, Switches, run, wait_for};
use jiff::Timestamp;
use serde_json::json;

/// Has a change of the mode disturbed, there and back, at each moment: as it is asked for, right after the nodes have ended
/// it, and while it goes on. `disturb` gives whether it went on, as [`switch_while`] does.
pub fn at_each_moment(mut disturb: impl FnMut(Option<Phase>) -> bool) {
    for moment in [None, None, Some(Phase::Ended), Some(Phase::Ended)] {
        disturb(moment);
    }
    until_met_both_ways(|| disturb(Some(Phase::Begun)));
}

/// Has the mode changed there and back until `change` has met it under way in each direction: it may be over before.
fn until_met_both_ways(mut change: impl FnMut() -> bool) {
    let mut were_met = [false; 2];
    let is_done = (0..8).any(|_| {
        were_met = were_met.map(|was_met| change() || was_met);
        were_met == [true; 2]
    });
    assert!(
        is_done,
        "each change had ended before, there or back: {were_met:?}"
    );
}

/// Asks for the other mode, lets something happen at a moment, and waits until the mode is reached. Gives whether the change
/// went on when that had happened.
pub fn switch_while(database: &Database<'_>, moment: Option<Phase>, happens: impl FnOnce() + Send) -> bool {
    let (namespace, name) = (database.namespace, database.name);
    let switches = Switches::from_now(database);
    let mode = match database.status()["mode"]["current"] == "Quorum" {
        true => "OneLeader",
        false => "Quorum",
    };
    let happened = std::thread::scope(|scope| {
        let happening = scope.spawn(|| {
            if let Some(phase) = moment {
                switches.await_phase(phase);
            }
            happens();
            Timestamp::now()
        });
        // It may be the API server that is away.
        wait_for(
            "the API server to take the change",
            Duration::from_secs(60),
            || namespace.patch(name, &json!({"spec": {"mode": mode}})),
            |answer| answer.success,
        );
        happening.join().expect("what was to happen")
    });
    Bed::await_api_server();
    await_mode(database, mode);
    moment == Some(Phase::Begun) && happened < switches.ended()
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
            let went_on = switch_while(&database, moment, || database.kill(pod));
            wait_for("its restart", Duration::from_secs(60), restarts, |restarts| {
                *restarts > before
            });
            database.await_ready();
            went_on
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
    // Not by kubectl, which takes about as long as a change.
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail-with-body",
        "--insecure",
        "--max-time",
        "20",
    ])
    .args(["--oauth2-bearer", &database.token()])
    .arg(format!("https://{}:6483/admin/v1/cluster", database.node("db-1")));
    until_met_both_ways(|| {
        let (before, began) = (run(&mut curl).json()["mode"].take(), Instant::now());
        let mut was_met = false;
        switch_while(&database, None, || {
            loop {
                let account = run(&mut curl).json();
                let changes = account["switch"].is_object();
                assert_eq!(
                    account["survivesMinorities"],
                    !changes && account["mode"] == "Quorum",
                    "{account}"
                );
                was_met |= changes;
                if account["mode"] != before {
                    break;
                }
                assert!(began.elapsed() < Duration::from_secs(120), "{account}");
            }
        });
        was_met
    });
}
