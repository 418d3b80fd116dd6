//! State shared by the transport's tasks.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Envelope;
use pliantdb_core::sync::Mutex;
use quinn::Endpoint;
use tokio::runtime;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::certificates::Credentials;
use crate::connection::claims::Claims;
use crate::connection::codes::CloseCode;
use crate::connection::hello::{Identity, MAX_ADDRESSES};
use crate::connection::remote::{Origin, Remote};
use crate::counters::AtomicCounters;
use crate::hooks::{ForeignPeer, Hooks, RequestHandler};
use crate::join::JoinService;
use crate::options::Options;
use crate::socket::canonical;
use crate::streams::outbox::Outbox;

/// No lock in this struct is held during I/O.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) local: SocketAddr,
    pub(crate) credentials: Credentials,
    /// A random ID generated at startup.
    pub(crate) process: u64,
    /// The identity that this node presents to peers.
    pub(crate) identity: watch::Sender<Option<Identity>>,
    /// The latest peer of another cluster that has dialed this node.
    pub(crate) foreign_peer: watch::Sender<Option<ForeignPeer>>,
    pub(crate) counters: AtomicCounters,
    pub(crate) claims: Claims,
    pub(crate) hooks: OnceLock<Hooks>,
    /// The remaining memory for incoming requests, in KiB.
    pub(crate) request_memory: Semaphore,
    /// Incoming channels and request streams. Closed when the node drains.
    pub(crate) requests: TaskTracker,
    pub(crate) draining: CancellationToken,
    /// The transport's own runtime.
    pub(crate) runtime: runtime::Handle,
    /// The runtime that sends requests and runs their handlers.
    pub(crate) handlers: runtime::Handle,
    pub(crate) stop: CancellationToken,
    /// Taken on close, so that the socket closes even while other references to `Shared` remain.
    endpoint: Mutex<Option<Endpoint>>,
    remotes: Mutex<HashMap<NodeId, Arc<Remote>>>,
    joiners: Mutex<HashMap<u128, Arc<Outbox>>>,
    join_service: Mutex<Option<Arc<JoinService>>>,
}

pub(crate) struct Parts {
    pub(crate) options: Options,
    pub(crate) endpoint: Endpoint,
    pub(crate) local: SocketAddr,
    pub(crate) credentials: Credentials,
    pub(crate) process: u64,
    pub(crate) runtime: runtime::Handle,
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            options: parts.options,
            local: parts.local,
            credentials: parts.credentials,
            process: parts.process,
            identity: watch::Sender::new(None),
            foreign_peer: watch::Sender::new(None),
            counters: AtomicCounters::default(),
            claims: Claims::default(),
            hooks: OnceLock::new(),
            request_memory: Semaphore::new(parts.options.max_request_memory >> 10),
            requests: TaskTracker::new(),
            draining: CancellationToken::new(),
            runtime: parts.runtime,
            handlers: runtime::Handle::current(),
            stop: CancellationToken::new(),
            endpoint: Mutex::new(Some(parts.endpoint)),
            remotes: Mutex::default(),
            joiners: Mutex::default(),
            join_service: Mutex::default(),
        }
    }

    /// The QUIC endpoint; `None` once closed.
    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.lock().clone()
    }

    pub(crate) fn close(&self) -> Option<Endpoint> {
        let endpoint = self.endpoint.lock().take();
        if let Some(endpoint) = &endpoint {
            endpoint.close(CloseCode::Done.into(), b"the node is shutting down");
        }
        self.stop.cancel();
        endpoint
    }

    /// Sets the identity. A member never reverts to a joiner.
    pub(crate) fn set_identity(&self, identity: Identity) {
        self.identity.send_if_modified(|current| {
            let is_new = *current != Some(identity);
            let is_reversion =
                identity.node().is_none() && current.is_some_and(|current| current.node().is_some());
            let changes = is_new && !is_reversion;
            if changes {
                *current = Some(identity);
            }
            changes
        });
    }

    pub(crate) fn remote(&self, node: NodeId) -> Option<Arc<Remote>> {
        self.remotes.lock().get(&node).cloned()
    }

    /// All peers but the provisional ones, which may have left the cluster.
    pub(crate) fn remotes(&self) -> Vec<Arc<Remote>> {
        let mut remotes: Vec<_> = self.remotes.lock().values().cloned().collect();
        remotes.retain(|remote| !remote.is_provisional.load(Ordering::Relaxed));
        remotes.sort_by_key(|remote| remote.node);
        remotes
    }

    /// Records a node's address. Returns the peer if it is new and therefore needs a dialer.
    pub(crate) fn upsert_remote(&self, node: NodeId, address: String, origin: Origin) -> Option<Arc<Remote>> {
        let mut remotes = self.remotes.lock();
        if let Some(remote) = remotes.get(&node) {
            let confirms =
                origin != Origin::Connection && remote.is_provisional.swap(false, Ordering::Relaxed);
            if confirms || origin == Origin::Metadata {
                remote.set_address(address);
            }
            return None;
        }
        let remote = Arc::new(Remote::new(
            node,
            address,
            self.options.bounds(),
            self.stop.child_token(),
        ));
        remote
            .is_provisional
            .store(origin == Origin::Connection, Ordering::Relaxed);
        remotes.insert(node, Arc::clone(&remote));
        Some(remote)
    }

    pub(crate) fn remove_address(&self, node: NodeId) {
        let removed = self.remotes.lock().remove(&node);
        if let Some(removed) = removed {
            removed.stop.cancel();
        }
    }

    /// Removes a provisional peer once its last connection has closed.
    pub(crate) fn remove_provisional(&self, node: NodeId) {
        let mut remotes = self.remotes.lock();
        let is_provisional = remotes
            .get(&node)
            .is_some_and(|remote| remote.is_provisional.load(Ordering::Relaxed));
        if is_provisional
            && !self.claims.contains(node)
            && let Some(removed) = remotes.remove(&node)
        {
            removed.stop.cancel();
        }
    }

    /// The address of an open connection to or from a peer.
    pub(crate) fn current_address(&self, remote: &Remote) -> Option<String> {
        let connection = remote.link.borrow().connection.clone();
        let outgoing = connection.map(|connection| canonical(connection.remote_address()));
        let address = outgoing.or_else(|| self.claims.source_of(remote.node))?;
        Some(address.to_string())
    }

    /// The addresses of the other nodes, for a probe or a joining node.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        let remotes = self.remotes();
        let recorded = remotes.iter().map(|remote| (remote.node, remote.address()));
        let current = remotes.iter().filter_map(|remote| {
            let address = self.current_address(remote)?;
            (address != remote.address()).then_some((remote.node, address))
        });
        recorded.chain(current).take(MAX_ADDRESSES).collect()
    }

    pub(crate) fn joiner(&self, token: u128) -> Option<Arc<Outbox>> {
        self.joiners.lock().get(&token).cloned()
    }

    /// Responses to a joining node use the connection of its latest request.
    pub(crate) fn add_joiner(&self, token: u128, outbox: &Arc<Outbox>) {
        self.joiners.lock().insert(token, Arc::clone(outbox));
    }

    pub(crate) fn remove_joiner(&self, token: u128, outbox: &Arc<Outbox>) {
        let mut joiners = self.joiners.lock();
        if joiners.get(&token).is_some_and(|last| Arc::ptr_eq(last, outbox)) {
            joiners.remove(&token);
        }
    }

    pub(crate) fn join_service(&self) -> Option<Arc<JoinService>> {
        self.join_service.lock().clone()
    }

    pub(crate) fn set_join_service(&self, join_service: Option<Arc<JoinService>>) {
        *self.join_service.lock() = join_service;
    }

    pub(crate) fn request_handler(&self) -> Option<&RequestHandler> {
        self.hooks.get()?.request_handler.as_deref()
    }

    /// Makes a drain wait for the token. Returns `None` if a drain has begun.
    pub(crate) fn track_request(&self) -> Option<TaskTrackerToken> {
        // Counted before the check, so that a drain either waits for a request or makes it fail the check.
        Some(self.requests.token()).filter(|_| !self.draining.is_cancelled())
    }

    pub(crate) fn receive(&self, envelope: Envelope, bytes: usize) {
        self.counters.received(bytes);
        if let Some(hooks) = self.hooks.get() {
            (hooks.receive)(envelope, bytes);
        }
    }
}
