//! Accepting connections and serving HTTP/1.1 on them, within limits, with TLS or without.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use hyper::Request;
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use pliantdb_cluster_transport::socket::canonical;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::allowance::{Allowance, Allowed};
use crate::metrics::{Door, Metrics};

/// How long to wait when no connection can be accepted, for example for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Whose connection it is; an extension of each of its requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer(pub(crate) SocketAddr);

impl Peer {
    /// For requests that did not come by a listener of ours.
    pub(crate) const UNKNOWN: Self = Self(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0));
}

/// What a listener allows its clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) header_timeout: Duration,
    /// How long an answer may wait for a client that does not read it, or is gone.
    pub(crate) send_timeout: Duration,
    /// How long a connection may send one more request after the stop. Closing an idle connection at once fails the request
    /// that its client is just sending.
    pub(crate) linger: Duration,
}

/// Serves connections until `stop` is cancelled; then accepts no more, lets each connection finish the
/// request it is at, and returns when all are closed. They are counted if there are metrics for them.
///
/// `axum::serve` would do but for the limits: it has no time-out for headers.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    limits: Limits,
    tls: Option<TlsAcceptor>,
    metrics: Option<Arc<Metrics>>,
    stop: CancellationToken,
) {
    let connections = TaskTracker::new();
    let places = Arc::new(Semaphore::new(limits.connections));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        // Each of many clients can fill one with half-sent headers.
        .max_buf_size(16 * 1024);
    loop {
        let accept = async {
            let place = Arc::clone(&places).acquire_owned().await;
            (place, listener.accept().await)
        };
        let (place, accepted) = tokio::select! {
            accepted = accept => accepted,
            () = stop.cancelled() => break,
        };
        let (stream, peer) = match accepted {
            Ok((stream, peer)) => (stream, canonical(peer)),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot turn off Nagle's algorithm");
        }
        if let Err(error) = set_tcp_user_timeout(&stream, milliseconds(limits.send_timeout)) {
            tracing::debug!(%error, "cannot limit the time that answers wait for a client");
        }
        let allowance = Allowance::default();
        let stream = Allowed::new(stream, allowance.clone());
        let routes = TowerToHyperService::new(router.clone());
        let stopping = stop.clone();
        // Not by layers, of which every route would get its own with each connection.
        let service = service_fn(move |request: Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(Peer(peer));
            request.extensions_mut().insert(allowance.clone());
            let (response, stopping) = (routes.call(request), stopping.clone());
            async move {
                let mut response = response.await?;
                if stopping.is_cancelled() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    response
                        .headers_mut()
                        .insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let open = metrics
            .as_ref()
            .map(|metrics| metrics.connection_opens(Door::Http));
        let (http, tls, stop) = (http.clone(), tls.clone(), stop.clone());
        connections.spawn(async move {
            let stop = async {
                stop.cancelled().await;
                tokio::time::sleep(limits.linger).await;
            };
            match tls {
                None => converse(&http, TokioIo::new(stream), service, stop).await,
                Some(tls) => match tokio::time::timeout(limits.header_timeout, tls.accept(stream)).await {
                    Ok(Ok(stream)) => converse(&http, TokioIo::new(stream), service, stop).await,
                    Ok(Err(error)) => tracing::debug!(%peer, %error, "a TLS handshake failed"),
                    Err(_) => tracing::debug!(%peer, "a TLS handshake took too long"),
                },
            }
            drop((place, open));
        });
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Serves one connection to its end, or to the end of the request that it is at when `stop` resolves.
async fn converse<I, S>(http: &http1::Builder, io: I, service: S, stop: impl Future<Output = ()>)
where
    I: Read + Write + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response, Error = Infallible>,
{
    let mut connection = pin!(http.serve_connection(io, service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended early");
    }
}

fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
