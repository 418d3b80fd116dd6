//! Serves live endpoints as server-sent events.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{ACCEPT, CONNECTION};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::Response;
use futures::stream;
use pliantdb_core::{Error, Refusal};
use tokio::time::timeout;

use crate::dispatch::live::{LiveBody, LiveSubscription};
use crate::dispatch::{Called, EndpointRequest, NotCalled};
use crate::execution::boxing::boxed;
use crate::protocol::app::App;
use crate::protocol::connections::StreamPermit;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::Exchange;
use crate::protocol::http::response::events::{self, EVENT_STREAM, KEEP_ALIVE};

/// A subscriber copies this much of the shared result at a time.
const CHUNK_BYTES: usize = 16 << 10;

/// The kinds of response that a request accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accepted {
    Json,
    Stream,
    Both,
}

impl Accepted {
    /// A wildcard never selects a stream.
    pub(super) fn of(method: &Method, headers: &HeaderMap) -> Self {
        let (mut stream, mut json) = (0.0_f32, 0.0_f32);
        let values = headers
            .get_all(ACCEPT)
            .into_iter()
            .filter_map(|value| value.to_str().ok());
        for range in values.flat_map(|value| value.split(',')) {
            let mut parts = range.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default();
            let weight = parts.find_map(|part| {
                part.strip_prefix(['q', 'Q'])?
                    .strip_prefix('=')?
                    .parse::<f32>()
                    .ok()
            });
            if name.eq_ignore_ascii_case(EVENT_STREAM) {
                stream = weight.unwrap_or(1.0);
            } else if ["application/json", "application/*", "*/*"]
                .iter()
                .any(|other| name.eq_ignore_ascii_case(other))
            {
                json = json.max(weight.unwrap_or(1.0));
            }
        }
        match (
            *method == Method::GET && stream > 0.0 && stream >= json,
            json > 0.0,
        ) {
            (false, _) => Self::Json,
            (true, false) => Self::Stream,
            (true, true) => Self::Both,
        }
    }
}

/// A stream, or else what an ordinary call returns.
type Served = ControlFlow<Response, Result<Called, NotCalled>>;

pub(super) async fn subscribe_or_call(
    exchange: &Exchange,
    request: EndpointRequest,
    accepted: Accepted,
) -> Result<Served, Problem> {
    if accepted != Accepted::Json {
        let app = &exchange.app;
        let checking = boxed(|| app.dispatcher().is_live(&exchange.caller, &request));
        let checked = timeout(app.request_timeout, checking).await;
        match checked.map_err(|_| no_first_result(app))? {
            Ok(true) => return boxed(|| subscribe(exchange, request)).await,
            Ok(false) if accepted == Accepted::Stream => return Err(not_live()),
            Ok(false) => {}
            Err(refusal) => return Ok(ControlFlow::Continue(Err(refusal))),
        }
    }
    exchange.call_endpoint(request).await.map(ControlFlow::Continue)
}

async fn subscribe(exchange: &Exchange, request: EndpointRequest) -> Result<Served, Problem> {
    let app = &exchange.app;
    exchange.refuse_key()?;
    let Ok(permit) = Arc::clone(&app.subscribers).try_acquire_owned() else {
        app.metrics.live.refusals.inc();
        return Err(Problem::busy(&format!(
            "this node has reached its limit of {} live subscribers; use another node, or raise maxConnections",
            app.max_subscribers
        )));
    };
    let mut source = Source {
        app: Arc::clone(app),
        subscription: LiveSubscription::new(app.dispatcher(), exchange.caller.clone(), request),
        pending: None,
        offset: 0,
        has_ended: false,
        permit: StreamPermit::new(permit),
    };
    let first = timeout(app.request_timeout, source.changed()).await;
    match first.map_err(|_| no_first_result(app))? {
        Err(refusal) if !is_missing_document(&refusal) => return Ok(ControlFlow::Continue(Err(refusal))),
        first => source.pending = Some(first),
    }
    let permit = source.permit.clone();
    let chunks = stream::unfold(source, |mut source| async move {
        let chunk = source.next_chunk().await?;
        Some((Ok::<_, Infallible>(chunk), source))
    });
    let mut response = events::response(Body::from_stream(chunks));
    response.extensions_mut().insert(permit);
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    Ok(ControlFlow::Break(response))
}

struct Source {
    app: Arc<App>,
    subscription: LiveSubscription,
    /// The update that is being sent, and how many of its bytes have been.
    pending: Option<Result<Arc<LiveBody>, NotCalled>>,
    offset: usize,
    has_ended: bool,
    /// Kept here too, because the listener of an embedding program ignores it.
    permit: StreamPermit,
}

impl Source {
    async fn changed(&mut self) -> Result<Arc<LiveBody>, NotCalled> {
        tokio::select! {
            biased;
            () = self.app.stopped() => Err(NotCalled::Failed(Error::Closed)),
            update = self.subscription.changed() => update,
        }
    }

    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        if self.has_ended {
            return None;
        }
        if self.pending.is_none() {
            self.offset = 0;
            self.pending = timeout(KEEP_ALIVE, self.changed()).await.ok();
        }
        let Some(update) = self.pending.take() else {
            return Some(b": keep-alive\n\n".to_vec());
        };
        if self.offset == 0 {
            self.app.metrics.live.events.inc();
        }
        Some(match update {
            Ok(result) => {
                let chunk = result_chunk(result.body.as_str().as_bytes(), self.offset);
                self.offset += CHUNK_BYTES;
                if self.offset < result.body.as_str().len() {
                    self.pending = Some(Ok(result));
                }
                chunk
            }
            Err(refusal) => {
                self.has_ended = !is_missing_document(&refusal);
                events::event("problem", None, &stream_problem(refusal).into_json()).into_bytes()
            }
        })
    }
}

/// The part of a `result` event that contains the body's bytes from `offset` on.
fn result_chunk(body: &[u8], offset: usize) -> Vec<u8> {
    let end = body.len().min(offset + CHUNK_BYTES);
    let part = body.get(offset..end).unwrap_or_default();
    let mut chunk = Vec::with_capacity(part.len() + 32);
    if offset == 0 {
        chunk.extend_from_slice(b"event: result\ndata: ");
    }
    for (number, line) in part.split(|byte| matches!(byte, b'\n' | b'\r')).enumerate() {
        if number > 0 {
            chunk.extend_from_slice(b"\ndata: ");
        }
        chunk.extend_from_slice(line);
    }
    if end == body.len() {
        chunk.extend_from_slice(b"\n\n");
    }
    chunk
}

fn is_missing_document(refusal: &NotCalled) -> bool {
    matches!(
        refusal,
        NotCalled::Failed(Error::Refused(Refusal::MissingDocument, _))
    )
}

/// Within a stream, only a missing document may have the status 404, because a client keeps listening after it.
fn stream_problem(refusal: NotCalled) -> Problem {
    let is_missing = is_missing_document(&refusal);
    let reason = match refusal {
        NotCalled::Failed(error) => {
            let problem = Problem::from(error);
            if is_missing || problem.status() != StatusCode::NOT_FOUND {
                return problem;
            }
            problem.detail().to_owned()
        }
        NotCalled::Parameters(violations) => format!("the parameters are no longer valid:{violations}"),
        _ => "the endpoint was removed, or is no longer live".to_owned(),
    };
    Problem::new(
        StatusCode::GONE,
        "subscription-gone",
        "The subscribed call no longer exists",
        format!("{reason}; update the client to the database's current schema"),
    )
}

fn not_live() -> Problem {
    Problem::new(
        StatusCode::NOT_ACCEPTABLE,
        "not-live",
        "The endpoint is not live",
        "the endpoint sends no event stream; add live: true to its definition, or send Accept: application/json",
    )
    .with("field", "Accept")
    .with("value", EVENT_STREAM)
}

fn no_first_result(app: &App) -> Problem {
    Problem::unavailable(format!(
        "the endpoint had no result within {:?}; retry, or call it with Accept: application/json to see the cause",
        app.request_timeout
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_must_be_named_and_preferred() {
        for (value, expected) in [
            ("*/*", Accepted::Json),
            ("text/event-stream;q=0", Accepted::Json),
            ("application/json, text/event-stream; q=0.5", Accepted::Json),
            ("Text/Event-Stream; charset=utf-8", Accepted::Stream),
            ("text/event-stream, text/html, */*;q=0", Accepted::Stream),
            ("text/event-stream, application/json", Accepted::Both),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(value))]);
            assert_eq!(Accepted::of(&Method::GET, &headers), expected, "{value}");
            assert_eq!(Accepted::of(&Method::HEAD, &headers), Accepted::Json);
        }
    }

    #[test]
    fn chunks_add_up_to_one_event() {
        for body in [
            "{}".to_owned(),
            "1".repeat(CHUNK_BYTES),
            "é\r\n1".repeat(CHUNK_BYTES),
        ] {
            let offsets = (0..body.len()).step_by(CHUNK_BYTES);
            let sent: Vec<u8> = offsets
                .flat_map(|offset| result_chunk(body.as_bytes(), offset))
                .collect();
            assert_eq!(sent, events::event("result", None, &body).into_bytes());
        }
    }
}
