//! Identifiers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a node: a process with a data directory. A node that loses its directory must rejoin under a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(u32);

impl NodeId {
    /// The bootstrap node.
    pub const FIRST: Self = Self(1);

    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies a replica of a group by its node and generation. A replica that loses its log never reuses its id,
/// because its votes are lost with the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId {
    node: NodeId,
    generation: u32,
}

impl ReplicaId {
    /// Creates an id. Generations start at 1.
    #[must_use]
    pub const fn new(node: NodeId, generation: u32) -> Self {
        Self { node, generation }
    }

    /// The node that hosts the replica.
    #[must_use]
    pub const fn node(self) -> NodeId {
        self.node
    }

    /// Counts the replicas of the group that this node has hosted, from 1.
    #[must_use]
    pub const fn generation(self) -> u32 {
        self.generation
    }

    /// The id used by the `raft` crate.
    pub(crate) const fn to_raft(self) -> u64 {
        ((self.node.0 as u64) << 32) | self.generation as u64
    }

    /// The inverse of [`ReplicaId::to_raft`].
    pub(crate) const fn from_raft(id: u64) -> Self {
        Self {
            node: NodeId((id >> 32) as u32),
            generation: id as u32,
        }
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node, self.generation)
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies one history of a group. A forced failover starts a new incarnation: entries that only the old one had are
/// lost, and replicas still in the old one are excluded. If two incarnations were forced independently, the greater one
/// wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation {
    /// The meta group's incarnation when this one started, if the meta group was ever forced. It is compared first, so
    /// a decision of an older meta incarnation always loses, whatever its `number`.
    meta: (u32, NodeId),
    number: u32,
    forced_by: NodeId,
}

impl Incarnation {
    /// The incarnation of a group that was never forced.
    pub const FIRST: Self = Self {
        meta: (0, NodeId(0)),
        number: 1,
        forced_by: NodeId(0),
    };

    /// The incarnation that starts when the replica on `node` is forced.
    #[must_use]
    pub const fn next(self, node: NodeId) -> Self {
        Self {
            meta: self.meta,
            number: self.number.saturating_add(1),
            forced_by: node,
        }
    }

    /// The number of earlier incarnations.
    #[must_use]
    pub const fn predecessor_count(self) -> u32 {
        self.number.saturating_sub(1)
    }

    /// An opaque representation, for [`Incarnation::from_parts`].
    #[must_use]
    pub const fn to_parts(self) -> [u32; 4] {
        [self.meta.0, self.meta.1.0, self.number, self.forced_by.0]
    }

    /// The inverse of [`Incarnation::to_parts`].
    #[must_use]
    pub const fn from_parts([forced, meta, number, forced_by]: [u32; 4]) -> Self {
        Self {
            meta: (forced, NodeId(meta)),
            number,
            forced_by: NodeId(forced_by),
        }
    }

    /// This incarnation, qualified by the meta group incarnation that decided it.
    #[must_use]
    pub(crate) const fn under_meta(self, meta: Self) -> Self {
        match meta.number {
            // The meta group was never forced.
            1 => self,
            number => Self {
                meta: (number, meta.forced_by),
                ..self
            },
        }
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.forced_by.0 {
            0 => write!(f, "i{}", self.number),
            _ => write!(f, "i{} by {}", self.number, self.forced_by),
        }
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A fencing token that counts placement decisions. A group ignores requests from epochs older than the latest one it
/// has seen, so a deposed supervisor can do no harm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(u64);

impl Epoch {
    /// The epoch as a number, from 0.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) const fn skip(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Debug for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uniquely identifies a log entry by index and term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EntryId {
    /// The index, from 1.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
}

/// Raft's up-to-date rule: compares by term, then by index.
impl Ord for EntryId {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.term, self.index).cmp(&(other.term, other.index))
    }
}

impl PartialOrd for EntryId {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_id_round_trips_through_raft_id() {
        for (node, generation) in [(1, 1), (u32::MAX, 1), (7, u32::MAX)] {
            let replica = ReplicaId::new(NodeId::new(node), generation);
            assert_eq!(ReplicaId::from_raft(replica.to_raft()), replica);
        }
    }

    #[test]
    fn independently_forced_incarnations_are_totally_ordered() {
        let (a, b) = (
            Incarnation::FIRST.next(NodeId::new(1)),
            Incarnation::FIRST.next(NodeId::new(2)),
        );
        assert!(Incarnation::FIRST < a && a < b && b < a.next(NodeId::new(1)));
    }

    #[test]
    fn entry_ids_order_by_term_then_index() {
        let point = |index, term| EntryId { index, term };
        assert!(point(9, 1) < point(3, 2) && point(3, 2) < point(4, 2));
    }
}
