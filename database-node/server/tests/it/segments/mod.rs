//! Applications notice nothing while their database is repacked, and split within slots.

mod bookmarks;
mod client;
mod cluster;
mod crashes;
mod growth;
mod shop;

use serde_json::json;

use bookmarks::Bookmarks;
use cluster::{Build, Cluster};
use shop::Shop;

#[test]
fn split_within_a_slot_and_merge_keep_revisions_cursors_and_idempotency_keys() {
    let mut cluster = Cluster::start(Build::Current, &[]);
    let mut shop = Shop::create(cluster.client(), 20);
    let bookmarks = Bookmarks::take(cluster.client());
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
        cluster.restart(1);
        cluster.admin("PUT", "/databases/shop/shards", &json!({"minimum": 1}));
        cluster.configure(&json!({"approval": "Automatic"}));
        cluster.await_packed(1);
    });
    bookmarks.assert_valid();
    shop.verify();
    cluster.verify();
}
