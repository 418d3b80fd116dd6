//! The continuous archive, and restores to a point in time.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::backups::{ObjectStore, SECRET_KEY, credentials};
use crate::schemas::run_guide;
use crate::users::{await_status, resource};

const TIMEOUT: Duration = Duration::from_secs(300);
const SCHEDULE: &str = "pliantbackupschedule/yearly";

#[test]
fn recovery_guide_works_as_written() {
    let guide = include_str!("../../../../docs/kubernetes/point-in-time-recovery.md");
    let output = run_guide(guide, "recovery-guide", "", "600");
    let totals = Vec::from_iter(output.lines().filter(|line| line.contains(" accounts, total ")));
    let whole = "50 accounts, total 5000";
    assert_eq!(totals, [whole, "0 accounts, total 0", whole, whole]);
    assert!(output.contains("RECOVERABLE FROM") && output.contains("4-7"));
    assert!(!output.contains("changed balances: 0"));
}

/// Sends SIGKILL to the process of a component's pod, once there is one.
fn kill(cluster: &Database<'_>, component: &str) {
    let selector = format!("app.kubernetes.io/component={component}");
    let arguments = [
        "get",
        "pods",
        "-l",
        &selector,
        "--field-selector=status.phase=Running",
        "-o",
        "json",
    ];
    let name = || cluster.namespace.kubectl(&arguments).json()["items"][0]["metadata"]["name"].clone();
    let name = wait_for("a running pod", TIMEOUT, name, Value::is_string);
    cluster.kill(name.as_str().expect("a name"));
}

#[test]
fn one_manifest_starts_empty_and_recovers_despite_killed_pods() {
    let _shared = TESTBED_LOCK.read();
    let store = ObjectStore::start("recovery-store");
    let namespace = Namespace::new("recovery");
    let apply = |kind: &str, name: &str, spec: &Value| namespace.apply(&resource(kind, name, spec)).ok();
    namespace.apply(&credentials(SECRET_KEY)).ok();
    let spec = json!({"bootstrap": {"backup": {"source": store.location(), "ifMissing": "StartEmpty"}}});
    let cluster = Database::create(&namespace, "shop", &spec);
    assert_eq!(cluster.status()["restore"]["phase"], "Skipped");

    let mut schedule = json!({"cluster": "shop", "schedule": "@yearly", "destination": store.location(), "continuous": {"enabled": true, "interval": "1s"}});
    apply("PliantBackupSchedule", "yearly", &schedule);
    await_status(&namespace, SCHEDULE, "Archiving", "UpToDate");
    apply("PliantBackupSchedule", "second", &schedule);
    await_status(&namespace, "pliantbackupschedule/second", "Archiving", "Conflict");
    namespace.kubectl(&["delete", "pliantbackupschedule/second"]).ok();

    // The archiver dies with writes that the store has not accepted.
    let status = || namespace.get("pliantbackupschedule", "yearly")["status"].take();
    let from = status()["recoverable"]["from"].take();
    store.signal("STOP");
    cluster.put("ada", &json!(1));
    kill(&cluster, "archiver");
    let between = Timestamp::now();
    store.signal("CONT");
    cluster.put("ada", &json!(2));
    let written = Timestamp::now();
    let archived = wait_for("the archive", TIMEOUT, status, |status| {
        let until = serde_json::from_value::<Timestamp>(status["recoverable"]["until"].clone());
        until.is_ok_and(|until| until > written)
    });
    assert_eq!(archived["recoverable"]["from"], from, "{archived}");

    let restore = |name: &str, time: Timestamp, reason: &str| {
        let backup = json!({"source": store.location(), "database": "default", "time": time});
        apply(
            "PliantDatabase",
            name,
            &json!({"cluster": "shop", "deletionPolicy": "Delete", "bootstrap": {"backup": backup}}),
        );
        await_status(&namespace, &format!("pliantdatabase/{name}"), "Ready", reason)
    };
    restore("default", between, "DatabaseExists");
    let too_early = between - Duration::from_secs(86_400);
    for name in ["before", "cancelled"] {
        let message = restore(name, too_early, "RestoreFailed");
        assert!(message.contains("is not recoverable"), "{message}");
    }
    assert_eq!(
        namespace.get("pliantdatabase", "cancelled")["status"]["restore"]["phase"],
        "Failed"
    );
    assert!(!cluster.curl(&["-X", "PUT"], "cancelled").success);
    restore("before", between, "Applied");
    let retain = r#"{"spec": {"deletionPolicy": "Retain"}}"#;
    namespace
        .kubectl(&["patch", "pliantdatabase/before", "--type=merge", "-p", retain])
        .ok();
    namespace.kubectl(&["delete", "pliantdatabase/before"]).ok();
    restore("before", too_early, "DatabaseExists");
    restore("before", between, "Applied");
    assert_eq!(cluster.curl(&[], "before/things/ada").json(), 1);
    namespace.kubectl(&["delete", "pliantdatabases", "--all"]).ok();
    cluster.curl(&["-X", "PUT"], "cancelled").ok();
    cluster.await_document("ada", &json!(2));

    // A rule that no node meets holds the restore between its two Jobs.
    namespace
        .kubectl(&["delete", "pliantcluster/shop", "--cascade=foreground"])
        .ok();
    namespace.kubectl(&["delete", "pvc/data-shop-0"]).ok();
    apply(
        "PliantDatabase",
        "default",
        &json!({"cluster": "shop", "placement": {"filter": "node.name == 'none'"}}),
    );
    namespace.apply(&Database::manifest("shop", &spec)).ok();
    let message = namespace.await_condition("shop", "Degraded", "True", "RestoreFailed");
    assert!(message.contains("PliantDatabase default"), "{message}");
    await_status(&namespace, SCHEDULE, "Archiving", "ClusterRestoring");
    store.signal("STOP");
    apply("PliantDatabase", "default", &json!({"cluster": "shop"}));
    kill(&cluster, "backup");
    namespace.await_condition("shop", "Ready", "False", "Restoring");
    store.signal("CONT");
    cluster.await_ready();
    cluster.await_document("ada", &json!(2));
    assert_eq!(cluster.status()["restore"]["phase"], "Completed");

    await_status(&namespace, SCHEDULE, "Archiving", "UpToDate");
    schedule["continuous"]["enabled"] = false.into();
    apply("PliantBackupSchedule", "yearly", &schedule);
    wait_for(
        "the archiver's removal",
        TIMEOUT,
        || namespace.get("deployment", "shop-archiver"),
        Value::is_null,
    );
}
