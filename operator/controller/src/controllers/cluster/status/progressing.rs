//! The `Progressing` condition.

use kube::ResourceExt;
use pliant_crds::{ConditionType, OperationKind, PendingOperation, PliantCluster};

use super::ConditionUpdate;
use super::ready::{hibernation, ready_desired_nodes};
use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::{ModeState, release, rollout, volumes};
use crate::controllers::cluster::rebalance::Report;
use crate::controllers::cluster::reconcile_result::{Activity, ReconcileResult};

pub(super) fn progressing(
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
    rebalance: Option<&Report>,
) -> ConditionUpdate {
    let type_ = ConditionType::Progressing;
    let active = |reason, message| ConditionUpdate {
        type_,
        status: true,
        reason,
        message,
    };
    let inactive = |reason, message: &str| ConditionUpdate {
        type_,
        status: false,
        reason,
        message: message.into(),
    };
    // Moves leave groups unsettled, which would otherwise be reported as a cluster change that comes and goes.
    let running = rebalance.filter(|report| report.is_running);
    if let Some(plan) = running.and_then(|report| report.pending.as_ref())
        && matches!(
            result.activity,
            Activity::Idle | Activity::UpdateHeld | Activity::Changing(_)
        )
    {
        return active(
            "Rebalancing",
            format!("{} is running; see kubectl pliant rebalance show", plan.name),
        );
    }
    match &result.activity {
        Activity::Paused => {
            return inactive(
                "Paused",
                "reconciliation is suspended because spec.paused is true",
            );
        }
        Activity::Hibernation { is_stopping } => {
            let (reason, message) = hibernation(*is_stopping);
            return ConditionUpdate {
                status: *is_stopping,
                ..inactive(reason, message)
            };
        }
        Activity::Blocked => return inactive("Blocked", "blocked by a problem; see the Degraded condition"),
        Activity::Retrying(message) => return active("Retrying", message.clone()),
        Activity::Waiting(message) => return active("Waiting", message.clone()),
        Activity::Restarting(pod) => {
            return active(
                "Restarting",
                format!("restarting {pod} to apply the updated pod template"),
            );
        }
        Activity::Changing(message) => return active("ChangingCluster", message.clone()),
        Activity::Idle | Activity::UpdateHeld => {}
    }
    if let Some(message) = observed.growing_pvc().and_then(volumes::growth) {
        return active("ResizingVolumes", message);
    }
    let pending = result.cluster.iter().flat_map(|found| &found.windows.pending);
    let waiting: Vec<_> = pending
        .filter(|operation| operation.kind == OperationKind::Upgrade)
        .collect();
    let mut unheld = observed.sets.iter().filter(|(name, _)| {
        let waits = |operation: &&PendingOperation| release::is_upgrade_of(name, &operation.name);
        !waiting.iter().any(waits)
    });
    if unheld
        .clone()
        .any(|(_, set)| rollout::old_pods(set).next().is_some())
    {
        return active(
            "Restarting",
            "a rolling restart is applying the updated pod template".into(),
        );
    }
    let is_unobserved = |live| !rollout::is_observed(live);
    if unheld.any(|(_, set)| set.stateful_set.as_ref().is_some_and(is_unobserved))
        || ready_desired_nodes(cluster, observed) < observed.desired_nodes(cluster)
    {
        return active("WaitingForNodes", "waiting for the nodes to become ready".into());
    }
    if observed.roles.failure().is_some() {
        return inactive("Blocked", "blocked by a problem; see the Degraded condition");
    }
    if !waiting.is_empty() {
        let message =
            "an upgrade is waiting for a maintenance window or was cancelled; see status.pendingOperations";
        return inactive("WaitingForWindow", message);
    }
    match result.cluster.as_ref().map(|found| &found.mode) {
        Some(ModeState::Pending(_)) => {
            let message = "the mode switch is waiting for a maintenance window or was cancelled; see status.pendingOperations";
            return inactive("WaitingForWindow", message);
        }
        Some(ModeState::PreflightFailed(failures)) => {
            return active(
                "ChangingCluster",
                format!("waiting to switch the mode: {}", failures.join("; ")),
            );
        }
        _ => {}
    }
    if result.activity == Activity::UpdateHeld {
        let message = "this operator version has pod changes that need a restart; they will be applied with the next \
             change of spec.version, image, resources or podTemplate";
        return inactive("UpdateHeld", message);
    }
    if let Some(service) = observed
        .services
        .iter()
        .find(|service| build::awaits_address(service))
    {
        let message = format!(
            "the load balancer of the Service {} has no address yet; if its controller refuses to mix TCP and UDP, set its protocols in spec.services to [HTTP]",
            service.name_any()
        );
        return active("WaitingForLoadBalancer", message);
    }
    inactive("UpToDate", "the cluster matches the spec")
}
