//! Databases with several shards.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, Testbed, run, wait_for};
use serde_json::{Value, json};

use crate::rebalancing::{apply, await_reason};

#[test]
fn sharded_database_is_created_with_its_cluster_and_merges_for_one_leader_mode() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("shards");
    let orders = |shards: u32, slots: u32| {
        apply(
            &namespace,
            "orders",
            &json!({"cluster": "db", "shards": shards, "slots": slots}),
        )
    };
    assert!(orders(257, 256).refused().contains("spec.shards"));
    // The database exists as a resource while the cluster bootstraps in one-leader mode.
    orders(3, 12).ok();
    let cluster = Database::create(&namespace, "db", &json!({"nodes": 3, "mode": "Quorum"}));
    await_reason(&namespace, "orders", "Placed", "Placed");
    assert_eq!(namespace.get("pliantdatabase", "orders")["status"]["shards"], 3);

    let paths = Vec::from_iter((0..12).map(|id| (id.to_string(), format!("orders/things/{id}"))));
    for (body, path) in &paths {
        cluster.curl(&["-X", "PUT", "--json", body], path).ok();
    }
    for (body, path) in &paths {
        assert_eq!(cluster.curl(&[], path).ok(), *body);
    }

    let list = || {
        let lines = cluster
            .plugin(&["shards", "db", "--database", "orders", "-o", "json"])
            .ok();
        Vec::from_iter(
            lines
                .lines()
                .map(|line| serde_json::from_str::<Value>(line).expect("JSON")),
        )
    };
    wait_for(
        "three measured shards with three leaders",
        Duration::from_secs(60),
        list,
        |shards| {
            let leaders = BTreeSet::from_iter(shards.iter().filter_map(|shard| shard["leader"].as_str()));
            leaders.len() == 3 && shards.iter().all(|shard| shard["bytes"].is_u64())
        },
    );
    let table = cluster.plugin(&["shards", "db"]).ok();
    assert!(
        ["default", "0-3", "4-7", "8-11"]
            .iter()
            .all(|cell| table.contains(cell)),
        "{table}"
    );

    assert!(orders(3, 16).refused().contains("slots is immutable"));
    let await_count = |count: usize| {
        wait_for(
            &format!("{count} shards"),
            Duration::from_secs(90),
            list,
            |shards| shards.len() == count,
        );
    };
    orders(4, 12).ok();
    await_count(4);
    let table = cluster
        .plugin(&["shards", "split", "db", "default", "--at", "4.5"])
        .ok();
    assert!(table.contains("0..4.5") && table.contains("4.5..16"), "{table}");

    cluster.change(&json!({"mode": "OneLeader"}));
    await_count(1);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    apply(&namespace, "second", &json!({"cluster": "db", "shards": 2})).ok();
    await_reason(&namespace, "second", "Ready", "Applied");
    assert_eq!(namespace.get("pliantdatabase", "second")["status"]["shards"], 1);
    await_reason(&namespace, "orders", "Ready", "Applied");

    cluster.change(&json!({"mode": "Quorum", "rebalance": {"shardSize": "64Ki"}}));
    await_count(4);
    for (body, path) in &paths {
        assert_eq!(cluster.curl(&[], path).ok(), *body);
    }

    apply(&namespace, "narrow", &json!({"cluster": "db", "slots": 1})).ok();
    await_reason(&namespace, "narrow", "Ready", "Applied");
    // The id `a` is in subslot 230 of 256, which becomes a shard of its own.
    for at in ["0.8984375", "0.90234375"] {
        let split = || cluster.plugin(&["shards", "split", "db", "narrow", "--at", at]);
        wait_for("a split", Duration::from_secs(60), split, |output| output.success);
    }
    let large = json!("x".repeat(100_000)).to_string();
    cluster
        .curl(&["-X", "PUT", "--json", &large], "narrow/things/a")
        .ok();
    let message = namespace.await_condition("db", "ShardsBlocked", "True", "ShardsBlocked");
    assert!(
        message.contains("Database narrow") && message.contains("cannot be split"),
        "{message}"
    );
}

/// Runs the guide's commands against a cluster in a namespace of its own.
#[test]
fn shards_guide_works_as_written() {
    const GUIDE: &str = include_str!("../../../../docs/kubernetes/shards-tutorial.md");
    const KUBECTL: &str = r#"e2e/kubectl "$@""#;

    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("shards-guide");
    Database::create(
        &namespace,
        "quickstart",
        &json!({"nodes": 3, "storage": {"size": "1Gi"}}),
    );
    let blocks = GUIDE.split("```sh\n").skip(1);
    let commands: String = blocks.filter_map(|block| block.split("```").next()).collect();
    assert!(commands.contains(KUBECTL), "the guide no longer defines kubectl");
    let in_namespace = format!(r#"e2e/kubectl "$1" --namespace {} "${{@:2}}""#, namespace.name());
    // The trap stops the transfers if a command fails.
    let script = format!(
        "trap 'rm -rf \"${{RUN:-}}\"' EXIT\n{}",
        commands.replace(KUBECTL, &in_namespace)
    );
    let mut bash = Command::new("timeout");
    bash.args(["330", "bash", "-euc", &script])
        .current_dir(Testbed::root());
    let output = run(&mut bash).ok();
    println!("{output}");

    let rows = Vec::from_iter(output.lines().map(|line| Vec::from_iter(line.split_whitespace())));
    assert!(output.contains("1 split to "), "the proposal has no splits");
    assert!(output.contains("Repack"), "the proposal has no repack");
    let has_shard = |slots: &str| rows.iter().any(|row| row.starts_with(&["bank", slots]));
    assert!(
        has_shard("0-7") && has_shard("0-15"),
        "the database did not split and merge"
    );
    let totals = Vec::from_iter(
        rows.iter()
            .filter(|row| row.iter().rev().nth(1) == Some(&"total")),
    );
    assert!(
        matches!(totals[..], [first, counted, last] if first == last && *last == ["total", "5000"] && counted[1..] == last[..]),
        "{totals:?}"
    );
    assert!(
        totals[1][0].parse::<u32>().expect("a count") >= 20,
        "too few transfers committed"
    );
    assert!(output.contains("every statement is unchanged"));
}
