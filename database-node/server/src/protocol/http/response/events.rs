//! Server-sent events (the HTML standard, section 9.2), for streaming responses.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;

use crate::protocol::app::App;

pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// The keep-alive interval, which stops proxies from closing an idle stream.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(crate) enum Next {
    Event(Bytes),
    /// The final event of the stream.
    Last(String),
}

/// Formats an event. `data` may span several lines.
pub(crate) fn event(name: &str, id: Option<&str>, data: &str) -> String {
    let mut text = format!("event: {name}\n");
    if let Some(id) = id {
        text.push_str(&format!("id: {id}\n"));
    }
    // Clients rejoin the lines with `\n`, which JSON treats as whitespace.
    for line in data.split(['\n', '\r']) {
        text.push_str("data: ");
        text.push_str(line);
        text.push('\n');
    }
    text.push('\n');
    text
}

/// The final event, with the reason why the stream ends.
pub(crate) fn end(reason: &str) -> String {
    event("end", None, &serde_json::json!({ "reason": reason }).to_string())
}

/// Yields the next event, and returns the source for the next call.
type NextFuture<S> = Pin<Box<dyn Future<Output = (Next, S)> + Send>>;

/// Streams events until the last one, or until the server stops, which sends an `end` event.
pub(crate) fn respond<S: Send + 'static>(
    app: Arc<App>,
    source: S,
    next: impl Fn(S) -> NextFuture<S> + Send + 'static,
) -> Response {
    let stream = stream::unfold((app, Some(source), next), |(app, source, next)| async move {
        let pending = next(source?);
        let (event, source) = tokio::select! {
            biased;
            () = app.stopped() => (end("the server is shutting down; connect to another node, or retry shortly").into(), None),
            (event, source) = pending => match event {
                Next::Event(event) => (event, Some(source)),
                Next::Last(event) => (Bytes::from(event), None),
            },
        };
        Some((Ok::<_, std::convert::Infallible>(event), (app, source, next)))
    });
    response(Body::from_stream(stream))
}

/// Adds the headers of an event stream. They ask proxies not to compress or buffer it.
pub(crate) fn response(events: Body) -> Response {
    let headers = [
        (CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM)),
        (CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform")),
        (
            HeaderName::from_static("x-accel-buffering"),
            HeaderValue::from_static("no"),
        ),
    ];
    (headers, events).into_response()
}

#[cfg(test)]
mod tests {
    #[test]
    fn multiline_data_stays_in_one_event() {
        assert_eq!(
            super::event("message", Some("1"), "{\n\"a\":\r1}"),
            "event: message\nid: 1\ndata: {\ndata: \"a\":\ndata: 1}\n\n"
        );
    }
}
