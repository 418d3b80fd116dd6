//! Limits how fast this node fetches snapshots, and enforces the close of a permit on the receiving side.

use std::collections::BTreeMap;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::store::OrderedStore;

use super::Node;
use crate::meta::{META, Meta};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};

/// Unused bandwidth is saved up for this long. It covers two ticks, at which waiting fetches resume.
const BURST: Duration = Duration::from_millis(200);
/// The period over which the transfer rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// A chunk is at most this many times [`super::Limits::chunk_bytes`].
pub(super) const MAX_CHUNK_FACTOR: usize = 16;

/// A token bucket shared by all of the node's fetches.
#[derive(Default)]
pub(super) struct Throttle {
    /// Bytes that may be requested now. It is negative after a chunk that was larger than the credit.
    credit: f64,
    refilled: Instant,
    /// When the permit of each incoming move closes on the monotonic clock, keyed by move id and closing time.
    deadlines: BTreeMap<GroupId, ((u64, u64), Instant)>,
    window_start: Instant,
    window_bytes: u64,
    bytes_per_second: u64,
}

impl Throttle {
    /// Reserves credit for a request, unless the bucket is in debt.
    pub(super) fn reserve(&mut self, now: Instant, rate: u64, bytes: usize) -> bool {
        let earned = now.since(self.refilled).as_secs_f64() * rate as f64;
        self.credit = (self.credit + earned).min(BURST.as_secs_f64() * rate as f64);
        self.refilled = now;
        let is_granted = self.credit >= 0.0;
        if is_granted {
            self.credit -= bytes as f64;
        }
        is_granted
    }

    /// Replaces a reservation with the bytes that arrived.
    pub(super) fn settle(&mut self, reserved: usize, received: usize) {
        self.credit += reserved as f64 - received as f64;
        self.window_bytes += received as u64;
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    pub(super) fn tick(&mut self, now: Instant, meta: Option<&Meta>) {
        self.deadlines
            .retain(|group, _| meta.is_some_and(|meta| meta.rebalancing().moves.contains_key(group)));
        let elapsed = now.since(self.window_start);
        if elapsed >= RATE_WINDOW {
            self.bytes_per_second = (self.window_bytes as f64 / elapsed.as_secs_f64()) as u64;
            (self.window_start, self.window_bytes) = (now, 0);
        }
    }
}

/// Paces the installation of a staged snapshot, chunk by chunk.
pub(super) struct InstallPace {
    bucket: Throttle,
    chunk_bytes: usize,
    /// Whether the next chunk waits for credit.
    pub(super) is_waiting: bool,
}

impl InstallPace {
    pub(super) fn new(chunk_bytes: usize) -> Self {
        Self {
            bucket: Throttle::default(),
            chunk_bytes,
            is_waiting: false,
        }
    }

    /// Whether the next chunk may be written now. Without a rate it always may.
    pub(super) fn admit(&mut self, now: Instant, rate: Option<u64>) -> bool {
        self.is_waiting = rate.is_some_and(|rate| !self.bucket.reserve(now, rate, self.chunk_bytes));
        !self.is_waiting
    }
}

/// The size of the next chunk: small enough for a smooth rate, and large enough to reach the rate with one chunk per
/// round trip.
pub(super) fn chunk_size(rate: u64, round_trip: Duration, standard: usize) -> usize {
    let smooth = standard
        .min(usize::try_from(rate / 10).unwrap_or(usize::MAX))
        .max(1);
    let sufficient = (2.0 * rate as f64 * round_trip.as_secs_f64()) as usize;
    sufficient.min(MAX_CHUNK_FACTOR * standard).max(smooth)
}

impl<L: OrderedStore> Node<L> {
    /// This node's share of the bandwidth; `None` before apply version 2, when nothing is throttled.
    pub(super) fn fetch_rate(&self) -> Option<u64> {
        let rebalancing = self
            .meta()
            .filter(|meta| meta.supports_rebalancing())?
            .rebalancing();
        let copies = rebalancing.moves.values().filter(|running| running.is_copying());
        let elsewhere = copies.filter(|running| running.change.to != self.id()).count() as u64;
        let here = self.snapshots.transfer_count().max(1) as u64;
        Some(rebalancing.limits.bandwidth / (here + elsewhere) * here)
    }

    /// The pace of installing a group's snapshot. Only the target of a move has one: any other replica already counts towards
    /// the replication factor, and is out of service until it has finished.
    pub(super) fn install_rate(&self, id: GroupId) -> Option<u64> {
        let rebalancing = self.meta()?.rebalancing();
        let running = rebalancing.moves.get(&id)?;
        let is_target = running.is_copying() && running.change.to == self.id();
        is_target.then(|| rebalancing.limits.install_rate())
    }

    /// Whether the node may fetch a group's snapshot now. This holds without a meta leader, too.
    pub(super) fn may_fetch(&mut self, now: Now, id: GroupId) -> bool {
        let meta = self
            .shared_meta()
            .filter(|meta| id != META && meta.supports_rebalancing());
        let (Some(meta), Some(node)) = (meta, self.id()) else {
            return true;
        };
        let is_desired = meta
            .group(id)
            .is_some_and(|record| record.replicas.contains_key(&node));
        if !is_desired {
            // An empty replica is left over from a rolled-back move. One with data may be needed for a joint quorum.
            return self.groups.get(&id).is_some_and(|group| group.last().index > 0);
        }
        let running = meta.rebalancing().moves.get(&id);
        let running = running.filter(|running| {
            running.is_copying() && running.change.to == Some(node) && running.change.needs_permit()
        });
        let Some(running) = running.filter(|_| !has(SeededBug::TransferIgnoresClose)) else {
            return true;
        };
        // A wall clock that is slow, or is set back, must not extend the permit.
        let wall_ms = now.wall_ms.max(running.started_ms);
        let Some(permit) = meta.permit().filter(|permit| permit.is_open(wall_ms)) else {
            return false;
        };
        let Some(closes_ms) = permit.closes_ms else {
            return true;
        };
        let key = (running.id, closes_ms);
        let mut deadline = now.monotonic.after(Duration::from_millis(closes_ms - wall_ms));
        if let Some((_, earlier)) = self
            .throttle
            .deadlines
            .get(&id)
            .filter(|(known, _)| *known == key)
        {
            deadline = deadline.min(*earlier);
        }
        self.throttle.deadlines.insert(id, (key, deadline));
        now.monotonic < deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_chunks_do_not_raise_the_rate() {
        let (mut throttle, mut received) = (Throttle::default(), 0);
        for tick in 0..1_000 {
            let now = Instant::default().after(tick * Duration::from_millis(100));
            while throttle.reserve(now, 10_000, 1_000) {
                throttle.settle(1_000, 7_000);
                received += 7_000;
            }
        }
        assert!((990_000..=1_010_000).contains(&received), "{received}");
    }

    #[test]
    fn installation_keeps_its_pace_until_the_limit_is_lifted() {
        let (mut pace, mut chunks) = (InstallPace::new(1_000), 0);
        let at = |tick: u32| Instant::default().after(tick * Duration::from_millis(100));
        for tick in 0..100 {
            while pace.admit(at(tick), Some(50_000)) {
                chunks += 1;
            }
            assert!(pace.is_waiting);
        }
        assert!((490..=510).contains(&chunks), "{chunks}");
        assert!(pace.admit(at(99), None) && !pace.is_waiting);
    }

    #[test]
    fn chunks_grow_with_the_round_trip_and_shrink_with_the_rate() {
        let size = |rate, millis| chunk_size(rate, Duration::from_millis(millis), 256 << 10);
        assert_eq!(size(32 << 20, 1), 256 << 10);
        assert!(size(32 << 20, 50) * 20 >= 32 << 20);
        assert_eq!(size(1 << 30, 200), 4 << 20);
        assert_eq!(size(10_240, 1), 1_024);
    }
}
