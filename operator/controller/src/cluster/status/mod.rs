//! Computes a cluster's status from the observed state and the reconcile result. Pure.
//!
//! Messages must be stable while nothing happens. A counter or the current time in a message would cause constant
//! status updates.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, Mode, OperationKind, PendingOperation, PliantCluster, PliantClusterStatus};
use pliantdb_core::admin::{FailoverPolicy, NodeStatus};

use super::build;
use super::fetch::{Observed, desired_sets, own_volume_size};
use super::planner::{self, ModeState};
use super::reconcile_result::{Activity, ClusterReport, Problem, ReconcileResult};
use super::schedule::Permit;
use super::{health, members, names, pods, release, roles, rollout, volumes, windows};
use crate::nodes::NodeReport;

/// A condition without its transition time and generation.
struct ConditionUpdate {
    type_: ConditionType,
    status: bool,
    reason: &'static str,
    message: String,
}

/// Computes the status. Transition times change only with a condition's status, so an unchanged cluster yields an
/// identical status.
pub fn status(
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
    endpoint: String,
    now: Timestamp,
) -> PliantClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation;
    let rebalance = match &observed.rebalance {
        Some(report) => report.summary.clone(),
        None => before.rebalance.clone(),
    };
    let blocked = rebalance.as_ref().and_then(super::rebalance::describe_blocked);
    let updates = [
        Some(ready(cluster, observed, result)),
        Some(progressing(cluster, observed, result)),
        Some(degraded(cluster, observed, result)),
        result
            .cluster
            .as_ref()
            .map(|found| mode_reached(cluster, observed, found)),
        result
            .cluster
            .as_ref()
            .and_then(|found| window_too_short(found, observed)),
        blocked.map(|message| ConditionUpdate {
            type_: ConditionType::ShardsBlocked,
            status: true,
            reason: "ShardsBlocked",
            message,
        }),
        disk_fills_before_window(observed, &before),
    ];
    let carried_over = before.conditions.iter().filter(|condition| {
        let planner_conditions = [ConditionType::ModeReached, ConditionType::WindowTooShort];
        result.cluster.is_none()
            // A condition computed for an older spec is stale.
            && condition.observed_generation == generation
            && planner_conditions.iter().any(|type_| type_.to_string() == condition.type_)
    });
    let sets = observed.sets.values().filter_map(|set| set.stateful_set.as_ref());
    let own: Vec<&StatefulSet> = sets
        .filter(|set| {
            let mut owners = set.owner_references().iter();
            owners.any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
        })
        .collect();
    let replicas = own.iter().filter_map(|set| set.status.as_ref());
    let members = members::MembershipStatus::next(&observed.nodes, cluster.spec.mode, &before);
    // Fields that this reconciliation did not evaluate keep their values.
    let (promotion, mut windows) = match &result.cluster {
        Some(found) => (found.promotion.clone(), found.windows.clone()),
        None => (
            before.promotion.clone(),
            windows::WindowStatus {
                pending: before.pending_operations.clone(),
                next: before.next_window.clone(),
                last: before.last_window.clone(),
            },
        ),
    };
    add_rebalance(&mut windows, observed, &before);
    // Needed even when the planner did not run, as when paused. Once the cluster ID is set, the request would look new.
    let is_newly_bootstrapped = before.cluster.is_none() && members.cluster.is_some();
    let requested = cluster.spec.promotion.as_ref().filter(|_| is_newly_bootstrapped);
    let promotion = requested.and_then(planner::refuse_if_copied).or(promotion);
    let with_shared_size = observed
        .sets
        .iter()
        .filter(|(name, set)| set.volume_size.is_some() && own_volume_size(cluster, name).is_none());
    let pvcs = with_shared_size.flat_map(|(_, set)| &set.pvcs);
    PliantClusterStatus {
        observed_generation: generation,
        conditions: updates
            .into_iter()
            .flatten()
            .map(|update| to_condition(update, &before.conditions, generation, now))
            .chain(carried_over.cloned())
            .collect(),
        nodes: replicas.map(|status| status.replicas).sum(),
        ready_nodes: ready_nodes(observed),
        cluster: members.cluster,
        mode: members.mode,
        leader: members.leader,
        members: members.members,
        roles: roles::status(cluster, &observed.roles),
        promotion,
        rebalance,
        pending_operations: windows.pending,
        next_window: windows.next,
        last_window: windows.last,
        image: own
            .first()
            .and_then(|set| build::node_image(set))
            .map(str::to_string),
        volume_size: volumes::reached(&cluster.spec.storage.size, pvcs).or(before.volume_size),
        endpoint: Some(endpoint),
        selector: Some(names::cluster_selector(&cluster.name_any())),
    }
}

/// Keeps the last forecast while the nodes' status is unknown.
fn disk_fills_before_window(observed: &Observed, before: &PliantClusterStatus) -> Option<ConditionUpdate> {
    let type_ = ConditionType::DiskFillsBeforeWindow;
    let mut conditions = before.conditions.iter();
    let message = match &observed.rebalance {
        Some(report) => &report.disk_forecast.as_ref()?.message,
        None => &conditions.find(|it| it.type_ == type_.to_string())?.message,
    };
    Some(ConditionUpdate {
        type_,
        status: true,
        reason: "DiskFillsBeforeWindow",
        message: message.clone(),
    })
}

/// Lists the current plan among the pending operations, and in the window that it runs in.
fn add_rebalance(windows: &mut windows::WindowStatus, observed: &Observed, before: &PliantClusterStatus) {
    let is_plan = |operation: &PendingOperation| operation.kind == OperationKind::Rebalance;
    windows.pending.retain(|operation| !is_plan(operation));
    let Some(report) = &observed.rebalance else {
        windows
            .pending
            .extend(before.pending_operations.iter().filter(|it| is_plan(it)).cloned());
        return;
    };
    if let (Some(plan), Some(window)) = (&report.pending, &mut windows.next)
        && report.is_running
        && window.open
        && !window.begun.contains(&plan.name)
    {
        window.begun.push(plan.name.clone());
    }
    windows.pending.extend(report.pending.clone());
}

/// The status without the fields that were added for rebalancing.
pub fn without_rebalancing(status: &PliantClusterStatus) -> PliantClusterStatus {
    let mut status = status.clone();
    status.rebalance = None;
    for operation in &mut status.pending_operations {
        (operation.bytes, operation.message) = (None, None);
    }
    status
}

fn ready_nodes(observed: &Observed) -> i32 {
    let ready = observed.pods().filter(|pod| pods::is_serving(pod)).count();
    i32::try_from(ready).unwrap_or(i32::MAX)
}

/// Excludes nodes that are being scaled in.
fn ready_desired_nodes(cluster: &PliantCluster, observed: &Observed) -> i32 {
    let desired = desired_sets(cluster);
    let ready = observed.sets.iter().flat_map(|(set, found)| {
        let desired = desired.get(set).copied().unwrap_or(0);
        let is_desired =
            move |pod: &&Pod| names::ordinal(&pod.name_any(), set).is_some_and(|ordinal| ordinal < desired);
        found
            .pods
            .iter()
            .filter(is_desired)
            .filter(|pod| pods::is_serving(pod))
    });
    i32::try_from(ready.count()).unwrap_or(i32::MAX)
}

fn ready(cluster: &PliantCluster, observed: &Observed, result: &ReconcileResult) -> ConditionUpdate {
    let (desired, ready) = (cluster.spec.total_nodes(), ready_desired_nodes(cluster, observed));
    let type_ = ConditionType::Ready;
    if let Activity::Hibernation { is_stopping } = result.activity {
        let (reason, message) = hibernation(is_stopping);
        return ConditionUpdate {
            type_,
            status: false,
            reason,
            message: message.into(),
        };
    }
    if ready >= desired && observed.roles.lacks_servers() {
        let message = match observed.roles.failure_of(names::Component::Server) {
            Some(failure) => format!("no server is ready: {failure}"),
            None => format!(
                "no server is ready; see kubectl describe deployment {}-servers",
                cluster.name_any()
            ),
        };
        return ConditionUpdate {
            type_,
            status: false,
            reason: "ServersNotReady",
            message,
        };
    }
    if ready >= desired {
        if let Some((reason, message)) =
            unavailable_shards(observed).or_else(|| health::lost_quorum(observed))
        {
            return ConditionUpdate {
                type_,
                status: false,
                reason,
                message,
            };
        }
        let message = format!("{desired} of {desired} nodes are ready");
        return ConditionUpdate {
            type_,
            status: true,
            reason: "NodesReady",
            message,
        };
    }
    let failure = node_failures(observed);
    let has_nodes = observed
        .sets
        .values()
        .any(|set| set.stateful_set.is_some() || !set.pods.is_empty());
    let (reason, message) = if let Some(failure) = failure {
        ("NodesFailing", failure)
    } else if has_nodes {
        (
            "NodesNotReady",
            format!("{ready} of {desired} nodes are ready; the others are starting"),
        )
    } else if matches!(result.activity, Activity::Paused | Activity::Blocked) {
        (
            "NotCreated",
            "the nodes have not been created; see the Progressing and Degraded conditions".into(),
        )
    } else {
        ("Creating", "the nodes are being created".into())
    };
    ConditionUpdate {
        type_,
        status: false,
        reason,
        message,
    }
}

fn unavailable_shards(observed: &Observed) -> Option<health::Finding> {
    health::unavailable_shards(planner::cluster_health(&observed.nodes)?, None)
}

fn hibernation(is_stopping: bool) -> (&'static str, &'static str) {
    if is_stopping {
        (
            "Hibernating",
            "the pods are stopping because spec.hibernated is true",
        )
    } else {
        (
            "Hibernated",
            "all pods have stopped, and the volumes are kept; set spec.hibernated to false to resume",
        )
    }
}

fn mode_reached(cluster: &PliantCluster, observed: &Observed, found: &ClusterReport) -> ConditionUpdate {
    let desired = cluster.spec.mode;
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

/// A message suffix that names the unreachable nodes that a switch is waiting for, if any.
fn unreachable_suffix(observed: &Observed) -> String {
    let unreachable = planner::cluster_status(&observed.nodes).map(planner::unreachable_nodes);
    match unreachable.unwrap_or_default().as_str() {
        "" => String::new(),
        unreachable => format!(
            "; waiting for unreachable nodes: {unreachable}. To replace a permanently lost node, delete its PVC and pod"
        ),
    }
}

/// The `Degraded` message for an unreachable leader, with the next step.
fn unreachable_leader(cluster: &PliantCluster, observed: &Observed) -> Option<String> {
    // Only the meta leader knows which nodes are reachable. With two nodes there is none once the leader is down.
    let status = planner::cluster_status(&observed.nodes)
        .filter(|status| status.supervised || status.nodes.len() == 2)?;
    let leader = status.leader.as_deref()?;
    if matches!(observed.nodes.get(leader), Some(NodeReport::Member(_))) {
        return None;
    }
    let is_unreachable = |node: &&NodeStatus| node.name == leader && !planner::is_reachable(node);
    status.nodes.iter().find(is_unreachable)?;
    if status.failover.policy == FailoverPolicy::Automatic {
        return Some(format!(
            "the leader {leader} is unreachable; automatic failover will promote another node after \
             spec.failover.delay"
        ));
    }
    let next = if status.supervised {
        planner::successor(status, |node| node.name != leader)
    } else {
        status.nodes.iter().find(|node| node.name != leader)
    };
    // A crash-looping pod can start at any time, so the operator can never confirm that it is gone.
    let keeps_failing = observed.scheduled.contains_key(leader)
        && observed
            .pods()
            .any(|pod| pod.name_any() == leader && pods::failure_message(pod).is_some());
    let force_flag = if keeps_failing {
        "--accept-split-brain"
    } else {
        "--old-leader-is-gone"
    };
    Some(format!(
        "the leader {leader} is unreachable, and writes fail until it returns. If it is permanently lost, \
         force a failover, which loses its unreplicated writes: kubectl pliant promote {} {} --force \
         {force_flag}",
        cluster.name_any(),
        next.map_or("NODE", |next| &next.name)
    ))
}

/// A message suffix that names a Kubernetes node whose loss would cost the majority, if any. Pod anti-affinity is only
/// a preference.
fn quorum_risk(observed: &Observed) -> Option<String> {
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

/// `None` if no windows are defined.
fn window_too_short(found: &ClusterReport, observed: &Observed) -> Option<ConditionUpdate> {
    let pending = found
        .windows
        .pending
        .iter()
        .filter(|pending| pending.next_window.is_none() && !pending.cancelled);
    let pending: Vec<&str> = pending.map(|pending| pending.name.as_str()).collect();
    let others = (!pending.is_empty()).then(|| {
        let names = pending.join(", ");
        format!(
            "no maintenance window in the next year is long enough for {names}; lengthen a window, or run \
             kubectl pliant approve"
        )
    });
    let plan = observed.rebalance.as_ref().and_then(|report| {
        Some(format!(
            "{}: {}",
            report.pending.as_ref()?.name,
            report.window_too_short.as_ref()?
        ))
    });
    let problems: Vec<String> = others.into_iter().chain(plan).collect();
    let (reason, message) = if problems.is_empty() {
        (
            "WindowsSuffice",
            "all pending operations fit into a maintenance window".into(),
        )
    } else {
        ("WindowTooShort", problems.join("; "))
    };
    found.has_windows.then_some(ConditionUpdate {
        type_: ConditionType::WindowTooShort,
        status: !problems.is_empty(),
        reason,
        message,
    })
}

fn progressing(cluster: &PliantCluster, observed: &Observed, result: &ReconcileResult) -> ConditionUpdate {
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
    let running = observed.rebalance.as_ref().filter(|report| report.is_running);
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
    let mut sets = observed.sets.iter();
    if sets.any(|(name, set)| {
        let waits = |operation: &&PendingOperation| release::is_upgrade_of(name, &operation.name);
        let live = set.stateful_set.as_ref();
        !waiting.iter().any(waits) && live.is_some_and(|live| rollout::is_unfinished(live, &set.pods))
    }) {
        return active(
            "Restarting",
            "a rolling restart is applying the updated pod template".into(),
        );
    }
    if ready_desired_nodes(cluster, observed) < cluster.spec.total_nodes() {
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

fn degraded(cluster: &PliantCluster, observed: &Observed, result: &ReconcileResult) -> ConditionUpdate {
    let type_ = ConditionType::Degraded;
    let found = |reason, message| ConditionUpdate {
        type_,
        status: true,
        reason,
        message,
    };
    let problem = result.problem.as_ref().map(|problem| match problem {
        Problem::InvalidSpec(errors) => {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            ("InvalidSpec", errors.join("; "))
        }
        Problem::ResizeRefused(message) => ("ResizeRefused", message.clone()),
        Problem::NameTaken(message) => ("NameTaken", message.clone()),
        Problem::Refused(message) => ("Refused", message.clone()),
        Problem::ChangeRefused(message) => ("ChangeRefused", message.clone()),
        Problem::NoCertificate(message) => ("NoCertificate", message.clone()),
        Problem::LeaderLost(message) => ("LeaderLost", message.clone()),
        Problem::DataLost(message) => ("DataLost", message.clone()),
        Problem::RestoreFailed(message) => ("RestoreFailed", message.clone()),
        Problem::Failing(message) => ("Failing", message.clone()),
    });
    let diagnosis = &observed.diagnosis;
    let expansion = diagnosis.expansions.first();
    let failure = problem
        .or_else(|| Some(("NodesFailing", node_failures(observed)?)))
        .or_else(|| observed.roles.failure())
        .or_else(|| {
            Some((
                "ResizeFailed",
                format!("{}; fix the cause, or revert the size", expansion?),
            ))
        })
        .or_else(|| Some(("LoadBalancerFailed", diagnosis.load_balancers.first()?.clone())));
    let is_running = !matches!(result.activity, Activity::Hibernation { .. });
    let outage = unreachable_leader(cluster, observed)
        .map(|message| ("LeaderSilent", message))
        .or_else(|| unavailable_shards(observed))
        // These already describe the outage in more detail.
        .filter(|_| is_running && !matches!(failure, Some(("LeaderLost" | "DataLost", _))));
    let redundancy = health::lost_quorum(observed)
        .or_else(|| health::under_replicated_shards(planner::cluster_health(&observed.nodes)?))
        .filter(|_| is_running);
    // The first finding gives the reason. All are in the message, so that a persistent problem hides no other.
    let (reasons, messages): (Vec<_>, Vec<_>) = [outage, failure, redundancy].into_iter().flatten().unzip();
    match reasons.first() {
        Some(reason) => found(*reason, messages.join("; ")),
        None => ConditionUpdate {
            type_,
            status: false,
            reason: "AsExpected",
            message: "no problems detected".into(),
        },
    }
}

fn node_failures(observed: &Observed) -> Option<String> {
    let halted = planner::cluster_status(&observed.nodes)
        .map(members::halted)
        .unwrap_or_default();
    let foreign = observed.nodes.iter().filter_map(|(node, node_report)| match node_report {
        NodeReport::ForeignCluster(cluster) => Some(format!(
            "{node} has data from another database cluster ({cluster}); restore its own volume, or delete \
             its PVC and pod"
        )),
        _ => None,
    });
    let pods = observed.pods().filter_map(pods::failure_message);
    let stuck = observed.diagnosis.pods.values().flatten().cloned();
    let node_failures: Vec<String> = pods.chain(stuck).chain(halted).chain(foreign).collect();
    (!node_failures.is_empty()).then(|| node_failures.join("; "))
}

fn to_condition(
    update: ConditionUpdate,
    before: &[Condition],
    generation: Option<i64>,
    now: Timestamp,
) -> Condition {
    let type_ = update.type_.to_string();
    let status = if update.status { "True" } else { "False" }.to_string();
    let earlier = before
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == status);
    Condition {
        last_transition_time: earlier.map_or(Time(now), |condition| condition.last_transition_time.clone()),
        type_,
        status,
        reason: update.reason.into(),
        message: update.message,
        observed_generation: generation,
    }
}

#[cfg(test)]
mod tests;
