//! The history of client operations and their results.

use std::collections::BTreeMap;

use pliantdb_cluster::node::LogPosition;
use pliantdb_cluster::{EntryId, Incarnation};
use pliantdb_core::GroupId;

use crate::world::Time;

/// A written value, unique to its write. 0 means that nothing has been written.
pub type Value = u64;

/// A register, pair, counter or set that clients operate on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Object {
    /// The group that stores it.
    pub group: GroupId,
    /// Its number within the group.
    pub number: u32,
}

/// The operation that a client invoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invocation {
    Write(Value),
    /// Write a value if the current value matches.
    CompareAndSwap {
        /// The expected value.
        from: Value,
        to: Value,
    },
    /// A linearizable read.
    Read,
    /// A read from any replica that reflects the client's own earlier reads and writes.
    ReadAtLeast {
        /// The newest log position that the client has seen.
        seen: Option<LogPosition>,
    },
    /// A read from any replica that is stale by at most this many milliseconds.
    ReadWithin(u64),
    /// Insert a document with a unique ID.
    Insert(Value),
    /// Increment the counter by one.
    Increment,
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Completion {
    /// It succeeded.
    Done,
    /// It was rejected and changed nothing.
    Rejected,
    /// The router reported a definite failure, so it changed nothing.
    Failed,
    /// The value that was read.
    Value(Value),
    /// The counter's new value.
    Incremented(u64),
    /// The outcome is unknown.
    Unknown,
}

/// One operation.
#[derive(Debug, Clone)]
pub struct Operation {
    /// The client that invoked it.
    pub client: usize,
    /// The object that it operates on.
    pub object: Object,
    /// What the client invoked.
    pub invocation: Invocation,
    /// When the client invoked it.
    pub began: Time,
    /// When the response arrived; `None` if the outcome is unknown.
    pub ended: Option<Time>,
    /// The result.
    pub completion: Completion,
    /// Whether it was retried after an unknown outcome. If so, the entry at `at` may only have repeated the result of an earlier entry.
    pub is_retried: bool,
    /// The log position of a write, or the position that a read reflects.
    pub at: Option<LogPosition>,
}

/// A forced failover of a group.
#[derive(Debug, Clone)]
pub struct ForcedFailover {
    /// When it happened.
    pub at: Time,
    /// The group's new incarnation.
    pub incarnation: Incarnation,
    /// The last log entry that the new incarnation kept.
    pub fork: EntryId,
    /// Whether the incarnation is final. An unconfirmed one was superseded before it responded to any client.
    pub is_confirmed: bool,
}

/// Everything that clients observed.
#[derive(Debug, Default)]
pub struct History {
    /// The operations, in order of invocation.
    pub operations: Vec<Operation>,
    /// The forced failovers of each group, in order.
    pub forced: BTreeMap<GroupId, Vec<ForcedFailover>>,
    /// Reads that saw different values in two documents that are always written together.
    pub torn_reads: Vec<String>,
}

impl ForcedFailover {
    /// Whether this failover discarded a position of an earlier incarnation.
    #[must_use]
    pub fn discards(&self, at: LogPosition) -> bool {
        at.index > self.fork.index || at.term > self.fork.term
    }
}

impl History {
    /// Whether a write was declared lost because it lies beyond the fork of a later incarnation.
    #[must_use]
    pub fn is_declared_lost(&self, operation: &Operation) -> bool {
        let Some(at) = operation.at else {
            return false;
        };
        let forced = self.forced.get(&operation.object.group);
        forced.is_some_and(|forced| {
            let later = forced.iter();
            let later = later.filter(|forced| forced.is_confirmed && forced.incarnation > at.incarnation);
            later.into_iter().any(|forced| forced.discards(at))
        })
    }
}
