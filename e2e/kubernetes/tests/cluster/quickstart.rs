//! The quickstart database that `e2e/up` creates, and the example manifests.

use std::process::Command;

use e2e::{Database, Load, Namespace, SampleData, TESTBED_LOCK, Testbed, run, run_with_input};
use serde_json::json;

#[test]
fn quickstart_switches_modes_and_rebalances_under_load() {
    let _shared = TESTBED_LOCK.read();
    let table = Testbed::kubectl(&["get", "pliantcluster", "quickstart"]).ok();
    let mut lines = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    assert_eq!(
        lines.next().expect("a header"),
        [
            "NAME", "MODE", "NODES", "READY", "STATUS", "DISK%", "LEADER", "AGE"
        ]
    );
    assert_eq!(
        lines.next().expect("a row")[..5],
        ["quickstart", "OneLeader", "3", "True", "NodesReady"]
    );
    for name in ["plc", "pliant"] {
        assert!(
            Testbed::kubectl(&["get", name]).ok().contains("quickstart"),
            "kubectl get {name}"
        );
    }

    let namespace = Namespace::of_quickstart();
    let database = Database {
        namespace: &namespace,
        name: "quickstart",
    };
    let load = Load::on(&database);
    for mode in ["Quorum", "OneLeader"] {
        let patch = json!({"spec": {"mode": mode}});
        namespace.patch("quickstart", &patch).ok();
        let message = namespace.await_condition("quickstart", "ModeReached", "True", "AsWanted");
        assert!(message.contains(mode), "{message}");
        if mode == "Quorum" {
            rebalance(&database);
        }
    }
    database.await_ready();
    let summary = load.end();
    println!("quickstart switched to quorum mode and back: {summary:?}");
    summary.assert_no_outage();
}

/// Adds a fourth node, waits until it has its share of the data, and removes it again.
fn rebalance(cluster: &Database<'_>) {
    let data = SampleData::create(cluster, 4);
    cluster.change(&json!({"nodes": 4}));
    cluster.await_plan("a completed plan for four nodes", |plan| {
        plan["phase"] == "Completed" && plan["nodes"].as_array().map(Vec::len) == Some(4)
    });
    let moved = |name: &String| cluster.voters(name).contains(&"quickstart-3".to_owned());
    assert!(data.names.iter().any(moved), "the new node has no replica");
    data.verify(cluster);
    for name in &data.names {
        cluster.curl(&["-X", "DELETE"], name).ok();
    }
    cluster.change(&json!({"nodes": 3}));
}

#[test]
fn every_manifest_is_accepted_by_the_api_server() {
    let _shared = TESTBED_LOCK.read();
    let folder = Testbed::root().join("manifests");
    for entry in std::fs::read_dir(folder).expect("the folder manifests") {
        let path = entry.expect("an entry").path();
        // A folder is a kustomization.
        let flag = if path.is_dir() { "-k" } else { "-f" };
        let path = path.to_str().expect("a path in UTF-8");
        let strict_dry_run = [
            "--server-side",
            "--force-conflicts",
            "--dry-run=server",
            "--validate=strict",
        ];
        Testbed::kubectl(&[&["apply"], &strict_dry_run[..], &[flag, path]].concat()).ok();
    }
}

#[test]
fn chart_is_accepted_by_the_api_server_without_warnings() {
    let _shared = TESTBED_LOCK.read();
    for values in ["replicas=2", "watchNamespace=default"] {
        let rendered = run(Testbed::command("helm")
            .args(["template", "again"])
            .arg(Testbed::root().join("helm/pliant-operator"))
            .args(["--namespace", Testbed::OPERATOR_NAMESPACE, "--set", values])
            .args(["--set", Testbed::IMAGES]))
        .ok();
        let mut apply: Command = Testbed::command("kubectl");
        apply.args([
            "apply",
            "--server-side",
            "--force-conflicts",
            "--dry-run=server",
            "--validate=strict",
            "-f",
            "-",
        ]);
        let output = run_with_input(&mut apply, &rendered);
        assert!(!output.stderr.contains("Warning"), "{}", output.stderr);
        output.ok();
    }
}
