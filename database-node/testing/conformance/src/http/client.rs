//! Sends HTTP requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pliantdb_core::Error;
use serde_json::Value;

use super::problems;

/// Sends requests to a server. Clones share connections.
#[derive(Clone)]
pub struct Client {
    agent: ureq::Agent,
    addresses: Arc<[SocketAddr]>,
    /// How many requests were sent.
    sent: Arc<AtomicUsize>,
    authorization: Option<String>,
    /// The number of shards of the databases that this client creates, if not the server's default.
    pub(super) shards: Option<u16>,
}

/// A successful response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) etag: Option<String>,
    pub(crate) body: String,
}

impl HttpResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

impl Client {
    /// Creates a client for one server.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        Self::for_cluster(vec![address])
    }

    /// Creates a client that spreads its requests over the nodes of a cluster.
    #[must_use]
    pub fn for_cluster(addresses: Vec<SocketAddr>) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false);
        Self {
            agent: config.build().new_agent(),
            addresses: addresses.into(),
            sent: Arc::default(),
            authorization: None,
            shards: None,
        }
    }

    /// Sets the `Authorization` header.
    #[must_use]
    pub fn with_authorization(self, authorization: String) -> Self {
        Self {
            authorization: Some(authorization),
            ..self
        }
    }

    /// Sets the number of shards of the databases that this client creates.
    #[must_use]
    pub fn with_shards(self, shards: u16) -> Self {
        Self {
            shards: Some(shards),
            ..self
        }
    }

    pub(crate) fn authorization(&self) -> Option<&str> {
        self.authorization.as_deref()
    }

    /// The address for the next request, in a pseudo-random order that tests cannot rely on.
    pub(crate) fn address(&self) -> SocketAddr {
        let step = self
            .sent
            .fetch_add(1, Ordering::Relaxed)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let at = (step >> 33) % self.addresses.len();
        self.addresses[at]
    }

    /// Sends a request.
    ///
    /// # Errors
    /// The error in the problem details, or a transport error.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, String)],
        body: Option<&str>,
    ) -> Result<HttpResponse, Error> {
        let mut request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{}{path}", self.address()));
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header("Authorization", authorization);
        }
        // Otherwise an oversized body would still be in flight when the server rejects it and closes the connection.
        if body.is_some_and(|body| body.len() > 1 << 20) {
            request = request.header("Expect", "100-continue");
        }
        let sent = match body {
            None => self.agent.run(request.body(()).unwrap()),
            Some(body) => self.agent.run(request.body(body).unwrap()),
        };
        let mut response = sent.map_err(|error| Error::Unreachable(format!("{method} {path}: {error}")))?;
        let body = response
            .body_mut()
            .with_config()
            .limit(256 << 20)
            .read_to_string();
        let parsed = HttpResponse {
            status: response.status().as_u16(),
            etag: response
                .headers()
                .get("etag")
                .map(|tag| tag.to_str().unwrap().to_owned()),
            body: body.map_err(|error| Error::Disconnected(error.to_string()))?,
        };
        match parsed.status {
            200..400 => Ok(parsed),
            _ => Err(problems::error(&parsed.json())),
        }
    }
}
