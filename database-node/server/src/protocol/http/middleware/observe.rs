//! Request ids, metrics, spans and debug logs for every request.

use std::borrow::Cow;
use std::time::Instant;

use axum::extract::{MatchedPath, Request};
use axum::http::header::HeaderName;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use pliantdb_core::RequestId;
use tracing::Instrument;
use uuid::Uuid;

use crate::telemetry::logging::HOT_PATH;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::traces;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The maximum length of a client-supplied request id.
const MAX_ID_LENGTH: usize = 64;

pub(crate) enum Route {
    /// `None` if no route matches.
    Matched(Option<MatchedPath>),
    /// A route that the shortcut serves.
    Point(&'static str),
}

/// Middleware for every request on every listener.
pub(crate) async fn observe<F: Future<Output = Response>>(
    metrics: &Metrics,
    route: Route,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let start = Instant::now();
    let supplied_id = supplied_id(&request);
    let is_traced = supplied_id.is_some() || matches!(route, Route::Matched(_));
    let id = supplied_id.unwrap_or_else(new_id);
    let method = name(request.method());
    let label = match route {
        Route::Matched(path) => path.map_or("unmatched".into(), |path| path.as_str().to_owned().into()),
        Route::Point(path) => Cow::Borrowed(path),
    };
    let route = label.as_ref();
    let span = if is_traced {
        tracing::info_span!("request", id = id.to_str().unwrap_or_default(), method, route)
    } else {
        tracing::info_span!(target: HOT_PATH, "request", id = id.to_str().unwrap_or_default(), method, route)
    };
    traces::continue_trace(&span, request.headers());
    let mut response = {
        let _in_flight = metrics.track_request();
        next(request).instrument(span.clone()).await
    };
    let (status, duration) = (response.status().as_u16(), start.elapsed());
    tracing::debug!(parent: &span, status, seconds = duration.as_secs_f64(), "Request completed");
    traces::record_status(&span, status);
    if response.status().is_server_error() {
        traces::mark_failed(&span, "the server failed the request");
    }
    if !is_traced && response.status() == StatusCode::INTERNAL_SERVER_ERROR {
        tracing::error!(
            id = id.to_str().unwrap_or_default(),
            method,
            route,
            "Request failed"
        );
    }
    metrics.request(label, method, status, duration);
    response.headers_mut().insert(REQUEST_ID, id);
    response
}

/// The client's request id, if it is safe to log.
fn supplied_id(request: &Request) -> Option<HeaderValue> {
    let is_safe = |id: &&HeaderValue| {
        let id = id.as_bytes();
        (1..=MAX_ID_LENGTH).contains(&id.len())
            && id
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
    };
    request.headers().get(REQUEST_ID).filter(is_safe).cloned()
}

/// A version 7 UUID. `Uuid::now_v7` would take a lock and make a system call.
fn new_id() -> HeaderValue {
    let id = RequestId::new(crate::cluster::router::now_ms(), rand::random());
    let mut buffer = Uuid::encode_buffer();
    let text = Uuid::from_bytes(id.to_bytes())
        .hyphenated()
        .encode_lower(&mut buffer);
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static("none"))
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
