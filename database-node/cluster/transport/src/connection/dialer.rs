//! Outgoing connections, with reconnection and backoff.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::rand;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Peer;
use pliantdb_core::backoff::Backoff;
use quinn::{Connection, VarInt};
use tokio::sync::watch;

use crate::connection::codes::CloseCode;
use crate::connection::diagnostics::{describe_error, failure_reason};
use crate::connection::hello::{Hello, Identity, MAX_WELCOME, Welcome};
use crate::connection::remote::{Origin, Remote};
use crate::connection::{address, tls};
use crate::shared::Shared;
use crate::socket::canonical;
use crate::streams::channel::caller::Channels;
use crate::streams::outbox::Class;
use crate::streams::reader::{self, CloseReason};
use crate::streams::{framing, writer};

/// Timeout for connecting, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// The head start of a peer's advertised address over its source address or a discovered one.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);

/// Records a node's address, and starts a dialer if the node is new. Returns `false` if the address is too long.
pub(crate) fn set_address(shared: &Arc<Shared>, node: NodeId, address: String, origin: Origin) -> bool {
    if address.len() > address::MAX_LENGTH {
        return false;
    }
    if let Some(remote) = shared.upsert_remote(node, address, origin) {
        shared.runtime.spawn(maintain(Arc::clone(shared), remote));
    }
    true
}

/// Maintains the connection to a node: connects on demand, and backs off after a failure.
async fn maintain(shared: Arc<Shared>, remote: Arc<Remote>) {
    let dialer = Dialer {
        identity: shared.identity.subscribe(),
        address: remote.address_changes(),
        failures: 0,
        attempts: 0,
        last_reason: String::new(),
        shared: Arc::clone(&shared),
        remote: Arc::clone(&remote),
    };
    remote.stop.run_until_cancelled(dialer.run()).await;
    remote.outbox.close(&shared.counters);
    if let Some(connection) = remote
        .link
        .send_replace(crate::connection::remote::Link::default())
        .connection
    {
        connection.close(
            CloseCode::Done.into(),
            b"the peer was removed, or this node is shutting down",
        );
    }
}

struct Dialer {
    shared: Arc<Shared>,
    remote: Arc<Remote>,
    identity: watch::Receiver<Option<Identity>>,
    address: watch::Receiver<String>,
    /// Consecutive failures, which determine the backoff.
    failures: u32,
    attempts: usize,
    /// Why the last attempt failed; empty if it succeeded.
    last_reason: String,
}

struct Connected {
    connection: Connection,
    us: Identity,
    them: Identity,
    has_channels: bool,
}

impl Dialer {
    async fn run(mut self) {
        loop {
            self.remote.outbox.open();
            tokio::select! {
                () = self.remote.outbox.wait_for_any() => {}
                () = self.remote.connect_requested.notified() => {}
            }
            let us = *self.identity.borrow_and_update();
            let address = self.address.borrow_and_update().clone();
            let connected = match us {
                Some(us) => self.connect(us, &address).await,
                None => Err("this node has not joined a cluster yet".to_owned()),
            };
            match connected {
                Ok(connected) => self.drive(connected, &address).await,
                Err(reason) => self.record_failure(&address, reason),
            }
            self.remote.outbox.close(&self.shared.counters);
            tokio::select! {
                () = tokio::time::sleep(backoff(self.failures)) => {}
                // Skip the backoff if the peer has connected to us, or if our identity or its address has changed.
                () = self.remote.peer_seen.notified() => self.failures = 0,
                Ok(()) = self.identity.changed() => self.failures = 0,
                Ok(()) = self.address.changed() => self.failures = 0,
            }
        }
    }

    /// After a failed attempt, this also tries the source address of the peer's own connection, because a node dials from
    /// the socket on which it listens. Otherwise a node that missed an address change could not respond to the peer, and
    /// might never receive the metadata with the new address. An address from a probe takes the place of the source address.
    /// Both attempts authenticate the peer in the same way.
    async fn connect(&mut self, us: Identity, address: &str) -> Result<Connected, String> {
        self.attempts = self.attempts.wrapping_add(1);
        let (node, is_retry) = (self.remote.node, !self.last_reason.is_empty());
        let discovered = self.remote.discovered.lock().take();
        let other = discovered.or_else(|| self.shared.claims.source_of(node).filter(|_| is_retry));
        let Some(other) = other
            .map(|other| other.to_string())
            .filter(|other| other != address)
        else {
            return self.connect_to(us, address).await;
        };
        let mut failure = String::new();
        let advertised = async {
            self.connect_to(us, address)
                .await
                .map_err(|reason| failure = reason)
        };
        let fallback = async {
            tokio::time::sleep(FALLBACK_DELAY).await;
            self.connect_to(us, &other).await
        };
        let connected = tokio::select! {
            Ok(connected) = advertised => Some(connected),
            Ok(connected) = fallback => {
                tracing::info!(%node, address, other, "connected to peer at another address than the recorded one");
                Some(connected)
            }
            else => None,
        };
        connected.ok_or(failure)
    }

    async fn connect_to(&self, us: Identity, address: &str) -> Result<Connected, String> {
        let connected = connect(&self.shared, us, address, self.attempts).await;
        let (connection, welcome) = connected?;
        let node = self.remote.node;
        match verify_peer(node, us, &welcome) {
            Ok(them) => Ok(Connected {
                connection,
                us,
                them,
                has_channels: welcome.has_channels,
            }),
            Err(reason) => {
                connection.close(CloseCode::WrongPeer.into(), reason.as_bytes());
                Err(reason)
            }
        }
    }

    /// Sends on a connection until it closes, or our identity or the peer's address changes.
    async fn drive(&mut self, connected: Connected, address: &str) {
        let Connected {
            connection,
            us,
            them,
            has_channels,
        } = connected;
        let node = self.remote.node;
        let since = Instant::now();
        self.shared.counters.connection_opened();
        tracing::debug!(%node, address, "connected to peer");
        let channels = (has_channels && us.node().is_some()).then(Arc::<Channels>::default);
        if let Some(channels) = channels.clone() {
            // It runs beside the callers, so that it sends the requests of all that are ready at once.
            self.shared.handlers.spawn(channels.run(connection.clone()));
        }
        self.remote.link.send_modify(|link| {
            link.connection = Some(connection.clone());
            link.channels = channels;
            link.reason.clear();
        });
        let to = Peer::Node(node);
        let (outbox, counters) = (&self.remote.outbox, &self.shared.counters);
        let (code, reason) = tokio::select! {
            reason = writer::write(&connection, outbox, Class::Control, us, to, counters) => (CloseCode::Done, reason),
            reason = writer::write(&connection, outbox, Class::Log, us, to, counters) => (CloseCode::Done, reason),
            reason = writer::write(&connection, outbox, Class::Bulk, us, to, counters) => (CloseCode::Done, reason),
            fault = receive_as_joiner(&self.shared, &connection, us, them) => fault,
            error = connection.closed() => (CloseCode::Done, describe_error(&error)),
            Ok(()) = self.identity.changed() => (CloseCode::Done, "this node's identity changed".to_owned()),
            Ok(()) = self.address.changed() => (CloseCode::Done, "the peer's address changed".to_owned()),
        };
        let reason = failure_reason(&connection, reason);
        connection.close(code.into(), reason.as_bytes());
        tracing::debug!(%node, address, reason, "outgoing peer connection closed");
        self.failures = if since.elapsed() >= STABLE_AFTER {
            0
        } else {
            self.failures.saturating_add(1)
        };
        self.last_reason.clear();
        self.remote.link.send_modify(|link| {
            link.connection = None;
            link.channels = None;
            link.reason = reason;
        });
    }

    fn record_failure(&mut self, address: &str, reason: String) {
        self.failures = self.failures.saturating_add(1);
        self.shared.counters.connection_failed();
        if self.last_reason != reason {
            let node = self.remote.node;
            tracing::warn!(%node, address, reason, "cannot connect to peer; retrying");
            self.last_reason.clone_from(&reason);
        }
        self.remote.link.send_modify(|link| {
            link.failures += 1;
            link.reason = reason;
        });
    }
}

/// Exponential backoff with jitter, so that nodes do not reconnect in lockstep.
fn backoff(failures: u32) -> Duration {
    let longest = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF).delay_after(failures.saturating_sub(1));
    let mut random = [0];
    // If this fails, there is merely no jitter.
    let _ = rand::fill(&mut random);
    longest / 2 + longest / 2 * u32::from(random[0]) / 256
}

/// Reads from an outgoing connection. Only a joining node receives envelopes on one.
async fn receive_as_joiner(
    shared: &Shared,
    connection: &Connection,
    us: Identity,
    them: Identity,
) -> CloseReason {
    if us.node().is_some() {
        return std::future::pending().await;
    }
    connection.set_max_concurrent_uni_streams(VarInt::from_u32(1));
    loop {
        let stream = match connection.accept_uni().await {
            Ok(stream) => stream,
            Err(error) => return (CloseCode::Done, describe_error(&error)),
        };
        if let Err(fault) = reader::read(shared, stream, them).await {
            return fault;
        }
    }
}

/// Checks that the peer is the expected node, and returns its identity.
fn verify_peer(node: NodeId, us: Identity, welcome: &Welcome) -> Result<Identity, String> {
    let Some(them) = welcome.identity else {
        return Err(format!(
            "expected node {node} at this address, but found a node that has not joined a cluster"
        ));
    };
    if them.peer != Peer::Node(node) {
        return Err(format!(
            "found {:?} at this address instead of node {node}, whose address has changed",
            them.peer
        ));
    }
    if us.node().is_some() && us.cluster != them.cluster {
        return Err(format!(
            "the node at this address belongs to cluster {:x}, but this node belongs to cluster {:x}",
            them.cluster, us.cluster
        ));
    }
    Ok(them)
}

/// Performs only the handshake with the node at `host:port`, and returns its socket address and its response.
pub(crate) async fn probe(
    shared: &Shared,
    us: Identity,
    address: &str,
    attempt: usize,
) -> Result<(SocketAddr, Welcome), String> {
    let (connection, welcome) = connect(shared, us, address, attempt).await?;
    let source = canonical(connection.remote_address());
    connection.close(CloseCode::Done.into(), b"probe complete");
    Ok((source, welcome))
}

/// Connects to `host:port` and performs the handshake. Each `attempt` prefers another of the host's IP addresses.
async fn connect(
    shared: &Shared,
    us: Identity,
    address: &str,
    attempt: usize,
) -> Result<(Connection, Welcome), String> {
    let connecting = async {
        let mut resolved = address::resolve(address).await?;
        resolved.retain(|resolved| address::is_reachable(shared.local, *resolved));
        let first = attempt % resolved.len().max(1);
        resolved.rotate_left(first);
        // Build the configuration for each connection, to pick up a renewed certificate.
        let config = tls::client(&shared.credentials).map_err(|error| error.to_string())?;
        let endpoint = shared
            .endpoint()
            .ok_or_else(|| "this node is shutting down".to_owned())?;
        let server_name = match us.peer {
            Peer::Node(_) => tls::MEMBER_SNI,
            Peer::Joiner(_) => tls::JOINER_SNI,
        };
        let connecting = address::connect_any(resolved, move |to| {
            let (endpoint, config) = (endpoint.clone(), config.clone());
            async move {
                let connecting = endpoint.connect_with(config, to, server_name);
                let connection = connecting.map_err(|error| error.to_string())?.await;
                connection.map_err(|error| describe_error(&error))
            }
        });
        let connection = connecting.await?;
        match handshake(shared, us, &connection).await {
            Ok(welcome) => Ok((connection, welcome)),
            Err(reason) => Err(failure_reason(&connection, reason)),
        }
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
    connected.unwrap_or_else(|_| Err("the connection attempt timed out".to_owned()))
}

async fn handshake(shared: &Shared, us: Identity, connection: &Connection) -> Result<Welcome, String> {
    let (mut send, mut receive) = connection.open_bi().await.map_err(|error| error.to_string())?;
    let hello = Hello {
        from: us,
        process: shared.process,
    };
    framing::write_one(&mut send, &hello).await?;
    let welcome: Welcome = framing::read_one(&mut receive, MAX_WELCOME).await?;
    if welcome.process == shared.process {
        let reason = "the address refers to this node itself".to_owned();
        connection.close(CloseCode::WrongPeer.into(), reason.as_bytes());
        return Err(reason);
    }
    Ok(welcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_the_maximum_with_jitter() {
        for failures in 0..100 {
            let longest = match failures {
                0 | 1 => INITIAL_BACKOFF,
                2 => 2 * INITIAL_BACKOFF,
                3 => 4 * INITIAL_BACKOFF,
                4 => 8 * INITIAL_BACKOFF,
                5 => 16 * INITIAL_BACKOFF,
                _ => MAX_BACKOFF,
            };
            let backoff = backoff(failures);
            assert!(
                backoff >= longest / 2 && backoff <= longest,
                "{failures}: {backoff:?}"
            );
        }
        let backoffs: std::collections::BTreeSet<_> = (0..100).map(|_| backoff(50)).collect();
        assert!(backoffs.len() > 10);
    }
}
