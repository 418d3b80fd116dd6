//! A database with the default 16 slots outgrows them.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Bookmarks, Build, Cluster, Shop};
use crate::queue::eventually;

const WINDOW: Duration = Duration::from_secs(8);
const BETWEEN_WINDOWS: Duration = Duration::from_secs(2);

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
    let mut cluster = Cluster::start(Build::Released, &[]);
    let mut shop = Shop::create(cluster.client(), 4096);
    let bookmarks = Bookmarks::take(cluster.client());
    cluster.upgrade();
    shop.serve_during(|| {
        // A 32nd of the 16 MiB is twice the shard size, and only the maximum ends the splits.
        cluster.admin("PUT", "/databases/shop/shards", &json!({"maxShards": 64}));
        cluster.configure(&json!({"shardSize": 256 << 10}));
        let plan = eventually(|| cluster.plan(), |plan| step(plan, "Split").is_some());
        let repack = step(&plan, "Repack").unwrap_or_else(|| panic!("no repack: {plan}"));
        assert!(repack["bytes"].as_u64() >= Some(16 << 20), "{repack}");
        assert!(repack["expectedSeconds"].as_u64() > Some(0), "{repack}");

        sleep(BETWEEN_WINDOWS);
        let shards = eventually(|| cluster.shards(), |shards| shards[0]["segments"].is_u64());
        assert!(
            shards.len() == 1 && shards[0]["segments"] == 16 && shards[0]["bytesRepacked"].is_null(),
            "changed before the first window: {shards:?}"
        );
        cluster.wait_until(|| {
            cluster.permit_until(Timestamp::now() + WINDOW);
            sleep(WINDOW + BETWEEN_WINDOWS);
            cluster.is_packed(64)
        });
    });
    bookmarks.assert_cursors_valid();
    shop.verify();
    cluster.verify();
}

#[test]
fn default_database_grows_to_256_shards() {
    let cluster = Cluster::start(Build::Current, &[]);
    let mut shop = Shop::create(cluster.client(), 1024);
    let bookmarks = Bookmarks::take(cluster.client());
    shop.serve_during(|| {
        cluster.admin("PUT", "/databases/shop/shards", &json!({"minimum": 256}));
        cluster.configure(&json!({"approval": "Automatic"}));
        cluster.await_packed(256);
    });
    let width =
        |shard: &Value| (shard["end"].as_f64().unwrap() - shard["start"].as_f64().unwrap()).to_string();
    assert_eq!(
        BTreeSet::from_iter(cluster.shards().iter().map(width)),
        ["0.0625".to_owned()].into()
    );
    bookmarks.assert_cursors_valid();
    shop.verify();
    cluster.verify();
}
