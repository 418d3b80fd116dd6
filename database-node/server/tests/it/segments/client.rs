//! An HTTP client behind a load balancer.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use pliantdb_testkit::poll;
use serde_json::Value;

use crate::node::{HttpResponse, agent, http_request};

const RETRY_BUDGET: Duration = Duration::from_secs(90);

#[derive(Clone, Default)]
pub(super) struct Client {
    /// A request holds the read lock of its backend, so that removing the backend drains it.
    backends: Arc<[RwLock<Option<SocketAddr>>; 3]>,
    requests: Arc<AtomicUsize>,
    /// Whether to retry the errors that a killed node causes. Otherwise, every error fails the test.
    pub(super) retries: bool,
}

impl Client {
    pub(super) fn set_backend(&self, index: usize, address: Option<SocketAddr>) {
        *self.backends[index].write().unwrap() = address;
    }

    pub(super) fn get(&self, path: &str) -> Value {
        self.send("GET", path, &[], "")
    }

    pub(super) fn write(&self, method: &str, path: &str, body: &Value) -> Value {
        let key = rand::random::<u128>().to_string();
        let header = self.retries.then_some(("Idempotency-Key", key.as_str()));
        self.send(method, path, header.as_slice(), &body.to_string())
    }

    /// The body of a successful response.
    pub(super) fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Value {
        let budget = if self.retries {
            RETRY_BUDGET
        } else {
            Duration::ZERO
        };
        let attempt = || self.attempt(method, path, headers, body);
        let result = poll(budget, Duration::from_millis(100), attempt, |result| {
            result.as_ref().is_ok_and(|response| {
                !matches!(response.status, 503 | 504) && !response.body.contains("unknown-outcome")
            })
        });
        match result {
            Ok(Ok(response)) if response.status < 300 => {
                serde_json::from_str(&response.body).unwrap_or_default()
            }
            Ok(failure) | Err(failure) => panic!("{} {method} {path}: {failure:?}", jiff::Timestamp::now()),
        }
    }

    pub(super) fn attempt(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse, ureq::Error> {
        let (first, count) = (self.requests.fetch_add(1, Ordering::Relaxed), self.backends.len());
        for index in first..first + count {
            let backend = self.backends[index % count].read().unwrap();
            if let Some(address) = *backend {
                return http_request(&agent(), address, method, path, headers, body);
            }
        }
        Err(ureq::Error::ConnectionFailed)
    }

    /// All documents of one of the shop's collections, each with its `id`, `revision` and `body`.
    pub(super) fn list(&self, collection: &str) -> Vec<Value> {
        list_with(collection, |path| self.get(path))
    }
}

pub(super) fn list_with(collection: &str, get: impl Fn(&str) -> Value) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(&format!("/v1/shop/{collection}?limit=1000{after}"));
        all.extend_from_slice(page["documents"].as_array().unwrap());
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return all,
        }
    }
}
