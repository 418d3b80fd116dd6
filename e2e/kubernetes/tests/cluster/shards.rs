//! Databases with several shards.

use std::collections::BTreeSet;
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::rebalancing::{apply, await_reason};

#[test]
fn sharded_database_is_created_with_its_cluster_and_blocks_one_leader_mode() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("shards");
    let orders = |shards: u32, slots: u32| {
        apply(
            &namespace,
            "orders",
            &json!({"cluster": "db", "shards": shards, "slots": slots}),
        )
    };
    assert!(orders(65, 256).refused().contains("spec.shards"));
    assert!(orders(8, 4).refused().contains("must not exceed slots"));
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
    orders(4, 12).ok();
    let message = await_reason(&namespace, "orders", "Ready", "LayoutMismatch");
    assert!(message.contains("set spec.shards to 3"), "{message}");
    orders(3, 12).ok();
    await_reason(&namespace, "orders", "Ready", "Applied");

    cluster.change(&json!({"mode": "OneLeader"}));
    let message = namespace.await_condition("db", "Degraded", "True", "ChangeRefused");
    assert!(message.contains("have several: orders"), "{message}");
    let message = namespace.await_condition("db", "ModeReached", "False", "Preflight");
    assert!(message.contains("one shard per database"), "{message}");
    apply(&namespace, "second", &json!({"cluster": "db", "shards": 2})).ok();
    await_reason(&namespace, "second", "Ready", "QuorumRequired");
    cluster.change(&json!({"mode": "Quorum"}));
    namespace.await_condition("db", "Degraded", "False", "AsExpected");
    await_reason(&namespace, "second", "Ready", "Applied");
}
