//! Snapshots and backups are consistent, whichever node takes them.

use e2e::{Database, Namespace, TESTBED_LOCK};
use pliantdb_client::blocking::RemoteSnapshot;
use pliantdb_client::{Collection, Connection, TakeSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::protocols::connect_websocket;

/// A directory on each node's volume. In production this would be an object store that outlives the volume.
const BACKUP_DESTINATION: &str = "/var/lib/pliantdb/backups";

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "things", id = String)]
struct Thing(u32);

/// Three of the four nodes have a replica.
#[test]
fn any_node_takes_snapshots_and_complete_backups() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("moments");
    let env = json!([{"name": "PLIANT_BACKUP_DESTINATIONS", "value": BACKUP_DESTINATION}]);
    let spec = json!({"nodes": 4, "mode": "Quorum", "podTemplate": {"env": env}});
    let database = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let pods = ["db-0", "db-1", "db-2", "db-3"];
    for (number, pod) in pods.into_iter().enumerate() {
        check_snapshot(&database, pod, 2 * number);
    }
    for pod in pods {
        back_up(&database, pod);
    }
    restore_into_new_cluster(&database, "db-3");
}

/// Restores a node's backup into the PVC of a new cluster's second node, and starts that cluster.
fn restore_into_new_cluster(database: &Database<'_>, source_pod: &str) {
    let namespace = database.namespace;
    let pvc = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-restored-1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
    });
    namespace.apply(&pvc).ok();
    let container = json!({
        "args": ["restore", "--from", "/old/backups", "--data", "/var/lib/pliantdb/data"],
        "volumeMounts": [{"name": "old", "mountPath": "/old", "readOnly": true}, {"name": "data", "mountPath": "/var/lib/pliantdb"}]
    });
    let volumes = json!([
        {"name": "old", "persistentVolumeClaim": {"claimName": format!("data-{source_pod}"), "readOnly": true}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data-restored-1"}}
    ]);
    database.run_pod("restore", container, &volumes);
    let restored = Database::create(namespace, "restored", &json!({"nodes": 2}));
    assert_eq!(restored.status()["leader"], "restored-1");
    restored.await_replica("restored-0", &format!("last-{source_pod}"));
    assert!(restored.await_equal_replicas("things") > 8);
    restored.kill("restored-1");
    restored.await_document(&format!("last-{source_pod}"), &json!(1));
}

/// Checks that a snapshot taken on `pod` excludes later writes. Adds two documents to the `existing` ones.
fn check_snapshot(database: &Database<'_>, pod: &str, existing: usize) {
    let remote = connect_websocket(database, pod);
    let count = |snapshot: &RemoteSnapshot| {
        let things = snapshot.collection::<Thing>().list().all();
        things.expect("the documents").len()
    };
    database.put(&format!("before-{pod}"), &json!(1));
    let snapshot = remote.snapshot().expect("a snapshot");
    database.put(&format!("after-{pod}"), &json!(1));
    assert_eq!(count(&snapshot), existing + 1, "{pod}");
    let next = remote.snapshot().expect("a snapshot");
    assert_eq!(count(&next), existing + 2, "{pod}");
}

/// Takes a backup on a node, and checks that it contains the write made just before.
fn back_up(database: &Database<'_>, pod: &str) {
    let run = |arguments: &[&str]| {
        let program = ["exec", pod, "--", "pliant-node"];
        database.namespace.kubectl(&[&program, arguments].concat())
    };
    let id = format!("last-{pod}");
    database.put(&id, &json!(1));
    run(&["backup", "--to", BACKUP_DESTINATION]).ok();
    let restored = "/var/lib/pliantdb/restored";
    run(&["restore", "--from", BACKUP_DESTINATION, "--data", restored]).ok();
    let dump = run(&["dump", "--data", restored]).ok();
    let lines = dump.lines().map(|line| serde_json::from_str(line).expect("JSON"));
    let has_last_write = lines.into_iter().any(|line: Value| line["id"] == *id);
    assert!(has_last_write, "{dump}");
}
