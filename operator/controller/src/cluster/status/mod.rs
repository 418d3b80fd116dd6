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
use super::{members, names, pods, release, roles, rollout, volumes, windows};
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
    let ready = observed.pods().filter(|pod| is_serving(pod)).count();
    i32::try_from(ready).unwrap_or(i32::MAX)
}

/// Excludes nodes that are being scaled in.
fn ready_desired_nodes(cluster: &PliantCluster, observed: &Observed) -> i32 {
    let desired = desired_sets(cluster);
    let ready = observed.sets.iter().flat_map(|(set, found)| {
        let desired = desired.get(set).copied().unwrap_or(0);
        let is_desired =
            move |pod: &&Pod| names::ordinal(&pod.name_any(), set).is_some_and(|ordinal| ordinal < desired);
        found.pods.iter().filter(is_desired).filter(|pod| is_serving(pod))
    });
    i32::try_from(ready.count()).unwrap_or(i32::MAX)
}

fn is_serving(pod: &Pod) -> bool {
    pods::is_ready(pod) && !pods::is_terminating(pod)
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
        let message = format!(
            "no server is ready; see kubectl describe deployment {}-servers",
            cluster.name_any()
        );
        return ConditionUpdate {
            type_,
            status: false,
            reason: "ServersNotReady",
            message,
        };
    }
    if ready >= desired {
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
        .or_else(|| {
            Some((
                "ResizeFailed",
                format!("{}; fix the cause, or revert the size", expansion?),
            ))
        })
        .or_else(|| Some(("LoadBalancerFailed", diagnosis.load_balancers.first()?.clone())));
    let leader = unreachable_leader(cluster, observed).filter(|_| !cluster.spec.hibernated);
    match (leader, failure) {
        // These already describe the leader's failure in more detail.
        (_, Some((reason @ ("LeaderLost" | "DataLost"), message))) => found(reason, message),
        // Another persistent problem must not hide an unreachable leader.
        (Some(leader), failure) => {
            let failure = failure.map(|(_, message)| format!("; {message}"));
            found("LeaderSilent", leader + &failure.unwrap_or_default())
        }
        (None, Some((reason, message))) => found(reason, message),
        (None, None) => ConditionUpdate {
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
mod tests {
    use super::*;
    use crate::cluster::fetch::{NodeSet, ScheduledPod};
    use crate::cluster::samples;
    use serde_json::json;

    fn observed(ready: bool) -> Observed {
        let ready = if ready { "True" } else { "False" };
        let set = NodeSet {
            stateful_set: serde_json::from_value(json!({
                "metadata": {"name": "shop", "ownerReferences": [
                    {"apiVersion": "x", "kind": "x", "name": "shop", "uid": "u-1", "controller": true}
                ]},
                "spec": {"selector": {}, "template": {"spec": {"containers": [{"name": "node", "image": "i:1"}]}}},
                "status": {"replicas": 1}
            }))
            .expect("a StatefulSet"),
            pods: serde_json::from_value(json!([{
                "metadata": {"name": "shop-0"},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}
            }]))
            .expect("pods"),
            ..NodeSet::default()
        };
        Observed {
            sets: [("shop".to_string(), set)].into(),
            ..Observed::default()
        }
    }

    fn report(
        cluster: &PliantCluster,
        observed: &Observed,
        result: &ReconcileResult,
        second: i64,
    ) -> PliantClusterStatus {
        let now = Timestamp::from_second(second).expect("a time");
        status(cluster, observed, result, "http://shop".into(), now)
    }

    fn reason(status: &PliantClusterStatus, type_: ConditionType) -> (String, String) {
        let condition = status
            .conditions
            .iter()
            .find(|found| found.type_ == type_.to_string())
            .expect("present");
        (condition.status.clone(), condition.reason.clone())
    }

    fn found(status: &str, reason: &str) -> (String, String) {
        (status.into(), reason.into())
    }

    #[test]
    fn idle_cluster_keeps_an_identical_status() {
        let mut cluster = samples::cluster();
        let first = report(
            &cluster,
            &observed(true),
            &ReconcileResult::new(Activity::Idle),
            1,
        );
        assert_eq!(reason(&first, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&first, ConditionType::Progressing),
            found("False", "UpToDate")
        );
        assert_eq!(
            reason(&first, ConditionType::Degraded),
            found("False", "AsExpected")
        );
        assert_eq!(
            (first.nodes, first.ready_nodes, first.image.as_deref()),
            (1, 1, Some("i:1"))
        );
        cluster.status = Some(first.clone());
        assert_eq!(
            report(
                &cluster,
                &observed(true),
                &ReconcileResult::new(Activity::Idle),
                999
            ),
            first
        );
    }

    #[test]
    fn copied_forced_promotion_is_refused_even_while_paused() {
        let mut cluster = samples::cluster();
        let promotion = json!({"request": "r1", "node": "shop-1", "force": "AcceptSplitBrain"});
        cluster.spec.promotion = Some(serde_json::from_value(promotion).expect("a promotion"));
        let mut observed = observed(true);
        let waiting = report(&cluster, &observed, &ReconcileResult::new(Activity::Paused), 1);
        assert_eq!((waiting.cluster, waiting.promotion), (None, None));
        let member = NodeReport::Member(Box::new(planner::samples::status(
            "shop-0",
            &["shop-0", "shop-1"],
        )));
        observed.nodes = [("shop-1".to_string(), member)].into();
        let found = report(&cluster, &observed, &ReconcileResult::new(Activity::Paused), 2);
        assert!(found.cluster.is_some());
        let promotion = found.promotion.expect("a promotion status");
        assert_eq!(promotion.phase, pliant_crds::PromotionPhase::Refused);
    }

    #[test]
    fn transition_time_changes_only_with_the_status() {
        let mut cluster = samples::cluster();
        cluster.status = Some(report(
            &cluster,
            &observed(true),
            &ReconcileResult::new(Activity::Idle),
            1,
        ));
        let second = report(
            &cluster,
            &observed(false),
            &ReconcileResult::new(Activity::Idle),
            2,
        );
        let ready = &second.conditions[0];
        assert_eq!(
            (ready.status.as_str(), ready.last_transition_time.0.as_second()),
            ("False", 2)
        );
        assert_eq!(second.conditions[2].last_transition_time.0.as_second(), 1);
        assert_eq!(
            reason(&second, ConditionType::Progressing),
            found("True", "WaitingForNodes")
        );
    }

    #[test]
    fn an_invalid_spec_names_every_field_and_leaves_the_nodes_ready() {
        let cluster = samples::cluster();
        let errors = vec![
            super::super::validate::FieldError {
                field: "spec.a".into(),
                problem: "is wrong".into(),
            },
            super::super::validate::FieldError {
                field: "spec.b".into(),
                problem: "is too".into(),
            },
        ];
        let status = report(&cluster, &observed(true), &ReconcileResult::invalid(errors), 1);
        assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "InvalidSpec")
        );
        assert_eq!(status.conditions[2].message, "spec.a: is wrong; spec.b: is too");
    }

    #[test]
    fn unobserved_stateful_set_generation_is_progressing() {
        let mut observed = observed(true);
        for set in observed
            .sets
            .values_mut()
            .filter_map(|set| set.stateful_set.as_mut())
        {
            set.metadata.generation = Some(2);
        }
        let status = report(
            &samples::cluster(),
            &observed,
            &ReconcileResult::new(Activity::Idle),
            1,
        );
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Restarting")
        );
    }

    #[test]
    fn paused_cluster_without_nodes_is_not_created() {
        let none = Observed::default();
        let status = report(
            &samples::cluster(),
            &none,
            &ReconcileResult::new(Activity::Paused),
            1,
        );
        assert_eq!(
            reason(&status, ConditionType::Ready),
            found("False", "NotCreated")
        );
        let status = report(
            &samples::cluster(),
            &none,
            &ReconcileResult::new(Activity::Idle),
            1,
        );
        assert_eq!(reason(&status, ConditionType::Ready), found("False", "Creating"));
    }

    #[test]
    fn a_restart_does_not_hide_a_problem() {
        let problem = Some(Problem::ResizeRefused("the class says no".into()));
        let result = ReconcileResult {
            problem,
            ..ReconcileResult::new(Activity::Restarting("shop-0".into()))
        };
        let status = report(&samples::cluster(), &observed(true), &result, 1);
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Restarting")
        );
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "ResizeRefused")
        );
    }

    #[test]
    fn upgrade_waiting_for_a_window_is_not_progressing() {
        let mut observed = observed(true);
        for set in observed
            .sets
            .values_mut()
            .filter_map(|set| set.stateful_set.as_mut())
        {
            set.status.get_or_insert_default().update_revision = Some("new".into());
        }
        let progressing = |waits: &[&str]| {
            let waits = waits.iter();
            let waits = waits
                .map(|name| json!({"name": name, "kind": "Upgrade", "reason": "x", "expectedSeconds": 60}));
            let mut result = ReconcileResult::new(Activity::Idle);
            result.cluster = Some(ClusterReport {
                mode: ModeState::Reached,
                promotion: None,
                windows: windows::WindowStatus {
                    pending: serde_json::from_value(waits.collect()).expect("operations"),
                    ..windows::WindowStatus::default()
                },
                has_windows: true,
                recheck_at: None,
            });
            let status = report(&samples::cluster(), &observed, &result, 1);
            reason(&status, ConditionType::Progressing)
        };
        let restarting = found("True", "Restarting");
        assert_eq!(progressing(&[]), restarting);
        assert_eq!(
            progressing(&["upgrade-shop-big-1-0a1b2c3d"]),
            restarting,
            "the pending upgrade belongs to another group"
        );
        assert_eq!(
            progressing(&["upgrade-shop-1-0a1b2c3d"]),
            found("False", "WaitingForWindow")
        );
    }

    #[test]
    fn kubernetes_node_holding_a_majority_is_named() {
        let risk_for = |kubernetes_nodes: [&str; 3]| {
            let pod = |kubernetes_node: &&str| {
                serde_json::from_value(json!({"spec": {"nodeName": kubernetes_node, "containers": []}}))
            };
            let set = NodeSet {
                pods: kubernetes_nodes
                    .iter()
                    .map(|kubernetes_node| pod(kubernetes_node).expect("a Pod"))
                    .collect(),
                ..NodeSet::default()
            };
            let observed = Observed {
                sets: [("shop".to_string(), set)].into(),
                ..Observed::default()
            };
            quorum_risk(&observed)
        };
        assert_eq!(risk_for(["a", "b", "c"]), None);
        let message = risk_for(["a", "b", "a"]).expect("a message");
        assert!(message.contains("a runs 2 of 3 nodes"), "{message}");
    }

    #[test]
    fn unevaluated_conditions_are_kept_until_the_spec_changes() {
        let mut cluster = samples::cluster();
        cluster.metadata.generation = Some(3);
        let mut planned = ReconcileResult::new(Activity::Idle);
        planned.cluster = Some(ClusterReport {
            mode: ModeState::Reached,
            promotion: None,
            windows: windows::WindowStatus::default(),
            has_windows: true,
            recheck_at: None,
        });
        let first = report(&cluster, &observed(true), &planned, 1);
        assert_eq!(
            reason(&first, ConditionType::ModeReached),
            found("True", "AsWanted")
        );
        cluster.status = Some(first.clone());
        let failed = ReconcileResult::new(Activity::Retrying("a node did not answer".into()));
        let kept = report(&cluster, &observed(true), &failed, 2);
        assert_eq!(kept.conditions[3..], first.conditions[3..]);
        cluster.metadata.generation = Some(4);
        assert_eq!(report(&cluster, &observed(true), &failed, 3).conditions.len(), 3);
    }

    #[test]
    fn unreachable_leader_of_two_nodes_is_reported_without_a_meta_leader() {
        let mut nodes = planner::samples::status("shop-0", &["shop-0", "shop-1"]);
        (nodes.node, nodes.supervised) = (Some("shop-1".into()), false);
        for node in &mut nodes.nodes {
            (node.silent_seconds, node.lag) = (None, None);
        }
        let mut observed = observed(true);
        observed
            .nodes
            .insert("shop-1".into(), NodeReport::Member(Box::new(nodes)));
        let status = report(
            &samples::cluster(),
            &observed,
            &ReconcileResult::new(Activity::Idle),
            1,
        );
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(message.contains("promote shop shop-1 --force"), "{message}");
    }

    #[test]
    fn unreachable_leader_is_reported_with_the_promote_command() {
        let mut nodes = planner::samples::status("shop-0", &["shop-0", "shop-1"]);
        nodes.nodes[0].silent_seconds = Some(9.0);
        let mut observed = observed(true);
        let node_report = NodeReport::Member(Box::new(nodes));
        observed.nodes.insert("shop-1".into(), node_report);
        let result = ReconcileResult::new(Activity::Idle);
        let status = report(&samples::cluster(), &observed, &result, 1);
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(
            message.ends_with("kubectl pliant promote shop shop-1 --force --old-leader-is-gone"),
            "{message}"
        );

        // Other problems are appended to the message.
        let refused = ReconcileResult {
            problem: Some(Problem::Refused("a quota says no".into())),
            ..ReconcileResult::new(Activity::Blocked)
        };
        let status = report(&samples::cluster(), &observed, &refused, 1);
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("True", "LeaderSilent")
        );
        let message = &status.conditions[2].message;
        assert!(
            message.ends_with("--old-leader-is-gone; a quota says no"),
            "{message}"
        );

        // A crash-looping leader cannot be confirmed gone.
        let crashing = json!({"metadata": {"name": "shop-0"}, "status": {"containerStatuses": [{
            "name": "node", "image": "i:1", "imageID": "", "ready": false, "restartCount": 4,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": "error: the data cannot be read"}}
        }]}});
        let set = observed.sets.get_mut("shop").expect("there");
        set.pods = vec![serde_json::from_value(crashing).expect("a Pod")];
        let scheduled = ScheduledPod {
            kubernetes_node: "a".into(),
            may_run: true,
        };
        observed.scheduled.insert("shop-0".into(), scheduled);
        let status = report(&samples::cluster(), &observed, &result, 1);
        let message = &status.conditions[2].message;
        let advice = "kubectl pliant promote shop shop-1 --force --accept-split-brain; shop-0 keeps failing";
        assert!(message.contains(advice), "{message}");
    }

    #[test]
    fn a_running_plan_is_progress_and_stays_listed_while_the_nodes_are_unreachable() {
        let plan = json!({"name": "rebalance-1", "kind": "Rebalance", "reason": "x", "expectedSeconds": 9, "bytes": 5});
        let mut moving = observed(true);
        moving.rebalance = Some(crate::cluster::rebalance::Report {
            pending: serde_json::from_value(plan).expect("an operation"),
            is_running: true,
            ..Default::default()
        });
        let mut cluster = samples::cluster();
        let result = ReconcileResult::new(Activity::Changing("a group is unsettled".into()));
        let status = report(&cluster, &moving, &result, 1);
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("True", "Rebalancing")
        );
        assert_eq!(reason(&status, ConditionType::Ready), found("True", "NodesReady"));
        assert_eq!(
            reason(&status, ConditionType::Degraded),
            found("False", "AsExpected")
        );
        assert_eq!(status.pending_operations[0].bytes, Some(5));
        cluster.status = Some(status.clone());
        for observed in [moving, observed(true)] {
            assert_eq!(
                report(&cluster, &observed, &result, 2).pending_operations,
                status.pending_operations
            );
        }
    }

    #[test]
    fn held_update_is_reported() {
        let status = report(
            &samples::cluster(),
            &observed(true),
            &ReconcileResult::new(Activity::UpdateHeld),
            1,
        );
        assert_eq!(
            reason(&status, ConditionType::Progressing),
            found("False", "UpdateHeld")
        );
    }
}
