//! Applications notice nothing while their database is repacked, and split within slots.

mod bookmarks;
mod cluster;
mod crashes;
mod growth;

use pliantdb_testkit::Balancer;
use pliantdb_testkit::shop::Shop;
use pliantdb_testkit::shop::workload::{Config, apply_schema};
use serde_json::json;

use bookmarks::Bookmarks;
use cluster::{Build, await_packed, drain_and_restart, start, verify_replicas};

/// Creates the database `shop` with default settings, and with `notes` documents of 4 KiB.
fn create_shop(balancer: &Balancer, notes: usize) -> Shop {
    let config = Config {
        database: "shop",
        shard_by: false,
        seed: 1,
        clients: 3,
        max_delay_ms: 100,
    };
    balancer.send("PUT", "/v1/shop", &[], "{}");
    apply_schema(balancer, config).unwrap();
    Shop::fill(balancer.clone(), config, notes)
}

#[test]
fn split_within_a_slot_and_merge_keep_revisions_cursors_and_idempotency_keys() {
    let (mut cluster, balancer) = start(Build::Current, &[]);
    let shop = create_shop(&balancer, 20);
    let bookmarks = Bookmarks::take(balancer.clone());
    shop.serve_during(|| {
        let split = cluster.admin("POST", "/databases/shop/shards/split", &json!({"at": 7.25}));
        let bounds = |index: usize| {
            json!(["start", "end", "firstSlot", "lastSlot"].map(|name| &split["shards"][index][name]))
        };
        assert_eq!(
            [0, 1].map(bounds),
            [json!([0, 7.25, 0, 7]), json!([7.25, 16, 7, 15])]
        );
        bookmarks.assert_valid();
        drain_and_restart(&mut cluster, &balancer, 1);
        cluster.admin("PUT", "/databases/shop/shards", &json!({"minimum": 1}));
        cluster.set_approval("Automatic");
        await_packed(&cluster, 1);
    });
    bookmarks.assert_valid();
    shop.verify();
    verify_replicas(&cluster, &[]);
}
