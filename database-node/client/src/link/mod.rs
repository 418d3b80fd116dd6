//! Message-oriented transports to a server.

#[cfg(target_arch = "wasm32")]
mod browser;
#[cfg(not(target_arch = "wasm32"))]
mod happy_eyeballs;
#[cfg(not(target_arch = "wasm32"))]
mod quic;
#[cfg(not(target_arch = "wasm32"))]
mod tls;
#[cfg(not(target_arch = "wasm32"))]
mod websocket;

use pliantdb_core::Error;
use tokio::sync::mpsc;

use crate::address::{Address, Transport};
use crate::options::Options;

/// Held by each writer task until it has flushed. The receiver closes when all of them have finished.
pub(crate) type FlushGuard = mpsc::Sender<std::convert::Infallible>;

/// Capacity of the send queue, in messages.
const QUEUE_CAPACITY: usize = 256;

/// A transport connection. Dropping `send`, or sending an empty message (never valid otherwise), flushes the queue and
/// closes the connection.
pub(crate) struct Link {
    pub(crate) send: mpsc::Sender<Vec<u8>>,
    pub(crate) receive: Receive,
}

/// The receiving half of a [`Link`].
pub(crate) enum Receive {
    #[cfg(not(target_arch = "wasm32"))]
    Quic(Box<quic::Receive>),
    #[cfg(not(target_arch = "wasm32"))]
    WebSocket(Box<websocket::Receive>),
    #[cfg(target_arch = "wasm32")]
    Browser(browser::Receive),
}

impl Receive {
    /// Returns the next message, or the reason why the connection closed.
    pub(crate) async fn next(&mut self) -> Result<Vec<u8>, String> {
        match self {
            #[cfg(not(target_arch = "wasm32"))]
            Self::Quic(receive) => receive.next().await,
            #[cfg(not(target_arch = "wasm32"))]
            Self::WebSocket(receive) => receive.next().await,
            #[cfg(target_arch = "wasm32")]
            Self::Browser(receive) => receive.next().await,
        }
    }
}

/// Fails with [`Error::Unreachable`], or [`Error::Invalid`] for invalid options.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) async fn connect(
    address: &Address,
    options: &Options,
    flush_guard: FlushGuard,
) -> Result<Link, Error> {
    match address.transport {
        Transport::Quic => quic::connect(address, options, flush_guard).await,
        Transport::WebSocket | Transport::WebSocketTls => {
            websocket::connect(address, options, flush_guard).await
        }
    }
}

/// Fails with [`Error::Unreachable`], or [`Error::Invalid`] for QUIC, which browsers do not expose.
#[cfg(target_arch = "wasm32")]
pub(crate) async fn connect(address: &Address, _: &Options, _: FlushGuard) -> Result<Link, Error> {
    match address.transport {
        Transport::Quic => Err(Error::Invalid(format!(
            "{address} is a QUIC address, which browsers do not support; use wss://"
        ))),
        Transport::WebSocket | Transport::WebSocketTls => browser::connect(address).await,
    }
}

fn unreachable(address: &Address, reason: impl std::fmt::Display) -> Error {
    Error::Unreachable(format!("cannot reach the server {address}: {reason}"))
}
