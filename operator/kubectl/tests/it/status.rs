//! The `status` command and its errors.

use serde_json::{Value, json};

use crate::api::Api;
use crate::run::Program;

fn cluster() -> Api {
    let member = |name, role| json!({"name": name, "role": role, "state": "Active", "version": "0.1.0"});
    let condition = json!({
        "type": "ModeReached", "status": "False", "reason": "WaitingForWindow", "message": "it waits",
        "lastTransitionTime": "2026-12-18T12:00:00Z",
    });
    let operation = json!({
        "name": "mode-7", "kind": "ModeSwitch", "reason": "spec.mode is Quorum", "expectedSeconds": 90,
        "nextWindow": "2026-12-19T01:00:00Z",
    });
    let status = json!({
        "observedGeneration": 1, "leader": "shop-0", "mode": {"current": "OneLeader", "desired": "Quorum"},
        "members": [member("shop-0", "Leader"), member("shop-1", "Replica")], "conditions": [condition],
        "pendingOperations": [operation],
    });
    let api = Api::with(&json!({"mode": "Quorum", "nodes": 2}), status);
    api.put_node("shop-0", true, "");
    api.put_node("shop-1", false, "");
    api
}

#[test]
fn status_shows_nodes_conditions_and_operations() {
    let output = cluster().run(&["status", "shop"]);
    assert_eq!(
        output.stdout,
        "\
mode          OneLeader, led by shop-0

NODE    READY  ROLE     STATE   LAG    VERSION  ZONE
shop-0  yes    Leader   Active         0.1.0
shop-1  no     Replica  Active  <1000  0.1.0

CONDITION    STATUS  REASON            MESSAGE
ModeReached  False   WaitingForWindow  it waits

OPERATION  EARLIEST START            DURATION  REASON
mode-7     Sat 2026-12-19 01:00 UTC  1m 30s    spec.mode is Quorum
",
        "{output:?}"
    );
}

#[test]
fn watch_prints_each_change() {
    let api = cluster();
    let mut status = api.start(&["-o", "json", "status", "shop", "--watch"]);
    let mut lines = status
        .lines()
        .map(|line| serde_json::from_str::<Value>(&line).unwrap());
    assert_eq!(lines.next().unwrap()["leader"], "shop-0");
    api.change(|cluster| cluster["status"]["leader"] = "shop-1".into());
    assert_eq!(lines.next().unwrap()["leader"], "shop-1");
    api.put_node("shop-1", true, "");
    assert_eq!(lines.next().unwrap()["nodes"][1]["ready"], true);
    status.stop();
}

#[test]
fn exit_code_identifies_the_failure() {
    let api = cluster();
    let output = api.run(&["status", "shipping"]);
    assert_eq!(output.code, Some(1));
    assert!(
        output
            .stderr
            .contains("PliantCluster \"shipping\" not found in namespace \"sales\""),
        "{output:?}"
    );

    let output = api.run(&["status", "shop", "--context", "there"]);
    assert_eq!(output.code, Some(3), "{output:?}");
    assert!(output.stderr.contains("there"), "{output:?}");

    api.deny("/apis/pliantdb.dev");
    let output = api.run(&["status", "shop", "--output", "json"]);
    let error: Value = serde_json::from_str(&output.stderr).unwrap();
    assert_eq!(
        error,
        json!({"error": "denied", "exitCode": 5, "message": "Forbidden"})
    );

    // Nothing listens on this port.
    let output = Program::new("127.0.0.1:1", &["status", "shop"]).start().wait();
    assert_eq!(output.code, Some(4), "{output:?}");
    assert!(
        output
            .stderr
            .starts_with("kubectl pliant: cannot reach the API server"),
        "{output:?}"
    );
}

#[test]
fn status_and_backup_show_the_recoverable_range_and_the_lag() {
    const SCHEDULES: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/sales/pliantbackupschedules";
    let api = cluster();
    for (name, cluster) in [("nightly", "shop"), ("other", "blog")] {
        let schedule = json!({
            "metadata": {"name": name}, "spec": {"cluster": cluster, "schedule": "@daily", "destination": {}},
            "status": {"recoverable": {"from": "2027-01-01T00:00:00Z", "until": "2027-01-02T03:04:05Z"}, "archiveLagSeconds": 7},
        });
        api.put(&format!("{SCHEDULES}/{name}"), schedule);
    }
    let expected = "\
SCHEDULE  LAST BACKUP  RECOVERABLE FROM      UNTIL                 LAG
nightly   -            2027-01-01T00:00:00Z  2027-01-02T03:04:05Z  7s
";
    assert_eq!(api.run(&["backup", "shop", "--status"]).stdout, expected);
    assert!(api.run(&["status", "shop"]).stdout.ends_with(expected));
    api.deny(SCHEDULES);
    assert!(api.run(&["status", "shop"]).stdout.contains("led by shop-0"));
}
