//! Callbacks from the transport into its process.

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::wire::Envelope;

/// An event that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransportEvent {
    /// Two live processes claim the same node ID, because one runs on a copy of the other's data directory. The
    /// transport accepts both, which can violate the cluster's guarantees, so the operator must stop one.
    DuplicateNode {
        /// The duplicated node.
        node: NodeId,
        /// The addresses of the two processes.
        addresses: [SocketAddr; 2],
    },
}

/// A member of another cluster that expects one of that cluster's nodes at this node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForeignPeer {
    /// The source address of its connection.
    pub address: SocketAddr,
    /// Whether it has a trusted certificate. Otherwise it has only rejected this node's certificate.
    pub is_authenticated: bool,
}

type EnvelopeHandler = dyn Fn(Envelope, usize) + Send + Sync;
type ResponseFuture = Pin<Box<dyn Future<Output = Bytes> + Send>>;
pub(crate) type RequestHandler = dyn Fn(NodeId, Bytes) -> ResponseFuture + Send + Sync;
type EventHandler = dyn Fn(TransportEvent) + Send + Sync;

/// The transport's callbacks.
#[derive(Clone)]
pub struct Hooks {
    pub(crate) receive: Arc<EnvelopeHandler>,
    pub(crate) request_handler: Option<Arc<RequestHandler>>,
    pub(crate) event_handler: Arc<EventHandler>,
}

impl Hooks {
    /// `receive` is called with each incoming envelope and its size, like
    /// `pliantdb_cluster_driver::Handle::receive_sized`. It must not block.
    pub fn new(receive: impl Fn(Envelope, usize) + Send + Sync + 'static) -> Self {
        Self {
            receive: Arc::new(receive),
            request_handler: None,
            event_handler: Arc::new(|_| {}),
        }
    }

    /// Sets the handler for requests from other nodes. Its future is dropped if the sender disconnects or cancels.
    #[must_use]
    pub fn on_request<F: Future<Output = Bytes> + Send + 'static>(
        mut self,
        request_handler: impl Fn(NodeId, Bytes) -> F + Send + Sync + 'static,
    ) -> Self {
        self.request_handler = Some(Arc::new(move |from, request| {
            Box::pin(request_handler(from, request))
        }));
        self
    }

    /// Sets the event handler, which must not block.
    #[must_use]
    pub fn on_event(mut self, event_handler: impl Fn(TransportEvent) + Send + Sync + 'static) -> Self {
        self.event_handler = Arc::new(event_handler);
        self
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hooks")
    }
}
