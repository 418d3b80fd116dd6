//! Incoming connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Peer;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, Incoming, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use crate::connection::claims::Conflict;
use crate::connection::codes::CloseCode;
use crate::connection::diagnostics::{LogLimiter, describe_error, failure_reason, is_rejection};
use crate::connection::dialer::set_address;
use crate::connection::hello::{Hello, Identity, MAX_HELLO, Welcome};
use crate::connection::remote::Origin;
use crate::connection::tls::{ENVELOPE_STREAMS, JOIN_ALPN, MEMBER_SNI, NODE_ALPN, REQUEST_STREAMS};
use crate::hooks::{ForeignPeer, TransportEvent};
use crate::join::{self, JoinLimiter};
use crate::shared::Shared;
use crate::socket::canonical;
use crate::streams::outbox::{Class, Outbox};
use crate::streams::reader::{self, CloseReason};
use crate::streams::{framing, requests, writer};

/// Timeout for each of the TLS handshake and the identity handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Accepts connections until the transport stops.
pub(crate) async fn listen(shared: Arc<Shared>) {
    let max_connections = shared.options.max_connections;
    let permits = Arc::new(Semaphore::new(max_connections));
    let (join_permits, log_limiter) = (JoinLimiter::new(), Arc::new(LogLimiter::default()));
    let Some(endpoint) = shared.endpoint() else {
        return;
    };
    loop {
        let incoming = tokio::select! {
            incoming = endpoint.accept() => incoming,
            () = shared.stop.cancelled() => return,
        };
        let Some(incoming) = incoming else {
            return;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            shared.counters.connection_refused();
            incoming.refuse();
            continue;
        };
        // Under load, require address validation (QUIC Retry) first.
        if permits.available_permits() < max_connections / 2 && incoming.may_retry() {
            if let Err(error) = incoming.retry() {
                tracing::debug!(%error, "failed to send a QUIC Retry");
            }
            continue;
        }
        let connection_task = accept(
            Arc::clone(&shared),
            incoming,
            permit,
            Arc::clone(&join_permits),
            Arc::clone(&log_limiter),
        );
        tokio::spawn(connection_task);
    }
}

async fn accept(
    shared: Arc<Shared>,
    incoming: Incoming,
    permit: OwnedSemaphorePermit,
    join_permits: Arc<JoinLimiter>,
    log_limiter: Arc<LogLimiter>,
) {
    let remote = canonical(incoming.remote_address());
    let refuse = |reason: &str| {
        shared.counters.connection_refused();
        if log_limiter.should_log(remote.ip(), reason, Instant::now()) {
            tracing::warn!(%remote, reason, "refused a peer connection");
        }
    };
    let (mut protocol, mut server_name) = (None, None);
    let handshake = async {
        let mut connecting = incoming.accept()?;
        let data = connecting
            .handshake_data()
            .await?
            .downcast::<HandshakeData>()
            .ok();
        (protocol, server_name) = data.map_or((None, None), |data| (data.protocol, data.server_name));
        connecting.await
    };
    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
    let connection = match handshake {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            // A member dials only the addresses of its cluster's nodes. A joining node or a client can dial any address.
            let is_member =
                protocol.as_deref() == Some(NODE_ALPN) && server_name.as_deref() == Some(MEMBER_SNI);
            if is_member && is_rejection(&error) {
                shared.foreign_peer.send_replace(Some(ForeignPeer {
                    address: remote,
                    is_authenticated: false,
                }));
            }
            return refuse(&describe_error(&error));
        }
        Err(_) => return refuse("the TLS handshake timed out"),
    };
    if protocol.as_deref() == Some(JOIN_ALPN) {
        // Unauthenticated join connections must not use up the permits for nodes.
        drop(permit);
        let served = join::serve(join_permits, shared.join_service(), connection);
        shared.stop.run_until_cancelled(served).await;
        return;
    }
    // TLS verifies a client certificate only if there is one, so check that here.
    if protocol.as_deref() != Some(NODE_ALPN) || connection.peer_identity().is_none() {
        let reason = "the peer presented no certificate; cluster nodes must present one";
        connection.close(CloseCode::NoCertificate.into(), reason.as_bytes());
        return refuse(reason);
    }
    let handshake_result =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, exchange_identities(&shared, &connection)).await;
    let handshake_result = handshake_result.unwrap_or_else(|_| {
        Err((
            CloseCode::Timeout,
            "the peer did not identify itself in time".to_owned(),
        ))
    });
    let hello = match handshake_result {
        Ok(hello) => hello,
        Err((code, reason)) => {
            let reason = failure_reason(&connection, reason);
            connection.close(code.into(), reason.as_bytes());
            return refuse(&reason);
        }
    };
    shared.counters.connection_accepted();
    tracing::debug!(%remote, from = ?hello.from.peer, "accepted a peer connection");
    let serving = serve(&shared, &connection, &hello);
    let (code, reason) = match shared.stop.run_until_cancelled(serving).await {
        Some(fault) => fault,
        None => (CloseCode::Done, "the node is shutting down".to_owned()),
    };
    if let Some(node) = hello.from.node() {
        shared.remove_provisional(node);
    }
    if code == CloseCode::Done {
        tracing::debug!(%remote, from = ?hello.from.peer, reason, "incoming peer connection closed");
    } else {
        tracing::warn!(%remote, from = ?hello.from.peer, reason, "closed a peer connection after a protocol error");
        shared.counters.connection_refused();
    }
    connection.close(code.into(), reason.as_bytes());
    drop(permit);
}

/// Reads the peer's [`Hello`] and responds with a [`Welcome`].
async fn exchange_identities(shared: &Shared, connection: &Connection) -> Result<Hello, CloseReason> {
    let (mut send, mut receive) = connection
        .accept_bi()
        .await
        .map_err(|error| (CloseCode::Done, describe_error(&error)))?;
    let hello = framing::read_one(&mut receive, MAX_HELLO).await;
    let hello: Hello = hello.map_err(|reason| (CloseCode::Malformed, reason))?;
    let us = *shared.identity.borrow();
    let us = us.filter(|us| us.node().is_some());
    if let Some(us) = us {
        if hello.from.node().is_some() && hello.from.cluster != us.cluster {
            let address = canonical(connection.remote_address());
            shared.foreign_peer.send_replace(Some(ForeignPeer {
                address,
                is_authenticated: true,
            }));
        }
        verify_hello(us, shared.process, &hello).map_err(|reason| (CloseCode::WrongPeer, reason))?;
    }
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(ENVELOPE_STREAMS));
    if hello.from.node().is_some() {
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(REQUEST_STREAMS));
    }
    let nodes = match hello.from.peer {
        Peer::Joiner(_) => shared.addresses(),
        Peer::Node(_) => Vec::new(),
    };
    let welcome = Welcome {
        identity: us,
        process: shared.process,
        nodes,
        reuses_streams: false,
        has_channels: true,
    };
    let written = framing::write_one(&mut send, &welcome).await;
    written.map_err(|reason| (CloseCode::Done, reason))?;
    Ok(hello)
}

/// Validates the identity that the peer claims.
fn verify_hello(us: Identity, process: u64, hello: &Hello) -> Result<(), String> {
    let Some(node) = hello.from.node() else {
        return Ok(());
    };
    if hello.from.cluster != us.cluster {
        return Err(format!(
            "the peer belongs to cluster {:x}, but this node belongs to cluster {:x}",
            hello.from.cluster, us.cluster
        ));
    }
    if us.node() == Some(node) && hello.process != process {
        return Err(format!(
            "the peer and this node both claim to be node {node}; one runs on a copy of the other's data directory"
        ));
    }
    Ok(())
}

/// Serves the connection until it ends, and returns the reason.
async fn serve(shared: &Arc<Shared>, connection: &Connection, hello: &Hello) -> CloseReason {
    let from = hello.from;
    let remote = canonical(connection.remote_address());
    let _claim = from.node().map(|node| {
        let (claim, conflict) = shared.claims.register(node, hello.process, remote);
        if let Some(conflict) = conflict {
            shared
                .runtime
                .spawn(report_duplicate(Arc::clone(shared), node, conflict));
        }
        claim
    });
    // A node must respond to the meta leader before it gets the metadata with that leader's address. It lacks the address if it
    // restarted during its join, or if the leader joined while it was down.
    let us = *shared.identity.borrow();
    if let Some(node) = from.node()
        && us.is_some_and(|us| us.cluster == from.cluster && us.peer != from.peer)
    {
        set_address(shared, node, remote.to_string(), Origin::Connection);
    }
    let mut streams = JoinSet::new();
    // The peer is evidently up, so let the dialer skip its backoff.
    if let Some(dialed) = from.node().and_then(|node| shared.remote(node)) {
        dialed.peer_seen.notify_one();
    }
    // A joining node gets responses on the connection that carries its envelopes. Its other connections are only
    // probes.
    let mut pending_joiner = match from.peer {
        Peer::Joiner(token) => Some(token),
        Peer::Node(_) => None,
    };
    loop {
        tokio::select! {
            stream = connection.accept_uni() => match stream {
                Ok(stream) => {
                    if let Some(token) = pending_joiner.take() {
                        // Register the joiner before its request is delivered, so that the response can be routed.
                        let joiner = Joiner::register(shared, token);
                        streams.spawn(send_to_joiner(joiner, connection.clone()));
                    }
                    let shared = Arc::clone(shared);
                    streams.spawn(async move { reader::read(&shared, stream, from).await });
                }
                Err(error) => return (CloseCode::Done, describe_error(&error)),
            },
            stream = connection.accept_bi() => match (stream, from.node()) {
                (Ok(stream), Some(node)) => {
                    streams.spawn(requests::serve(Arc::clone(shared), connection.clone(), node, stream));
                }
                (Ok(_), None) => return (CloseCode::Malformed, "a node cannot send requests before it has joined".to_owned()),
                (Err(error), _) => return (CloseCode::Done, describe_error(&error)),
            },
            Some(ended) = streams.join_next(), if !streams.is_empty() => match ended {
                Ok(Ok(())) => {}
                Ok(Err(fault)) => return fault,
                Err(error) => tracing::error!(%error, "a task handling a peer's request or envelopes failed"),
            },
        }
    }
}

async fn report_duplicate(shared: Arc<Shared>, node: NodeId, conflict: Conflict) {
    let Some(Some(addresses)) = shared.stop.run_until_cancelled(conflict.confirm()).await else {
        return;
    };
    tracing::error!(
        %node,
        addresses = ?addresses,
        "two processes claim the same node identity; stop the one that runs on a copy of the other's data directory"
    );
    if let Some(hooks) = shared.hooks.get() {
        (hooks.event_handler)(TransportEvent::DuplicateNode { node, addresses });
    }
}

/// Sends a joining node its envelopes, on the connection that it opened.
async fn send_to_joiner(joiner: Joiner, connection: Connection) -> Result<(), CloseReason> {
    let Joiner {
        shared,
        token,
        outbox,
    } = &joiner;
    let us = *shared.identity.borrow();
    let Some(us) = us else {
        return Ok(());
    };
    let to = Peer::Joiner(*token);
    let reason = writer::write(&connection, outbox, Class::Control, us, to, &shared.counters).await;
    Err((CloseCode::Done, reason))
}

/// A joining node's registration, removed on drop.
struct Joiner {
    shared: Arc<Shared>,
    token: u128,
    outbox: Arc<Outbox>,
}

impl Joiner {
    fn register(shared: &Arc<Shared>, token: u128) -> Self {
        let outbox = Arc::new(Outbox::new(shared.options.bounds()));
        shared.add_joiner(token, &outbox);
        Self {
            shared: Arc::clone(shared),
            token,
            outbox,
        }
    }
}

impl Drop for Joiner {
    fn drop(&mut self) {
        self.shared.remove_joiner(self.token, &self.outbox);
    }
}
