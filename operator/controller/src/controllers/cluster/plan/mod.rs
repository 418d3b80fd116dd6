//! Chooses the next step that brings a database cluster closer to its spec. Pure.
//!
//! The nodes hold the cluster's state and carry out each change themselves; the planner only picks the next request. It
//! keeps no state between steps, so it resumes after any interruption, and the spec can change at any time.
//!
//! - `bootstrap`: bootstrapping, joining, and replacing nodes that lost their volume
//! - `promotion`: planned and forced leader changes
//! - `mode`: switching between one-leader and quorum mode
//! - `settings`: the replication factor and failover policy
//! - `scale_in`: draining and removing nodes, and the StatefulSets' replica counts meanwhile
//!
//! The decisions about Kubernetes objects are also pure:
//!
//! - `release`, `rollout`: the pod template to run, and the next pod to restart
//! - `disruption`, `eviction`: whether a node may stop, and its successor as leader
//! - `volumes`: volume resizes

mod bootstrap;
pub mod disruption;
pub mod eviction;
mod mode;
mod promotion;
pub mod release;
pub mod rollout;
#[cfg(test)]
pub mod samples;
mod scale_in;
mod settings;
#[cfg(test)]
mod tests;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use pliant_crds::{ForceMode, PliantCluster, PromotionPhase, PromotionStatus};
use pliantdb_core::admin::{self, ClusterStatus, NodeState, NodeStatus, SwitchPhase};

use super::observe::fetch::Observed;
use super::observe::pods;
use super::reconcile_result::Problem;
use super::status::members::MembershipStatus;
use super::validate::ValidCluster;
use crate::maintenance::window_permits::{Operation, Permit};
use crate::nodes::NodeReport;
use crate::runtime::names;

pub use mode::ModeState;
pub use promotion::{has_ended, refuse_if_copied};
pub use scale_in::{replicas, successor};

/// Seconds without contact after which a node counts as unreachable. An election takes up to two.
const UNREACHABLE_AFTER_SECONDS: f64 = 5.0;
/// The lag below which a node counts as caught up. Under write load, every follower lags a little.
const MAX_LAG: u64 = 10_000;

pub struct PlannerInput<'a> {
    pub desired: &'a ValidCluster,
    /// The cluster ID, once the cluster has been bootstrapped.
    pub cluster_id: Option<&'a str>,
    /// Each node's own report, by pod name.
    pub nodes: &'a BTreeMap<String, NodeReport>,
    /// The nodes with a bound PVC, whether or not the spec includes them.
    pub volumes: &'a BTreeSet<String>,
    /// The members whose processes may still be running, as far as Kubernetes knows.
    pub running: &'a BTreeSet<String>,
    pub last_promotion: Option<&'a PromotionStatus>,
    /// The mode that the status last reported.
    pub last_mode: Option<pliant_crds::Mode>,
    /// The number of mode changes so far.
    pub mode_changes: i64,
    /// See [`pliant_crds::ModeStatus::provisional`].
    pub is_provisional: bool,
    /// Whether the cluster was restored, and has not had a maintenance window yet.
    pub is_recently_restored: bool,
    pub now: Timestamp,
}

/// The next action, and the state behind the conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub next: Next,
    /// The mode switch, if it is waiting for a maintenance window.
    pub pending: Option<(Operation, Permit)>,
    /// The operation name of the mode switch, if it may start now.
    pub starts: Option<String>,
    pub mode: ModeState,
    pub promotion: Option<PromotionStatus>,
}

/// The one action of a reconciliation.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// The cluster matches the spec.
    Nothing,
    /// Send this request to the nodes.
    Do(Step),
    /// Delete this pod, so that it is recreated from the current template.
    Restart(Box<Pod>),
    /// Delete these pods without waiting for any of them.
    RestartAll(Vec<Pod>),
    /// Wait, for this reason.
    Wait(String),
    /// Wait for human intervention.
    Problem(Problem),
}

/// A request to the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Bootstrap the cluster on this node.
    Bootstrap { node: String },
    /// Join this node to the cluster.
    Join {
        node: String,
        /// The addresses of existing members.
        seeds: Vec<String>,
    },
    /// Remove a member whose volume is lost.
    RemoveLost { node: String },
    /// Move a node's replicas to other nodes.
    Drain { node: String },
    /// Cancel a drain.
    Undrain { node: String },
    /// Remove a drained node.
    Remove { node: String },
    /// Switch the mode, or abort a switch by requesting the current mode.
    Mode(admin::DesiredMode),
    /// Transfer leadership once the node has caught up.
    Promote {
        node: String,
        /// Completes "because …" in the event.
        reason: &'static str,
    },
    /// Force a failover, losing the writes that only the old leader or the lost voters had.
    Force {
        /// The new leader; `None` in quorum mode.
        node: Option<String>,
        force_mode: ForceMode,
        /// Set if the meta group has lost its majority: the survivor that performs unsafe recovery. The request must go
        /// to that node.
        recovery_node: Option<String>,
    },
    /// Set the replication factor for quorum mode.
    ReplicationFactor(u8),
    /// Set the failover policy.
    Failover(admin::Failover),
}

impl Plan {
    /// This plan merged with the next action of a rolling restart. Other changes take precedence, unless the pod is unready:
    /// its restart may be what fixes the cluster.
    #[must_use]
    pub fn with_restart(&self, restart: &Next) -> Self {
        let is_urgent = match restart {
            Next::Restart(pod) => !pods::is_ready(pod),
            // Once one node is upgraded, the cluster may accept no other change.
            Next::RestartAll(_) => true,
            _ => false,
        };
        if !is_urgent && self.next != Next::Nothing {
            return self.clone();
        }
        let promotion = match (&self.next, &self.promotion) {
            // The request is not sent this time, so it must not be recorded as running.
            (Next::Do(Step::Force { .. }), Some(promotion)) => Some(PromotionStatus {
                request: promotion.request.clone(),
                phase: PromotionPhase::Waiting,
                message: "waiting for an unready pod to restart".into(),
            }),
            (_, promotion) => promotion.clone(),
        };
        Self {
            next: restart.clone(),
            promotion,
            ..self.clone()
        }
    }
}

impl<'a> PlannerInput<'a> {
    pub fn new(
        cluster: &'a PliantCluster,
        desired: &'a ValidCluster,
        observed: &'a Observed,
        running: &'a BTreeSet<String>,
        now: Timestamp,
    ) -> Self {
        let before = cluster.status.as_ref();
        let mode = before.and_then(|before| {
            MembershipStatus::next(&observed.nodes, cluster.spec.desired_mode(), before).mode
        });
        Self {
            desired,
            cluster_id: before.and_then(|before| before.cluster.as_deref()),
            nodes: &observed.nodes,
            volumes: &observed.volumes,
            running,
            last_promotion: before.and_then(|before| before.promotion.as_ref()),
            last_mode: before.and_then(|before| Some(before.mode.as_ref()?.current)),
            is_provisional: mode.as_ref().is_none_or(|mode| mode.provisional),
            mode_changes: mode.map_or(0, |mode| mode.changes),
            is_recently_restored: super::rebalance::restored::is_recent(cluster, now),
            now,
        }
    }

    /// The names of the nodes in the spec, in order.
    fn desired_nodes(&self) -> impl Iterator<Item = String> + '_ {
        let groups = self.desired.groups.iter();
        groups.flat_map(|group| (0..group.nodes).map(|ordinal| names::pod(&group.set, ordinal)))
    }

    fn is_desired(&self, node: &str) -> bool {
        let mut groups = self.desired.groups.iter();
        groups.any(|group| names::ordinal(node, &group.set).is_some_and(|ordinal| ordinal < group.nodes))
    }

    fn is_uninitialized(&self, node: &str) -> bool {
        matches!(self.nodes.get(node), Some(NodeReport::Uninitialized { .. }))
    }
}

/// The cluster status, preferably from a node that has the meta leader's view. `None` if no member responded, or if
/// members report different cluster IDs.
pub fn cluster_status(nodes: &BTreeMap<String, NodeReport>) -> Option<&ClusterStatus> {
    let members = || {
        nodes.values().filter_map(|report| match report {
            NodeReport::Member(status) => Some(&**status),
            _ => None,
        })
    };
    let first = members().next()?;
    if members().any(|status| status.cluster != first.cluster) {
        return None;
    }
    members().find(|status| status.supervised).or(Some(first))
}

/// Chooses the next step.
pub fn plan(input: &PlannerInput<'_>) -> Plan {
    let Some(status) = cluster_status(input.nodes) else {
        return Plan {
            next: bootstrap::next(input),
            pending: None,
            starts: None,
            mode: ModeState::Unknown,
            promotion: input.last_promotion.cloned(),
        };
    };
    let promotion = promotion::assess(input, status);
    let change = mode::assess(input, status);
    let next = None
        .or_else(|| promotion::next(promotion.as_ref()))
        .or_else(|| bootstrap::lost_leader(input, status))
        .or_else(|| wait_for_meta_leader(status))
        .or_else(|| mode::abort_if_stuck(input, status))
        // Even during a switch, which may be waiting for the node that lost its volume.
        .or_else(|| bootstrap::join_next(input, status))
        .or_else(|| mode::await_switch(input, status))
        .or_else(|| scale_in::cancel_drain(input, status))
        .or_else(|| settings::next(input, status))
        .or_else(|| change.next())
        .or_else(|| scale_in::next(input, status, change.pending().is_some()))
        .or_else(|| wait_until_settled(status))
        .unwrap_or(Next::Nothing);
    Plan {
        next,
        pending: change.pending(),
        starts: change.starts(),
        mode: change.state(),
        promotion: promotion.map(|assessed| assessed.status),
    }
}

/// No change is possible without a meta leader.
fn wait_for_meta_leader(status: &ClusterStatus) -> Option<Next> {
    (!status.supervised).then(|| {
        Next::Wait(format!(
            "the meta group has no quorum, so the cluster cannot be changed; unreachable nodes: {}",
            unreachable_nodes(status)
        ))
    })
}

/// Waits until new members have become voters, because until then they cannot take over. Does not wait while a node is
/// unreachable, which may last indefinitely; a watch reports its return.
fn wait_until_settled(status: &ClusterStatus) -> Option<Next> {
    (!is_settled(status) && status.nodes.iter().all(is_reachable)).then(|| {
        Next::Wait(format!(
            "waiting for membership changes to finish: {} of {} groups have settled",
            status.settled, status.groups
        ))
    })
}

/// The comma-separated names of the unreachable nodes.
pub fn unreachable_nodes(status: &ClusterStatus) -> String {
    let nodes = status.nodes.iter().filter(|node| !is_reachable(node));
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    names.join(", ")
}

/// Whether the meta leader has had recent contact with a node.
pub fn is_reachable(node: &NodeStatus) -> bool {
    node.silent_seconds
        .is_some_and(|seconds| seconds < UNREACHABLE_AFTER_SECONDS)
}

/// Whether a node is active, reachable, healthy and not lagging.
pub fn has_caught_up(node: &NodeStatus) -> bool {
    node.state == NodeState::Active
        && is_reachable(node)
        && node.halted.is_empty()
        && node.lag.is_some_and(|lag| lag < MAX_LAG)
}

/// Whether a node reports that its own disk is too full for writes.
pub fn has_full_disk(reports: &BTreeMap<String, NodeReport>, node: &NodeStatus) -> bool {
    reports.get(&node.name).is_some_and(NodeReport::has_full_disk)
}

/// Whether there is a meta leader, no switch is in progress, and every group has its target membership.
pub fn is_settled(status: &ClusterStatus) -> bool {
    status.supervised && status.switch.is_none() && status.settled == status.groups
}

fn is_switch_running(status: &ClusterStatus) -> bool {
    let switch = status.switch.as_ref();
    switch.is_some_and(|switch| switch.phase == SwitchPhase::Running)
}
