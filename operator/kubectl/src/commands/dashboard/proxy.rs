//! The loopback server. It adds no credentials to a request: the node authorizes the browser's own.

use std::sync::Arc;
use std::time::Instant;

use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::http::header::{CONNECTION, CONTENT_TYPE, HOST, ORIGIN, TRANSFER_ENCODING};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use super::calendar::Calendar;
use super::launch::Launch;
use super::tunnel::Tunnel;
use crate::access::Access;
use crate::commands::cancel::cancel;
use crate::commands::decision::{self, OperationArgs};
use crate::failure::Failure;

/// The request headers that the dashboard uses. Others are dropped, such as the cookies of other local servers.
const FORWARDED_HEADERS: [&str; 5] = [
    "accept",
    "authorization",
    "cache-control",
    "content-type",
    "schema-version",
];

/// The node's default limit.
const MAX_BODY_BYTES: usize = 16 << 20;

pub(super) struct Proxy {
    pub(super) access: Arc<Access>,
    pub(super) cluster: String,
    pub(super) tunnel: Tunnel,
    pub(super) launch: Launch,
}

impl Proxy {
    pub(super) fn into_router(self) -> Router {
        Router::new()
            .route("/ui/api/launch", post(redeem))
            .route("/ui/api/maintenance", get(maintenance))
            .route("/ui/api/decision", post(decide))
            .fallback(forward)
            .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .layer(from_fn(require_same_origin))
            .with_state(Arc::new(self))
    }
}

/// Keeps other web pages out, because an anonymous role or endpoint may rely on the cluster's private network.
async fn require_same_origin(request: Request, next: Next) -> Response {
    if is_same_origin(request.headers()) {
        next.run(request).await
    } else {
        problem(
            StatusCode::FORBIDDEN,
            "cross-origin requests are refused: open the URL that the plugin printed",
        )
    }
}

fn is_same_origin(headers: &HeaderMap) -> bool {
    let value = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = value(HOST.as_str()).unwrap_or_default();
    // Any other name may have been rebound to this address by its owner.
    let is_loopback = matches!(host.split(':').next(), Some("127.0.0.1" | "localhost"));
    is_loopback
        && value(ORIGIN.as_str()).is_none_or(|origin| origin.strip_prefix("http://") == Some(host))
        // Images and links send no Origin. "none" is a navigation that the user started.
        && value("sec-fetch-site").is_none_or(|site| matches!(site, "same-origin" | "none"))
}

async fn forward(State(proxy): State<Arc<Proxy>>, parts: Parts, body: Bytes) -> Result<Response, Failure> {
    let mut request = Request::new(kube::client::Body::from(body));
    *request.method_mut() = parts.method;
    *request.uri_mut() = parts.uri;
    for name in FORWARDED_HEADERS {
        if let Some(value) = parts.headers.get(name) {
            request.headers_mut().insert(name, value.clone());
        }
    }
    let mut response = proxy.tunnel.send(request).await?.map(Body::new);
    for name in [CONNECTION, TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    Ok(response)
}

#[derive(Deserialize)]
struct Period {
    from: Timestamp,
}

async fn maintenance(
    State(proxy): State<Arc<Proxy>>,
    Query(Period { from }): Query<Period>,
    parts: Parts,
) -> Result<Response, Failure> {
    // The node checks that the caller has the permission to monitor.
    let authorized = forward(State(Arc::clone(&proxy)), parts, Bytes::new()).await?;
    if authorized.status() != StatusCode::OK {
        return Ok(authorized);
    }
    let cluster = proxy.access.cluster(&proxy.cluster).await?;
    Ok(Json(Calendar::new(&cluster, from, Timestamp::now())).into_response())
}

#[derive(Deserialize)]
struct Decision {
    operation: String,
    #[serde(flatten)]
    action: Action,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Action {
    Approve,
    Defer { until: Timestamp },
    Cancel,
}

/// Writes with the user's Kubernetes credentials, so the node must first confirm that the browser has an administrator's.
async fn decide(
    State(proxy): State<Arc<Proxy>>,
    mut parts: Parts,
    Json(given): Json<Decision>,
) -> Result<Response, Failure> {
    parts.method = Method::GET;
    let authorized = forward(State(Arc::clone(&proxy)), parts, Bytes::new()).await?;
    if authorized.status() != StatusCode::NO_CONTENT {
        return Ok(authorized);
    }
    let target = OperationArgs {
        name: proxy.cluster.clone(),
        operation: Some(given.operation),
    };
    match given.action {
        Action::Approve => drop(decision::decide(&target, None, false, &proxy.access).await?),
        Action::Defer { until } => drop(decision::decide(&target, Some(until), false, &proxy.access).await?),
        Action::Cancel => drop(cancel(&target, &proxy.access).await?),
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

#[derive(Deserialize)]
struct Redemption {
    code: String,
}

async fn redeem(State(proxy): State<Arc<Proxy>>, Json(Redemption { code }): Json<Redemption>) -> Response {
    match proxy.launch.redeem(&code, Instant::now()) {
        Some(token) => Json(json!({ "token": token })).into_response(),
        None => problem(
            StatusCode::FORBIDDEN,
            "the code is wrong, used or expired: sign in, or run the command again",
        ),
    }
}

/// An error in the format of the node's own.
fn problem(status: StatusCode, detail: &str) -> Response {
    let body = json!({"title": status.canonical_reason(), "status": status.as_u16(), "detail": detail});
    (
        status,
        [(CONTENT_TYPE, "application/problem+json")],
        body.to_string(),
    )
        .into_response()
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        problem(StatusCode::BAD_GATEWAY, &self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_of_the_dashboard_and_of_the_user_are_accepted() {
        let own = "127.0.0.1:8000";
        for (host, origin, site, is_accepted) in [
            (own, "", "", true),
            (own, "", "none", true),
            (own, "http://127.0.0.1:8000", "same-origin", true),
            ("localhost:8000", "http://localhost:8000", "same-origin", true),
            ("", "", "", false),
            ("app.example.com:8000", "", "same-origin", false),
            ("localhost.example.com:8000", "", "same-origin", false),
            (own, "http://127.0.0.1:9000", "", false),
            (own, "null", "", false),
            (own, "", "same-site", false),
            (own, "", "cross-site", false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("host", host), ("origin", origin), ("sec-fetch-site", site)] {
                if !value.is_empty() {
                    headers.insert(name, value.parse().unwrap());
                }
            }
            assert_eq!(is_same_origin(&headers), is_accepted, "{headers:?}");
        }
    }
}
