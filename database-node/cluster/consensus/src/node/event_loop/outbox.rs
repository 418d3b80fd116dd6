//! Collects the effects of a step, and turns them into outputs.

use std::collections::BTreeMap;
use std::mem;

use pliantdb_storage::internal::store::{Batch, OrderedStore, StoreError};

use crate::applier::Task;
use crate::group::{MAX_MESSAGE_BYTES, PendingIo};
use crate::node::{Event, Node, NodeResponse, Output};
use crate::wire::raft::RaftMessage;
use crate::wire::{Envelope, Message, Peer};

/// The effects that the driver has not taken yet.
#[derive(Default)]
pub(in crate::node) struct Outbox {
    /// The number of the last emitted batch.
    last_batch: u64,
    /// The log writes and Raft messages of the current step.
    io: PendingIo,
    outgoing: BTreeMap<Peer, Vec<Message>>,
    outputs: Vec<Output>,
}

impl Outbox {
    /// The batch of the current step. Calling this marks it for syncing.
    pub(in crate::node) fn batch(&mut self) -> &mut Batch {
        self.io.must_sync = true;
        &mut self.io.batch
    }

    /// The number that the current batch will get, and the buffers to which a group adds its writes and messages.
    pub(super) fn next_batch(&mut self) -> (u64, &mut PendingIo) {
        (self.last_batch + 1, &mut self.io)
    }

    pub(super) fn send_raft(&mut self, messages: Vec<RaftMessage>) {
        self.io.messages.extend(messages);
    }

    /// Returns the queued outputs, then the batch, then the envelopes. A node without an address drops its messages.
    pub(super) fn drain(&mut self, from: Option<Peer>, cluster: u128) -> Vec<Output> {
        self.emit_batch();
        self.emit_messages(from, cluster);
        mem::take(&mut self.outputs)
    }

    /// Emits the pending log writes as one batch.
    fn emit_batch(&mut self) {
        let PendingIo { batch, must_sync, .. } = &mut self.io;
        if batch.is_empty() {
            return;
        }
        self.last_batch += 1;
        self.outputs.push(Output::Persist {
            number: self.last_batch,
            batch: mem::take(batch),
            must_sync: mem::take(must_sync),
        });
    }

    /// Emits one envelope per peer, and merges consecutive Raft messages. Raft creates one message per entry, and each
    /// would get its own response.
    fn emit_messages(&mut self, from: Option<Peer>, cluster: u128) {
        for message in mem::take(&mut self.io.messages) {
            let to = Peer::Node(message.to.node());
            let queue = self.outgoing.entry(to).or_default();
            let message = match queue.last_mut() {
                Some(Message::Raft(last)) => last.merge(message, MAX_MESSAGE_BYTES),
                _ => Some(message),
            };
            queue.extend(message.map(Message::Raft));
        }
        let Some(from) = from else {
            self.outgoing.clear();
            return;
        };
        for (to, messages) in mem::take(&mut self.outgoing) {
            let envelope = Envelope {
                cluster,
                from,
                to,
                messages,
            };
            self.outputs.push(Output::Send { to, envelope });
        }
    }
}

impl<L: OrderedStore> Node<L> {
    pub(in crate::node) fn send_to(&mut self, to: Peer, message: Message) {
        self.outbox.outgoing.entry(to).or_default().push(message);
    }

    pub(in crate::node) fn run(&mut self, task: Task) {
        self.outbox.outputs.push(Output::Run(task));
    }

    pub(in crate::node) fn reply(&mut self, token: u64, response: NodeResponse) {
        self.outbox.outputs.push(Output::Reply { token, response });
    }

    pub(in crate::node) fn event(&mut self, event: Event) {
        self.outbox.outputs.push(Output::Event(event));
    }

    /// See [`Outbox::batch`].
    pub(in crate::node) fn batch(&mut self) -> &mut Batch {
        self.outbox.batch()
    }

    pub(in crate::node) fn log_failed(&mut self, error: &StoreError) {
        self.event(Event::LogFailed(error.to_string()));
    }
}
