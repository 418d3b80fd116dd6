//! Approving, deferring and cancelling pending operations.

use serde_json::{Value, json};

use crate::api::Api;

fn pending(names: &[&str]) -> Value {
    let operation = |name| json!({"name": name, "kind": "ModeSwitch", "reason": "x", "expectedSeconds": 60});
    let operations: Vec<_> = names.iter().map(operation).collect();
    json!({
        "observedGeneration": 1, "mode": {"current": "OneLeader", "desired": "Quorum"}, "pendingOperations": operations,
    })
}

#[test]
fn decision_is_written_despite_conflicts() {
    let maintenance = json!({"apply": {"modeSwitch": "InWindow"}, "decisions": [{"operation": "over"}]});
    let api = Api::with(&json!({ "maintenance": maintenance }), pending(&["mode-7"]));
    api.inject_conflicts(2);
    let output = api.run(&["approve", "shop"]);
    assert_eq!(
        output.stdout, "mode-7 is approved and starts immediately\n",
        "{output:?}"
    );
    let written = api.cluster()["spec"]["maintenance"].clone();
    assert_eq!(
        written,
        json!({"apply": {"modeSwitch": "InWindow"}, "decisions": [{"operation": "mode-7"}]})
    );

    let output = api.run(&["defer", "shop", "mode-7", "--until", "2126-12-24"]);
    assert_eq!(
        output.stdout, "mode-7 will not start before Tue 2126-12-24 00:00 UTC\n",
        "{output:?}"
    );
    let decisions = &api.cluster()["spec"]["maintenance"]["decisions"];
    assert_eq!(
        *decisions,
        json!([{"operation": "mode-7", "notBefore": "2126-12-24T00:00:00Z"}])
    );
}

#[test]
fn decision_needs_a_pending_operation_and_a_future_time() {
    let api = Api::with(&json!({}), pending(&["mode-7", "mode-8"]));
    for (arguments, part) in [
        (&["approve", "shop"][..], "specify one of: mode-7, mode-8"),
        (
            &["defer", "shop", "mode-7", "--until", "2020-01-01"],
            "is in the past",
        ),
        (&["defer", "shop", "mode-7", "--until", "soon"], "expected a time"),
    ] {
        let output = api.run(arguments);
        assert_eq!(output.code, Some(3), "{output:?}");
        assert!(output.stderr.contains(part), "{output:?}");
    }
    assert_eq!(api.cluster()["spec"]["maintenance"], Value::Null);
}

#[test]
fn pending_switch_is_cancelled() {
    let api = Api::with(&json!({"mode": "Quorum"}), pending(&["mode-7"]));
    let output = api.run(&["cancel", "shop"]);
    assert_eq!(
        output.stdout, "cancelled the switch; spec.mode is OneLeader again\n",
        "{output:?}"
    );
    assert_eq!(api.cluster()["spec"]["mode"], "OneLeader");
}

#[test]
fn pending_upgrade_is_cancelled_until_approved() {
    let mut status = pending(&["upgrade-shop-1"]);
    status["pendingOperations"][0]["kind"] = "Upgrade".into();
    status["mode"]["desired"] = "OneLeader".into();
    let api = Api::with(&json!({}), status);
    let decisions = || api.cluster()["spec"]["maintenance"]["decisions"].clone();
    let output = api.run(&["cancel", "shop"]);
    assert_eq!(
        output.stdout, "upgrade-shop-1 is cancelled and will not start until it is approved\n",
        "{output:?}"
    );
    assert_eq!(
        decisions(),
        json!([{"operation": "upgrade-shop-1", "cancelled": true}])
    );
    api.run(&["approve", "shop"]);
    assert_eq!(decisions(), json!([{"operation": "upgrade-shop-1"}]));
}

#[test]
fn windows_are_listed_with_their_scheduled_operations() {
    let window =
        json!({"name": "always", "start": "0 2 * * *", "duration": "3h", "timeZone": "Europe/Berlin"});
    let api = Api::with(
        &json!({"maintenance": {"windows": [window]}}),
        pending(&["mode-7"]),
    );
    let windows = || api.run(&["windows", "shop", "--count", "3", "-o", "json"]).json();
    let next = windows()[1]["opens"].clone();
    api.change(|cluster| cluster["status"]["pendingOperations"][0]["nextWindow"] = next);
    let operations: Vec<_> = windows()
        .iter()
        .map(|window| window["operations"].clone())
        .collect();
    assert_eq!(operations, [json!([]), json!(["mode-7"]), json!([])]);
    let output = api.run(&["windows", "shop", "--count", "1"]);
    let heading =
        "OPENS                     IN UTC                    DURATION  WINDOWS  ALLOWS      SCHEDULED\n";
    assert!(output.stdout.starts_with(heading), "{}", output.stdout);
}
