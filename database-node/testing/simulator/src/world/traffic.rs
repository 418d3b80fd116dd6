//! Counts the messages between hosts.

use std::collections::BTreeMap;

use pliantdb_cluster::wire::{Envelope, Message};

/// Bytes are those of encoded envelopes, without the transport's overhead.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The messages that each host has sent or received.
    pub(crate) messages: BTreeMap<usize, usize>,
    /// The bytes that each host has sent or received.
    pub(crate) bytes: BTreeMap<usize, usize>,
    /// The size of the largest node report, in an envelope of its own.
    pub(crate) largest_report: usize,
}

impl Traffic {
    pub(super) fn record(&mut self, from: usize, to: usize, envelope: &Envelope, bytes: usize) {
        for host in [from, to] {
            *self.messages.entry(host).or_default() += envelope.messages.len();
            *self.bytes.entry(host).or_default() += bytes;
        }
        for message in &envelope.messages {
            if matches!(message, Message::Report(_)) {
                let report = Envelope {
                    messages: vec![message.clone()],
                    ..*envelope
                };
                let size = report.encode().map_or(0, |bytes| bytes.len());
                self.largest_report = self.largest_report.max(size);
            }
        }
    }
}
