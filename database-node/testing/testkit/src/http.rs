//! A blocking HTTP client.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use crate::{TIMEOUT, poll};

const RETRY_BUDGET: Duration = Duration::from_secs(300);
const BACKOFF: Duration = Duration::from_millis(50);

pub fn agent() -> ureq::Agent {
    ureq::Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(TIMEOUT))
        .build()
        .new_agent()
}

/// Sends a request once.
pub fn http_request(
    agent: &ureq::Agent,
    mut address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<HttpResponse, ureq::Error> {
    if address.ip().is_unspecified() {
        address.set_ip([127, 0, 0, 1].into());
    }
    let mut request = ureq::http::Request::builder()
        .method(method)
        .uri(format!("http://{address}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut response = match body {
        "" if method != "PUT" && method != "POST" => agent.run(request.body(()).unwrap())?,
        body => agent.run(request.body(body).unwrap())?,
    };
    let body = response
        .body_mut()
        .with_config()
        .limit(64 << 20)
        .read_to_string()?;
    Ok(HttpResponse {
        status: response.status().as_u16(),
        headers: response.headers().clone(),
        body,
    })
}

/// Repeats `"METHOD PATH"` while the cluster is unavailable or busy with another change, and returns the response's
/// body. A null `body` is omitted.
#[track_caller]
pub fn request(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: &Value) -> Value {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let send = || http_request(&agent(), address, method, path, headers, &body);
    let result = poll(RETRY_BUDGET, BACKOFF, send, |sent| {
        sent.as_ref()
            .is_ok_and(|response| !matches!(response.status, 409 | 500..))
    });
    match result {
        Ok(Ok(response)) if response.status < 300 => serde_json::from_str(&response.body).unwrap_or_default(),
        Ok(failure) | Err(failure) => panic!("{line}: {failure:?}"),
    }
}

/// All documents of the collection at `path`, each with its `id`, `revision` and `body`.
pub fn list_documents(path: &str, get: impl Fn(&str) -> Value) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(&format!("{path}?limit=1000{after}"));
        all.extend_from_slice(page["documents"].as_array().unwrap());
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return all,
        }
    }
}

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    headers: ureq::http::HeaderMap,
    pub body: String,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }

    /// Asserts an `invalid-value` problem with this field and value.
    pub fn invalid(&self, field: &str, value: &str) {
        let problem = self.problem(400, "invalid-value");
        assert_eq!(
            (problem["field"].as_str(), problem["value"].as_str()),
            (Some(field), Some(value)),
            "{problem}"
        );
    }

    /// Asserts a problem document of this status and type, whose detail contains `part`.
    #[track_caller]
    pub fn explains(&self, status: u16, name: &str, part: &str) {
        let problem = self.problem(status, name);
        assert!(problem["detail"].as_str().unwrap().contains(part), "{problem}");
    }

    /// Asserts a problem document of this status and type, and returns it.
    pub fn problem(&self, status: u16, name: &str) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        assert_eq!(self.header("content-type"), "application/problem+json");
        let problem = self.json();
        assert_eq!(
            problem["type"],
            format!("https://pliantdb.dev/problems/{name}"),
            "{problem}"
        );
        assert_eq!(problem["status"], status);
        assert!(
            problem["title"].is_string() && problem["detail"].is_string(),
            "{problem}"
        );
        problem
    }
}
