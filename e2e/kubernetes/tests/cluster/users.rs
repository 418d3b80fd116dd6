//! `PliantUser` and `PliantRole`.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, run, wait_for};
use serde_json::{Value, json};

use crate::schemas::run_guide;

pub fn resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "pliantdb.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Waits until a condition of `KIND/NAME` has `reason` for the current spec, and returns its message.
#[track_caller]
pub fn await_status(namespace: &Namespace, object: &str, type_: &str, reason: &str) -> String {
    let (kind, name) = object.split_once('/').expect("KIND/NAME");
    let condition = || {
        let object = namespace.get(kind, name);
        let mut conditions = object["status"]["conditions"].as_array()?.iter();
        let is_current =
            |condition: &Value| condition["observedGeneration"] == object["metadata"]["generation"];
        conditions
            .find(|condition| condition["type"] == type_ && is_current(condition))
            .cloned()
    };
    let has_reason = |condition: &Option<Value>| {
        condition
            .as_ref()
            .is_some_and(|condition| condition["reason"] == reason)
    };
    let found = wait_for(
        &format!("{object}: {reason}"),
        Duration::from_secs(300),
        condition,
        has_reason,
    );
    found.unwrap_or_default()["message"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

pub fn token_in(namespace: &Namespace, secret: &str) -> String {
    let template = "go-template={{.data.token | base64decode}}";
    namespace.kubectl(&["get", "secret", secret, "-o", template]).ok()
}

#[test]
fn users_page_works_as_written() {
    let output = run_guide(
        include_str!("../../../../docs/kubernetes/users.md"),
        "users-page",
        "",
        "300",
    );
    assert!(output.contains(r#""status":403"#) && output.contains(r#"{"total": 7}"#));
}

#[test]
fn keys_are_revoked_and_deletion_policies_are_followed() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("users");
    let cluster = Database::create(&namespace, "db", &json!({}));
    let user = |name: &str, policy: &str, changes: Value| {
        let mut spec = json!({"cluster": "db", "roles": ["clerk"], "deletionPolicy": policy});
        spec.as_object_mut()
            .expect("a map")
            .extend(changes.as_object().cloned().expect("a map"));
        namespace.apply(&resource("PliantUser", name, &spec)).ok();
    };
    let role = |permission: &str| {
        let spec = json!({"cluster": "db", "permissions": [permission], "deletionPolicy": "Delete"});
        namespace.apply(&resource("PliantRole", "clerk", &spec)).ok();
    };
    let ready = |object: &str, reason: &str| await_status(&namespace, object, "Ready", reason);
    let token = |user: &str| token_in(&namespace, &format!("{user}-credentials"));
    let read = |token: &str| {
        run(&mut Database::curl_command(
            &cluster.address(),
            token,
            &[],
            "default/things",
        ))
    };

    let without_policy = resource("PliantUser", "app", &json!({"cluster": "db", "roles": []}));
    assert!(
        namespace
            .apply(&without_policy)
            .refused()
            .contains("deletionPolicy")
    );
    role("reed on everything");
    user("app", "Delete", json!({}));
    assert!(ready("pliantrole/clerk", "InvalidSpec").contains("spec.permissions[0]"));
    assert!(ready("pliantuser/app", "Refused").contains("clerk"));
    role("read on database default");
    user("kept", "Retain", json!({}));
    user("thief", "Delete", json!({"secretName": "db-admin"}));
    user("twin", "Delete", json!({"name": "app"}));
    for (name, reason) in [
        ("app", "Applied"),
        ("kept", "Applied"),
        ("thief", "NameTaken"),
        ("twin", "Conflict"),
    ] {
        ready(&format!("pliantuser/{name}"), reason);
    }
    namespace.kubectl(&["delete", "pliantuser", "thief", "twin"]).ok();

    let first = token("app");
    read(&first).ok();
    user(
        "app",
        "Delete",
        json!({"rotation": {"revision": 1, "gracePeriod": "0s"}}),
    );
    ready("pliantuser/app", "Applied");
    let second = token("app");
    assert!(read(&first).failed_with(401) && read(&second).success);

    // A renamed resource keeps the key, even if the old one is deleted first.
    namespace
        .kubectl(&["delete", "pliantuser/app", "--cascade=foreground", "--wait=false"])
        .ok();
    let same = json!({"name": "app", "secretName": "app-credentials", "rotation": {"revision": 1}});
    user("renamed", "Delete", same);
    ready("pliantuser/renamed", "Applied");
    assert!(token("app") == second && read(&second).success);

    namespace
        .kubectl(&["delete", "pliantuser", "renamed", "kept"])
        .ok();
    assert!(read(&second).failed_with(401));
    wait_for(
        "the Secret's deletion",
        Duration::from_secs(120),
        || namespace.get("secret", "app-credentials"),
        Value::is_null,
    );
    read(&token("kept")).ok();
    namespace
        .kubectl(&["delete", "pliantrole", "clerk", "--wait=false"])
        .ok();
    assert!(ready("pliantrole/clerk", "DeletionBlocked").contains("kept"));

    // The policy can still change while the deletion waits for the cluster.
    user("late", "Delete", json!({}));
    ready("pliantuser/late", "Applied");
    cluster.change(&json!({"paused": true}));
    namespace
        .kubectl(&["delete", "pliantuser", "late", "--wait=false"])
        .ok();
    ready("pliantuser/late", "DeletionBlocked");
    user("late", "Retain", json!({}));
    namespace
        .kubectl(&["wait", "pliantuser/late", "--for=delete", "--timeout=2m"])
        .ok();
    read(&token("late")).ok();
}
