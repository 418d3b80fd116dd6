//! The values that a client keeps between requests: cursors and idempotency keys.

use pliantdb_testkit::Balancer;
use serde_json::Value;

/// Enough keys to fall on both sides of a split.
const KEYS: usize = 12;

pub(super) struct Bookmarks {
    client: Balancer,
    /// Paths with a cursor, each with a field of its response and that field's value.
    pages: [(String, &'static str, Value); 3],
    inserted: Vec<Value>,
}

impl Bookmarks {
    /// The shop's clients must not be running.
    pub(super) fn take(client: Balancer) -> Self {
        let feed = client.get("/v1/shop/_changes?from=now");
        let inserted = insert_once(&client);
        let next_page = |path: &str, previous: Value, field: &'static str, length: usize| {
            let path = format!("{path}&after={}", previous["next"].as_str().unwrap());
            let page = client.get(&path)[field].take();
            assert_eq!(page.as_array().unwrap().len(), length, "{path}");
            (path, field, page)
        };
        let (listing, history) = ("/v1/shop/receipts?limit=5", "/api/shop/history?customer=former0");
        let pages = [
            next_page(
                &format!("/v1/shop/_changes?limit={KEYS}"),
                feed,
                "transactions",
                KEYS,
            ),
            next_page(listing, client.get(listing), "documents", 5),
            next_page(history, client.get(history), "items", 5),
        ];
        Self {
            client,
            pages,
            inserted,
        }
    }

    /// Only for the five minutes that an idempotency key lasts.
    pub(super) fn assert_valid(&self) {
        assert_eq!(insert_once(&self.client), self.inserted);
        self.assert_cursors_valid();
    }

    pub(super) fn assert_cursors_valid(&self) {
        for (path, field, page) in &self.pages {
            assert_eq!(&self.client.get(path)[field], page, "{path}");
        }
    }
}

/// Returns the revisions, which a second execution would change.
fn insert_once(client: &Balancer) -> Vec<Value> {
    let insert = |number: usize| {
        let (path, key) = (format!("/v1/shop/receipts/{number}"), format!("receipt-{number}"));
        let revision = client.send("PUT", &path, &[("Idempotency-Key", &key)], "{}")["revision"].take();
        assert!(revision.is_string());
        revision
    };
    (0..KEYS).map(insert).collect()
}
