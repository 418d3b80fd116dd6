//! The headers for a read's consistency level and a response's log position.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::HeaderName;
use axum::http::request::Parts;
use axum::response::Response;
use pliantdb_core::{Consistency, Position};

use crate::protocol::http::Problem;
use crate::protocol::http::exchange::header;

/// `linearizable`, `quorum` (confirmed by a majority) or `local` (the receiving node's replica).
pub(crate) const CONSISTENCY: &str = "Consistency";
/// The maximum staleness of a local read, in seconds.
const MAX_STALENESS: &str = "Max-Staleness";
/// The minimum log position that a read must reflect.
const AT_LEAST: &str = "At-Least";
/// The log position that a response reflects.
const POSITION: HeaderName = HeaderName::from_static("position");

/// The upper bound for `Max-Staleness`.
const STALENESS_LIMIT: Duration = Duration::from_secs(24 * 60 * 60);
/// The default. A quiescent replica's staleness grows for as long as nothing is written.
const ANY_STALENESS: Duration = Duration::from_secs(u32::MAX as u64);

/// Carries a response's log position from the handler to the middleware.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResponsePosition(Arc<OnceLock<Position>>);

impl ResponsePosition {
    /// Only the first position of a request is kept.
    pub(crate) fn record(&self, position: Option<Position>) {
        if let Some(position) = position {
            let _ = self.0.set(position);
        }
    }

    pub(crate) fn add_to(&self, response: &mut Response) {
        if let Some(Ok(value)) = self
            .0
            .get()
            .map(|position| HeaderValue::try_from(position.to_string()))
        {
            response.headers_mut().insert(POSITION, value);
        }
    }
}

/// Middleware that sets the `Position` response header.
pub(crate) async fn add_position_header<F: Future<Output = Response>>(
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let slot = ResponsePosition::default();
    request.extensions_mut().insert(slot.clone());
    let mut response = next(request).await;
    slot.add_to(&mut response);
    response
}

/// Parses the consistency level from the request headers.
pub(crate) fn from_headers(parts: &Parts) -> Result<Consistency, Problem> {
    let name: Option<String> = header(parts, CONSISTENCY, "linearizable, quorum or local")?;
    let seconds: Option<f64> = header(parts, MAX_STALENESS, "a number of seconds")?;
    let at_least: Option<Position> = header(
        parts,
        AT_LEAST,
        "a position from the Position header of an earlier response",
    )?;
    let is_local = match name.as_deref() {
        None | Some("linearizable" | "quorum") => false,
        Some("local") => true,
        Some(other) => {
            let detail = format!("{CONSISTENCY} must be linearizable, quorum or local");
            return Err(Problem::invalid(CONSISTENCY, other, detail));
        }
    };
    match (is_local, seconds, at_least) {
        (false, None, None) if name.as_deref() == Some("quorum") => Ok(Consistency::Quorum),
        (false, None, None) => Ok(Consistency::Linearizable),
        (true, None, None) => Ok(Consistency::Within(ANY_STALENESS)),
        (true, Some(seconds), None) => match Duration::try_from_secs_f64(seconds) {
            Ok(staleness) if staleness <= STALENESS_LIMIT => Ok(Consistency::Within(staleness)),
            _ => {
                let detail = format!(
                    "{MAX_STALENESS} must be a number of seconds from 0 to {}",
                    STALENESS_LIMIT.as_secs()
                );
                Err(Problem::invalid(MAX_STALENESS, &seconds.to_string(), detail))
            }
        },
        (false, Some(seconds), _) => {
            let detail = format!("{MAX_STALENESS} requires {CONSISTENCY}: local");
            Err(Problem::invalid(MAX_STALENESS, &seconds.to_string(), detail))
        }
        (false, None, Some(position)) if name.is_none() => Ok(Consistency::AtLeast(position)),
        (_, _, Some(position)) => {
            let detail = format!("give either {AT_LEAST} or {CONSISTENCY}, not both");
            Err(Problem::invalid(AT_LEAST, &position.to_string(), detail))
        }
    }
}
