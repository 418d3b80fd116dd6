//! Promotions and mode switches.

use serde_json::{Value, json};

use crate::api::Api;

#[test]
fn promote_waits_for_completion() {
    let earlier = json!({"request": "a", "node": "shop-0", "force": "AcceptSplitBrain"});
    let api = Api::with(&json!({ "promotion": earlier }), Value::Null);
    let mut promote = api.start(&["promote", "shop", "shop-1"]);
    promote.wait_for_stderr("waiting for the operator to reconcile");
    let requested = api.cluster()["spec"]["promotion"].clone();
    assert_eq!(
        requested,
        json!({"request": requested["request"], "node": "shop-1"}),
        "nothing is forced"
    );
    let report = |phase, message| {
        let promotion = json!({"request": requested["request"], "phase": phase, "message": message});
        api.change(|cluster| cluster["status"] = json!({ "promotion": promotion }));
    };
    report("Running", "shop-1 catches up");
    promote.wait_for_stderr("shop-1 catches up");
    report("Done", "shop-1 leads");
    let output = promote.wait();
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(0), "shop-1 leads\n"),
        "{output:?}"
    );
}

#[test]
fn refused_promotion_fails() {
    let api = Api::with(&json!({}), Value::Null);
    let promote = api.start(&["promote", "shop", "shop-9"]);
    let request = api.wait_for("/spec/promotion/request");
    let promotion = json!({"request": request, "phase": "Refused", "message": "there is no shop-9"});
    api.change(|cluster| cluster["status"] = json!({ "promotion": promotion }));
    let output = promote.wait();
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.ends_with("kubectl pliant: there is no shop-9\n"),
        "{output:?}"
    );
}

#[test]
fn forced_promotion_needs_confirmation() {
    let api = Api::with(&json!({}), json!({"leader": "shop-0"}));
    let force = ["promote", "shop", "shop-1", "--force", "--no-wait"];
    let output = api.run(&force);
    assert_eq!(output.code, Some(3));
    assert!(output.stderr.contains("--old-leader-is-gone"), "{output:?}");

    let gone = [&force[..], &["--old-leader-is-gone"]].concat();
    let output = api.run(&gone);
    assert_eq!(output.code, Some(3));
    assert!(
        output
            .stderr
            .contains("Writes that shop-0 has not replicated will be lost"),
        "{output:?}"
    );
    assert!(output.stderr.contains("add --yes"), "{output:?}");
    assert_eq!(api.cluster()["spec"]["promotion"], Value::Null);

    let output = api.run(&[&gone[..], &["--yes"]].concat());
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(api.cluster()["spec"]["promotion"]["force"], "OldLeaderIsGone");
}

#[test]
fn switch_waits_until_the_mode_is_reached() {
    let api = Api::with(&json!({}), json!({"observedGeneration": 1}));
    let mut switch = api.start(&["switch", "shop", "quorum", "--wait"]);
    switch.wait_for_stderr("waiting for the operator to reconcile");
    assert_eq!(api.cluster()["spec"]["mode"], "Quorum");
    let mode = json!({"current": "OneLeader", "desired": "Quorum", "phase": "Running", "progress": "1/2"});
    api.change(|cluster| cluster["status"] = json!({"observedGeneration": 2, "mode": mode}));
    switch.wait_for_stderr("1/2 replication groups done");
    let reached = json!({
        "type": "ModeReached", "status": "True", "reason": "x", "message": "x", "lastTransitionTime": "2026-12-18T12:00:00Z",
    });
    api.change(|cluster| cluster["status"] = json!({"observedGeneration": 2, "conditions": [reached]}));
    let output = switch.wait();
    assert_eq!(
        (output.code, output.stdout.as_str()),
        (Some(0), "the mode is Quorum\n"),
        "{output:?}"
    );
}

#[test]
fn switch_waiting_for_a_window_returns_immediately() {
    let api = Api::with(&json!({}), json!({"observedGeneration": 1}));
    let switch = api.start(&["switch", "shop", "quorum"]);
    api.wait_for("/spec/mode");
    let operation = json!({
        "name": "mode-7", "kind": "ModeSwitch", "reason": "x", "expectedSeconds": 60, "nextWindow": "2026-12-19T01:00:00Z",
    });
    let status = json!({"observedGeneration": 2, "pendingOperations": [operation]});
    api.change(|cluster| cluster["status"] = status);
    let output = switch.wait();
    assert_eq!(
        output.stdout,
        "switching to Quorum: waiting for a maintenance window (Sat 2026-12-19 01:00 UTC); to start now, run: kubectl \
         pliant approve shop mode-7\n"
    );
}
