//! A database with the default 16 slots outgrows them.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::cluster::{Build, await_packed, is_packed, start, upgrade, verify_replicas, wait_until};
use super::{Bookmarks, create_shop};
use crate::cluster::nodes::{ProcessCluster, send};
use crate::queue::eventually;

const WINDOW: Duration = Duration::from_secs(8);
const BETWEEN_WINDOWS: Duration = Duration::from_secs(2);

/// The current plan, or null.
fn current_plan(cluster: &ProcessCluster) -> Value {
    cluster.admin("GET", "/rebalance", &Value::Null)["plan"].take()
}

/// Lets the current plan run until `closes`, unless it ends first.
fn permit_until(cluster: &ProcessCluster, closes: Timestamp) {
    let plan = current_plan(cluster);
    if plan.is_object() {
        let path = format!("/rebalance/plans/{}/permit", plan["id"]);
        send(
            &cluster.nodes[0],
            "PUT",
            &path,
            &json!({"closes": closes.to_string()}),
        );
    }
}

/// The first step of this kind that a plan has for the shop.
fn step<'p>(plan: &'p Value, kind: &str) -> Option<&'p Value> {
    plan["moves"]
        .as_array()?
        .iter()
        .find(|step| step["database"] == "shop" && step["step"] == kind)
}

#[test]
#[ignore = "needs release 0.1.1: run e2e/test segments"]
fn released_database_is_upgraded_and_grows_to_64_shards_in_windows_under_load() {
    let (mut cluster, balancer) = start(Build::Released, &[]);
    let shop = create_shop(&balancer, 4096);
    let bookmarks = Bookmarks::take(balancer);
    upgrade(&mut cluster, &[]);
    shop.serve_during(|| {
        // A 32nd of the 16 MiB is twice the shard size, and only the maximum ends the splits.
        cluster.admin("PUT", "/databases/shop/shards", &json!({"maxShards": 64}));
        cluster.admin("PATCH", "/rebalance/settings", &json!({"shardSize": 256 << 10}));
        let plan = eventually(|| current_plan(&cluster), |plan| step(plan, "Split").is_some());
        let repack = step(&plan, "Repack").unwrap_or_else(|| panic!("no repack: {plan}"));
        assert!(repack["bytes"].as_u64() >= Some(16 << 20), "{repack}");
        assert!(repack["expectedSeconds"].as_u64() > Some(0), "{repack}");

        sleep(BETWEEN_WINDOWS);
        let shards = eventually(|| cluster.shards("shop"), |shards| shards[0]["segments"].is_u64());
        assert!(
            shards.len() == 1 && shards[0]["segments"] == 16 && shards[0]["bytesRepacked"].is_null(),
            "changed before the first window: {shards:?}"
        );
        wait_until(&cluster, || {
            permit_until(&cluster, Timestamp::now() + WINDOW);
            sleep(WINDOW + BETWEEN_WINDOWS);
            is_packed(&cluster, 64)
        });
    });
    bookmarks.assert_cursors_valid();
    shop.verify();
    verify_replicas(&cluster, &[]);
}

#[test]
fn default_database_grows_to_256_shards() {
    let (cluster, balancer) = start(Build::Current, &[]);
    let shop = create_shop(&balancer, 1024);
    let bookmarks = Bookmarks::take(balancer);
    shop.serve_during(|| {
        cluster.admin("PUT", "/databases/shop/shards", &json!({"minimum": 256}));
        cluster.set_approval("Automatic");
        await_packed(&cluster, 256);
    });
    let width =
        |shard: &Value| (shard["end"].as_f64().unwrap() - shard["start"].as_f64().unwrap()).to_string();
    assert_eq!(
        BTreeSet::from_iter(cluster.shards("shop").iter().map(width)),
        ["0.0625".to_owned()].into()
    );
    bookmarks.assert_cursors_valid();
    shop.verify();
    verify_replicas(&cluster, &[]);
}
