//! Limits on the requests in flight to one node.

use tokio::sync::Semaphore;

/// Each pool has its own limits. While it serves a request, a node may wait only for requests of later pools. Otherwise two
/// busy nodes could use up a pool with requests that wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// Waits for an event.
    LongPoll,
    /// Consists of further requests.
    Compound,
    /// Possibly large or slow.
    Bulk,
    /// A client's write. Many must be in flight, so that they commit together.
    Write,
    /// Reads a shard for a request across shards.
    ShardRead,
    /// Appends a step of a transaction to a shard's log. Steps that wait for a lock must leave room for those that release it.
    ShardWrite,
    /// Small and fast.
    Control,
    /// Its handler runs on the transport's threads, ahead of the node's clients, so it must do almost nothing.
    ReadIndex,
}

/// The requests in a channel, and those with a stream of their own, in the order of the variants.
const LIMITS: [(usize, usize); 8] = [
    (256, 160),
    (256, 64),
    (64, 64),
    (1024, 128),
    (64, 64),
    (1024, 64),
    (64, 32),
    (1024, 16),
];

/// The streams of all pools. Release 0.1.2 accepts 595.
pub(crate) const STREAMS: u32 = 592;

/// The permits for the requests to one node.
pub(crate) struct Permits([(Semaphore, Semaphore); LIMITS.len()]);

impl Permits {
    pub(crate) fn new() -> Self {
        Self(LIMITS.map(|(channel, streams)| (Semaphore::new(channel), Semaphore::new(streams))))
    }

    #[expect(clippy::indexing_slicing, reason = "each pool has an entry")]
    pub(crate) fn of(&self, pool: Pool, is_in_channel: bool) -> &Semaphore {
        let (channel, streams) = &self.0[pool as usize];
        if is_in_channel { channel } else { streams }
    }

    /// The requests that the node is working on, which excludes long polls.
    pub(crate) fn in_flight(&self) -> usize {
        let pools = LIMITS.iter().zip(&self.0).skip(1);
        let used = pools.map(|(limits, (channel, streams))| {
            limits.0 + limits.1 - channel.available_permits() - streams.available_permits()
        });
        used.sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_permit_for_a_stream_has_one() {
        assert_eq!(
            LIMITS.iter().map(|(_, streams)| *streams as u32).sum::<u32>(),
            STREAMS
        );
        assert_eq!(Pool::ReadIndex as usize + 1, LIMITS.len());
    }
}
