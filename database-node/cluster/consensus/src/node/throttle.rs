//! Limits how fast this node sends snapshots, fetches them and repacks, and enforces the close of a permit locally.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use super::Node;
use crate::meta::{META, Meta, RunningMove, repack_rates};
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now};

/// Unused bandwidth is saved up for this long. An idle node resumes its transfers only at ticks.
const BURST: Duration = Duration::from_millis(200);
/// The period over which transfer rates are measured.
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// The weight of each such period in the measured send rate.
const RATE_WEIGHT: f64 = 0.15;
/// The part of its calibrated rate that a node expects to yield to its clients, until a move has shown it.
const INITIAL_SHORTFALL: f64 = 0.125;
/// The bytes per second of which a node takes its share when it fetches, or sends without a calibration.
const FULL_RATE: f64 = (256 << 20) as f64;
/// Yielding slows a transfer that no plan has asked for, such as a repair, to no less than this many bytes per second.
const REPAIR_FLOOR: u64 = 16 << 20;

/// A scrub reads at this part of the calibrated rate, because nothing waits for it.
const SCRUB_SHARE: f64 = 0.5;
/// Its rate on a node whose shards are all too small for a calibration.
const UNCALIBRATED_SCRUB_RATE: f64 = (64 << 20) as f64;

/// A token bucket of bytes.
#[derive(Default)]
pub(super) struct Bucket {
    /// Negative after a chunk that was larger than the credit.
    credit: f64,
    refilled: Instant,
    /// The bytes that were transferred in the current period.
    transferred: u64,
}

impl Bucket {
    /// Reserves credit for a chunk, unless the bucket is in debt.
    pub(super) fn reserve(&mut self, now: Instant, rate: u64, bytes: usize) -> bool {
        let elapsed = now.since(self.refilled);
        // A new transfer must not start with a burst.
        let saved = if elapsed > 2 * BURST {
            Duration::ZERO
        } else {
            BURST
        };
        self.credit =
            (self.credit + elapsed.as_secs_f64() * rate as f64).min(saved.as_secs_f64() * rate as f64);
        self.refilled = now;
        let is_granted = self.credit >= 0.0;
        if is_granted {
            self.credit -= bytes as f64;
        }
        is_granted
    }

    /// Replaces a reservation with the chunk's real size.
    pub(super) fn settle(&mut self, reserved: usize, actual: usize) {
        self.credit += reserved as f64 - actual as f64;
        self.transferred += actual as u64;
    }
}

#[derive(Default)]
pub(super) struct Throttle {
    pub(super) incoming: Bucket,
    pub(super) outgoing: Bucket,
    /// The part of its speed that background work gives up for the node's clients.
    yielded: f64,
    /// When the permit of each incoming move or repack closes on the monotonic clock, keyed by move id and closing time.
    deadlines: BTreeMap<GroupId, ((u64, u64), Instant)>,
    ticked: Instant,
    window_start: Instant,
    /// What the node's calibrated rate, and the cluster's bandwidth, would have let it send in the current period.
    sendable: [f64; 2],
    /// The part of its calibrated rate that the node has failed to reach, as a moving average.
    shortfall: Option<f64>,
    /// The rate at which the node fetches.
    bytes_per_second: u64,
}

impl Throttle {
    pub(super) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    fn shortfall(&self) -> f64 {
        self.shortfall.unwrap_or(INITIAL_SHORTFALL)
    }

    /// Whether the permit of a planned move is still open.
    pub(super) fn is_permitted(&mut self, now: Now, meta: &Meta, running: &RunningMove) -> bool {
        let id = running.change.group;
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
        if let Some((_, earlier)) = self.deadlines.get(&id).filter(|(known, _)| *known == key) {
            deadline = deadline.min(*earlier);
        }
        self.deadlines.insert(id, (key, deadline));
        now.monotonic < deadline
    }

    fn measure(&mut self, now: Instant, meta: &Meta) {
        self.deadlines
            .retain(|group, _| meta.rebalancing().moves.contains_key(group));
        let elapsed = now.since(self.window_start);
        if elapsed < RATE_WINDOW {
            return;
        }
        self.window_start = now;
        self.bytes_per_second =
            (mem::take(&mut self.incoming.transferred) as f64 / elapsed.as_secs_f64()) as u64;
        let (sent, [calibrated, bandwidth]) = (
            mem::take(&mut self.outgoing.transferred) as f64,
            mem::take(&mut self.sendable),
        );
        // A transfer that is tiny, or that the bandwidth limits, says nothing about the node.
        if sent >= f64::from(1 << 20) && sent < 0.8 * bandwidth {
            let before = self.shortfall();
            self.shortfall = Some(before + RATE_WEIGHT * ((1.0 - sent / calibrated).max(0.0) - before));
        }
    }
}

impl<L: OrderedStore> Node<L> {
    /// Sets the fraction of their full speed at which transfers may run.
    pub fn set_background_share(&mut self, share: f64) {
        self.throttle.yielded = 1.0 - share;
    }

    /// Whether data is moving to, from or within this node, or for any move in the cluster.
    #[must_use]
    pub fn is_data_moving(&self) -> bool {
        self.snapshots
            .incoming()
            .chain(self.snapshots.outgoing())
            .next()
            .is_some()
            || self.is_repacking()
            || self.is_verifying()
            || self.is_scrubbing()
            || self
                .meta()
                .is_some_and(|meta| !meta.rebalancing().moves.is_empty())
    }

    /// Whether one of this node's replicas has a repack that is not suspended.
    #[must_use]
    pub fn is_repacking(&self) -> bool {
        self.meta().is_some_and(|meta| {
            meta.repack_candidates()
                .any(|group| self.repacks.is_unfinished(group))
        })
    }

    fn calibrated_rate(&self) -> f64 {
        self.usage
            .measured()
            .send_rate
            .map_or(FULL_RATE, |rate| rate as f64)
    }

    /// The rate at which this node can expect to move a shard, including the replay of the writes made meanwhile.
    pub(super) fn expected_move_rate(&self) -> Option<u64> {
        let usage = self.usage.measured();
        Some(
            (usage.send_rate? as f64 * (1.0 - self.throttle.shortfall()) * (1.0 - usage.apply_load.min(0.5)))
                as u64,
        )
    }

    /// This node's part of the copies that are sent from its machine, and of those in the whole cluster.
    fn sending_shares(&self) -> [f64; 2] {
        let Some((meta, node)) = self.meta().zip(self.id()) else {
            return [1.0; 2];
        };
        let others = meta
            .rebalancing()
            .copies()
            .filter_map(|change| Some(meta.group(change.group)?.leader))
            .filter(|leader| *leader != node);
        let neighbours = others
            .clone()
            .filter(|other| meta.kernel(*other) == meta.kernel(node));
        let own = self.snapshots.outgoing().count().max(1);
        [neighbours.count(), others.count()].map(|others| own as f64 / (own + others) as f64)
    }

    fn yielding(&self, full_rate: f64, mut groups: impl Iterator<Item = GroupId>) -> u64 {
        let running = |group| self.meta()?.rebalancing().moves.get(&group);
        let is_planned =
            groups.all(|group| running(group).is_some_and(|running| running.change.needs_permit()));
        ((full_rate * (1.0 - self.throttle.yielded)) as u64).max(if is_planned { 1 } else { REPAIR_FLOOR })
    }

    pub(super) fn send_rate(&self) -> u64 {
        self.yielding(
            self.calibrated_rate() * self.sending_shares()[0],
            self.snapshots.outgoing(),
        )
    }

    /// All nodes of a machine may scrub at once.
    pub(super) fn scrub_rate(&self) -> u64 {
        let calibrated = self.usage.measured().send_rate;
        let rate = calibrated.map_or(UNCALIBRATED_SCRUB_RATE, |rate| rate as f64 * SCRUB_SHARE);
        let sharing = self.meta().zip(self.id()).map_or(1, |(meta, node)| {
            let nodes = meta.nodes().keys();
            nodes
                .filter(|other| meta.kernel(**other) == meta.kernel(node))
                .count()
        });
        ((rate * (1.0 - self.throttle.yielded) / sharing.max(1) as f64) as u64).max(1)
    }

    /// Every replica does the work of a repack, so a group gets its share of the machine that repacks the most replicas.
    pub(super) fn repack_rate(&self, meta: &Meta, id: GroupId) -> u64 {
        let running = meta
            .repack_candidates()
            .filter(|group| meta.transfer_of(*group).is_none() || self.repacks.is_unfinished(*group));
        let busy: Vec<_> = running.flat_map(|group| meta.kernels(group)).collect();
        let sharing = meta
            .kernels(id)
            .map(|kernel| busy.iter().filter(|other| **other == kernel).count());
        let (of_machine, of_replica) = repack_rates(self.calibrated_rate());
        let rate = of_replica.min(of_machine / sharing.fold(1, usize::max) as f64);
        ((rate * (1.0 - self.throttle.yielded)) as u64).max(1)
    }

    /// This node's share of the bandwidth; `None` until the node has the meta state.
    pub(super) fn fetch_rate(&self) -> Option<u64> {
        let rebalancing = self.meta()?.rebalancing();
        let elsewhere = rebalancing
            .copies()
            .filter(|change| change.to != self.id())
            .count() as u64;
        let here = self.snapshots.incoming().count().max(1) as u64;
        let share = rebalancing.limits.bandwidth / (here + elsewhere) * here;
        Some(if self.throttle.yielded > 0.0 {
            share.min(self.yielding(FULL_RATE, self.snapshots.incoming()))
        } else {
            share
        })
    }

    pub(super) fn tick_throttle(&mut self, now: Instant) {
        let Some(meta) = self.shared_meta() else { return };
        let seconds = now
            .since(mem::replace(&mut self.throttle.ticked, now))
            .as_secs_f64();
        if self.usage.measured().send_rate.is_some()
            && self
                .snapshots
                .outgoing()
                .any(|group| meta.rebalancing().moves.contains_key(&group))
        {
            let [of_machine, of_cluster] = self.sending_shares();
            self.throttle.sendable[0] += seconds * of_machine * self.calibrated_rate();
            self.throttle.sendable[1] += seconds * of_cluster * meta.rebalancing().limits.bandwidth as f64;
        }
        self.throttle.measure(now, &meta);
    }

    /// Whether the node may fetch a group's snapshot now. This holds without a meta leader, too.
    pub(super) fn may_fetch(&mut self, now: Now, id: GroupId) -> bool {
        let meta = self.shared_meta().filter(|_| id != META);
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
        if meta.is_suspended_on(id, node) {
            return false;
        }
        let running = meta.rebalancing().moves.get(&id);
        let running = running.filter(|running| {
            running.is_copying() && running.change.to == Some(node) && running.change.needs_permit()
        });
        let Some(running) = running.filter(|_| !has(SeededBug::TransferIgnoresClose)) else {
            return true;
        };
        self.throttle.is_permitted(now, &meta, running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_chunks_do_not_raise_the_rate() {
        let (mut throttle, mut received) = (Bucket::default(), 0);
        for tick in 0..1_000 {
            let now = Instant::default().after(tick * Duration::from_millis(100));
            while throttle.reserve(now, 10_000, 1_000) {
                throttle.settle(1_000, 7_000);
                received += 7_000;
            }
        }
        assert!((990_000..=1_010_000).contains(&received), "{received}");
    }
}
