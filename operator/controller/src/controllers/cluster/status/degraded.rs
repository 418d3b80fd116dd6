//! The `Degraded` condition.

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, PliantCluster};
use pliantdb_core::admin::{FailoverPolicy, NodeStatus};

use super::{ConditionUpdate, health, integrity, members, readiness_timeout};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan;
use crate::controllers::cluster::reconcile_result::{Activity, Problem, ReconcileResult};
use crate::nodes::NodeReport;

pub(super) fn degraded(
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
    now: Timestamp,
) -> ConditionUpdate {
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
        Problem::UpgradeRequired(message) => ("UpgradeRequired", message.clone()),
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
    let redundancy = health::lost_quorum(observed, now)
        .or_else(|| health::under_replicated_shards(plan::cluster_status(&observed.nodes)?))
        .filter(|_| is_running);
    let unready = readiness_timeout::overdue_pods(observed, now).filter(|_| is_running);
    let key = observed
        .master_key
        .conflict
        .clone()
        .map(|message| ("MasterKeyChanged", message));
    // The first finding gives the reason. All are in the message, so that a persistent problem hides no other.
    let (reasons, messages): (Vec<_>, Vec<_>) = [
        key,
        outage,
        failure,
        health::full_disks(observed),
        redundancy,
        plan::cluster_status(&observed.nodes).and_then(integrity::disputed_replicas),
        unready,
    ]
    .into_iter()
    .flatten()
    .unzip();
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

pub(super) fn node_failures(observed: &Observed) -> Option<String> {
    let halted = plan::cluster_status(&observed.nodes)
        .map(|status| [members::halted(status), members::damaged(status)].concat())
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

pub(super) fn unavailable_shards(observed: &Observed) -> Option<health::Finding> {
    health::unavailable_shards(plan::cluster_status(&observed.nodes)?, None)
}

/// The `Degraded` message for an unreachable leader, with the next step.
fn unreachable_leader(cluster: &PliantCluster, observed: &Observed) -> Option<String> {
    // Only the meta leader knows which nodes are reachable. With two nodes there is none once the leader is down.
    let status = plan::cluster_status(&observed.nodes)
        .filter(|status| status.supervised || status.nodes.len() == 2)?;
    let leader = status.leader.as_deref()?;
    if matches!(observed.nodes.get(leader), Some(NodeReport::Member(_))) {
        return None;
    }
    let is_unreachable = |node: &&NodeStatus| node.name == leader && !plan::is_reachable(node);
    status.nodes.iter().find(is_unreachable)?;
    if status.failover.policy == FailoverPolicy::Automatic {
        return Some(format!(
            "the leader {leader} is unreachable; automatic failover will promote another node after \
             spec.failover.delay"
        ));
    }
    let next = if status.supervised {
        plan::successor(status, |node| node.name != leader)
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
