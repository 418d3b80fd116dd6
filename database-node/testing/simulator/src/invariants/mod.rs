//! The invariants that every run must satisfy.

pub(crate) mod clocks;
mod consistency;
mod convergence;
mod failover;
mod fencing;
pub(crate) mod guarantee;
pub(crate) mod handovers;
mod leaders;
pub(crate) mod liveness;
pub(crate) mod panics;
pub(crate) mod permits;
pub(crate) mod redundancy;
pub(crate) mod repacks;
pub(crate) mod segments;
pub(crate) mod sharding;

use std::collections::BTreeMap;

use pliantdb_core::GroupId;

use crate::clients::Contents;
use crate::forced_failover::{Decisions, ForceRequests};
use crate::history::History;
use crate::scenario::Clocks;
use crate::world::{Drift, Effects, Host, Moves, NodeEvent};
use consistency::{
    atomicity, durability, idempotency, isolation, linearizability, outcomes, sessions, staleness,
};

/// A replica's host, applied index and state digest.
pub type Replica = (usize, u64, u64);

type Check = fn(&Evidence<'_>) -> Result<(), String>;

/// The observations from one run.
pub struct Evidence<'a> {
    /// The client operations and their results.
    pub history: &'a History,
    /// How the clocks behave.
    pub clocks: Clocks,
    /// The hosts, including the history of their clock rates.
    pub hosts: &'a [Host],
    /// The clock drifts that nodes reported.
    pub drifts: &'a [Drift],
    /// The first case of a node that trusted a drifting clock.
    pub trusted_drift: Option<&'a str>,
    /// Whether automatic failover is enabled.
    pub has_automatic_failover: bool,
    /// What the cluster failed to do in time while there were no faults.
    pub stuck: Option<&'a liveness::Stuck>,
    /// The first violation of the published guarantee.
    pub broken_guarantee: Option<&'a str>,
    /// The forced failovers that the admin requested.
    pub force_requests: &'a ForceRequests,
    /// The forced failovers that were decided.
    pub decisions: &'a Decisions,
    /// The observations of moves.
    pub moves: &'a Moves,
    /// The events that nodes emitted.
    pub node_events: &'a [NodeEvent],
    /// The log indexes at which replicas applied different entries.
    pub divergences: &'a [String],
    /// The executions of document writes.
    pub effects: &'a Effects,
    /// The final contents of each group, from its most advanced replica.
    pub contents: &'a BTreeMap<GroupId, Contents>,
    /// The final state of each group's replicas.
    pub replicas: &'a BTreeMap<GroupId, Vec<Replica>>,
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    /// What was observed.
    pub details: String,
}

/// Returns all violations.
#[must_use]
pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let all: [(&'static str, Check); 17] = [
        (
            "without faults the cluster settles and serves requests",
            liveness::check,
        ),
        ("planned moves run only under a permit", permits::check),
        ("a move never reduces redundancy", redundancy::check),
        ("the published guarantee holds", guarantee::check),
        ("no automatic failover happens during a switch", failover::check),
        (
            "a failed write has no effect, and no write has two",
            outcomes::check,
        ),
        ("every object is linearizable", linearizability::check),
        ("no acknowledged write is lost", durability::check),
        ("transactions are atomic", atomicity::check),
        ("a retried write is applied once", idempotency::check),
        (
            "reads return only values written to the same database",
            isolation::check,
        ),
        ("clients read their own writes", sessions::check),
        ("stale reads stay within their bound", staleness::check),
        ("each term has at most one leader", leaders::check),
        ("a superseded incarnation acknowledges no writes", fencing::check),
        ("replicas converge", convergence::check),
        ("clock drift is detected, with no false positives", clocks::check),
    ];
    all.into_iter()
        .filter_map(|(invariant, check)| {
            let details = check(evidence).err()?;
            Some(Violation { invariant, details })
        })
        .collect()
}
