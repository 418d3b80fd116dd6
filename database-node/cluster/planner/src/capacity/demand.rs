//! What a database's clients request, and the processor time that this takes on each kind of node.

use serde::{Deserialize, Serialize};

// Microseconds of processor time on a saturated node, fitted to `e2e/bench capacity`. Only their ratios matter, because demand is
// scaled by the measured time.
const READ_REQUEST: f64 = 16.0;
const WRITE_REQUEST: f64 = 50.0;
const LOOKUP: f64 = 8.0;
const SCAN: f64 = 36.0;
/// For each shard that a read calls, if the database has several.
const SHARD_READ: f64 = 36.0;
/// For each end of a call between nodes.
const HOP: f64 = 3.0;
/// The leader's part of a read that another replica serves.
const READ_INDEX: f64 = 0.7;
const CHANGE_ON_LEADER: f64 = 25.0;
const CHANGE_ON_FOLLOWER: f64 = 24.0;
/// What the leader spends on top of that if it computes the change.
const COMPUTING: f64 = 26.0;
/// How many times as much a change costs in a two-phase commit.
const TWO_PHASE_FACTOR: f64 = 2.5;

/// A larger share is the whole database, apart from rounding.
const WHOLE: f64 = 0.9999;

/// The requests to one database, per second. They are counted alike in every layout. The field order is the storage format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    pub reads: u64,
    /// The parts of those reads that need one shard.
    pub lookups: u64,
    /// The parts that need every shard.
    pub scans: u64,
    /// The processor time of long reads, in microseconds.
    pub query_micros: u64,
    pub writes: u64,
    /// The documents that those writes change within one shard.
    pub changes: u64,
    /// The documents that they change in transactions that span shards, if there are several.
    pub spanning_changes: u64,
    /// The changes of both kinds that the leader computes, from an endpoint or a patch.
    pub computed_changes: u64,
}

/// A database's demand when its reads cost the most, and when its writes do.
pub type Peaks = [Demand; 2];

impl Demand {
    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            reads: combine(self.reads, other.reads),
            lookups: combine(self.lookups, other.lookups),
            scans: combine(self.scans, other.scans),
            query_micros: combine(self.query_micros, other.query_micros),
            writes: combine(self.writes, other.writes),
            changes: combine(self.changes, other.changes),
            spanning_changes: combine(self.spanning_changes, other.spanning_changes),
            computed_changes: combine(self.computed_changes, other.computed_changes),
        }
    }

    pub fn add(&mut self, other: Self) {
        *self = self.zip(other, u64::saturating_add);
    }

    #[must_use]
    pub fn scaled(self, factor: f64) -> Self {
        self.zip(self, |count, _| (count as f64 * factor).round() as u64)
    }

    #[must_use]
    pub(crate) fn only_reads(self) -> Self {
        Self {
            writes: 0,
            changes: 0,
            spanning_changes: 0,
            computed_changes: 0,
            ..self
        }
    }

    /// Divides it into a share of the writes, and the rest.
    pub(crate) fn split_writes(self, share: f64) -> (Self, Self) {
        let writes = self.zip(self.only_reads(), u64::saturating_sub).scaled(share);
        (writes, self.zip(writes, u64::saturating_sub))
    }

    /// What its reads cost on a single node.
    #[must_use]
    pub fn read_weight(self) -> f64 {
        self.only_reads().costs(1.0, 1, 1).leader
    }

    /// What its writes cost on a single node.
    #[must_use]
    pub fn write_weight(self) -> f64 {
        self.costs(1.0, 1, 1).leader - self.read_weight()
    }

    /// The costs of a shard that has `share` of the database's slots and `replicas` replicas, if `nodes` nodes receive equal
    /// parts of the requests.
    pub(crate) fn costs(self, share: f64, replicas: usize, nodes: usize) -> Costs {
        let (replicas, nodes) = (replicas.max(1) as f64, nodes.max(replicas).max(1) as f64);
        let part = |count: u64| count as f64 * share;
        let (shard_reads, shard_read_cost) = if share < WHOLE {
            (part(self.lookups) + self.scans as f64, SHARD_READ)
        } else {
            (self.reads as f64, 0.0)
        };
        let reading = part(self.lookups) * LOOKUP
            + part(self.scans) * SCAN
            + part(self.query_micros)
            + shard_reads * shard_read_cost;
        let two_phase = 1.0 + (TWO_PHASE_FACTOR - 1.0) * (1.0 - share);
        let changes = part(self.changes) + part(self.spanning_changes) * two_phase;
        let protocols = (part(self.reads) * READ_REQUEST + part(self.writes) * WRITE_REQUEST) / nodes;
        let forwarded_writes = part(self.writes) * HOP / nodes;
        let forwarded_reads = (reading + shard_reads * HOP) * (nodes - replicas) / nodes / replicas;
        let serving = protocols + reading / nodes + forwarded_reads;
        let leading = part(self.reads) * READ_INDEX * (replicas - 1.0) / replicas
            + part(self.computed_changes) * COMPUTING;
        Costs {
            other: protocols + forwarded_writes + shard_reads * HOP / nodes,
            replica: serving + forwarded_writes + changes * CHANGE_ON_FOLLOWER,
            leader: serving + leading + forwarded_writes * (nodes - 1.0) + changes * CHANGE_ON_LEADER,
        }
    }
}

/// Microseconds per second that one node spends on a shard, by the node's role.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Costs {
    /// The node has no replica.
    pub other: f64,
    /// It has a follower or a read replica.
    pub replica: f64,
    pub leader: f64,
}
