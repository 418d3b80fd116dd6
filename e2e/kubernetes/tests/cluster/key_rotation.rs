//! The rotation of the master key, and the backups from before and after it.

use std::time::Duration;

use e2e::{Database, Namespace, StrictWriter, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::users::{await_status, resource};

const TIMEOUT: Duration = Duration::from_secs(400);

#[test]
fn rotated_cluster_restores_verifies_and_deletes_its_backups() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("key-rotation");
    for (name, digits) in [("old", "a1"), ("new", "b2")] {
        let key = format!("--from-literal=key={}", digits.repeat(32));
        namespace
            .kubectl(&["create", "secret", "generic", name, &key])
            .ok();
    }
    let volume = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let pvc = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": volume});
    namespace.apply(&pvc).ok();
    let cluster = Database::create(
        &namespace,
        "db",
        &json!({"nodes": 3, "encryption": {"secretName": "old"}}),
    );
    let destination = json!({"volume": {"claimName": "backups"}});
    let schedule = |cron: &str| {
        let spec = json!({
            "cluster": "db", "schedule": cron, "verifySchedule": "* * * * *", "destination": destination,
            "continuous": {"enabled": true, "interval": "2s"}, "retention": {"recoveryWindow": "10s"},
        });
        namespace
            .apply(&resource("PliantBackupSchedule", "often", &spec))
            .ok();
    };
    let plugin = |arguments: &[&str]| cluster.plugin(&[arguments, &["--output", "json"]].concat());
    schedule("@yearly");
    await_status(&namespace, "pliantbackupschedule/often", "Archiving", "UpToDate");
    cluster.put("ada", &json!(1));
    let manual = plugin(&["backup", "db"]).json()["status"]["id"].take();
    cluster.put("ada", &json!(2));

    let digests = || {
        let digest = "jsonpath={.items[*].metadata.annotations.pliantdb\\.dev/master-key-digest}";
        Vec::from_iter(
            namespace
                .kubectl(&["get", "pvc", "-o", digest])
                .ok()
                .split_whitespace()
                .map(String::from),
        )
    };
    let before = wait_for("the digests", TIMEOUT, digests, |found| found.len() == 3);
    let writer = StrictWriter::start(&cluster);
    cluster.change(&json!({"encryption": {"secretName": "new"}}));
    namespace.await_condition("db", "Degraded", "True", "MasterKeyChanged");
    cluster.change(&json!({"encryption": {"previousKeys": [{"secretName": "old"}]}}));
    wait_for("the rotation", TIMEOUT, digests, |found| {
        !found.contains(&before[0])
    });
    cluster.await_ready();
    writer.finish();
    cluster.await_document("ada", &json!(2));

    let backup = json!({"source": destination, "id": manual, "database": "default"});
    let spec = json!({"cluster": "db", "bootstrap": {"backup": backup}});
    namespace.apply(&resource("PliantDatabase", "before", &spec)).ok();
    await_status(&namespace, "pliantdatabase/before", "Ready", "Applied");
    assert_eq!(cluster.curl(&[], "before/things/ada").json(), 1);

    // The manual backup outlasts the recovery window, but the archive of its time does not.
    schedule("* * * * *");
    let status = || namespace.get("pliantbackupschedule", "often")["status"].take();
    wait_for("a test", TIMEOUT, status, |status| {
        status["lastVerification"]["succeeded"] == true
    });
    wait_for(
        "a prune",
        TIMEOUT,
        || namespace.events("BackupsPruned"),
        |notes| !notes.is_empty(),
    );
    schedule("@yearly");
    let stored = plugin(&["backups", "db"]).json();
    let time = |value: &Value| serde_json::from_value::<jiff::Timestamp>(value.clone()).expect("a time");
    assert_eq!(stored["backups"][0]["backup"], manual, "{stored}");
    assert!(
        time(&stored["archives"][0]["recoverable"][0]["from"]) >= time(&stored["backups"][1]["time"]),
        "{stored}"
    );

    let delete = |id: &Value| plugin(&["backups", "db", "--delete", id.as_str().expect("an id")]);
    assert!(
        delete(&status()["lastSuccess"]["id"])
            .refused()
            .contains("recovery window")
    );
    assert_eq!(delete(&manual).json()["backups"], json!([manual]));
    assert!(
        namespace
            .names("pliantbackups")
            .iter()
            .all(|name| name.starts_with("often-"))
    );
}
