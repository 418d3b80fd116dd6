//! Placement filters across a restore, while the maintenance window is closed.

use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::users::{await_status, resource};

const FILTER: &str = "!(node.name in ['restored-0', 'restored-1'])";

#[test]
fn restored_databases_obey_their_filters_while_the_window_is_closed() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("restored-placement");
    let declare = |name: &str, cluster: &str| {
        let spec = json!({"cluster": cluster, "name": name, "placement": {"filter": FILTER}});
        namespace
            .apply(&resource("PliantDatabase", &format!("{cluster}-{name}"), &spec))
            .ok();
    };
    let await_placed =
        |name: &str| await_status(&namespace, &format!("pliantdatabase/{name}"), "Placed", "Placed");

    // The filter of `carried` is in the backup. That of `early` is declared before the restore, and that of `default` after it.
    let databases = ["carried", "early", "default"];
    declare("carried", "source");
    let source = Database::create(&namespace, "source", &json!({"nodes": 3, "mode": "Quorum"}));
    await_placed("source-carried");
    source.curl(&["-X", "PUT"], "early").ok();
    for name in databases {
        source
            .curl(&["-X", "PUT", "--json", "1"], &format!("{name}/things/one"))
            .ok();
    }
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": claim});
    namespace.apply(&claim).ok();
    let location = json!({"volume": {"claimName": "backups"}});
    let backup = json!({"cluster": "source", "destination": location});
    namespace.apply(&resource("PliantBackup", "once", &backup)).ok();
    let status = || namespace.get("pliantbackup", "once")["status"].take();
    wait_for("the backup", Duration::from_secs(300), status, |status| {
        status["phase"] == "Completed"
    });
    namespace.kubectl(&["delete", "pliantcluster", "source"]).ok();

    declare("early", "restored");
    let start = (Timestamp::now() + SignedDuration::from_hours(12))
        .strftime("0 %-H * * *")
        .to_string();
    let spec = json!({
        "nodes": 5, "mode": "Quorum", "bootstrap": {"backup": {"source": location}},
        "maintenance": {"windows": [{"name": "later", "start": start, "duration": "1h"}], "apply": {"modeSwitch": "InWindow"}},
    });
    let restored = Database::create(&namespace, "restored", &spec);
    // Neither excluded node has received a copy, and no replica had to move.
    for name in ["carried", "early"] {
        let mut voters = restored.voters(name);
        voters.sort();
        assert_eq!(voters, ["restored-2", "restored-3", "restored-4"], "{name}");
    }
    for node in 0..5 {
        let log = namespace.kubectl(&["logs", &format!("restored-{node}")]).ok();
        assert!(!log.contains("installed a snapshot"), "{log}");
    }
    await_placed("restored-early");
    declare("default", "restored");
    await_placed("restored-default");
    for name in databases {
        let mut voters = restored.voters(name);
        voters.sort();
        assert_eq!(voters, ["restored-2", "restored-3", "restored-4"], "{name}");
        assert_eq!(restored.curl(&[], &format!("{name}/things/one")).ok().trim(), "1");
    }

    // A refused change does not hold up a rollout, which may bring the labels that it needs.
    restored.change(&json!({"nodes": 4}));
    namespace.await_condition("restored", "Degraded", "True", "ChangeRefused");
    restored.change(&json!({"podTemplate": {"labels": {"restart": "1"}}}));
    namespace.await_event("RestartingNode");
}
