//! Request ids, metrics, spans and debug logs for every request.

use std::time::Instant;

use axum::extract::{MatchedPath, Request};
use axum::http::header::HeaderName;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use tracing::Instrument;

use crate::metrics::Metrics;
use crate::traces;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The maximum length of a client-supplied request id.
const MAX_ID_LENGTH: usize = 64;

/// Middleware for every request on every listener.
pub(super) async fn observe<F: Future<Output = Response>>(
    metrics: &Metrics,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let start = Instant::now();
    let id = request_id(&request);
    let method = name(request.method());
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map_or("unmatched", MatchedPath::as_str);
    let span = tracing::info_span!("request", id = id.to_str().unwrap_or_default(), method, route);
    traces::continue_trace(&span, request.headers());
    let mut response = {
        let _in_flight = metrics.track_request();
        next(request).instrument(span.clone()).await
    };
    let (status, duration) = (response.status().as_u16(), start.elapsed());
    metrics.request(route, method, status, duration);
    tracing::debug!(parent: &span, status, seconds = duration.as_secs_f64(), "Request completed");
    traces::record_status(&span, status);
    if response.status().is_server_error() {
        traces::mark_failed(&span, "the server failed the request");
    }
    response.headers_mut().insert(REQUEST_ID, id);
    response
}

/// Uses the client's request id if it is safe to log, and otherwise generates one.
fn request_id(request: &Request) -> HeaderValue {
    let is_safe = |id: &&HeaderValue| {
        let id = id.as_bytes();
        (1..=MAX_ID_LENGTH).contains(&id.len())
            && id
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
    };
    let supplied = request.headers().get(REQUEST_ID).filter(is_safe).cloned();
    supplied.unwrap_or_else(|| {
        let id = uuid::Uuid::now_v7().to_string();
        HeaderValue::try_from(id).unwrap_or(HeaderValue::from_static("none"))
    })
}

/// The value of the `method` label. Its cardinality must stay low.
fn name(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::POST => "POST",
        Method::PATCH => "PATCH",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}
