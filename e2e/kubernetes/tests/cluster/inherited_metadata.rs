//! `spec.inheritedMetadata`.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::users::{await_status, resource};

#[test]
fn all_objects_follow_the_inherited_metadata() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("inherited");
    let inherited = json!({"labels": {"cost-center": "42", "old": "1"}, "annotations": {"owner": "a b"}});
    let cluster = Database::create(&namespace, "db", &json!({ "inheritedMetadata": inherited }));
    let user = json!({"cluster": "db", "roles": [], "deletionPolicy": "Delete"});
    namespace.apply(&resource("PliantUser", "app", &user)).ok();
    await_status(&namespace, "pliantuser/app", "Ready", "Applied");
    let await_all = |kinds: &str, expected: Value| {
        let others = || {
            let list = namespace.kubectl(&["get", kinds, "-o", "json"]).json();
            let all = list["items"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|item| &item["metadata"]);
            let others = all.filter(|it| {
                json!([
                    it["labels"]["cost-center"],
                    it["labels"]["old"],
                    it["annotations"]["owner"]
                ]) != expected
            });
            Vec::from_iter(others.map(|it| it["name"].clone()))
        };
        wait_for(
            "the inherited metadata",
            Duration::from_secs(240),
            others,
            Vec::is_empty,
        );
    };
    let kinds = "pods,pvc,services,secrets,statefulsets,pdb";
    await_all(kinds, json!(["42", "1", "a b"]));
    cluster.change(&json!({"inheritedMetadata": {"labels": {"cost-center": "7", "old": null}}}));
    await_all(kinds, json!(["7", null, "a b"]));
    cluster.await_ready();

    let backup = json!({"cluster": "db", "destination": {"volume": {"claimName": "missing"}}});
    namespace.apply(&resource("PliantBackup", "first", &backup)).ok();
    let pods = || namespace.names("pods").len();
    wait_for("the Job's pod", Duration::from_secs(120), pods, |count| {
        *count == 2
    });
    await_all("jobs,pods", json!(["7", null, "a b"]));
}
