//! The QUIC listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_cluster_transport::socket;
use pliantdb_core::protocol::{
    ALPN, LANE_MESSAGE, LENGTH, Lane, MAX_HELLO, encode, framed, length_of, prefix,
};
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    Connection, Endpoint, EndpointConfig, IdleTimeout, Incoming, RecvStream, SendStream, ServerConfig,
    TransportConfig, VarInt,
};
use quinn_proto::RandomConnectionIdGenerator;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::access::Caller;
use crate::protocol::app::App;
use crate::protocol::incoming::{MessageReceiver, Received};
use crate::protocol::outgoing::Outgoing;
use crate::protocol::session::{self, Session};
use crate::security::certificate::{self, Certificate};
use crate::telemetry::metrics::Protocol;

/// How many messages that are too large for the lane a client may send concurrently. Each adds a stream window.
pub(crate) fn large_streams(memory_limit: u64) -> u32 {
    (memory_limit / (64 << 20)).clamp(3, 16) as u32
}

/// The receive window of a stream, in bytes. It grows with the memory limit, because it is buffered outside the budget.
pub(crate) fn stream_window(memory_limit: u64) -> u32 {
    (memory_limit / 2048).clamp(128 << 10, 1 << 20) as u32
}

/// The receive window before authentication, in bytes.
const HELLO_WINDOW: u32 = 64 << 10;

/// The send buffer capacity that an idle connection keeps, in bytes.
const IDLE_BUFFER: usize = 4 << 10;

/// Clients send a keep-alive every few seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// All bytes of a connection ID are random.
const CONNECTION_ID_LEN: usize = 12;

/// How long a client gets to read the remaining data before its connection is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Application close codes. Clients display the accompanying reason.
mod code {
    pub(super) const DONE: u32 = 0;
    /// The client violated the protocol.
    pub(super) const REFUSED: u32 = 1;
    pub(super) const SLOW: u32 = 2;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) stream_window: u32,
    pub(crate) large_streams: u32,
    /// How long a client may take to complete the handshake.
    pub(crate) hello_timeout: Duration,
    /// How long a response may wait for a stalled client, and how long a large request may take to arrive.
    pub(crate) send_timeout: Duration,
}

/// Opens the socket. `instance` goes into the stateless reset key, which nodes must not share even if they share the
/// certificate (RFC 9000, section 21.11).
pub(crate) fn bind(
    address: SocketAddr,
    certificate: &Certificate,
    instance: &str,
    stream_window: u32,
) -> Result<Endpoint, std::io::Error> {
    let socket = socket::bind_udp(address)?;
    let tls = certificate::tls(certificate, &[ALPN], false).map_err(io_error)?;
    let tls = QuicServerConfig::try_from(tls).map_err(io_error)?;
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config.transport_config(Arc::new(transport(stream_window)));
    // The key is stable across restarts, so that clients of the previous process learn immediately that their
    // connections are gone (RFC 9000, section 10.3).
    let reset = certificate.secret(&format!("stateless reset{instance}"));
    let reset = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &reset);
    let mut endpoint = EndpointConfig::new(Arc::new(reset));
    // Every unknown ID gets a reset, because the previous process's IDs cannot be validated. IDs are long because quinn
    // does not check the ID of a Retry packet for collisions. With its default of 24 random bits and thousands of
    // connections, one in a few hundred collides.
    endpoint.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(CONNECTION_ID_LEN)));
    Endpoint::new(endpoint, Some(config), socket, Arc::new(quinn::TokioRuntime))
}

fn transport(stream_window: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        // Raised after authentication.
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .receive_window(VarInt::from_u32(HELLO_WINDOW))
        .stream_receive_window(VarInt::from_u32(stream_window))
        .send_window(4 * u64::from(stream_window))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok());
    transport
}

fn io_error(error: impl std::fmt::Display) -> std::io::Error {
    std::io::Error::other(error.to_string())
}

/// Serves connections until `stop` is cancelled, then completes the requests in flight and returns.
pub(crate) async fn serve(endpoint: Endpoint, app: Arc<App>, limits: Limits, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(limits.connections));
    let mut connections = JoinSet::new();
    loop {
        let incoming = tokio::select! {
            Some(incoming) = endpoint.accept() => incoming,
            () = stop.cancelled() => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            app.metrics.connection_refused(Protocol::Quic);
            incoming.refuse();
            continue;
        };
        // Under load, require address validation.
        if permits.available_permits() < limits.connections / 2 && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                tracing::debug!(%error, "Failed to send a QUIC Retry packet");
            }
            continue;
        }
        connections.spawn(connection(
            incoming,
            permit,
            Arc::clone(&app),
            limits,
            stop.clone(),
        ));
    }
    while connections.join_next().await.is_some() {}
    endpoint.close(VarInt::from_u32(code::DONE), b"the server has stopped");
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
}

/// Serves one connection. The handshake and request futures are boxed to keep idle connections small.
fn connection(
    incoming: Incoming,
    permit: OwnedSemaphorePermit,
    app: Arc<App>,
    limits: Limits,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send {
    let peer = socket::canonical(incoming.remote_address());
    let greeting = handshake(incoming, peer, Arc::clone(&app));
    let greeting = Box::pin(tokio::time::timeout(limits.hello_timeout, greeting));
    async move {
        match greeting.await {
            Ok(Ok(authenticated)) => run_session(authenticated, peer, &app, limits, stop).await,
            Ok(Err(error)) => tracing::debug!(%peer, error, "Handshake failed"),
            Err(_) => tracing::debug!(%peer, "Handshake timed out"),
        }
        drop(permit);
    }
}

struct Authenticated {
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    lane: Lane,
    caller: Caller,
}

/// Reads the client's first message and responds to it.
async fn handshake(incoming: Incoming, peer: SocketAddr, app: Arc<App>) -> Result<Authenticated, String> {
    let connection = incoming.await.map_err(|error| error.to_string())?;
    let (mut send, mut receive) = connection.accept_bi().await.map_err(|error| error.to_string())?;
    let mut lane = Lane::new(MAX_HELLO);
    let hello = match next_message(&mut lane, &mut receive).await {
        Ok(Some(hello)) => hello,
        Ok(None) => return Err("the client disconnected".to_owned()),
        Err(error) => {
            connection.close(VarInt::from_u32(code::REFUSED), error.as_bytes());
            return Err(error);
        }
    };
    let (greeting, caller) = session::handshake(&app, peer, session::Audience::Clients, &hello).await;
    let mut bytes = Vec::new();
    let framed = encode(&greeting).map(|greeting| framed(&greeting, &mut bytes));
    if let (Ok(Ok(())), Err(error)) = (framed, send.write_all(&bytes).await) {
        return Err(error.to_string());
    }
    let Some(caller) = caller else {
        let _ = send.finish();
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection.closed()).await;
        return Err("the client was refused".to_owned());
    };
    Ok(Authenticated {
        connection,
        send,
        receive,
        lane,
        caller,
    })
}

/// Serves an authenticated client until it disconnects or the server stops.
async fn run_session(
    authenticated: Authenticated,
    peer: SocketAddr,
    app: &Arc<App>,
    limits: Limits,
    stop: CancellationToken,
) {
    let Authenticated {
        connection,
        send,
        receive,
        mut lane,
        caller,
    } = authenticated;
    lane.allow(app.max_body_size.min(LANE_MESSAGE));
    // It covers every stream, so that one that waits for memory never blocks another.
    connection.set_receive_window(VarInt::from_u32(
        (1 + limits.large_streams) * limits.stream_window,
    ));
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(limits.large_streams));
    let _open = app.metrics.track_connection(Protocol::Quic);
    let (out, outgoing) = mpsc::channel(32);
    let backlog = limits.stream_window as usize;
    let session = Session::new(Arc::clone(app), caller, Protocol::Quic, out, backlog);
    let writer = tokio::spawn(write_loop(
        connection.clone(),
        send,
        outgoing,
        limits.send_timeout,
    ));
    let result = tokio::select! {
        result = read_loop(&connection, receive, lane, &session, limits, stop) => result,
        () = session.evicted() => return close_slow(&connection),
    };
    let (code, reason) = match result {
        Ok(true) => {
            session.notify_shutdown().await;
            session.drain().await;
            (code::DONE, "the server is shutting down".to_owned())
        }
        Ok(false) => (code::DONE, String::new()),
        Err(reason) => {
            tracing::debug!(%peer, reason, "Closing a connection");
            (code::REFUSED, reason)
        }
    };
    let evicted = session.evicted();
    drop(session);
    tokio::select! {
        // It ends when the queue is flushed or the send times out.
        _ = writer => {}
        () = evicted => return close_slow(&connection),
    }
    if code == code::DONE && connection.close_reason().is_none() {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection.closed()).await;
    }
    connection.close(VarInt::from_u32(code), reason.as_bytes());
}

/// Passes incoming messages to the session. Returns `true` if it ended because the server is stopping.
async fn read_loop(
    connection: &Connection,
    mut receive: RecvStream,
    mut lane: Lane,
    session: &Session,
    limits: Limits,
    stop: CancellationToken,
) -> Result<bool, String> {
    let mut large = JoinSet::new();
    loop {
        tokio::select! {
            chunk = receive.read_chunk(LANE_MESSAGE, true) => match chunk {
                Ok(Some(chunk)) => {
                    lane.push(&chunk.bytes);
                    Box::pin(handle_messages(&mut lane, session)).await?;
                }
                // The client closed its stream, so requests in flight are abandoned.
                Ok(None) => return Ok(false),
                Err(error) => {
                    tracing::debug!(%error, "Client disconnected");
                    return Ok(false);
                }
            },
            stream = connection.accept_uni() => match stream {
                Ok(stream) => {
                    large.spawn(read_large(stream, session.receiver(), limits.send_timeout));
                }
                Err(_) => return Ok(false),
            },
            Some(message) = large.join_next(), if !large.is_empty() => {
                if let Ok(message) = message
                    && let Some(message) = message?
                {
                    Box::pin(session.handle_received(message)).await.map_err(|error| error.to_string())?;
                }
            },
            () = stop.cancelled() => return Ok(true),
        }
    }
}

/// Reads a message from its own stream, or returns `None` if the client aborts it.
async fn read_large(
    mut stream: RecvStream,
    receiver: MessageReceiver,
    send_timeout: Duration,
) -> Result<Option<Received>, String> {
    let timed_out = |_| "timed out receiving a message".to_owned();
    let mut length = [0; LENGTH];
    let reading = stream.read_exact(&mut length);
    // A read error means that the client cancelled the request or disconnected.
    if tokio::time::timeout(send_timeout, reading)
        .await
        .map_err(timed_out)?
        .is_err()
    {
        return Ok(None);
    }
    let mut remaining = length_of(length, receiver.max_length).map_err(|error| error.to_string())?;
    let mut message = receiver.receive(remaining, send_timeout);
    while remaining > 0 {
        let reading = tokio::time::timeout_at(message.deadline(), stream.read_chunk(remaining, true));
        let Ok(Some(chunk)) = reading.await.map_err(timed_out)? else {
            return Ok(None);
        };
        remaining -= chunk.bytes.len();
        message.push(&chunk.bytes).await;
    }
    Ok(Some(message.finish().await))
}

/// Passes all complete messages to the session.
async fn handle_messages(lane: &mut Lane, session: &Session) -> Result<(), String> {
    while let Some(message) = lane.message().map_err(|error| error.to_string())? {
        session
            .handle_message(message)
            .await
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn next_message(lane: &mut Lane, receive: &mut RecvStream) -> Result<Option<Vec<u8>>, String> {
    loop {
        if let Some(message) = lane.message().map_err(|error| error.to_string())? {
            return Ok(Some(message.to_vec()));
        }
        let chunk = receive
            .read_chunk(MAX_HELLO, true)
            .await
            .map_err(|error| error.to_string())?;
        match chunk {
            Some(chunk) => lane.push(&chunk.bytes),
            None => return Ok(None),
        }
    }
}

/// Sends queued messages in batches until the queue is closed.
async fn write_loop(
    connection: Connection,
    mut lane: SendStream,
    mut outgoing: mpsc::Receiver<Box<Outgoing>>,
    send_timeout: Duration,
) {
    let (mut waiting, mut bytes) = (Vec::new(), Vec::new());
    let mut large = JoinSet::new();
    while outgoing.recv_many(&mut waiting, 32).await > 0 {
        let mut held = Vec::new();
        for message in waiting.drain(..) {
            if message.bytes.len() > LANE_MESSAGE && !message.is_ordered {
                large.spawn(write_large(connection.clone(), message, send_timeout));
            } else if framed(&message.bytes, &mut bytes).is_ok() {
                held.push(message);
            }
        }
        match tokio::time::timeout(send_timeout, lane.write_all(&bytes)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => return close_slow(&connection),
        }
        bytes.clear();
        // Do not retain a burst's buffer for the lifetime of the connection.
        bytes.shrink_to(if outgoing.is_empty() {
            IDLE_BUFFER
        } else {
            2 * LANE_MESSAGE
        });
        drop(held);
        while large.try_join_next().is_some() {}
    }
    while large.join_next().await.is_some() {}
    let _ = lane.finish();
}

async fn write_large(connection: Connection, message: Box<Outgoing>, send_timeout: Duration) {
    let sent = tokio::time::timeout(send_timeout, async {
        let mut stream = connection.open_uni().await.ok()?;
        stream.write_all(&prefix(&message.bytes).ok()?).await.ok()?;
        stream.write_chunk(message.bytes.clone()).await.ok()?;
        stream.finish().ok()?;
        // The bytes stay in memory until the client has acknowledged them.
        stream.stopped().await.ok()
    });
    if sent.await.is_err() {
        close_slow(&connection);
    }
}

fn close_slow(connection: &Connection) {
    let reason = b"the client is too slow to read its responses or to send its requests";
    connection.close(VarInt::from_u32(code::SLOW), reason);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nodes_that_share_a_certificate_have_different_reset_tokens() {
        let data = tempfile::tempdir().unwrap();
        let certificate = Certificate::self_signed(data.path()).unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let token = async |instance: &str| {
            let endpoint = bind(any, &certificate, instance, stream_window(0)).unwrap();
            let client = tokio::net::UdpSocket::bind(any).await.unwrap();
            // A short-header packet of an unknown connection. The response ends with the token.
            client
                .send_to(&[0x40; 100], endpoint.local_addr().unwrap())
                .await
                .unwrap();
            let mut reset = [0; 100];
            let received = tokio::time::timeout(IDLE_TIMEOUT, client.recv(&mut reset)).await;
            let length = received.unwrap().unwrap();
            *reset.get(..length).unwrap().last_chunk::<16>().unwrap()
        };
        let first = token("a").await;
        assert_eq!(token("a").await, first, "a restart keeps the key");
        assert_ne!(token("b").await, first);
    }
}
