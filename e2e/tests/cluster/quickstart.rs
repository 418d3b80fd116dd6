//! What `e2e/up` leaves, and the manifests that users start from.

use std::process::Command;

use e2e::{Bed, CALM, Database, Load, Namespace, SampleData, run, run_with_input};
use serde_json::json;

#[test]
fn the_quickstart_database_is_ready_and_switches_modes_and_rebalances_while_clients_write() {
    let _calm = CALM.read();
    let shown = Bed::kubectl(&["get", "pliantcluster", "quickstart"]).ok();
    let mut lines = shown
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    assert_eq!(
        lines.next().expect("a header"),
        ["NAME", "MODE", "NODES", "READY", "STATUS", "LEADER", "AGE"]
    );
    assert_eq!(
        lines.next().expect("a row")[..5],
        ["quickstart", "OneLeader", "3", "True", "NodesReady"]
    );
    for name in ["plc", "pliant"] {
        assert!(
            Bed::kubectl(&["get", name]).ok().contains("quickstart"),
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
    let came = load.end();
    println!("the quickstart database became a quorum and back: {came:?}");
    came.without_a_stop();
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
    let _calm = CALM.read();
    let folder = Bed::root().join("manifests");
    for entry in std::fs::read_dir(folder).expect("the folder manifests") {
        let path = entry.expect("an entry").path();
        // A folder is for kustomize.
        let with = if path.is_dir() { "-k" } else { "-f" };
        let path = path.to_str().expect("a path in UTF-8");
        let strictly = [
            "--server-side",
            "--force-conflicts",
            "--dry-run=server",
            "--validate=strict",
        ];
        Bed::kubectl(&[&["apply"], &strictly[..], &[with, path]].concat()).ok();
    }
}

#[test]
fn everything_in_the_chart_is_accepted_by_the_api_server_without_a_warning() {
    let _calm = CALM.read();
    for values in ["replicas=2", "watchNamespace=default"] {
        let rendered = run(Bed::command("helm")
            .args(["template", "again"])
            .arg(Bed::root().join("helm/pliant-operator"))
            .args(["--namespace", Bed::OPERATOR_NAMESPACE, "--set", values]))
        .ok();
        let mut apply: Command = Bed::command("kubectl");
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
