//! Snapshots and backups are of one moment, whichever node makes them.

use e2e::{CALM, Database, Namespace};
use pliantdb_client::blocking::RemoteSnapshot;
use pliantdb_client::{Collection, Connection, TakeSnapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::doors::by_websocket;

/// On each node's volume; a real one would be an object store, and survive the volume.
const PLACE: &str = "/var/lib/pliantdb/backups";

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "things", id = String)]
struct Thing(u32);

/// Four nodes, of which three have a replica.
#[test]
fn any_node_takes_snapshots_and_complete_backups() {
    let _calm = CALM.read();
    let namespace = Namespace::new("moments");
    let env = json!([{"name": "PLIANT_BACKUP_PLACES", "value": PLACE}]);
    let spec = json!({"nodes": 4, "mode": "Quorum", "podTemplate": {"env": env}});
    let database = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let pods = ["db-0", "db-1", "db-2", "db-3"];
    for (number, pod) in pods.into_iter().enumerate() {
        see_one_moment(&database, pod, 2 * number);
    }
    for pod in pods {
        back_up(&database, pod);
    }
    become_another_cluster(&database, "db-3");
}

/// Restores the backup of a node into the volume of a node-to-be, which is not the first of its cluster.
fn become_another_cluster(database: &Database<'_>, maker: &str) {
    let namespace = database.namespace;
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-restored-1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
    });
    namespace.apply(&claim).ok();
    let container = json!({
        "args": ["restore", "--from", "/old/backups", "--data", "/var/lib/pliantdb/data"],
        "volumeMounts": [{"name": "old", "mountPath": "/old", "readOnly": true}, {"name": "data", "mountPath": "/var/lib/pliantdb"}]
    });
    let volumes = json!([
        {"name": "old", "persistentVolumeClaim": {"claimName": format!("data-{maker}"), "readOnly": true}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data-restored-1"}}
    ]);
    database.run_pod("restore", container, &volumes);
    let restored = Database::create(namespace, "restored", &json!({"nodes": 2}));
    assert_eq!(restored.status()["leader"], "restored-1");
    restored.await_replica("restored-0", &format!("last-{maker}"));
    assert!(restored.await_equal_replicas("things") > 8);
    restored.kill("restored-1");
    restored.await_document(&format!("last-{maker}"), &json!(1));
}

/// Takes a snapshot by a node when there are so many documents already, and two more then.
fn see_one_moment(database: &Database<'_>, pod: &str, there: usize) {
    let remote = by_websocket(database, pod);
    let count = |snapshot: &RemoteSnapshot| {
        let things = snapshot.collection::<Thing>().list().all();
        things.expect("the documents").len()
    };
    database.put(&format!("before-{pod}"), &json!(1));
    let snapshot = remote.snapshot().expect("a snapshot");
    database.put(&format!("after-{pod}"), &json!(1));
    assert_eq!(count(&snapshot), there + 1, "{pod}");
    let next = remote.snapshot().expect("a snapshot");
    assert_eq!(count(&next), there + 2, "{pod}");
}

/// Takes a backup on a node, and checks that it contains the write made just before.
fn back_up(database: &Database<'_>, pod: &str) {
    let run = |arguments: &[&str]| {
        let program = ["exec", pod, "--", "pliant-node"];
        database.namespace.kubectl(&[&program, arguments].concat())
    };
    let id = format!("last-{pod}");
    database.put(&id, &json!(1));
    run(&["backup", "--to", PLACE]).ok();
    let restored = "/var/lib/pliantdb/restored";
    run(&["restore", "--from", PLACE, "--data", restored]).ok();
    let dump = run(&["dump", "--data", restored]).ok();
    let lines = dump.lines().map(|line| serde_json::from_str(line).expect("JSON"));
    let has_it = lines.into_iter().any(|line: Value| line["id"] == *id);
    assert!(has_it, "{dump}");
}
