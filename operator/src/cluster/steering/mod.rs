//! Which step brings a database cluster next to what its owner wants. Pure.
//!
//! The nodes know how the cluster is and change it by themselves once they are told; here is only what to tell them, one
//! step at a time. Nothing is remembered between steps: whoever comes next, after any interruption, sees where things
//! are and goes on from there. So each wish can be changed midway.
//!
//! - `forming`: who founds the cluster, who joins it, and who has lost its volume
//! - `promoting`: another leader, planned or by force
//! - `mode`: one leader or a quorum
//! - `settings`: how many replicas there are to be, and failover
//! - `leaving`: nodes that are no longer wanted, and how many pods there are to be meanwhile

mod forming;
mod leaving;
mod mode;
mod promoting;
#[cfg(test)]
pub mod samples;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pliant_crds::{ForceMode, PromotionStatus};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus, SwitchPhase};

use super::names;
use super::schedule::{Operation, Permit};
use super::validate::ValidCluster;
use super::verdict::Problem;
use crate::nodes::Standing;

pub use leaving::{replicas, successor};
pub use mode::Reached;
pub use promoting::{copied, has_ended};

/// Seconds for which a node may not have been heard and still counts as there: an election takes up to two.
const SILENCE: f64 = 5.0;
/// By how many changes a node may be behind and still count as having caught up: with clients that write, every node is
/// behind by some.
const LAG: u64 = 10_000;

/// How a cluster is at a moment, as far as its steps depend on it.
pub struct Situation<'a> {
    /// What is wanted.
    pub wanted: &'a ValidCluster,
    /// The number of the database cluster, if it was ever founded.
    pub founded: Option<&'a str>,
    /// What each node says of itself, by the names of their pods.
    pub nodes: &'a BTreeMap<String, Standing>,
    /// The nodes that have a volume, wanted or not.
    pub volumes: &'a BTreeSet<String>,
    /// The members whose processes may still be running, as far as Kubernetes knows.
    pub running: &'a BTreeSet<String>,
    /// What came of the last promotion.
    pub promoted: Option<&'a PromotionStatus>,
    /// How often the mode has changed.
    pub mode_changes: i64,
    /// The time.
    pub now: Timestamp,
}

/// What to do next, and what is to be reported.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// What to do next.
    pub next: Next,
    /// What waits for a maintenance window.
    pub pending: Option<(Operation, Permit)>,
    /// The name of the work that a change of the mode begins, which might have had to wait.
    pub begins: Option<String>,
    /// Whether the cluster is in the mode that is wanted.
    pub mode: Reached,
    /// How the promotion is that was asked for.
    pub promotion: Option<PromotionStatus>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// Nothing: the cluster is as wanted.
    Nothing,
    /// This.
    Do(Step),
    /// Nothing until something else has happened; here is what.
    Wait(String),
    /// Nothing until a person has helped.
    Problem(Problem),
}

/// What a node is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// To found the cluster.
    Found {
        /// The node.
        node: String,
    },
    /// To join the cluster.
    Join {
        /// The node.
        node: String,
        /// Where nodes of the cluster are.
        seeds: Vec<String>,
    },
    /// To forget a node that is gone with its volume.
    Forget {
        /// The node.
        node: String,
    },
    /// To let others take over what a node holds.
    Drain {
        /// The node.
        node: String,
    },
    /// To let a node that drained hold data again.
    Keep {
        /// The node.
        node: String,
    },
    /// To take a node out of the cluster that holds nothing any more.
    Remove {
        /// The node.
        node: String,
    },
    /// To change the mode, or to go back to that of before.
    Mode(admin::DesiredMode),
    /// To let another node lead, which has everything first.
    Promote {
        /// The node.
        node: String,
        /// Why.
        why: &'static str,
    },
    /// To go on without what only the old leader has, or most voters had.
    Force {
        /// The node that is to lead; none in quorum mode.
        node: Option<String>,
        /// What makes it permissible.
        consent: ForceMode,
        /// The node that goes on alone, for most of those that decide are gone. It has to be told itself.
        alone: Option<String>,
    },
    /// To keep data on so many nodes in quorum mode.
    ReplicationFactor(u8),
    /// What to do when the leader is gone.
    Failover(admin::Failover),
}

impl Situation<'_> {
    /// The names of the nodes that are wanted, in order.
    fn wanted_nodes(&self) -> impl Iterator<Item = String> + '_ {
        let groups = self.wanted.groups.iter();
        groups.flat_map(|group| (0..group.nodes).map(|ordinal| names::pod(&group.set, ordinal)))
    }

    fn is_wanted(&self, node: &str) -> bool {
        let mut groups = self.wanted.groups.iter();
        groups.any(|group| names::ordinal(node, &group.set).is_some_and(|ordinal| ordinal < group.nodes))
    }

    fn awaits(&self, node: &str) -> bool {
        matches!(self.nodes.get(node), Some(Standing::Awaits { .. }))
    }
}

/// How a cluster is by its own account: by that of a node that knows how the others are, if one does. Nobody's, when they
/// speak of different ones.
pub fn account(nodes: &BTreeMap<String, Standing>) -> Option<&ClusterStatus> {
    let known = || {
        nodes.values().filter_map(|standing| match standing {
            Standing::Member(status) => Some(&**status),
            _ => None,
        })
    };
    let first = known().next()?;
    if known().any(|status| status.cluster != first.cluster) {
        return None;
    }
    known().find(|status| status.supervised).or(Some(first))
}

/// Says which step comes next.
pub fn plan(situation: &Situation<'_>) -> Plan {
    let Some(status) = account(situation.nodes) else {
        return Plan {
            next: forming::first(situation),
            pending: None,
            begins: None,
            mode: Reached::Unknown,
            promotion: situation.promoted.cloned(),
        };
    };
    let promotion = promoting::assess(situation, status);
    let change = mode::change(situation, status);
    let next = None
        .or_else(|| promoting::next(promotion.as_ref()))
        .or_else(|| forming::lost_leader(situation, status))
        .or_else(|| undecided(status))
        .or_else(|| mode::hopeless(situation, status))
        // Also amid a change, which may wait for the very node that has lost its volume.
        .or_else(|| forming::newcomer(situation, status))
        .or_else(|| mode::under_way(situation, status))
        .or_else(|| leaving::kept(situation, status))
        .or_else(|| settings::next(situation, status))
        .or_else(|| change.next())
        .or_else(|| leaving::next(situation, status, change.pending().is_some()))
        .or_else(|| unsettled(status))
        .unwrap_or(Next::Nothing);
    Plan {
        next,
        pending: change.pending(),
        begins: change.begins(),
        mode: change.reached(),
        promotion: promotion.map(|assessed| assessed.status),
    }
}

/// Without anybody who decides nothing can be changed.
fn undecided(status: &ClusterStatus) -> Option<Next> {
    (!status.supervised).then(|| {
        Next::Wait(format!(
            "most of the nodes that decide about the cluster do not answer; not heard: {}",
            silent(status)
        ))
    })
}

/// A node that has just joined has everything, and does not vote yet: until it does, nobody could take over from the others.
/// While one is away, this may last as long: when it is back, a watch tells.
fn unsettled(status: &ClusterStatus) -> Option<Next> {
    (!is_settled(status) && status.nodes.iter().all(is_heard)).then(|| {
        Next::Wait(format!(
            "the nodes take over their parts: {} of {} groups are as they are to be",
            status.settled, status.groups
        ))
    })
}

/// The names of the nodes that the others do not hear, with commas between.
pub fn silent(status: &ClusterStatus) -> String {
    let nodes = status.nodes.iter().filter(|node| !is_heard(node));
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    names.join(", ")
}

/// Whether the others hear a node.
pub fn is_heard(node: &NodeStatus) -> bool {
    node.silent_seconds.is_some_and(|seconds| seconds < SILENCE)
}

/// Whether a node takes part and has what the others have, but for the last moments.
pub fn has_caught_up(node: &NodeStatus) -> bool {
    node.state == NodeState::Active
        && is_heard(node)
        && node.halted.is_empty()
        && node.lag.is_some_and(|lag| lag < LAG)
}

/// Whether the cluster is where it was told to be, with everything that it has.
pub fn is_settled(status: &ClusterStatus) -> bool {
    status.supervised && status.switch.is_none() && status.settled == status.groups
}

fn is_running(status: &ClusterStatus) -> bool {
    let switch = status.switch.as_ref();
    switch.is_some_and(|switch| switch.phase == SwitchPhase::Running)
}
