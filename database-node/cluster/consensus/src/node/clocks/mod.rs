//! Detects clock drift between nodes from message timestamps. Leases depend on this: a follower whose clock runs too
//! fast ends its vote suppression too early.
//!
//! A peer reads its clock between two local times: when the request was sent and when the response arrived. Two such
//! samples bound the peer's clock rate, whatever the network delay. The local time between the two readings is at least
//! from the first response to the second request, and at most from the first request to the second response. NTP bounds
//! offsets in the same way; see Marzullo and Owicki, "Maintaining the Time in a Distributed System" (1983).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pliantdb_storage::internal::store::OrderedStore;

use super::{Event, Node};
use crate::ids::NodeId;
use crate::meta::META;
use crate::seeded_bugs::{SeededBug, has};
use crate::timing::{Instant, Now, Timing};
use crate::wire::raft::{Body, RaftMessage};

/// Samples are compared with earlier ones up to this age, and a verified clock stays trusted for as long.
const WINDOW: Duration = Duration::from_secs(16);
/// The interval between retained samples.
const SPACING: Duration = Duration::from_secs(1);
/// At most one sample per this interval is processed.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// A rate beyond these limits (fast, slow), in parts per million, means that the peer restarted with a new clock.
const RESTART_THRESHOLD: (i128, i128) = (1_000_000, -500_000);

/// A reading of a peer's clock, taken between two local times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) sent: Instant,
    pub(super) peer_time: Instant,
    pub(super) received: Instant,
}

impl Sample {
    /// Extracts a sample from a message's stamp.
    pub(super) fn from_message(message: &RaftMessage, received: Instant) -> Option<Self> {
        let stamp = message.stamp?;
        let follower_sent_at = stamp.follower_sent_at?;
        let (sent, peer_time) = match message.body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } => {
                (follower_sent_at, stamp.sent_at)
            }
            _ => (stamp.sent_at, follower_sent_at),
        };
        Some(Self {
            sent,
            peer_time,
            received,
        })
    }

    fn uncertainty(&self) -> Duration {
        self.received.since(self.sent)
    }

    /// The lower and upper bound on how much faster the peer's clock ran since `earlier`, in parts per million. There
    /// is no upper bound if the two round trips overlap.
    fn rate_since(&self, earlier: &Self) -> (i128, Option<i128>) {
        let peer_elapsed = i128::from(self.peer_time.nanos()) - i128::from(earlier.peer_time.nanos());
        let max = self.received.since(earlier.sent).as_nanos().max(1) as i128;
        let min = self.sent.since(earlier.received).as_nanos() as i128;
        let ppm = |local_elapsed: i128| (peer_elapsed - local_elapsed) * 1_000_000 / local_elapsed;
        (ppm(max), (min > 0).then(|| ppm(min)))
    }
}

/// The clock of another node.
#[derive(Debug, Default)]
struct PeerClock {
    /// Retained samples, oldest first.
    retained: VecDeque<Sample>,
    /// The sample with the shortest round trip since the last retained one.
    best: Option<Sample>,
    last: Option<Sample>,
    /// When the clock was last verified to be within the bound.
    verified_at: Option<Instant>,
    is_drifting: bool,
}

/// The clocks of all peers. They are tracked per node, across groups and terms.
#[derive(Debug)]
pub(super) struct Clocks {
    /// Requests sent before this came from an earlier process.
    started: Instant,
    /// The maximum drift between two clocks, in parts per million.
    bound: i128,
    /// The measurement uncertainty allowed on top of `bound`.
    slack: i128,
    peers: BTreeMap<NodeId, PeerClock>,
}

impl Clocks {
    pub(super) fn new(started: Instant, timing: &Timing) -> Self {
        Self {
            started,
            bound: i128::from(timing.relative_drift_ppm()),
            slack: i128::from(timing.drift_ppm),
            peers: BTreeMap::new(),
        }
    }

    /// Records a sample. Returns the drift, in parts per million, when it first exceeds the bound.
    pub(super) fn record(&mut self, node: NodeId, sample: Sample) -> Option<i64> {
        if sample.sent < self.started || sample.received < sample.sent {
            return None;
        }
        let (bound, slack) = (self.bound, self.slack);
        self.peers.entry(node).or_default().record(sample, bound, slack)
    }

    /// Whether a node's clock was recently verified to be accurate enough for leases.
    pub(super) fn trusts(&self, node: NodeId, now: Instant) -> bool {
        let verified_at = self.peers.get(&node).and_then(|clock| clock.verified_at);
        verified_at.is_some_and(|verified_at| now.since(verified_at) <= WINDOW)
            || has(SeededBug::DriftUnnoticed)
    }

    /// Whether a node's clock is known to exceed the drift bound.
    pub(super) fn is_drifting(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|clock| clock.is_drifting) && !has(SeededBug::DriftUnnoticed)
    }
}

impl PeerClock {
    fn record(&mut self, sample: Sample, bound: i128, slack: i128) -> Option<i64> {
        if let Some(last) = &self.last {
            if sample.received.since(last.received) < MIN_SAMPLE_INTERVAL {
                return None;
            }
            let (min, max) = sample.rate_since(last);
            if min > RESTART_THRESHOLD.0 || max.is_some_and(|max| max < RESTART_THRESHOLD.1) {
                *self = Self::default();
            } else if sample.peer_time < last.peer_time {
                // A reordered message.
                return None;
            }
        }
        self.last = Some(sample);
        while self
            .retained
            .front()
            .is_some_and(|retained| sample.received.since(retained.received) > WINDOW)
        {
            self.retained.pop_front();
        }
        let (mut drift, mut is_verified) = (None, false);
        for retained in &self.retained {
            let (min, max) = sample.rate_since(retained);
            if min > bound {
                drift = Some(min);
            }
            let Some(max) = max else {
                continue;
            };
            if max < -bound {
                drift = Some(max);
            }
            is_verified |= min >= -bound - slack && max <= bound + slack;
        }
        self.retain(sample);
        match drift {
            Some(ppm) => {
                self.verified_at = None;
                let is_new = !std::mem::replace(&mut self.is_drifting, true);
                return is_new.then(|| i64::try_from(ppm).unwrap_or(i64::MAX));
            }
            None if is_verified => (self.verified_at, self.is_drifting) = (Some(sample.received), false),
            None => {}
        }
        None
    }

    fn retain(&mut self, sample: Sample) {
        let best = match self.best {
            Some(best) if best.uncertainty() <= sample.uncertainty() => best,
            _ => sample,
        };
        self.best = Some(best);
        let is_due = self
            .retained
            .back()
            .is_none_or(|retained| sample.received.since(retained.received) >= SPACING);
        if is_due {
            self.retained.push_back(best);
            self.best = None;
        }
    }
}

impl<L: OrderedStore> Node<L> {
    /// Whether another node's clock was recently verified to be accurate enough for leases.
    #[must_use]
    pub fn trusts_clock_of(&self, node: NodeId, now: Now) -> bool {
        self.clocks.trusts(node, now.monotonic)
    }

    /// Records a clock sample of another node, and reports newly detected drift.
    pub(super) fn record_clock_sample(&mut self, node: NodeId, sample: Option<Sample>) {
        if let Some(ppm) = sample.and_then(|sample| self.clocks.record(node, sample)) {
            self.event(Event::ClockDrift { node, ppm });
        }
    }

    /// Whether this node's clock agrees with those of a quorum of the meta group, counting itself.
    pub(super) fn is_clock_trusted_by_quorum(&self, now: Now) -> bool {
        let is_trusted = |node: NodeId| self.id() == Some(node) || self.clocks.trusts(node, now.monotonic);
        let meta = self.groups.get(&META);
        meta.is_some_and(|meta| {
            let members = &meta.config().members;
            members.has_quorum(|replica| is_trusted(replica.node()))
        })
    }
}

#[cfg(test)]
mod tests;
