//! One request to a node and its response.

use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Covers both the TCP and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// In bytes. Large enough for the status of a cluster with thousands of databases.
const MAX_RESPONSE_SIZE: usize = 8 << 20;

/// The address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The DNS name, which the node's certificate must cover.
    pub host: String,
    /// The address of the admin listener.
    pub socket: SocketAddr,
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
}

/// Why there is no response.
pub(super) enum TransportError {
    /// The request was not sent.
    NotSent(String),
    /// The request may have been sent.
    NoResponse(String),
}

/// Sends a request on a new connection, and waits up to `response_timeout` for the whole response.
pub(super) async fn exchange(
    tls: &TlsConnector,
    node: &Address,
    request: Request<Full<Bytes>>,
    response_timeout: Duration,
) -> Result<Response, TransportError> {
    let stream = match timeout(CONNECT_TIMEOUT, connect(tls, node)).await {
        Ok(connected) => connected.map_err(TransportError::NotSent)?,
        Err(_) => {
            return Err(TransportError::NotSent(format!(
                "connection timed out after {CONNECT_TIMEOUT:?}"
            )));
        }
    };
    match timeout(response_timeout, send(stream, request)).await {
        Ok(result) => result.map_err(TransportError::NoResponse),
        Err(_) => Err(TransportError::NoResponse(format!(
            "no response within {response_timeout:?}"
        ))),
    }
}

async fn connect(tls: &TlsConnector, node: &Address) -> Result<TlsStream<TcpStream>, String> {
    let name = ServerName::try_from(node.host.clone());
    let name = name.map_err(|_| format!("{:?} is not a valid TLS server name", node.host))?;
    let stream = TcpStream::connect(node.socket).await;
    let stream = stream.map_err(|error| error.to_string())?;
    tls.connect(name, stream).await.map_err(|error| error.to_string())
}

pub(super) async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
) -> Result<Response, String> {
    let opened = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = opened.map_err(|error| error.to_string())?;
    let receive = async move {
        let response = sender.send_request(request).await;
        let response = response.map_err(|error| error.to_string())?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_SIZE)
            .collect()
            .await;
        let body = body
            .map_err(|error| format!("cannot read the response: {error}"))?
            .to_bytes();
        Ok(Response { status, body })
    };
    // The connection future drives the I/O and ends after the response. Its errors also surface in the response.
    let (response, _) = tokio::join!(receive, connection);
    response
}
