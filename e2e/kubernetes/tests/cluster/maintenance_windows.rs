//! Operations that wait for a maintenance window.

use std::process::Command;
use std::time::Duration;

use e2e::{Database, Load, Namespace, TESTBED_LOCK, Testbed, run, wait_for};
use serde_json::{Value, json};

/// Formats the time at the offset `from_now` with `date`.
fn format_time(from_now: &str, format: &str) -> String {
    let mut date = Command::new("date");
    run(date.args(["--utc", "--date", from_now, format]))
        .ok()
        .trim()
        .to_string()
}

/// The time at the offset `from_now`, in the status's format.
pub fn time(from_now: &str) -> String {
    format_time(from_now, "+%Y-%m-%dT%H:%M:%SZ")
}

/// Requests a mode switch that must wait for `window`.
fn request_switch(namespace: &Namespace, mode: &str, window: [&str; 2], exclusions: &Value) {
    let [start, duration] = window;
    let maintenance = json!({
        "windows": [{"name": "changes", "start": start, "duration": duration, "allow": ["ModeSwitch"]}],
        "exclusions": exclusions,
        "apply": {"modeSwitch": "InWindow"}
    });
    namespace
        .patch("db", &json!({"spec": {"mode": mode, "maintenance": maintenance}}))
        .ok();
}

/// Waits until the switch is pending until `until`, and returns its name.
fn await_waiting(database: &Database<'_>, until: &str) -> Value {
    let message =
        database
            .namespace
            .await_condition(database.name, "ModeReached", "False", "WaitingForWindow");
    assert!(message.contains(until), "{message}");
    let pending = database.status()["pendingOperations"][0].clone();
    assert_eq!(
        (&pending["kind"], &pending["nextWindow"]),
        (&json!("ModeSwitch"), &json!(until))
    );
    pending["name"].clone()
}

#[test]
fn switch_waits_for_a_long_enough_window() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("windows");
    let database = Database::create(&namespace, "db", &json!({"nodes": 3}));
    let load = Load::on(&database);

    // A window that opens within the hour.
    let both = format_time("50 minutes", "+%-M %-H * * *;%Y-%m-%dT%H:%M:00Z");
    let (start, opens) = both.split_once(';').expect("a cron expression and a time");
    request_switch(&namespace, "Quorum", [start, "10m"], &json!([]));
    await_waiting(&database, opens);
    assert_eq!(database.status()["nextWindow"]["opens"], opens);

    // A window that is open, closes too soon for the switch, and then reopens.
    let (closes, opens) = (time("45 seconds"), time("75 seconds"));
    let exclusions = json!([{"from": closes, "to": opens, "reason": "stocktaking"}]);
    request_switch(&namespace, "Quorum", ["0 0 * * *", "24h"], &exclusions);
    let name = await_waiting(&database, &opens);
    assert_eq!(database.status()["nextWindow"]["closes"], closes);
    let (status, reason, _) = namespace.condition("db", "WindowTooShort");
    assert_eq!((status.as_str(), reason.as_str()), ("False", "WindowsSuffice"));
    let status = wait_for(
        "the window to close",
        Duration::from_secs(60),
        || database.status(),
        |status| status["lastWindow"]["closed"] == closes,
    );
    assert_eq!(status["lastWindow"]["left"], json!([name]));
    namespace.await_event("WindowOpened");
    namespace.await_event("WindowClosed");
    assert_eq!(status["mode"]["current"], "OneLeader");
    wait_for(
        "the window to open again",
        Duration::from_secs(60),
        || database.status(),
        |status| status["mode"]["current"] == "Quorum",
    );
    assert!(time("now") >= opens, "not before {opens}");
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    assert_eq!(database.status()["nextWindow"]["begun"], json!([name]));

    // No window is long enough, so the user must approve the switch.
    request_switch(&namespace, "OneLeader", ["0 2 * * *", "1m"], &json!([]));
    let message = namespace.await_condition("db", "WindowTooShort", "True", "WindowTooShort");
    assert!(message.contains("mode-switch-one-leader"), "{message}");
    let mut pliant = Testbed::command("kubectl");
    run(pliant.args(["pliant", "--namespace", namespace.name(), "approve", "db"])).ok();
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    assert_eq!(database.status()["mode"]["current"], "OneLeader");
    let summary = load.end();
    println!("switched in a window, and back after approval: {summary:?}");
    summary.assert_no_outage();
}

#[test]
fn new_cluster_without_a_mode_is_a_quorum_when_ready_despite_its_windows() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("default-mode");
    let maintenance = json!({
        "windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h"}],
        "exclusions": [{"from": time("1 hour ago"), "to": time("2 hours")}],
        "apply": {"modeSwitch": "InWindow"},
    });
    let spec = json!({"nodes": 3, "mode": null, "maintenance": maintenance});
    namespace.apply(&Database::manifest("db", &spec)).ok();
    namespace.await_condition("db", "Ready", "True", "NodesReady");
    let cluster = namespace.get("pliantcluster", "db");
    assert_eq!(cluster["spec"]["mode"], Value::Null);
    assert_eq!(cluster["status"]["mode"]["current"], "Quorum");
}
