//! The QUIC transport.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::Error;
use pliantdb_core::protocol::{
    ALPN, LANE_MESSAGE, LENGTH, Lane, MAX_SERVER_MESSAGE, framed, length_of, prefix,
};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, Connection, Endpoint, IdleTimeout, RecvStream, SendStream, TransportConfig, VarInt,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::happy_eyeballs::first_success;
use super::{FlushGuard, Link, QUEUE_CAPACITY, tls, unreachable};
use crate::address::Address;
use crate::options::Options;

/// Keep-alive interval. A restarted server responds with a reset, so this bounds how long a client that only receives
/// takes to detect the lost connection.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of large responses received concurrently.
const MAX_LARGE_STREAMS: u32 = 64;
/// Receive window per stream.
const WINDOW: u32 = 8 << 20;

pub(crate) struct Receive {
    connection: Connection,
    stream: RecvStream,
    lane: Lane,
    large: JoinSet<Result<Vec<u8>, String>>,
    /// Must outlive the connection.
    _endpoint: Endpoint,
}

pub(super) async fn connect(
    address: &Address,
    options: &Options,
    flush_guard: FlushGuard,
) -> Result<Link, Error> {
    let tls = tls::config(address, options, ALPN)?;
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(Error::invalid)?));
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(IdleTimeout::try_from(IDLE_TIMEOUT).ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(MAX_LARGE_STREAMS))
        .stream_receive_window(VarInt::from_u32(WINDOW));
    config.transport_config(Arc::new(transport));
    let resolved = tokio::net::lookup_host((address.host_name(), address.port)).await;
    let resolved = resolved.map_err(|error| unreachable(address, error))?;
    let attempts = resolved.map(|to| connect_to(to, address.host_name(), config.clone()));
    let (endpoint, connection) = first_success(attempts)
        .await
        .map_err(|error| unreachable(address, error))?;
    open(address, endpoint, connection, flush_guard).await
}

async fn connect_to(
    to: SocketAddr,
    host: &str,
    config: ClientConfig,
) -> Result<(Endpoint, Connection), String> {
    let from: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let endpoint = Endpoint::client(from).map_err(|error| error.to_string())?;
    let connecting = endpoint
        .connect_with(config, to, host)
        .map_err(|error| error.to_string())?;
    let connection = connecting.await.map_err(|error| error.to_string())?;
    Ok((endpoint, connection))
}

async fn open(
    address: &Address,
    endpoint: Endpoint,
    connection: Connection,
    flush_guard: FlushGuard,
) -> Result<Link, Error> {
    let (send, stream) = connection
        .open_bi()
        .await
        .map_err(|error| unreachable(address, error))?;
    let (out, outgoing) = mpsc::channel(QUEUE_CAPACITY);
    let writing = write(connection.clone(), send, outgoing);
    tokio::spawn(async move {
        writing.await;
        drop(flush_guard);
    });
    let receive = Receive {
        connection,
        stream,
        lane: Lane::new(MAX_SERVER_MESSAGE),
        large: JoinSet::new(),
        _endpoint: endpoint,
    };
    Ok(Link {
        send: out,
        receive: super::Receive::Quic(Box::new(receive)),
    })
}

impl Receive {
    pub(super) async fn next(&mut self) -> Result<Vec<u8>, String> {
        loop {
            if let Some(message) = self.lane.message().map_err(|error| error.to_string())? {
                return Ok(message.to_vec());
            }
            tokio::select! {
                chunk = self.stream.read_chunk(WINDOW as usize, true) => match chunk {
                    Ok(Some(chunk)) => self.lane.push(&chunk.bytes),
                    Ok(None) if self.large.is_empty() => return Err(self.close_reason()),
                    Ok(None) => {}
                    Err(_) => return Err(self.close_reason()),
                },
                stream = self.connection.accept_uni() => match stream {
                    Ok(stream) => drop(self.large.spawn(read_large(stream))),
                    Err(error) => return Err(error.to_string()),
                },
                Some(message) = self.large.join_next(), if !self.large.is_empty() => match message {
                    Ok(Ok(message)) => return Ok(message),
                    Ok(Err(error)) => return Err(error),
                    Err(error) => return Err(error.to_string()),
                },
            }
        }
    }

    fn close_reason(&self) -> String {
        match self.connection.close_reason() {
            Some(reason) => reason.to_string(),
            None => "the server closed the connection".to_owned(),
        }
    }
}

/// Sends queued messages in batches until the link is closed.
async fn write(connection: Connection, mut lane: SendStream, mut outgoing: mpsc::Receiver<Vec<u8>>) {
    let (mut batch, mut bytes) = (Vec::new(), Vec::new());
    let (mut large, mut is_closing) = (JoinSet::new(), false);
    while !is_closing && outgoing.recv_many(&mut batch, 64).await > 0 {
        for message in batch.drain(..) {
            is_closing |= message.is_empty();
            if is_closing {
                break;
            }
            if message.len() > LANE_MESSAGE {
                large.spawn(write_large(connection.clone(), message));
            } else if framed(&message, &mut bytes).is_err() {
                return;
            }
        }
        if lane.write_all(&bytes).await.is_err() {
            return;
        }
        bytes.clear();
        while large.try_join_next().is_some() {}
    }
    while large.join_next().await.is_some() {}
    let _ = lane.finish();
    // Closing before the peer has acknowledged the stream could lose the last messages.
    let _ = tokio::time::timeout(Duration::from_secs(1), lane.stopped()).await;
    connection.close(VarInt::from_u32(0), b"");
}

/// Reads a large message from its dedicated stream.
async fn read_large(mut stream: RecvStream) -> Result<Vec<u8>, String> {
    let mut length = [0; LENGTH];
    stream
        .read_exact(&mut length)
        .await
        .map_err(|error| error.to_string())?;
    let mut message = vec![0; length_of(length, MAX_SERVER_MESSAGE).map_err(|error| error.to_string())?];
    stream
        .read_exact(&mut message)
        .await
        .map_err(|error| error.to_string())?;
    Ok(message)
}

async fn write_large(connection: Connection, message: Vec<u8>) -> Option<()> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.write_all(&prefix(&message).ok()?).await.ok()?;
    stream.write_all(&message).await.ok()?;
    stream.finish().ok()
}
