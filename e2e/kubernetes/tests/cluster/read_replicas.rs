//! Read replicas that a PliantDatabase asks for.

use std::time::Duration;

use e2e::{AdminApi, Database, Ledger, Namespace, TESTBED_LOCK, wait_for};
use serde_json::{Value, json};

use crate::disruptions::await_ready_pod;
use crate::rebalancing::{apply, await_reason};

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn read_replicas_wait_for_a_window_and_delay_no_eviction_or_scale_in() {
    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("read-replicas");
    let leaders_only =
        json!({"name": "always", "start": "0 0 * * *", "duration": "24h", "allow": ["LeaderTransfer"]});
    let spec = json!({"nodes": 5, "mode": "Quorum", "maintenance": {"windows": [leaders_only]}});
    let cluster = Database::create(&namespace, "db", &spec);
    namespace.await_condition("db", "ModeReached", "True", "AsWanted");
    let ask_for = |count: Value| {
        apply(
            &namespace,
            "orders",
            &json!({"cluster": "db", "readReplicas": count}),
        )
    };
    assert!(ask_for("many".into()).refused().contains("Auto or a number"));
    ask_for(2.into()).ok();
    await_reason(&namespace, "orders", "Placed", "Placed");
    let admin = AdminApi::of(&cluster);
    let await_count = |count: usize| -> Vec<String> {
        let shard = || admin.get("db-0", "shards?database=orders")["shards"][0].take();
        let shard = wait_for(&format!("{count} read replicas"), TIMEOUT, shard, |shard| {
            shard["settled"] == true && shard["readReplicas"].as_array().map(Vec::len) == Some(count)
        });
        serde_json::from_value(shard["readReplicas"].clone()).expect("names")
    };
    let ledger = Ledger::start(&cluster, "orders", 0);

    cluster.await_plan("a plan that adds read replicas", |plan| {
        plan["moves"].to_string().contains("AddReadReplica")
    });
    ledger.await_writes();
    await_count(0);
    let always = json!({"name": "always", "start": "0 0 * * *", "duration": "24h"});
    cluster.change(&json!({"maintenance": {"windows": [always]}}));
    let readers = await_count(2);
    cluster.await_balanced(5);
    cluster
        .curl(&["-X", "PUT", "--json", "1"], "orders/things/a")
        .ok();
    assert_eq!(cluster.curl_at(&readers[0], &[], "orders/things/a").ok(), "1");

    let evicted = namespace.evict(&readers[1], TIMEOUT).expect("an eviction");
    ledger.await_writes();
    drop(evicted);
    await_ready_pod(&namespace, &readers[1]);

    cluster.change(&json!({"nodes": 4, "maintenance": null}));
    cluster.await_members(4, TIMEOUT);
    await_count(1);
    ask_for(0.into()).ok();
    await_count(0);
    ledger.await_writes();
    ledger.verify(&cluster);
    assert_eq!(ledger.finish(), [""; 0]);
}
