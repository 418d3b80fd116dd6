//! The shop for tests in which no request may fail. It adds initial documents that no client changes.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use pliantdb_core::sync::Mutex;
use serde_json::{Value, json};

use super::history::Call;
use super::verify::{check, check_availability};
use super::workload::{Config, Recorder, Workload};
use crate::{Balancer, poll};

/// The collections that the shop writes.
pub const COLLECTIONS: [&str; 5] = ["customers", "products", "orders", "reviews", "notes"];
/// Enough that their emails fall on both sides of a split.
const CUSTOMERS: usize = 12;
const NOTE_BYTES: usize = 4096;
/// Enough that most kinds of request are among them.
const PROGRESS_STEPS: u64 = 16;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

struct History {
    start: Instant,
    calls: Mutex<Vec<Call>>,
}

impl Recorder for History {
    fn now(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn record(&self, call: &Call) {
        self.calls.lock().push(call.clone());
    }
}

/// The workload with its history. Its methods panic at a failed request or a wrong result.
pub struct Shop {
    workload: Workload,
    history: Arc<History>,
    /// The listed form of the initial documents, with their revisions.
    initial: Vec<Value>,
}

impl Shop {
    /// Fills a database that has the schema. It gets `notes` documents of 4 KiB, and a customer `former0` whose history
    /// has two pages.
    pub fn fill(balancer: Balancer, config: Config, notes: usize) -> Self {
        let mut inserts = Vec::new();
        let mut insert = |collection: &str, id: String, body: Value| {
            inserts.push(json!({"insert": {"collection": collection, "id": id, "body": body}}));
        };
        for number in 0..CUSTOMERS {
            insert(
                "customers",
                format!("former{number}"),
                json!({"email": format!("former{number}")}),
            );
        }
        insert("products", "former".into(), json!({"stock": 1}));
        for placed in 1..=15 {
            let order = json!({"customer": "former0", "product": "former", "placed": placed});
            insert("orders", format!("former0:{placed}"), order);
        }
        for number in 0..notes {
            insert(
                "notes",
                format!("former{number}"),
                json!({"name": format!("{number:0NOTE_BYTES$}")}),
            );
        }
        let path = format!("/v1/{}/_transaction", config.database);
        for batch in inserts.chunks(100) {
            balancer.send("POST", &path, &[], &json!(batch).to_string());
        }
        let history = Arc::new(History {
            start: Instant::now(),
            calls: Mutex::default(),
        });
        let mut shop = Self {
            workload: Workload::set_up(balancer, config, Arc::<History>::clone(&history)).unwrap(),
            history,
            initial: Vec::new(),
        };
        shop.initial = shop.list_initial();
        assert_eq!(shop.initial.len(), inserts.len());
        shop
    }

    /// From now on, a request is retried with an idempotency key if a killed node makes it fail.
    pub fn retry_requests(&mut self) {
        self.workload.balancer.retries = true;
    }

    /// Runs the clients during `work`, and for some steps after it.
    pub fn serve_during(&self, work: impl FnOnce()) {
        let clients = self.workload.start();
        work();
        self.await_progress();
        clients.stop().unwrap();
        self.check_history();
    }

    /// Waits until the running clients have made more requests.
    pub fn await_progress(&self) {
        let (goal, interval) = (self.workload.steps() + PROGRESS_STEPS, Duration::from_millis(20));
        if poll(
            PROGRESS_TIMEOUT,
            interval,
            || self.workload.steps(),
            |steps| *steps >= goal,
        )
        .is_err()
        {
            self.check_history();
            panic!("the shop's clients make no progress");
        }
    }

    /// Reads everything from every node. The initial documents must keep their revisions and their constraints.
    pub fn verify(&self) {
        self.workload.run_final_calls().unwrap();
        self.check_history();
        assert!(
            self.list_initial() == self.initial,
            "an initial document has changed"
        );

        let (balancer, database) = (&self.workload.balancer, self.workload.config.database);
        for number in 0..CUSTOMERS {
            let taken = json!({"customer": "duplicate", "email": format!("former{number}")}).to_string();
            let sign_up = balancer.try_send("POST", &format!("/api/{database}/sign_up"), &[], &taken);
            sign_up.unwrap().problem(409, "not-unique");
        }
        let deletion = balancer.try_send("DELETE", &format!("/v1/{database}/customers/former0"), &[], "");
        deletion.unwrap().problem(409, "still-referenced");
        if self.workload.config.shard_by {
            for review in balancer.list(&format!("/v1/{database}/reviews")) {
                let owner = review["id"].as_str().unwrap().split(':').next();
                assert_eq!(owner, review["body"]["customer"].as_str(), "{review}");
            }
        }
    }

    fn check_history(&self) {
        let calls = self.history.calls.lock();
        let failures = [check(&calls), check_availability(&calls)].concat();
        let start = (SystemTime::now() - self.history.start.elapsed())
            .duration_since(UNIX_EPOCH)
            .unwrap();
        assert!(
            failures.is_empty(),
            "the run began at Unix time {start:?}: {failures:#?}"
        );
    }

    /// Also compares each collection's count with its listing.
    fn list_initial(&self) -> Vec<Value> {
        let (balancer, mut all) = (&self.workload.balancer, Vec::new());
        for collection in COLLECTIONS {
            let path = format!("/v1/{}/{collection}", self.workload.config.database);
            let listed = balancer.list(&path);
            assert_eq!(
                balancer.get(&format!("{path}/_count"))["count"],
                listed.len(),
                "{path}"
            );
            all.extend(listed);
        }
        all.retain(|document| document["id"].as_str().unwrap().starts_with("former"));
        all
    }
}
