//! The per-peer send queue. It is bounded in bytes and drops messages instead of blocking.

use std::collections::VecDeque;

use pliantdb_cluster::wire::Message;
use pliantdb_cluster::wire::raft::Body;
use pliantdb_cluster::wire::repair::RepairMessage;
use pliantdb_core::sync::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::counters::{AtomicCounters, DropReason};

/// The approximate size limit of an envelope, unless a single message is larger.
const BATCH_BYTES: usize = 256 << 10;

/// A traffic class. Each has its own stream, so order is kept only within a class. Consensus tolerates reordering, but
/// it is slow for messages that depend on each other, so those share a class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Small messages: heartbeats, votes and responses.
    Control,
    /// Log replication.
    Log,
    /// Snapshot transfer.
    Bulk,
}

impl Class {
    /// All classes, most urgent first.
    pub(crate) const ALL: [Self; 3] = [Self::Control, Self::Log, Self::Bulk];

    fn of(message: &Message) -> Self {
        match message {
            Message::Fetch(_)
            | Message::FetchUpTo { .. }
            | Message::FetchAhead { .. }
            | Message::Chunk(_) => Self::Bulk,
            Message::Raft(message) => match message.body {
                Body::Append { .. } | Body::Snapshot { .. } => Self::Log,
                _ => Self::Control,
            },
            _ => Self::Control,
        }
    }
}

/// The queue limit of each class, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) control: usize,
    pub(crate) log: usize,
    pub(crate) bulk: usize,
}

pub(crate) struct Outbox {
    bounds: Bounds,
    state: Mutex<State>,
    has_message: Lanes<Notify>,
}

#[derive(Default)]
struct State {
    /// Set while the peer is unreachable. Messages are then dropped, since they would be stale after reconnecting.
    is_closed: bool,
    lanes: Lanes<Lane>,
}

#[derive(Default)]
struct Lane {
    queue: VecDeque<(Message, usize)>,
    bytes: usize,
}

/// One value per class.
#[derive(Default)]
struct Lanes<T> {
    control: T,
    log: T,
    bulk: T,
}

impl<T> Lanes<T> {
    fn get(&self, class: Class) -> &T {
        match class {
            Class::Control => &self.control,
            Class::Log => &self.log,
            Class::Bulk => &self.bulk,
        }
    }

    fn get_mut(&mut self, class: Class) -> &mut T {
        match class {
            Class::Control => &mut self.control,
            Class::Log => &mut self.log,
            Class::Bulk => &mut self.bulk,
        }
    }
}

impl Bounds {
    fn limit(self, class: Class) -> usize {
        match class {
            Class::Control => self.control,
            Class::Log => self.log,
            Class::Bulk => self.bulk,
        }
    }
}

impl Outbox {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            state: Mutex::default(),
            has_message: Lanes::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Queues messages, dropping those that do not fit. The first message in a queue may have any size.
    pub(crate) fn put(&self, messages: Vec<Message>, counters: &AtomicCounters) {
        let mut added = Lanes::default();
        let mut state = self.state();
        if state.is_closed {
            drop(state);
            return counters.dropped(DropReason::NoConnection, messages.len());
        }
        for message in messages {
            let (class, size) = (Class::of(&message), estimated_size(&message));
            let lane = state.lanes.get_mut(class);
            let fits = lane.bytes.saturating_add(size) <= self.bounds.limit(class);
            if !fits && !lane.queue.is_empty() {
                counters.dropped(DropReason::Full, 1);
                continue;
            }
            lane.bytes += size;
            lane.queue.push_back((message, size));
            *added.get_mut(class) = true;
        }
        drop(state);
        for class in Class::ALL {
            if *added.get(class) {
                self.has_message.get(class).notify_one();
            }
        }
    }

    /// Waits until the class has a queued message. At most one task may wait per class.
    pub(crate) async fn wait_for(&self, class: Class) {
        while self.state().lanes.get(class).queue.is_empty() {
            self.has_message.get(class).notified().await;
        }
    }

    /// Waits until any class has a queued message. No other task may wait at the same time.
    pub(crate) async fn wait_for_any(&self) {
        tokio::select! {
            () = self.wait_for(Class::Control) => {}
            () = self.wait_for(Class::Log) => {}
            () = self.wait_for(Class::Bulk) => {}
        }
    }

    /// Removes the messages for the next envelope, merging consecutive Raft messages where possible.
    pub(crate) fn take(&self, class: Class) -> Vec<Message> {
        let mut batch: Vec<Message> = Vec::new();
        let mut bytes = 0;
        let mut state = self.state();
        let lane = state.lanes.get_mut(class);
        while let Some((_, size)) = lane.queue.front() {
            if bytes + size > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            bytes += size;
            if let Some((message, size)) = lane.queue.pop_front() {
                lane.bytes = lane.bytes.saturating_sub(size);
                let message = match (batch.last_mut(), message) {
                    (Some(Message::Raft(last)), Message::Raft(next)) => {
                        last.merge(next, BATCH_BYTES as u64).map(Message::Raft)
                    }
                    (_, message) => Some(message),
                };
                batch.extend(message);
            }
        }
        if lane.queue.is_empty() {
            // Release the memory after a burst.
            lane.queue.shrink_to(64);
        }
        batch
    }

    /// Starts accepting messages.
    pub(crate) fn open(&self) {
        self.state().is_closed = false;
    }

    /// Stops accepting messages and drops the queued ones.
    pub(crate) fn close(&self, counters: &AtomicCounters) {
        let mut state = self.state();
        state.is_closed = true;
        let discarded = std::mem::take(&mut state.lanes);
        drop(state);
        let discarded = Class::ALL.map(|class| discarded.get(class).queue.len());
        counters.dropped(DropReason::NoConnection, discarded.iter().sum());
    }

    /// The queued bytes.
    pub(crate) fn bytes(&self) -> usize {
        let state = self.state();
        Class::ALL.map(|class| state.lanes.get(class).bytes).iter().sum()
    }
}

/// Estimates a message's size. Encoding it would be too slow for the node thread.
fn estimated_size(message: &Message) -> usize {
    /// An allowance for the fixed-size fields.
    const FIXED: usize = 256;
    /// The overhead per list item.
    const ITEM: usize = 32;
    FIXED
        + match message {
            Message::Raft(message) => match &message.body {
                Body::Append { entries, .. } => entries.iter().map(|entry| entry.payload.len() + ITEM).sum(),
                _ => 0,
            },
            Message::Chunk(chunk) => chunk.chunk.as_ref().map_or(0, |chunk| {
                chunk.bytes.len() + chunk.next.as_ref().map_or(0, Vec::len)
            }),
            Message::Fetch(fetch) | Message::FetchUpTo { fetch, .. } | Message::FetchAhead { fetch, .. } => {
                fetch.after.len()
            }
            Message::Usage(report) => {
                (report.sizes.len() + report.transfers.len()) * 2 * std::mem::size_of::<u64>()
            }
            Message::Load(report) => report.demand.len() * FIXED,
            Message::Resources(report) => report.repeats.len() * FIXED,
            Message::Segments(reports) => reports
                .iter()
                .map(|report| FIXED + size_of_val(report.segments.boundaries.as_slice()))
                .sum(),
            Message::Repair(RepairMessage::Damage(Some(report))) => {
                report.reason.len() + size_of_val(report.replicas.as_slice())
            }
            Message::Repair(RepairMessage::DiscardRequest { replicas, .. }) => {
                size_of_val(replicas.as_slice())
            }
            Message::Repair(RepairMessage::DiscardResponse { copies, .. }) => size_of_val(copies.as_slice()),
            Message::Report(report) => report.replicas.len() * FIXED,
            Message::Join(join) => {
                let attributes = join.attributes.iter();
                join.name.len()
                    + attributes
                        .map(|(name, value)| name.len() + value.len() + ITEM)
                        .sum::<usize>()
            }
            _ => 0,
        }
}

#[cfg(test)]
mod tests {
    use pliantdb_cluster::wire::{ChunkData, FetchedChunk, NodeHeartbeat};
    use pliantdb_core::GroupId;

    use super::*;

    const BOUNDS: Bounds = Bounds {
        control: 1000,
        log: 1000,
        bulk: 10_000,
    };

    fn beat(lost: u64) -> Message {
        Message::NodeHeartbeat(NodeHeartbeat {
            process: 1,
            lost_leaderships: lost,
        })
    }

    fn chunk(bytes: usize) -> Message {
        Message::Chunk(FetchedChunk {
            group: GroupId::new(1),
            snapshot: 1,
            number: 0,
            chunk: Some(ChunkData {
                bytes: vec![0; bytes],
                next: None,
            }),
        })
    }

    #[test]
    fn drops_overflow_and_keeps_order() {
        let (outbox, counters) = (Outbox::new(BOUNDS), AtomicCounters::default());
        outbox.put((0..5).map(beat).collect(), &counters);
        // Chunks have their own limit.
        outbox.put(vec![chunk(1 << 20), chunk(1)], &counters);
        assert_eq!(outbox.take(Class::Control), [beat(0), beat(1), beat(2)]);
        assert_eq!(outbox.take(Class::Bulk), [chunk(1 << 20)]);
        assert_eq!((outbox.take(Class::Control), outbox.bytes()), (Vec::new(), 0));
        assert_eq!(counters.load().dropped_full, 3);
    }

    #[test]
    fn limits_batch_size() {
        let bounds = Bounds {
            bulk: 10 << 20,
            ..BOUNDS
        };
        let (outbox, counters) = (Outbox::new(bounds), AtomicCounters::default());
        outbox.put((0..5).map(|_| chunk(100 << 10)).collect(), &counters);
        let batch: Vec<_> = (0..4).map(|_| outbox.take(Class::Bulk).len()).collect();
        assert_eq!(batch, [2, 2, 1, 0]);
    }

    #[test]
    fn closed_outbox_drops_messages() {
        let (outbox, counters) = (Outbox::new(BOUNDS), AtomicCounters::default());
        outbox.put(vec![beat(0)], &counters);
        outbox.close(&counters);
        outbox.put(vec![beat(1)], &counters);
        outbox.open();
        outbox.put(vec![beat(2)], &counters);
        assert_eq!(outbox.take(Class::Control), [beat(2)]);
        assert_eq!(counters.load().dropped_no_connection, 2);
    }
}
