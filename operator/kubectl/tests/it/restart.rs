//! Rolling restarts.

use serde_json::{Value, json};

use crate::api::Api;

const ANNOTATION: &str = "/spec/podTemplate/annotations/kubectl.kubernetes.io~1restartedAt";

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": "2026-12-18T12:00:00Z"})
}

fn status(generation: i64, conditions: &[Value]) -> Value {
    json!({"observedGeneration": generation, "conditions": conditions})
}

#[test]
fn each_restart_changes_the_pod_template_and_keeps_other_annotations() {
    let api = Api::with(
        &json!({"podTemplate": {"annotations": {"team": "sales"}}}),
        Value::Null,
    );
    let restart = || {
        let output = api.run(&["restart", "shop"]);
        assert_eq!(output.code, Some(0), "{output:?}");
        api.wait_for(ANNOTATION)
    };
    assert_ne!(restart(), restart());
    assert_eq!(
        api.cluster()["spec"]["podTemplate"]["annotations"]["team"],
        "sales"
    );
}

#[test]
fn wait_ignores_the_status_of_the_previous_generation() {
    let up_to_date = [condition("Progressing", "False", "UpToDate", "done")];
    let api = Api::with(&json!({}), status(1, &up_to_date));
    let mut restart = api.start(&["restart", "shop", "--wait"]);
    restart.wait_for_stderr("waiting for the operator to reconcile");
    let restarting = [condition("Progressing", "True", "Restarting", "shop-2 restarts")];
    api.change(|cluster| cluster["status"] = status(2, &restarting));
    restart.wait_for_stderr("shop-2 restarts");
    api.change(|cluster| cluster["status"] = status(2, &up_to_date));
    let output = restart.wait();
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stdout, "every node of shop has restarted\n");
}

#[test]
fn wait_fails_with_the_cause_when_the_restart_is_blocked() {
    let api = Api::with(&json!({}), status(1, &[]));
    let restart = api.start(&["restart", "shop", "--wait"]);
    api.wait_for(ANNOTATION);
    let blocked = [
        condition("Progressing", "False", "Blocked", "see Degraded"),
        condition("Degraded", "True", "Refused", "exceeded quota"),
    ];
    api.change(|cluster| cluster["status"] = status(2, &blocked));
    let output = restart.wait();
    assert_eq!(output.code, Some(1));
    assert!(output.stderr.contains("exceeded quota"), "{output:?}");
}

#[test]
fn paused_cluster_is_not_changed() {
    let api = Api::with(&json!({"paused": true}), Value::Null);
    let output = api.run(&["restart", "shop"]);
    assert_eq!(output.code, Some(1));
    assert!(output.stderr.contains("spec.paused"), "{output:?}");
    assert_eq!(api.cluster().pointer(ANNOTATION), None);
}
