//! The WebSocket transport.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use pliantdb_core::protocol::{MAX_HELLO, WEBSOCKET_PROTOCOL, encode};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::Peer;
use crate::limits::read_budget::ReadBudget;
use crate::protocol::app::{App, OpenWebSocket};
use crate::protocol::session::{self, Audience, Outgoing, Session};
use crate::telemetry::metrics::Protocol;

const PING_INTERVAL: Duration = Duration::from_secs(10);

/// How long a connection may receive nothing, not even a pong.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client gets to read the remaining data before its connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// In bytes. A message may span several frames.
const MAX_FRAME: usize = 16 << 20;

/// In bytes, allocated per connection.
const READ_BUFFER: usize = 16 << 10;

/// How many bytes a client may send before authenticating: its first message plus TLS and framing overhead. Pipelined
/// messages wait in the socket.
const HELLO_BYTES: usize = 4 * MAX_HELLO;

/// Completes the upgrade, and serves the connection in the background.
pub(crate) fn accept(
    upgrade: WebSocketUpgrade,
    app: Arc<App>,
    (peer, audience): (Peer, Audience),
    budget: ReadBudget,
    guard: OpenWebSocket,
) -> Response {
    let max_message_size = audience.max_message(&app).max(MAX_HELLO);
    upgrade
        .protocols([WEBSOCKET_PROTOCOL])
        .max_message_size(max_message_size)
        // The Rust client does not fragment a message.
        .max_frame_size(if audience == Audience::Peers {
            max_message_size
        } else {
            max_message_size.min(MAX_FRAME)
        })
        .read_buffer_size(READ_BUFFER)
        .on_failed_upgrade(|error| tracing::debug!(%error, "WebSocket upgrade failed"))
        .on_upgrade(move |socket| async move {
            connection(socket, peer.0, audience, &app, &budget).await;
            drop(guard);
        })
}

async fn connection(
    mut socket: WebSocket,
    peer: SocketAddr,
    audience: Audience,
    app: &Arc<App>,
    budget: &ReadBudget,
) {
    // The socket's own size limit is too high for an unauthenticated client.
    budget.limit(HELLO_BYTES);
    let hello = match tokio::time::timeout(app.header_timeout, socket.recv()).await {
        Ok(Some(Ok(Message::Binary(hello)))) => hello,
        Ok(Some(Ok(_))) => {
            return close(socket, close_code::PROTOCOL, "the first message must be binary").await;
        }
        Ok(_) => return,
        Err(_) => {
            return close(
                socket,
                close_code::POLICY,
                "timed out waiting for the client's handshake",
            )
            .await;
        }
    };
    let (greeting, caller) = session::handshake(app, peer, audience, &hello).await;
    let Ok(greeting) = encode(&greeting) else { return };
    if socket.send(Message::Binary(greeting.into())).await.is_err() {
        return;
    }
    let Some(caller) = caller else {
        return close(socket, close_code::POLICY, "the client was refused").await;
    };
    budget.lift();
    let _open = app.metrics.track_connection(Protocol::WebSocket);
    let (sink, stream) = socket.split();
    let (out, outgoing) = mpsc::channel(32);
    let session = Session::new(Arc::clone(app), caller, Protocol::WebSocket, out.clone());
    let (close_tx, close_rx) = watch::channel(None);
    let mut writer = tokio::spawn(write_loop(sink, outgoing, close_rx, app.request_timeout));
    // The writer disconnects a client that does not read.
    let result = tokio::select! {
        result = read_loop(stream, &session, app.websockets.stopped()) => result,
        _ = &mut writer => return,
    };
    let close_reason = match result {
        Ok(ControlFlow::Break(())) => None,
        Ok(ControlFlow::Continue(())) => {
            session::notify_shutdown(&out).await;
            session.drain().await;
            Some((close_code::AWAY, "the server is shutting down".to_owned()))
        }
        Err(reason) => {
            tracing::debug!(%peer, reason, "Closing a connection");
            Some((close_code::PROTOCOL, reason))
        }
    };
    let _ = close_tx.send(close_reason);
    drop((session, out));
    let _ = writer.await;
}

/// Passes incoming messages to the session. Returns `Break` if the client disconnects and `Continue` if the server
/// stops.
async fn read_loop(
    mut stream: SplitStream<WebSocket>,
    session: &Session,
    stop: CancellationToken,
) -> Result<ControlFlow<()>, String> {
    loop {
        let message = tokio::select! {
            message = tokio::time::timeout(IDLE_TIMEOUT, stream.next()) => message,
            () = stop.cancelled() => return Ok(ControlFlow::Continue(())),
        };
        match message {
            Ok(Some(Ok(Message::Binary(message)))) => {
                session
                    .handle_message(&message)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            Ok(Some(Ok(Message::Text(_)))) => {
                return Err("received a text message; only binary messages are supported".to_owned());
            }
            Ok(Some(Ok(Message::Ping(_) | Message::Pong(_)))) => {}
            Ok(Some(Ok(Message::Close(_))) | None) => return Ok(ControlFlow::Break(())),
            Ok(Some(Err(error))) => return Err(error.to_string()),
            Err(_) => return Err("idle timeout: the client did not respond to pings".to_owned()),
        }
    }
}

type CloseReason = Option<(u16, String)>;

/// Sends queued messages until the queue is closed, then closes the socket.
async fn write_loop(
    mut sink: SplitSink<WebSocket, Message>,
    mut outgoing: mpsc::Receiver<Box<Outgoing>>,
    close_rx: watch::Receiver<CloseReason>,
    send_timeout: Duration,
) {
    let (mut waiting, mut next_ping) = (Vec::new(), Instant::now() + PING_INTERVAL);
    loop {
        let received = tokio::time::timeout_at(next_ping, outgoing.recv_many(&mut waiting, 32)).await;
        let sending = async {
            match received {
                Ok(0) => return Ok(ControlFlow::Break(())),
                Ok(_) => {
                    for message in &mut waiting {
                        let bytes = Bytes::from(std::mem::take(&mut message.bytes));
                        sink.feed(Message::Binary(bytes)).await?;
                    }
                }
                Err(_) => {
                    next_ping = Instant::now() + PING_INTERVAL;
                    sink.feed(Message::Ping(Bytes::new())).await?;
                }
            }
            sink.flush().await.map(|()| ControlFlow::Continue(()))
        };
        match tokio::time::timeout(send_timeout, sending).await {
            Ok(Ok(ControlFlow::Continue(()))) => waiting.clear(),
            Ok(Ok(ControlFlow::Break(()))) => break,
            // The client has disconnected or is not reading.
            Ok(Err(_)) | Err(_) => return,
        }
    }
    let close_reason = close_rx.borrow().clone();
    let frame = close_reason.map(|(code, reason)| CloseFrame {
        code,
        reason: truncate_reason(&reason).into(),
    });
    let closing = async {
        let _ = sink.send(Message::Close(frame)).await;
        let _ = sink.close().await;
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
}

async fn close(mut socket: WebSocket, code: u16, reason: &str) {
    let frame = CloseFrame {
        code,
        reason: truncate_reason(reason).into(),
    };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, socket.send(Message::Close(Some(frame)))).await;
}

/// A close reason is limited to 123 bytes (RFC 6455, section 5.5).
fn truncate_reason(reason: &str) -> String {
    let end = (0..=123.min(reason.len()))
        .rev()
        .find(|at| reason.is_char_boundary(*at));
    reason.get(..end.unwrap_or(0)).unwrap_or_default().to_owned()
}
