//! Per-peer state: the address, the send queue and the outgoing connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use pliantdb_cluster::NodeId;
use pliantdb_core::sync::Mutex;
use quinn::Connection;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::streams::channel::caller::Channels;
use crate::streams::outbox::{Bounds, Outbox};
use crate::streams::pool::Permits;

/// Where an address comes from. A later variant overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The source of the peer's own connection, or where a probe has found the peer.
    Connection,
    Seed,
    Metadata,
}

pub(crate) struct Remote {
    pub(crate) node: NodeId,
    pub(crate) outbox: Outbox,
    pub(crate) link: watch::Sender<Link>,
    /// Requests a connection even though the outbox is empty.
    pub(crate) connect_requested: Notify,
    /// Signals that the peer has connected to this node, or has responded to a probe.
    pub(crate) peer_seen: Notify,
    /// Where a probe has found the peer. It serves one connection attempt, because another node may get the address later.
    pub(crate) discovered: Mutex<Option<SocketAddr>>,
    pub(crate) permits: Permits,
    pub(crate) stop: CancellationToken,
    /// Whether the peer is known only from its own connection or from a probe. It changes under the lock of all peers.
    pub(crate) is_provisional: AtomicBool,
    address: watch::Sender<String>,
}

/// The state of the outgoing connection.
#[derive(Clone, Default)]
pub(crate) struct Link {
    pub(crate) connection: Option<Connection>,
    /// `None` if the peer runs release 0.1.2, which needs a stream for each request.
    pub(crate) channels: Option<Arc<Channels>>,
    /// The number of failed connection attempts.
    pub(crate) failures: u64,
    /// Why there is no connection.
    pub(crate) reason: String,
}

impl Remote {
    pub(crate) fn new(node: NodeId, address: String, bounds: Bounds, stop: CancellationToken) -> Self {
        Self {
            node,
            outbox: Outbox::new(bounds),
            link: watch::Sender::new(Link::default()),
            connect_requested: Notify::new(),
            peer_seen: Notify::new(),
            discovered: Mutex::default(),
            permits: Permits::new(),
            stop,
            is_provisional: AtomicBool::new(false),
            address: watch::Sender::new(address),
        }
    }

    /// Whether the last connection or connection attempt has failed.
    pub(crate) fn is_unreachable(&self) -> bool {
        let link = self.link.borrow();
        link.connection.is_none() && !link.reason.is_empty()
    }

    pub(crate) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    pub(crate) fn set_address(&self, address: String) {
        self.address.send_if_modified(|current| {
            let has_changed = *current != address;
            *current = address;
            has_changed
        });
    }

    pub(crate) fn address_changes(&self) -> watch::Receiver<String> {
        self.address.subscribe()
    }
}
