//! The `ModeReached` condition.

use std::collections::BTreeMap;

use pliant_crds::{ConditionType, Mode, PliantCluster};

use super::ConditionUpdate;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::{self, ModeState};
use crate::controllers::cluster::reconcile_result::ClusterReport;
use crate::maintenance::window_permits::Permit;

pub(super) fn mode_reached(
    cluster: &PliantCluster,
    observed: &Observed,
    found: &ClusterReport,
) -> ConditionUpdate {
    let desired = cluster.spec.desired_mode();
    let risk = match desired {
        Mode::Quorum => quorum_risk(observed).unwrap_or_default(),
        Mode::OneLeader => String::new(),
    };
    let (reason, message) = match &found.mode {
        ModeState::Reached => ("AsWanted", format!("the mode is {desired:?}{risk}")),
        ModeState::Switching => (
            "Switching",
            format!(
                "switching to {desired:?}; see status.mode for the progress{}{risk}",
                unreachable_suffix(observed)
            ),
        ),
        ModeState::Aborting => (
            "Aborting",
            format!(
                "the switch was aborted and is rolling back{}",
                unreachable_suffix(observed)
            ),
        ),
        ModeState::PreflightFailed(missing) => ("Preflight", missing.join("; ")),
        ModeState::Pending(Permit::Now) => ("Switching", format!("about to switch to {desired:?}")),
        ModeState::Pending(Permit::At(at)) => (
            "WaitingForWindow",
            format!("the switch to {desired:?} will start in the maintenance window that opens at {at}"),
        ),
        ModeState::Pending(Permit::Cancelled) => (
            "Cancelled",
            format!("the switch to {desired:?} was cancelled; to start it, run kubectl pliant approve"),
        ),
        ModeState::Pending(Permit::Never) => (
            "WaitingForWindow",
            format!(
                "no maintenance window is long enough for the switch to {desired:?}; lengthen a window, or \
                 run kubectl pliant approve"
            ),
        ),
        ModeState::Unknown => (
            "Unknown",
            "the cluster status is not available from any node".into(),
        ),
    };
    ConditionUpdate {
        type_: ConditionType::ModeReached,
        status: found.mode == ModeState::Reached,
        reason,
        message,
    }
}

/// A message suffix that names a Kubernetes node whose loss would cost the majority, if any. Pod anti-affinity is only
/// a preference.
pub(super) fn quorum_risk(observed: &Observed) -> Option<String> {
    let mut kubernetes_nodes: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in observed.pods() {
        let kubernetes_node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        *kubernetes_nodes.entry(kubernetes_node?).or_default() += 1;
    }
    let all: usize = kubernetes_nodes.values().sum();
    let (kubernetes_node, nodes) = kubernetes_nodes.into_iter().max_by_key(|(_, nodes)| *nodes)?;
    let is_needed = all - nodes < all / 2 + 1;
    is_needed
        .then(|| format!("; the Kubernetes node {kubernetes_node} runs {nodes} of {all} nodes, so its failure would cause a loss \
             of quorum"))
}

/// A message suffix that names the unreachable nodes that a switch is waiting for, if any.
fn unreachable_suffix(observed: &Observed) -> String {
    let unreachable = plan::cluster_status(&observed.nodes).map(plan::unreachable_nodes);
    match unreachable.unwrap_or_default().as_str() {
        "" => String::new(),
        unreachable => format!(
            "; waiting for unreachable nodes: {unreachable}. To replace a permanently lost node, delete its PVC and pod"
        ),
    }
}
