//! The outgoing message transport.

use pliantdb_cluster::wire::{Envelope, Peer};

/// Sends envelopes to other nodes. Incoming envelopes go to [`crate::Handle::receive`].
pub trait Transport: Send + 'static {
    /// Sends an envelope, or drops it if the link is congested or `to` has no known address; consensus retransmits as
    /// needed. Runs on the node thread and must not block. Reordering envelopes to one peer is safe but slow.
    fn send(&mut self, to: Peer, envelope: Envelope);
}

impl<F: FnMut(Peer, Envelope) + Send + 'static> Transport for F {
    fn send(&mut self, to: Peer, envelope: Envelope) {
        self(to, envelope);
    }
}
