//! The shop of `e2e/bench application`: its data, its requests and its invariants.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::{Value, json};

use super::client::Client;
use crate::queue::eventually;

const SCHEMA: &str = include_str!("../../../../../bench/peers/go/shop-load/schema.yaml");
const SHOPPERS: usize = 3;
/// A multiple of the shoppers, so that each customer has one writer and each read has one correct result.
const CUSTOMERS: usize = 4 * SHOPPERS;
const PRODUCTS: usize = 4;
const STOCK: usize = 1_000_000;
const NOTE_BYTES: usize = 4096;
const THINK_TIME: Duration = Duration::from_millis(100);

/// The listed form of each document, by collection and id.
type Documents = BTreeMap<(&'static str, String), Value>;

pub(super) struct Shop {
    pub(super) client: Client,
    initial: Documents,
    shoppers: [Shopper; SHOPPERS],
}

impl Shop {
    /// Creates the database `shop` with default settings, and with `notes` documents of 4 KiB.
    pub(super) fn create(client: Client, notes: usize) -> Self {
        client.write("PUT", "/v1/shop", &json!({}));
        client.send(
            "POST",
            "/v1/shop/_schema/apply",
            &[("Content-Type", "application/yaml")],
            SCHEMA,
        );
        eventually(
            || client.get("/v1/shop/_schema/status"),
            |status| status["state"] == "Ready",
        );
        let mut inserts = Vec::new();
        let mut insert = |collection: &str, id: String, body: Value| {
            inserts.push(json!({"insert": {"collection": collection, "id": id, "body": body}}));
        };
        for number in 0..CUSTOMERS {
            insert(
                "customers",
                format!("c{number}"),
                json!({"email": format!("c{number}")}),
            );
        }
        for number in 0..PRODUCTS {
            insert("products", format!("p{number}"), json!({"stock": STOCK}));
        }
        // No shopper changes this customer's history, which has two pages.
        insert("customers", "former".into(), json!({"email": "former"}));
        insert("products", "discontinued".into(), json!({"stock": STOCK}));
        for placed in 1..=15 {
            let order = json!({"customer": "former", "product": "discontinued", "placed": placed});
            insert("orders", format!("former{placed}"), order);
        }
        for number in 0..notes {
            insert(
                "notes",
                format!("large{number}"),
                json!({"name": format!("{number:0NOTE_BYTES$}")}),
            );
        }
        for batch in inserts.chunks(100) {
            client.write("POST", "/v1/shop/_transaction", &json!(batch));
        }
        Self {
            initial: documents(&client),
            shoppers: std::array::from_fn(|index| Shopper {
                number: index + 1,
                ..Shopper::default()
            }),
            client,
        }
    }

    /// Runs the shoppers until `work` returns. A failed request or a wrong result fails the test.
    pub(super) fn serve_during(&mut self, work: impl FnOnce()) {
        let client = &self.client;
        std::thread::scope(|scope| {
            // Dropping the senders stops the shoppers, also if `work` panics.
            let _running = self.shoppers.each_mut().map(|shopper| {
                let (running, stopped) = mpsc::channel::<()>();
                scope.spawn(move || {
                    while stopped.recv_timeout(THINK_TIME) == Err(RecvTimeoutError::Timeout) {
                        shopper.round(client);
                    }
                    shopper.round(client);
                });
                running
            });
            work();
        });
    }

    /// Checks that the initial documents are unchanged, and that each acknowledged write was applied once.
    pub(super) fn verify(&self) {
        let mut stored = documents(&self.client);
        for (key, document) in &self.initial {
            assert_eq!(stored.remove(key).as_ref(), Some(document));
        }
        for (key, document) in self.shoppers.iter().flat_map(|shopper| &shopper.written) {
            assert_eq!(stored.remove(key).as_ref(), Some(document));
        }
        let generated = || self.shoppers.iter().flat_map(|shopper| &shopper.generated);
        let mut others = Vec::from_iter(stored.values().map(|document| &document["body"]));
        for body in generated() {
            let position = others.iter().position(|other| *other == body);
            others
                .swap_remove(position.unwrap_or_else(|| panic!("an acknowledged write is missing: {body}")));
        }
        assert!(others.is_empty(), "unexpected documents: {others:?}");

        let products = self.client.list("products");
        assert_eq!(products.len(), PRODUCTS + 1);
        for product in products {
            let sold = generated()
                .filter(|body| body["product"] == product["id"])
                .count();
            assert_eq!(product["body"]["stock"], STOCK - sold, "{product}");
        }
        for number in 0..CUSTOMERS {
            let taken = json!({"email": format!("c{number}")}).to_string();
            self.client
                .attempt("POST", "/api/shop/sign_up", &[], &taken)
                .unwrap()
                .problem(409, "not-unique");
        }
        self.client
            .attempt("DELETE", "/v1/shop/customers/former", &[], "")
            .unwrap()
            .problem(409, "still-referenced");
    }
}

/// All documents but the products, whose stock changes.
fn documents(client: &Client) -> Documents {
    let mut all = Documents::new();
    for collection in ["customers", "orders", "notes"] {
        let listed = client.list(collection);
        assert_eq!(
            client.get(&format!("/v1/shop/{collection}/_count"))["count"],
            listed.len()
        );
        for document in listed {
            let id = document["id"].as_str().unwrap().to_owned();
            assert_eq!(all.insert((collection, id), document), None, "listed twice");
        }
    }
    all
}

#[derive(Default)]
struct Shopper {
    /// Positive, and unique to the next round.
    number: usize,
    written: Documents,
    /// The bodies of the documents that got a generated id.
    generated: Vec<Value>,
}

impl Shopper {
    fn round(&mut self, client: &Client) {
        let number = self.number;
        self.number += SHOPPERS;
        let (customer, product) = (
            format!("c{}", number % CUSTOMERS),
            format!("p{}", number % PRODUCTS),
        );

        // Each customer's note is overwritten, and sometimes deleted.
        let (path, note) = (
            format!("/v1/shop/notes/{customer}"),
            json!({"name": number.to_string()}),
        );
        self.put(client, "notes", customer.clone(), &note);
        assert_eq!(client.get(&path), note);
        if number.is_multiple_of(5) {
            client.write(
                "POST",
                "/v1/shop/_transaction",
                &json!([{"delete": {"collection": "notes", "id": customer}}]),
            );
            self.written.remove(&("notes", customer.clone()));
        }

        let email = format!("new{number}");
        client.write("POST", "/api/shop/sign_up", &json!({"email": email}));
        self.generated.push(json!({"email": email}));
        let found = client.get(&format!("/api/shop/by_email?email={email}"))["items"].take();
        assert!(
            found[0]["email"] == email && found[1].is_null(),
            "{email}: {found}"
        );

        let mut order = json!({"customer": customer, "product": product});
        client.write("POST", "/api/shop/buy", &order);
        order["placed"] = json!(0);
        self.generated.push(order.clone());
        order["placed"] = json!(number);
        self.put(client, "orders", format!("o{number}"), &order);
        let history = client.get(&format!("/api/shop/history?customer={customer}"))["items"].take();
        assert!(
            history[0]["placed"] == number && history[0]["item"]["id"] == product,
            "{order}: {history}"
        );
    }

    fn put(&mut self, client: &Client, collection: &'static str, id: String, body: &Value) {
        let response = client.write("PUT", &format!("/v1/shop/{collection}/{id}"), body);
        let document = json!({"id": id, "revision": response["revision"], "body": body});
        self.written.insert((collection, id), document);
    }
}
