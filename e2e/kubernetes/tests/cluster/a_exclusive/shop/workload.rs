//! The shop's data, requests and invariants.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use e2e::{Database, wait_for};
use serde_json::{Value, json};

use super::TIMEOUT;
use super::client::Client;

const SHOPPERS: usize = 4;
/// The minimum time between the starts of a shopper's requests.
const INTERVAL: Duration = Duration::from_millis(250);
/// A multiple of the shoppers, so that each customer has one writer and each read has one correct result.
const CUSTOMERS: usize = 10 * SHOPPERS;
const PRODUCTS: usize = 10;
const STOCK: usize = 100_000;
/// These notes fill four shards to about 60%, which leaves capacity for the workload's writes.
const NOTES: usize = 300;
const NOTE_BYTES: usize = 8_000;

/// Runs until it is finished or dropped.
pub struct Workload {
    client: Client,
    initial: Vec<Value>,
    rounds: Arc<AtomicUsize>,
    stop: Vec<mpsc::Sender<()>>,
    shoppers: Vec<JoinHandle<Shopper>>,
}

impl Workload {
    /// Fills the database and starts the shoppers.
    pub fn start(cluster: &Database<'_>) -> Self {
        let client = Client::new(cluster);
        let initial = fill(&client);
        let rounds = Arc::new(AtomicUsize::new(0));
        let spawn = |first: usize| {
            let (stop, stopped) = mpsc::channel::<()>();
            let rounds = Arc::clone(&rounds);
            let mut shopper = Shopper {
                client: client.clone(),
                written: Vec::new(),
                failures: 0,
            };
            let handle = thread::spawn(move || {
                let mut number = first;
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    shopper.round(number);
                    rounds.fetch_add(1, Ordering::Relaxed);
                    number += SHOPPERS;
                }
                shopper
            });
            (stop, handle)
        };
        let (stop, shoppers) = (1..=SHOPPERS).map(spawn).unzip();
        Self {
            client,
            initial,
            rounds,
            stop,
            shoppers,
        }
    }

    /// Waits until every kind of request has run again.
    pub fn await_progress(&self) {
        let rounds = || self.rounds.load(Ordering::Relaxed);
        let goal = rounds() + 2 * SHOPPERS;
        wait_for("more requests", TIMEOUT, rounds, |rounds| *rounds >= goal);
    }

    /// Stops the shoppers, and checks their requests and the data.
    pub fn finish(self) {
        drop(self.stop);
        let (mut written, mut failures) = (self.initial, 0);
        for shopper in self.shoppers {
            let shopper = shopper.join().expect("the shopper does not panic");
            written.extend(shopper.written);
            failures += shopper.failures;
        }
        println!("the shop ran {} rounds", self.rounds.load(Ordering::Relaxed));
        assert_eq!(failures, 0, "requests failed: see the lines with FAILED");
        check_invariants(&self.client);
        check_documents(&self.client, &written);
    }
}

struct Shopper {
    client: Client,
    /// The `collection` and `body` of each new document, and its `id` unless that is generated.
    written: Vec<Value>,
    failures: usize,
}

impl Shopper {
    /// Sends each kind of request. `number` is positive and unique.
    fn round(&mut self, number: usize) {
        let customer = format!("c{}", number % CUSTOMERS);
        let product = format!("p{}", usize::from(rand::random::<u8>()) % PRODUCTS);

        let note = json!({"name": format!("Note {number}")});
        self.put("notes", &format!("n{number}"), &note);
        self.get(&format!("/v1/shop/notes/n{number}"), |found| *found == note);

        let email = format!("new{number}@example.com");
        let account = json!({"email": email});
        self.post("/api/shop/sign_up", &account, "customers", &account);
        self.get(&format!("/api/shop/by_email?email={email}"), |page| {
            page["items"][0]["email"] == email && page["items"][1].is_null()
        });

        for product in [product.as_str(), "p0"] {
            let parameters = json!({"customer": customer, "product": product});
            let order = json!({"customer": customer, "product": product, "placed": 0});
            self.post("/api/shop/buy", &parameters, "orders", &order);
        }
        let order = json!({"customer": customer, "product": "p0", "placed": number});
        self.put("orders", &format!("o{number}"), &order);
        self.get(&format!("/api/shop/history?customer={customer}"), |page| {
            page["items"][0]["placed"] == number && page["items"][0]["item"]["id"] == "p0"
        });

        let review = json!({"customer": customer, "written": number});
        self.post("/v1/shop/reviews", &review, "reviews", &review);
        self.get(&format!("/api/shop/latest_reviews?customer={customer}"), |page| {
            let id = page["items"][0]["id"].as_str().unwrap_or_default();
            page["items"][0]["written"] == number && id.starts_with(&format!("{customer}:"))
        });
    }

    fn get(&mut self, path: &str, is_correct: impl Fn(&Value) -> bool) {
        self.send("GET", path, &Value::Null, is_correct);
    }

    fn put(&mut self, collection: &str, id: &str, body: &Value) {
        self.send("PUT", &format!("/v1/shop/{collection}/{id}"), body, |_| true);
        self.written
            .push(json!({"collection": collection, "id": id, "body": body}));
    }

    fn post(&mut self, path: &str, body: &Value, collection: &str, inserted: &Value) {
        self.send("POST", path, body, |_| true);
        self.written
            .push(json!({"collection": collection, "body": inserted}));
    }

    fn send(&mut self, method: &str, path: &str, body: &Value, is_correct: impl Fn(&Value) -> bool) {
        let start = Instant::now();
        let response = self.client.send(method, path, body);
        let result: Value = serde_json::from_str(&response.stdout).unwrap_or_default();
        if !response.success || !is_correct(&result) {
            self.failures += 1;
            let error = if response.success {
                "wrong result"
            } else {
                response.stderr.trim()
            };
            let now = jiff::Timestamp::now();
            println!(
                "{now} FAILED {method} {path} {body}: {error}: {}",
                response.stdout
            );
        }
        thread::sleep(INTERVAL.saturating_sub(start.elapsed()));
    }
}

/// Inserts the initial documents, and returns them.
fn fill(client: &Client) -> Vec<Value> {
    let mut documents = Vec::new();
    let mut add = |collection: &str, id: String, body: Value| {
        documents.push(json!({"collection": collection, "id": id, "body": body}));
    };
    for number in 0..CUSTOMERS {
        let body = json!({"email": format!("c{number}@example.com")});
        add("customers", format!("c{number}"), body);
    }
    for number in 0..PRODUCTS {
        add("products", format!("p{number}"), json!({"stock": STOCK}));
    }
    for number in 0..NOTES {
        let body = json!({"name": "x".repeat(NOTE_BYTES)});
        add("notes", format!("large{number}"), body);
    }
    for batch in documents.chunks(50) {
        let inserts: Value = batch.iter().map(|document| json!({"insert": document})).collect();
        client.send("POST", "/v1/shop/_transaction", &inserts).ok();
    }
    documents
}

fn check_invariants(client: &Client) {
    let taken = json!({"email": "c0@example.com"});
    let duplicate = client.send("POST", "/api/shop/sign_up", &taken);
    assert!(duplicate.failed_with(409), "{duplicate:?}");

    let [customers, products, orders] = ["customers", "products", "orders"].map(|name| client.list(name));
    assert_eq!(products.len(), PRODUCTS);
    for product in &products {
        // Only `buy` takes stock, and it sets `placed` to 0.
        let sold = orders
            .iter()
            .filter(|order| order["body"]["product"] == product["id"] && order["body"]["placed"] == 0)
            .count();
        assert_eq!(product["body"]["stock"], STOCK - sold, "{product}");
    }
    for order in &orders {
        let exists = customers.iter().any(|it| it["id"] == order["body"]["customer"]);
        assert!(exists, "an order lacks its customer: {order}");
    }
    let mut emails = BTreeSet::new();
    for customer in &customers {
        let is_new = emails.insert(customer["body"]["email"].as_str());
        assert!(is_new, "duplicate email: {customer}");
    }
}

/// Checks that each acknowledged write was applied exactly once.
fn check_documents(client: &Client, written: &[Value]) {
    for collection in ["customers", "orders", "notes", "reviews"] {
        let mut stored = client.list(collection);
        for write in written.iter().filter(|write| write["collection"] == collection) {
            let position = stored.iter().position(|document| {
                (write["id"].is_null() || write["id"] == document["id"]) && write["body"] == document["body"]
            });
            assert!(position.is_some(), "an acknowledged write is missing: {write}");
            stored.swap_remove(position.expect("a position"));
        }
        assert!(stored.is_empty(), "unexpected {collection}: {stored:?}");
    }
}
