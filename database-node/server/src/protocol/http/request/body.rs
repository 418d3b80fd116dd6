//! Reading a document from a request.

use std::time::Duration;

use axum::body::Body as HttpBody;
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use http_body_util::BodyExt;
use pliantdb_core::{Body, DatabaseName, Error, InvalidBody, shorten};
use tokio::time::{timeout, timeout_at};

use super::gzip;
use crate::access::Caller;
use crate::limits::memory::{Account, Reservation, SMALL, Upload};
use crate::protocol::app::App;
use crate::protocol::connections;
use crate::protocol::http::Problem;

/// How many copies of a body are in memory during a commit: as received, as a value, in the engine's batch and in its
/// memtable.
const COPIES: usize = 4;

/// The sender of a body, whose account provides its memory.
pub(crate) struct Uploader<'a> {
    app: &'a App,
    account: Account,
}

impl<'a> Uploader<'a> {
    pub(crate) fn new(app: &'a App, caller: Option<&Caller>, database: Option<DatabaseName>) -> Self {
        let account = match caller {
            Some(caller) => app.request_account(caller, database.as_ref()),
            None => app.memory.requests(None, ()),
        };
        Self { app, account }
    }
}

fn no_memory(_: Error) -> Problem {
    Problem::busy(
        "the node has no memory for this body while other requests of the database or caller are in flight; retry shortly",
    )
}

/// Reads a body and validates it as one JSON value.
pub(crate) async fn document(
    uploader: Uploader<'_>,
    request: Request,
) -> Result<(Body, Reservation), Problem> {
    let (bytes, reserved) = bytes(uploader, request).await?;
    parse(bytes, reserved).await
}

/// Like [`document`], but the body may be empty.
pub(crate) async fn optional_document(
    uploader: Uploader<'_>,
    request: Request,
) -> Result<Option<(Body, Reservation)>, Problem> {
    let (bytes, reserved) = bytes(uploader, request).await?;
    if bytes.is_empty() {
        Ok(None)
    } else {
        parse(bytes, reserved).await.map(Some)
    }
}

/// Reads YAML, or JSON, which is a subset of it.
pub(crate) async fn yaml(
    uploader: Uploader<'_>,
    mut request: Request,
) -> Result<(String, Reservation), Problem> {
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
    let (bytes, reserved) = bytes(uploader, request).await?;
    Ok((
        String::from_utf8(bytes)
            .map_err(|_| Problem::invalid("body", "", "the schema is not UTF-8; save it in that encoding"))?,
        reserved,
    ))
}

async fn parse(bytes: Vec<u8>, reserved: Reservation) -> Result<(Body, Reservation), Problem> {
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

/// Like [`document`], for a small body outside the memory budget: during startup, or before authentication.
pub(crate) async fn small_document(request: Request, time_limit: Duration) -> Result<Body, Problem> {
    check_type(request.headers())?;
    let is_compressed = gzip::is_compressed(request.headers())?;
    let (mut body, mut bytes) = (request.into_body(), Vec::new());
    let receiving = timeout(time_limit, async {
        while let Some(chunk) = next_chunk(&mut body, bytes.len(), SMALL).await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok::<_, Problem>(())
    });
    let received = receiving.await.map_err(|_| Problem::slow_body(time_limit))?;
    received.map_err(|problem| with_route_limit(problem, SMALL))?;
    if is_compressed {
        bytes = gzip::decompress(&bytes, SMALL).map_err(|problem| with_route_limit(problem, SMALL))?;
    }
    Body::parse(bytes).map_err(invalid_json)
}

fn invalid_json(error: InvalidBody) -> Problem {
    Problem::invalid_json(error.to_string(), error.line, error.column)
}

/// Reads a body that the caller parses field by field, and checks only that it is UTF-8.
pub(crate) async fn text(uploader: Uploader<'_>, request: Request) -> Result<(String, Reservation), Problem> {
    let (bytes, reserved) = bytes(uploader, request).await?;
    match String::from_utf8(bytes) {
        Ok(text) => Ok((text, reserved)),
        // The JSON parser's error includes the position.
        Err(error) => match Body::parse(error.into_bytes()) {
            Err(error) => Err(invalid_json(error)),
            Ok(body) => Ok((body.as_str().to_owned(), reserved)),
        },
    }
}

async fn bytes(uploader: Uploader<'_>, request: Request) -> Result<(Vec<u8>, Reservation), Problem> {
    check_type(request.headers())?;
    let limit = uploader.app.max_body_size;
    read_within(uploader, request, limit).await
}

/// Reads a binary body, whose limit does not depend on `maxBodySize`.
pub(crate) async fn binary(
    uploader: Uploader<'_>,
    request: Request,
    limit: usize,
) -> Result<(Vec<u8>, Reservation), Problem> {
    // A browser sends the types of forms and plain text without a CORS preflight.
    let is_accepted = |name: &str| matches!(name, "application/octet-stream" | "application/json");
    if let Some(name) = media_type(request.headers()).filter(|name| !is_accepted(name)) {
        let detail = "send Content-Type: application/octet-stream, or leave it out";
        return Err(Problem::unsupported_media_type("Content-Type", &name, detail));
    }
    read_within(uploader, request, limit)
        .await
        .map_err(|problem| with_route_limit(problem, limit))
}

/// Keeps a problem from naming `maxBodySize` if the route has its own limit.
fn with_route_limit(problem: Problem, limit: usize) -> Problem {
    match problem.status() {
        StatusCode::PAYLOAD_TOO_LARGE => Problem::too_large_for_route(limit),
        _ => problem,
    }
}

async fn read_within(
    uploader: Uploader<'_>,
    request: Request,
    limit: usize,
) -> Result<(Vec<u8>, Reservation), Problem> {
    let is_compressed = gzip::is_compressed(request.headers())?;
    let content_length = parse_content_length(request.headers());
    if content_length.is_some_and(|length| length > limit as u64) {
        return Err(Problem::too_large(limit));
    }
    let max_length = content_length
        .and_then(|length| usize::try_from(length).ok())
        .unwrap_or(limit);
    let (memory, time_limit) = (uploader.account.reservation(), uploader.app.request_timeout);
    let disconnect = (max_length > SMALL).then(connections::disconnect).flatten();
    let (mut upload, mut body) = (
        Upload::new(memory, max_length, time_limit, disconnect),
        request.into_body(),
    );
    loop {
        let receiving = timeout_at(
            upload.deadline(),
            next_chunk(&mut body, upload.received().len(), limit),
        );
        match receiving.await.map_err(|_| Problem::slow_body(time_limit))?? {
            Some(chunk) => upload.push(&chunk).await.map_err(no_memory)?,
            None => break,
        }
    }
    let (bytes, mut memory) = upload.finish();
    if is_compressed {
        return Box::pin(decompress(bytes.into(), memory, limit)).await;
    }
    memory.resize(bytes.len(), COPIES).await.map_err(no_memory)?;
    Ok((bytes, memory))
}

/// Reserves memory for the length that the body states. Only if that is too low does it reserve for the most that is possible.
async fn decompress(
    compressed: Bytes,
    mut memory: Reservation,
    limit: usize,
) -> Result<(Vec<u8>, Reservation), Problem> {
    let max_length = gzip::max_output(compressed.len(), limit);
    let mut length = gzip::stated_length(&compressed).clamp(compressed.len().min(max_length), max_length);
    loop {
        memory.resize(length, COPIES).await.map_err(no_memory)?;
        let input = compressed.clone();
        // The thread keeps the memory if the client leaves.
        let running = tokio::task::spawn_blocking(move || (gzip::decompress(&input, length), memory));
        let result;
        (result, memory) = running.await.map_err(|_| Problem::from(Error::Closed))?;
        match result {
            Err(problem) if problem.status() == StatusCode::PAYLOAD_TOO_LARGE && length < max_length => {
                length = max_length;
            }
            Err(problem) => return Err(problem),
            Ok(bytes) => {
                memory.resize(bytes.len(), COPIES).await.map_err(no_memory)?;
                return Ok((bytes, memory));
            }
        }
    }
}

/// The next part of a body, of which `received` bytes have arrived.
async fn next_chunk(body: &mut HttpBody, received: usize, limit: usize) -> Result<Option<Bytes>, Problem> {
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
        if received + data.len() > limit {
            return Err(Problem::too_large(limit));
        }
        return Ok(Some(data));
    }
    Ok(None)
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
