//! Accepts connections and serves HTTP/1.1 on them, with limits and optional TLS.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use pliantdb_cluster_transport::socket::canonical;
use pliantdb_core::sync::Mutex;
#[cfg(target_os = "linux")]
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access::Peer;
use crate::telemetry::metrics::{Metrics, Protocol};

/// The delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Clients reconnect this often, so that a load balancer can spread them over nodes that were added or restarted meanwhile.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(300);

/// A load balancer must be the one that closes an idle connection, or it responds with 502. Google's wait for 600 s.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(620);

/// How many bytes the kernel queues for a slow reader. By default it takes megabytes, which count against the memory limit.
#[cfg(target_os = "linux")]
const MAX_UNSENT: u32 = 64 << 10;

tokio::task_local! {
    static DISCONNECT: CancellationToken;
}

/// The token that closes the connection of the current HTTP request. `None` if an embedding program serves it.
pub(crate) fn disconnect() -> Option<CancellationToken> {
    DISCONNECT.try_with(CancellationToken::clone).ok()
}

/// Serves a request without the router, or returns it.
pub(crate) type Shortcut = Arc<
    dyn Fn(Request<Body>, Peer) -> ControlFlow<BoxFuture<'static, Response>, Request<Body>> + Send + Sync,
>;

/// A response extension that replaces the connection's permit, so that long streams cannot keep ordinary requests out. The
/// response must close the connection.
#[derive(Clone)]
pub(crate) struct StreamPermit(Arc<OwnedSemaphorePermit>);

impl StreamPermit {
    pub(crate) fn new(permit: OwnedSemaphorePermit) -> Self {
        Self(Arc::new(permit))
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    /// How long a connection may take for its first request's headers, and may be idle while others wait for its permit.
    pub(crate) header_timeout: Duration,
    /// How long it may be idle otherwise, if that is longer.
    pub(crate) idle_timeout: Duration,
    /// How long a response may wait for a client that is stalled or disconnected. Only Linux enforces it.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) send_timeout: Duration,
    /// How long a connection may send one more request after the stop. Closing an idle connection at once fails the request
    /// that its client is just sending.
    pub(crate) linger: Duration,
    /// The next response on an older connection closes it.
    pub(crate) max_age: Duration,
}

/// Serves connections until `stop` is cancelled, then lets each finish its current request and returns.
///
/// `axum::serve` is not used because it has no header timeout.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    shortcut: Option<Shortcut>,
    limits: Limits,
    tls: Option<TlsAcceptor>,
    metrics: Option<Arc<Metrics>>,
    stop: CancellationToken,
) {
    let connections = TaskTracker::new();
    let permits = Arc::new(Semaphore::new(limits.connections));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        // It starts when the previous response ends.
        .header_read_timeout(limits.idle_timeout.max(limits.header_timeout))
        // Kept small, because every client can fill its buffer with incomplete headers.
        .max_buf_size(16 * 1024);
    loop {
        let accept = async {
            let permit = Arc::clone(&permits).acquire_owned().await;
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            accepted = accept => accepted,
            () = stop.cancelled() => break,
        };
        let (stream, peer) = match accepted {
            Ok((stream, peer)) => (stream, canonical(peer)),
            Err(error) => {
                tracing::warn!(%error, "Failed to accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "Failed to set TCP_NODELAY");
        }
        #[cfg(target_os = "linux")]
        if let Err(error) = set_tcp_user_timeout(&stream, milliseconds(limits.send_timeout)) {
            tracing::debug!(%error, "Failed to set TCP_USER_TIMEOUT");
        }
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT) {
            tracing::debug!(%error, "Failed to set TCP_NOTSENT_LOWAT");
        }
        let routes = TowerToHyperService::new(router.clone());
        // A token of its own, because every use of a token takes its lock.
        let (stop, shortcut) = (stop.child_token(), shortcut.clone());
        let (stopping, opened) = (stop.clone(), Instant::now());
        let permit = Arc::new(Mutex::new(permit.ok().map(Arc::new)));
        let held = Arc::clone(&permit);
        let (requests, permits) = (Arc::new(AtomicU64::new(0)), Arc::clone(&permits));
        let counted = Arc::clone(&requests);
        // Not a layer, which would be instantiated for every route on every connection.
        let service = service_fn(move |request: Request<Incoming>| {
            counted.fetch_add(1, Ordering::Relaxed);
            let request = request.map(Body::new);
            let taken = match &shortcut {
                Some(shortcut) => shortcut(request, Peer(peer)),
                None => ControlFlow::Continue(request),
            };
            let response = match taken {
                ControlFlow::Break(response) => response.map(Ok).left_future(),
                ControlFlow::Continue(mut request) => {
                    request.extensions_mut().insert(Peer(peer));
                    routes.call(request).boxed().right_future()
                }
            };
            let (stopping, held) = (stopping.clone(), Arc::clone(&held));
            async move {
                let mut response: Response = response.await?;
                if let Some(StreamPermit(permit)) = response.extensions_mut().remove::<StreamPermit>() {
                    *held.lock() = Some(permit);
                }
                let is_last = stopping.is_cancelled() || opened.elapsed() >= limits.max_age;
                if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    response
                        .headers_mut()
                        .insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let open = metrics
            .as_ref()
            .map(|metrics| metrics.track_connection(Protocol::Http));
        let (http, tls) = (http.clone(), tls.clone());
        connections.spawn(async move {
            let stop = async {
                let idle = idle_without_permits(&requests, &permits, limits.header_timeout);
                if stop.run_until_cancelled(idle).await.is_none() {
                    tokio::time::sleep(limits.linger).await;
                }
            };
            let timeout = async {
                tokio::time::sleep(limits.header_timeout).await;
                if requests.load(Ordering::Relaxed) > 0 {
                    std::future::pending::<()>().await;
                }
            };
            let serving = async {
                match tls {
                    None => serve_connection(&http, TokioIo::new(stream), service, stop).await,
                    Some(tls) => match tls.accept(stream).await {
                        Ok(stream) => serve_connection(&http, TokioIo::new(stream), service, stop).await,
                        Err(error) => tracing::debug!(%peer, %error, "TLS handshake failed"),
                    },
                }
            };
            tokio::select! {
                () = serving => {}
                () = timeout => tracing::debug!(%peer, "Connection sent no request in time"),
            }
            drop((permit, open));
        });
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Resolves once a connection has started no request for a whole `period`, and all permits are taken.
async fn idle_without_permits(requests: &AtomicU64, permits: &Semaphore, period: Duration) {
    loop {
        let before = requests.load(Ordering::Relaxed);
        tokio::time::sleep(period).await;
        if requests.load(Ordering::Relaxed) == before && permits.available_permits() == 0 {
            return;
        }
    }
}

/// Serves one connection until it closes. Once `stop` resolves, it finishes only the current request.
async fn serve_connection<I, S>(http: &http1::Builder, io: I, service: S, stop: impl Future<Output = ()>)
where
    I: Read + Write + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response, Error = Infallible>,
{
    let serving = async {
        let mut connection = pin!(http.serve_connection(io, service).with_upgrades());
        tokio::select! {
            ended = connection.as_mut() => ended,
            () = stop => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    let disconnect = CancellationToken::new();
    let serving = pin!(DISCONNECT.scope(disconnect.clone(), serving));
    if let Some(Err(error)) = disconnect.run_until_cancelled(serving).await {
        tracing::debug!(%error, "Connection closed with an error");
    }
}

#[cfg(target_os = "linux")]
fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// The responses to two requests on one connection, of which the second asks to close it.
    async fn responses(max_age: Duration) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let limits = Limits {
            connections: 1,
            header_timeout: MAX_AGE,
            idle_timeout: IDLE_TIMEOUT,
            send_timeout: MAX_AGE,
            linger: Duration::ZERO,
            max_age,
        };
        let (router, stop) = (Router::new().route("/", get("done")), CancellationToken::new());
        tokio::spawn(serve(listener, router, None, limits, None, None, stop));
        let requests = "GET / HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nConnection: close\r\n\r\n";
        stream.write_all(requests.as_bytes()).await.unwrap();
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.unwrap();
        responses
    }

    #[tokio::test]
    async fn idle_connection_outlasts_the_header_timeout_unless_permits_run_out() {
        for (connections, expected) in [(3, 2), (1, 1)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let limits = Limits {
                connections,
                header_timeout: Duration::from_millis(500),
                idle_timeout: IDLE_TIMEOUT,
                send_timeout: MAX_AGE,
                linger: Duration::ZERO,
                max_age: MAX_AGE,
            };
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            let (router, stop) = (Router::new().route("/", get("done")), CancellationToken::new());
            tokio::spawn(serve(listener, router, None, limits, None, None, stop));
            if expected == 2 {
                tokio::time::sleep(3 * limits.header_timeout).await;
                let last = b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n";
                stream.write_all(last).await.unwrap();
            }
            let mut responses = String::new();
            stream.read_to_string(&mut responses).await.unwrap();
            assert_eq!(responses.matches("done").count(), expected);
        }
    }

    #[tokio::test]
    async fn old_connection_announces_its_close_in_a_complete_response() {
        assert_eq!(responses(MAX_AGE).await.matches("done").count(), 2);
        let old = responses(Duration::ZERO).await;
        assert_eq!(old.matches("done").count(), 1, "{old}");
        assert!(old.contains("connection: close"), "{old}");
    }
}
