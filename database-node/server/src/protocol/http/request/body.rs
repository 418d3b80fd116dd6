//! Reading a document from a request.

use std::time::Duration;

use axum::body::{Body as HttpBody, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use pliantdb_core::{Body, Error, InvalidBody, shorten};

use super::gzip;
use crate::limits::request_memory::{Reserved, SMALL, shrink};
use crate::protocol::app::App;
use crate::protocol::http::Problem;

/// How many copies of a body are in memory during a commit: as received, as a value, in the engine's batch and in its
/// memtable.
const COPIES: usize = 4;

/// Like [`App::reserve_memory`], with an HTTP error.
pub(crate) async fn reserve(app: &App, bytes: usize, copies: usize) -> Result<Reserved, Problem> {
    app.reserve_memory(bytes, copies)
        .await
        .map_err(|error| match error {
            Error::Busy => Problem::busy("the memory limit for in-flight requests is reached; retry shortly"),
            error => error.into(),
        })
}

/// Reads a body and validates it as one JSON value. Memory is reserved before reading.
pub(crate) async fn document(app: &App, request: Request) -> Result<(Body, Reserved), Problem> {
    let (bytes, reserved) = bytes(app, request).await?;
    parse(bytes, reserved).await
}

/// Like [`document`], but the body may be empty.
pub(crate) async fn optional_document(
    app: &App,
    request: Request,
) -> Result<Option<(Body, Reserved)>, Problem> {
    let (bytes, reserved) = bytes(app, request).await?;
    if bytes.is_empty() {
        Ok(None)
    } else {
        parse(bytes, reserved).await.map(Some)
    }
}

/// Reads YAML, or JSON, which is a subset of it.
pub(crate) async fn yaml(app: &App, mut request: Request) -> Result<(String, Reserved), Problem> {
    match media_type(request.headers()) {
        Some(name) if name.ends_with("yaml") => drop(request.headers_mut().remove(CONTENT_TYPE)),
        Some(name) if !name.ends_with("json") => {
            return Err(Problem::unsupported_media_type(
                "Content-Type",
                &name,
                "send Content-Type: application/yaml",
            ));
        }
        _ => {}
    }
    let (bytes, reserved) = bytes(app, request).await?;
    Ok((
        String::from_utf8(bytes)
            .map_err(|_| Problem::invalid("body", "", "the schema is not UTF-8; save it in that encoding"))?,
        reserved,
    ))
}

async fn parse(bytes: Vec<u8>, reserved: Reserved) -> Result<(Body, Reserved), Problem> {
    // Validating a large body would block a runtime thread for too long.
    let body = if bytes.len() <= SMALL {
        Body::parse(bytes)
    } else {
        tokio::task::spawn_blocking(move || Body::parse(bytes))
            .await
            .map_err(|_| Problem::from(pliantdb_storage::StorageError::Closed))?
    };
    Ok((body.map_err(invalid_json)?, reserved))
}

/// Like [`document`], for a small body during startup, before the memory pools exist.
pub(crate) async fn small_document(request: Request, time_limit: Duration) -> Result<Body, Problem> {
    check_type(request.headers())?;
    let is_compressed = gzip::is_compressed(request.headers())?;
    let receiving = tokio::time::timeout(time_limit, receive(request.into_body(), 0, SMALL));
    let mut bytes = receiving.await.map_err(|_| Problem::slow_body(time_limit))??;
    if is_compressed {
        bytes = gzip::decompress(&bytes, SMALL)?;
    }
    Body::parse(bytes).map_err(invalid_json)
}

fn invalid_json(error: InvalidBody) -> Problem {
    Problem::invalid_json(error.to_string(), error.line, error.column)
}

/// Reads a body that the caller parses field by field, and checks only that it is UTF-8. Memory is reserved before
/// reading.
pub(crate) async fn text(app: &App, request: Request) -> Result<(String, Reserved), Problem> {
    let (bytes, reserved) = bytes(app, request).await?;
    match String::from_utf8(bytes) {
        Ok(text) => Ok((text, reserved)),
        // The JSON parser's error includes the position.
        Err(error) => match Body::parse(error.into_bytes()) {
            Err(error) => Err(invalid_json(error)),
            Ok(body) => Ok((body.as_str().to_owned(), reserved)),
        },
    }
}

async fn bytes(app: &App, request: Request) -> Result<(Vec<u8>, Reserved), Problem> {
    check_type(request.headers())?;
    read_within(app, request, app.max_body_size).await
}

/// Reads a binary body, whose limit does not depend on `maxBodySize`.
pub(crate) async fn binary(
    app: &App,
    request: Request,
    limit: usize,
) -> Result<(Vec<u8>, Reserved), Problem> {
    // A browser sends the types of forms and plain text without a CORS preflight.
    let is_accepted = |name: &str| matches!(name, "application/octet-stream" | "application/json");
    if let Some(name) = media_type(request.headers()).filter(|name| !is_accepted(name)) {
        let detail = "send Content-Type: application/octet-stream, or leave it out";
        return Err(Problem::unsupported_media_type("Content-Type", &name, detail));
    }
    read_within(app, request, limit)
        .await
        .map_err(|problem| match problem.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Problem::too_large_for_route(limit),
            _ => problem,
        })
}

async fn read_within(app: &App, request: Request, limit: usize) -> Result<(Vec<u8>, Reserved), Problem> {
    let is_compressed = gzip::is_compressed(request.headers())?;
    let content_length = parse_content_length(request.headers());
    if content_length.is_some_and(|length| length > limit as u64) {
        return Err(Problem::too_large(limit));
    }
    // A request without a body has no Content-Length.
    let content_length = content_length.or_else(|| request.body().is_end_stream().then_some(0));
    let length = content_length
        .and_then(|length| usize::try_from(length).ok())
        .unwrap_or(limit);
    // Reserve for the worst case at once: requests that hold memory while waiting for more could deadlock.
    let max_length = if is_compressed {
        gzip::max_output(length, limit)
    } else {
        length
    };
    let reserved = reserve(app, max_length, COPIES).await?;
    let receiving = tokio::time::timeout(app.request_timeout, receive(request.into_body(), length, limit));
    let bytes = receiving
        .await
        .map_err(|_| Problem::slow_body(app.request_timeout))??;
    if !is_compressed {
        return Ok((bytes, reserved));
    }
    let decompress = move || {
        let bytes = gzip::decompress(&bytes, limit)?;
        let reserved = shrink(reserved, bytes.len() * COPIES);
        Ok((bytes, reserved))
    };
    tokio::task::spawn_blocking(decompress)
        .await
        .map_err(|_| Problem::from(pliantdb_storage::StorageError::Closed))?
}

async fn receive(mut body: HttpBody, length: usize, limit: usize) -> Result<Vec<u8>, Problem> {
    // Pages that are not written take no memory.
    let mut bytes = Vec::with_capacity(length);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            let detail = format!(
                "the request's body cannot be read: {}",
                shorten(&error.to_string())
            );
            Problem::new(
                StatusCode::BAD_REQUEST,
                "unreadable-body",
                "The body cannot be read",
                detail,
            )
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > limit {
            return Err(Problem::too_large(limit));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn parse_content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// The `Content-Type` in lower case and without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> Option<String> {
    let value = String::from_utf8_lossy(headers.get(CONTENT_TYPE)?.as_bytes());
    Some(value.split(';').next()?.trim().to_ascii_lowercase())
}

/// Accepts a JSON media type, or none.
fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let is_json = |name: String| {
        name == "application/json" || (name.starts_with("application/") && name.ends_with("+json"))
    };
    match headers.get(CONTENT_TYPE) {
        Some(value) if !media_type(headers).is_some_and(is_json) => {
            let value = String::from_utf8_lossy(value.as_bytes());
            let detail = "a document is JSON: send Content-Type: application/json, or leave it out";
            Err(Problem::unsupported_media_type("Content-Type", &value, detail))
        }
        _ => Ok(()),
    }
}
