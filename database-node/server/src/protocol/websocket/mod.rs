//! The WebSocket transport.

mod frames;

use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::close_code;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use pliantdb_core::protocol::{MAX_HELLO, encode};
use tokio::io::{AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::frames::{FrameReader, Part};
use crate::access::{Caller, Peer};
use crate::protocol::app::{App, OpenWebSocket};
use crate::protocol::incoming::IncomingMessage;
use crate::protocol::outgoing::Outgoing;
use crate::protocol::session::{self, Audience, Session};
use crate::telemetry::metrics::Protocol;

const PING_INTERVAL: Duration = Duration::from_secs(10);

/// How long a connection may receive nothing, not even a pong, and how long a message may take to arrive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client gets to read the remaining data before its connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// In bytes, allocated per connection.
const READ_BUFFER: usize = 16 << 10;

const BINARY: OpCode = OpCode::Data(Data::Binary);

type Reader = FrameReader<BufReader<ReadHalf<TokioIo<Upgraded>>>>;
type Writer = WriteHalf<TokioIo<Upgraded>>;

/// Serves a connection in the background, once its upgrade has completed.
pub(crate) fn accept(
    upgrade: OnUpgrade,
    app: Arc<App>,
    (peer, audience): (Peer, Audience),
    guard: OpenWebSocket,
) {
    tokio::spawn(async move {
        match upgrade.await {
            Ok(stream) => connection(stream, peer.0, audience, &app).await,
            Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
        }
        drop(guard);
    });
}

async fn connection(stream: Upgraded, peer: SocketAddr, audience: Audience, app: &Arc<App>) {
    let (reader, mut writer) = tokio::io::split(TokioIo::new(stream));
    let mut reader = FrameReader::new(BufReader::with_capacity(READ_BUFFER, reader), MAX_HELLO);
    let caller = match Box::pin(handshake((&mut reader, &mut writer), peer, audience, app)).await {
        Ok(caller) => caller,
        Err(reason) => return close(writer, &reason).await,
    };
    reader.max_message = audience.max_message(app);
    let _open = app.metrics.track_connection(Protocol::WebSocket);
    let (out, outgoing) = mpsc::channel(32);
    let session = Session::new(Arc::clone(app), caller, Protocol::WebSocket, out, 0);
    let (pong, pongs) = watch::channel(Vec::new());
    let writing = write_loop(writer, outgoing, pongs, app.request_timeout);
    let mut writer = AbortOnDropHandle::new(tokio::spawn(writing));
    let result = tokio::select! {
        result = read_loop(reader, &session, &pong, app.websockets.stopped()) => result,
        // The writer disconnects a client that does not read.
        _ = &mut writer => return,
        () = session.evicted() => return,
    };
    let reason = match result {
        Ok(ControlFlow::Break(reason)) => reason,
        Ok(ControlFlow::Continue(())) => {
            session.notify_shutdown().await;
            session.drain().await;
            close_reason(close_code::AWAY, "the server is shutting down")
        }
        Err(reason) => {
            tracing::debug!(%peer, reason, "Closing a connection");
            close_reason(close_code::PROTOCOL, &reason)
        }
    };
    let evicted = session.evicted();
    drop(session);
    let flushed = tokio::select! {
        flushed = writer => flushed,
        () = evicted => return,
    };
    if let Ok(Some(writer)) = flushed {
        close(writer, &reason).await;
    }
}

/// Reads the client's first message and responds to it. The error is the reason to close the connection with.
async fn handshake(
    (reader, writer): (&mut Reader, &mut Writer),
    peer: SocketAddr,
    audience: Audience,
    app: &App,
) -> Result<Caller, Vec<u8>> {
    let failed = |error: io::Error| close_reason(close_code::PROTOCOL, &error.to_string());
    let timed_out = |_| close_reason(close_code::POLICY, "timed out waiting for the client's handshake");
    let (deadline, mut hello) = (Instant::now() + app.header_timeout, Vec::new());
    loop {
        let part = timeout_at(deadline, reader.next()).await.map_err(timed_out)?;
        let Part::Data { bytes, is_last } = part.map_err(failed)? else {
            return Err(close_reason(
                close_code::PROTOCOL,
                "the first message must be binary",
            ));
        };
        hello.extend(bytes);
        if is_last {
            break;
        }
    }
    let (greeting, caller) = session::handshake(app, peer, audience, &hello).await;
    let greeting = encode(&greeting).map_err(io::Error::other).map_err(failed)?;
    frames::write(writer, BINARY, &[&greeting])
        .await
        .map_err(failed)?;
    caller.ok_or_else(|| close_reason(close_code::POLICY, "the client was refused"))
}

/// Passes incoming messages to the session. Returns `Break` with the client's reason if it disconnects, and `Continue` if the
/// server stops.
async fn read_loop(
    mut reader: Reader,
    session: &Session,
    pong: &watch::Sender<Vec<u8>>,
    stop: CancellationToken,
) -> Result<ControlFlow<Vec<u8>>, String> {
    let mut partial: Option<IncomingMessage> = None;
    loop {
        let deadline = partial
            .as_ref()
            .map_or_else(|| Instant::now() + IDLE_TIMEOUT, IncomingMessage::deadline);
        let part = tokio::select! {
            part = timeout_at(deadline, reader.next()) => part,
            () = stop.cancelled() => return Ok(ControlFlow::Continue(())),
        };
        let part = part.map_err(|_| "timed out waiting for a pong, or for the rest of a message")?;
        let handled = match (part.map_err(|error| error.to_string())?, partial.take()) {
            (Part::Data { bytes, is_last: true }, None) => session.handle_message(&bytes).await,
            (Part::Data { bytes, is_last }, message) => {
                let mut message =
                    message.unwrap_or_else(|| session.receiver().receive(reader.max_length(), IDLE_TIMEOUT));
                message.push(&bytes).await;
                if !is_last {
                    partial = Some(message);
                    continue;
                }
                Box::pin(async { session.handle_received(message.finish().await).await }).await
            }
            (Part::Close(reason), _) => return Ok(ControlFlow::Break(reason)),
            (control, message) => {
                partial = message;
                if let Part::Ping(payload) = control {
                    pong.send_replace(payload);
                }
                continue;
            }
        };
        handled.map_err(|error| error.to_string())?;
    }
}

/// Sends queued messages until the queue is closed. Returns `None` if the client has disconnected or is not reading.
async fn write_loop(
    mut writer: Writer,
    mut outgoing: mpsc::Receiver<Box<Outgoing>>,
    mut pongs: watch::Receiver<Vec<u8>>,
    send_timeout: Duration,
) -> Option<Writer> {
    let (mut waiting, mut next_ping) = (Vec::new(), Instant::now() + PING_INTERVAL);
    loop {
        let control = tokio::select! {
            count = outgoing.recv_many(&mut waiting, 32) => match count {
                0 => return Some(writer),
                _ => None,
            },
            Ok(()) = pongs.changed() => Some((Control::Pong, pongs.borrow_and_update().clone())),
            () = sleep_until(next_ping) => {
                next_ping = Instant::now() + PING_INTERVAL;
                Some((Control::Ping, Vec::new()))
            }
        };
        let (opcode, payloads) = match &control {
            Some((kind, payload)) => (OpCode::Control(*kind), vec![payload.as_slice()]),
            None => (BINARY, waiting.iter().map(|message| &*message.bytes).collect()),
        };
        let sending = frames::write(&mut writer, opcode, &payloads);
        timeout(send_timeout, sending).await.ok()?.ok()?;
        waiting.clear();
    }
}

async fn close(mut writer: Writer, reason: &[u8]) {
    let closing = async {
        frames::write(&mut writer, OpCode::Control(Control::Close), &[reason]).await?;
        writer.shutdown().await
    };
    let _ = timeout(CLOSE_TIMEOUT, closing).await;
}

/// The payload of a close frame, whose text is limited to 123 bytes (RFC 6455, section 5.5).
fn close_reason(code: u16, text: &str) -> Vec<u8> {
    let end = (0..=123.min(text.len()))
        .rev()
        .find(|at| text.is_char_boundary(*at));
    let text = text.get(..end.unwrap_or(0)).unwrap_or_default();
    [&code.to_be_bytes(), text.as_bytes()].concat()
}
