//! Transport counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// Transport counters. Queued messages are merged, so one sent envelope may combine several of the node's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Bytes of envelopes written to connections.
    pub bytes_sent: u64,
    /// Envelopes written to connections.
    pub envelopes_sent: u64,
    /// Messages in those envelopes.
    pub messages_sent: u64,
    /// Bytes of envelopes received.
    pub bytes_received: u64,
    pub envelopes_received: u64,
    /// Messages dropped because the peer's queue was full.
    pub dropped_full: u64,
    /// Messages dropped because the peer has no known address.
    pub dropped_no_address: u64,
    /// Messages dropped because the connection to the peer failed or was lost.
    pub dropped_no_connection: u64,
    /// Messages dropped because they exceed the maximum envelope size.
    pub dropped_too_large: u64,
    /// Outgoing connections established.
    pub connections_opened: u64,
    /// Failed connection attempts.
    pub connections_failed: u64,
    /// Incoming connections accepted.
    pub connections_accepted: u64,
    /// Incoming connections refused.
    pub connections_refused: u64,
    pub requests_sent: u64,
    /// Sent requests that received no response.
    pub requests_failed: u64,
    /// Incoming requests served.
    pub requests_served: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DropReason {
    Full,
    NoAddress,
    NoConnection,
    TooLarge,
}

/// The shared, atomic form of [`Counters`].
#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    bytes_sent: AtomicU64,
    envelopes_sent: AtomicU64,
    messages_sent: AtomicU64,
    bytes_received: AtomicU64,
    envelopes_received: AtomicU64,
    dropped_full: AtomicU64,
    dropped_no_address: AtomicU64,
    dropped_no_connection: AtomicU64,
    dropped_too_large: AtomicU64,
    connections_opened: AtomicU64,
    connections_failed: AtomicU64,
    connections_accepted: AtomicU64,
    connections_refused: AtomicU64,
    requests_sent: AtomicU64,
    requests_failed: AtomicU64,
    requests_served: AtomicU64,
}

impl AtomicCounters {
    pub(crate) fn load(&self) -> Counters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            bytes_sent: read(&self.bytes_sent),
            envelopes_sent: read(&self.envelopes_sent),
            messages_sent: read(&self.messages_sent),
            bytes_received: read(&self.bytes_received),
            envelopes_received: read(&self.envelopes_received),
            dropped_full: read(&self.dropped_full),
            dropped_no_address: read(&self.dropped_no_address),
            dropped_no_connection: read(&self.dropped_no_connection),
            dropped_too_large: read(&self.dropped_too_large),
            connections_opened: read(&self.connections_opened),
            connections_failed: read(&self.connections_failed),
            connections_accepted: read(&self.connections_accepted),
            connections_refused: read(&self.connections_refused),
            requests_sent: read(&self.requests_sent),
            requests_failed: read(&self.requests_failed),
            requests_served: read(&self.requests_served),
        }
    }

    pub(crate) fn sent(&self, messages: usize, bytes: usize) {
        add(&self.envelopes_sent, 1);
        add(&self.messages_sent, messages);
        add(&self.bytes_sent, bytes);
    }

    pub(crate) fn received(&self, bytes: usize) {
        add(&self.envelopes_received, 1);
        add(&self.bytes_received, bytes);
    }

    pub(crate) fn dropped(&self, reason: DropReason, messages: usize) {
        let counter = match reason {
            DropReason::Full => &self.dropped_full,
            DropReason::NoAddress => &self.dropped_no_address,
            DropReason::NoConnection => &self.dropped_no_connection,
            DropReason::TooLarge => &self.dropped_too_large,
        };
        add(counter, messages);
    }

    pub(crate) fn connection_opened(&self) {
        add(&self.connections_opened, 1);
    }

    pub(crate) fn connection_failed(&self) {
        add(&self.connections_failed, 1);
    }

    pub(crate) fn connection_accepted(&self) {
        add(&self.connections_accepted, 1);
    }

    pub(crate) fn connection_refused(&self) {
        add(&self.connections_refused, 1);
    }

    pub(crate) fn request_sent(&self, has_response: bool) {
        add(&self.requests_sent, 1);
        add(&self.requests_failed, usize::from(!has_response));
    }

    pub(crate) fn request_served(&self) {
        add(&self.requests_served, 1);
    }
}

fn add(counter: &AtomicU64, increment: usize) {
    counter.fetch_add(u64::try_from(increment).unwrap_or(u64::MAX), Ordering::Relaxed);
}
