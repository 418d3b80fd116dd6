//! A node's endpoint on the peer network.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::{hmac, rand};
use bytes::Bytes;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_cluster_driver::Transport;
use quinn::{Endpoint, EndpointConfig};
use quinn_proto::RandomConnectionIdGenerator;
use tokio::sync::watch;

use crate::certificates::{CertificateError, Credentials};
use crate::connection::hello::Identity;
use crate::connection::remote::Origin;
use crate::connection::{dialer, listener, tls};
use crate::counters::{Counters, DropReason};
use crate::hooks::{ForeignPeer, Hooks};
use crate::join::JoinService;
use crate::options::Options;
use crate::runtime::{self, BatchingRuntime};
use crate::shared::{Parts, Shared};
use crate::streams::pool::Pool;
use crate::streams::requests::{self, RequestError};
use crate::{discovery, seeds, socket};

/// The length of a connection ID, which is fully random.
const CONNECTION_ID_LENGTH: usize = 12;
/// How long [`Network::close`] waits for peers to be notified.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An error binding the network.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The socket cannot be opened.
    #[error("cannot listen for peers on {address} (UDP): {reason}")]
    Socket {
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        reason: io::Error,
    },
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// The state of the outgoing connection to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    pub node: NodeId,
    /// The peer's configured address.
    pub address: String,
    /// The round-trip time; `None` if not connected.
    pub round_trip: Option<Duration>,
    /// The socket address of the current connection.
    pub connected_to: Option<SocketAddr>,
    /// The number of failed connection attempts.
    pub failures: u64,
    /// Why there is no connection; empty if connected or never needed.
    pub reason: String,
    pub queued_bytes: usize,
}

/// A node's endpoint on the peer network. Dropping it closes it.
pub struct Network {
    shared: Arc<Shared>,
}

impl Network {
    /// Binds the socket. The current Tokio runtime will run the handlers of requests. No connections are accepted before [`Network::start`].
    ///
    /// # Errors
    /// [`BindError`].
    pub fn bind(address: SocketAddr, credentials: Credentials, options: Options) -> Result<Self, BindError> {
        Self::bind_named("", address, credentials, options)
    }

    /// Like [`Network::bind`], for nodes that may share one certificate. The node's `name` goes into its stateless reset
    /// key: with a shared key, each node would hand out tokens that end the others' connections (RFC 9000, section 21.11).
    ///
    /// # Errors
    /// [`BindError`].
    pub fn bind_named(
        name: &str,
        address: SocketAddr,
        credentials: Credentials,
        options: Options,
    ) -> Result<Self, BindError> {
        let failed = |reason| BindError::Socket { address, reason };
        let socket = socket::bind_udp(address).map_err(failed)?;
        let local = socket.local_addr().map_err(failed)?;
        let server = tls::server(&credentials)?;
        // The reset key is stable across restarts, so that peers learn immediately that their connections are gone (RFC
        // 9000, section 10.3). Random connection IDs let the restarted endpoint respond to any ID.
        let secret = [credentials.current().secret.as_slice(), name.as_bytes()].concat();
        let reset = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let mut config = EndpointConfig::new(Arc::new(reset));
        config.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(CONNECTION_ID_LENGTH)));
        config
            .max_udp_payload_size(tls::MAX_DATAGRAM)
            .map_err(|error| failed(io::Error::other(error)))?;
        let (runtime, running) = runtime::start().map_err(failed)?;
        let quic_runtime = Arc::new(BatchingRuntime(runtime.clone()));
        let endpoint = Endpoint::new(config, Some(server), socket, quic_runtime).map_err(failed)?;
        let mut process = [0; 8];
        rand::fill(&mut process)
            .map_err(|_| CertificateError::generation("the random number generator failed"))?;
        let shared = Arc::new(Shared::new(Parts {
            options,
            endpoint: endpoint.clone(),
            local,
            credentials,
            process: u64::from_ne_bytes(process),
            runtime,
        }));
        let stop = shared.stop.clone();
        shared.runtime.spawn(async move {
            stop.cancelled().await;
            // Peers that miss the notification time out.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
            drop(running);
        });
        Ok(Self { shared })
    }

    /// Returns the bound address.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.shared.local
    }

    /// Returns the transport for a [`pliantdb_cluster_driver::Driver`].
    #[must_use]
    pub fn sender(&self) -> Sender {
        Sender {
            shared: Arc::clone(&self.shared),
            last: None,
        }
    }

    /// Starts accepting connections. Later calls do nothing.
    pub fn start(&self, hooks: Hooks) {
        if self.shared.hooks.set(hooks).is_ok() {
            self.shared
                .runtime
                .spawn(listener::listen(Arc::clone(&self.shared)));
        }
    }

    /// Sets this node's identity, after a restart, a bootstrap or a join. Until then, peers do not treat it as a
    /// member.
    pub fn set_identity(&self, cluster: u128, node: NodeId) {
        self.shared.set_identity(Identity {
            cluster,
            peer: Peer::Node(node),
        });
    }

    /// Watches the latest peer of another cluster that has dialed this node.
    #[must_use]
    pub fn foreign_peer(&self) -> watch::Receiver<Option<ForeignPeer>> {
        self.shared.foreign_peer.subscribe()
    }

    /// Returns the node ID set by [`Network::set_identity`].
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.shared.identity.borrow().and_then(|identity| identity.node())
    }

    /// Sets or updates a node's `host:port`, which is resolved for each connection. Returns `false` if the address
    /// exceeds 261 bytes.
    pub fn set_address(&self, node: NodeId, address: &str) -> bool {
        dialer::set_address(&self.shared, node, address.to_owned(), Origin::Metadata)
    }

    /// Forgets a node that has left the cluster.
    pub fn remove_address(&self, node: NodeId) {
        self.shared.remove_address(node);
    }

    /// Starts or stops issuing certificates to joining nodes.
    pub fn set_join_service(&self, service: Option<JoinService>) {
        self.shared.set_join_service(service.map(Arc::new));
    }

    /// Discovers the cluster from the `host:port` of seed nodes. Whenever more nodes are found, calls `on_peers`, which
    /// must call `pliantdb_cluster_driver::Handle::join` with the same token. Returns once this node has an identity or
    /// the network is closed.
    ///
    /// Each responding node lists all nodes that it knows. The joining node contacts all of them, because the meta
    /// leader can respond only on a connection that the joining node opened to it.
    pub async fn join(&self, token: u128, seeds: &[String], on_peers: impl FnMut(Vec<Peer>)) {
        let joined = seeds::join(&self.shared, token, seeds, on_peers);
        self.shared.stop.run_until_cancelled(joined).await;
    }

    /// Searches for unreachable members at the `host:port` of seed nodes, and at the addresses that other members know. Returns
    /// once the network is closed.
    pub async fn discover(&self, seeds: &[String]) {
        let searching = discovery::run(&self.shared, seeds);
        self.shared.stop.run_until_cancelled(searching).await;
    }

    /// Sends a request to another node, outside consensus, and waits up to `deadline` for the response.
    ///
    /// # Errors
    /// [`RequestError`]. After [`RequestError::Unknown`], the request may have been executed.
    pub async fn request(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        self.request_in(Pool::Bulk, node, request, deadline).await
    }

    /// Like [`Network::request`], within the limit of another pool.
    ///
    /// # Errors
    /// See [`Network::request`].
    pub async fn request_in(
        &self,
        pool: Pool,
        node: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        requests::call(&self.shared, node, request, deadline, pool).await
    }

    /// Whether this node has a connection to another.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.shared
            .remote(node)
            .is_some_and(|remote| remote.link.borrow().connection.is_some())
    }

    /// The number of this node's requests that another node is working on. Without a connection it returns `None`, and dials.
    #[must_use]
    pub fn requests_in_flight(&self, node: NodeId) -> Option<usize> {
        let remote = self.shared.remote(node)?;
        if remote.link.borrow().connection.is_none() {
            remote.connect_requested.notify_one();
            return None;
        }
        Some(remote.permits.in_flight())
    }

    /// Returns the transport counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.shared.counters.load()
    }

    /// Returns the state of the outgoing connections.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        let status = |remote: Arc<crate::connection::remote::Remote>| {
            let link = remote.link.borrow().clone();
            let open = link
                .connection
                .filter(|connection| connection.close_reason().is_none());
            PeerStatus {
                node: remote.node,
                address: remote.address(),
                round_trip: open.as_ref().map(quinn::Connection::rtt),
                connected_to: open.as_ref().map(|open| socket::canonical(open.remote_address())),
                failures: link.failures,
                reason: link.reason,
                queued_bytes: remote.outbox.bytes(),
            }
        };
        self.shared.remotes().into_iter().map(status).collect()
    }

    /// Refuses new requests from other nodes, and waits until those in flight have their responses. A refused request was
    /// not executed, so its sender can retry it elsewhere. Replication and outgoing requests continue.
    pub async fn drain(&self) {
        self.shared.draining.cancel();
        self.shared.requests.close();
        self.shared.requests.wait().await;
    }

    /// Closes all connections and waits briefly for peers to be notified. The socket closes soon afterwards, when the
    /// background tasks end.
    pub async fn close(&self) {
        if let Some(endpoint) = self.shared.close() {
            // Peers that miss the notification time out.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// Sends a node's envelopes. It does not keep the network open.
pub struct Sender {
    shared: Arc<Shared>,
    last: Option<Identity>,
}

impl Transport for Sender {
    fn send(&mut self, to: Peer, envelope: Envelope) {
        let identity = Identity {
            cluster: envelope.cluster,
            peer: envelope.from,
        };
        if self.last != Some(identity) {
            self.last = Some(identity);
            self.shared.set_identity(identity);
        }
        let counters = &self.shared.counters;
        let messages = envelope.messages;
        let unroutable = match to {
            Peer::Node(node) => match self.shared.remote(node) {
                Some(remote) => return remote.outbox.put(messages, counters),
                None => messages,
            },
            Peer::Joiner(token) => match self.shared.joiner(token) {
                Some(outbox) => return outbox.put(messages, counters),
                None => messages,
            },
        };
        counters.dropped(DropReason::NoAddress, unroutable.len());
    }
}
