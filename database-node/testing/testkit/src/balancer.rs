//! An HTTP client behind a load balancer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pliantdb_core::sync::RwLock;
use serde_json::Value;

use crate::http::{HttpResponse, http_request, list_documents};
use crate::{TIMEOUT, poll};

const RETRY_BUDGET: Duration = Duration::from_secs(90);
const BACKOFF: Duration = Duration::from_millis(100);

/// Spreads requests over several nodes. Clones share the backends.
#[derive(Clone)]
pub struct Balancer {
    /// A request holds the read lock of its backend, so that removing the backend drains it.
    backends: Arc<[RwLock<Option<SocketAddr>>]>,
    requests: Arc<AtomicUsize>,
    /// The bearer token.
    pub token: Option<String>,
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// Whether to retry the errors that a killed node causes. Writes then get an idempotency key.
    pub retries: bool,
}

impl Balancer {
    pub fn new(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            backends: addresses.into_iter().map(Some).map(RwLock::new).collect(),
            requests: Arc::default(),
            token: None,
            timeout: TIMEOUT,
            retries: false,
        }
    }

    pub fn backend_count(&self) -> usize {
        self.backends.len()
    }

    /// Replaces a backend, once its requests have finished.
    pub fn set_backend(&self, index: usize, address: Option<SocketAddr>) {
        *self.backends[index].write() = address;
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.send("GET", path, &[], "")
    }

    /// All documents of the collection at `path`.
    pub fn list(&self, path: &str) -> Vec<Value> {
        list_documents(path, |page| self.get(page))
    }

    /// Returns the body of a successful response, or panics.
    #[track_caller]
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Value {
        match self.try_send(method, path, headers, body) {
            Ok(response) if response.status < 300 => serde_json::from_str(&response.body).unwrap_or_default(),
            failure => panic!("{method} {path}: {failure:?}"),
        }
    }

    /// Sends a request to the backends in turn.
    pub fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse, ureq::Error> {
        self.send_to(
            self.requests.fetch_add(1, Ordering::Relaxed),
            method,
            path,
            headers,
            body,
        )
    }

    /// Sends a request to `backend`, modulo their number. If that is removed, and for each retry, it uses the next one.
    pub fn send_to(
        &self,
        mut backend: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse, ureq::Error> {
        let bearer = self.token.as_ref().map(|token| format!("Bearer {token}"));
        let key = (self.retries && method != "GET").then(|| rand::random::<u128>().to_string());
        let defaults = [
            ("Authorization", bearer.as_deref()),
            ("Idempotency-Key", key.as_deref()),
            ("Content-Type", (!body.is_empty()).then_some("application/json")),
        ];
        let mut headers = headers.to_vec();
        for (name, value) in defaults {
            if headers.iter().all(|(given, _)| *given != name) {
                headers.extend(value.map(|value| (name, value)));
            }
        }
        let attempt = || {
            let result = self.attempt(backend, method, path, &headers, body);
            backend += 1;
            result
        };
        let budget = if self.retries {
            RETRY_BUDGET
        } else {
            Duration::ZERO
        };
        let (Ok(result) | Err(result)) = poll(budget, BACKOFF, attempt, |result| {
            result.as_ref().is_ok_and(|response| {
                !matches!(response.status, 503 | 504) && !response.body.contains("unknown-outcome")
            })
        });
        result
    }

    fn attempt(
        &self,
        first: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<HttpResponse, ureq::Error> {
        // A new connection, because a stale one would turn a definite failure into an unknown outcome.
        let agent = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_connect(Some(self.timeout / 3))
            .timeout_global(Some(self.timeout))
            .build()
            .new_agent();
        let count = self.backends.len();
        for index in first..first + count {
            let backend = self.backends[index % count].read();
            if let Some(address) = *backend {
                return http_request(&agent, address, method, path, headers, body);
            }
        }
        Err(ureq::Error::ConnectionFailed)
    }
}
