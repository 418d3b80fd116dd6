//! The `Ready` condition.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pliant_crds::{ConditionType, Mode, ModeStatus, PliantCluster, RestoreStatus};

use super::degraded::{node_failures, unavailable_shards};
use super::{ConditionUpdate, health};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::reconcile_result::{Activity, ReconcileResult};
use crate::runtime::names;

pub(super) fn ready(
    cluster: &PliantCluster,
    observed: &Observed,
    result: &ReconcileResult,
    mode: Option<&ModeStatus>,
    restore: Option<&RestoreStatus>,
    now: Timestamp,
) -> ConditionUpdate {
    let (desired, ready) = (
        observed.desired_nodes(cluster),
        ready_desired_nodes(cluster, observed),
    );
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
    if ready >= desired && restore.is_some_and(RestoreStatus::is_unfinished) {
        return ConditionUpdate {
            type_,
            status: false,
            reason: "Restoring",
            message: "the databases are being restored; see status.restore".into(),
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
            unavailable_shards(observed).or_else(|| health::lost_quorum(observed, now))
        {
            return ConditionUpdate {
                type_,
                status: false,
                reason,
                message,
            };
        }
        if mode.is_some_and(|mode| mode.provisional && mode.desired == Mode::Quorum) {
            return ConditionUpdate {
                type_,
                status: false,
                reason: "WaitingForQuorum",
                message: "the new cluster has not reached Quorum mode yet; see the ModeReached condition"
                    .into(),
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

pub(super) fn ready_nodes(observed: &Observed) -> i32 {
    let ready = observed.pods().filter(|pod| pods::is_serving(pod)).count();
    i32::try_from(ready).unwrap_or(i32::MAX)
}

/// Excludes nodes that are being scaled in.
pub(super) fn ready_desired_nodes(cluster: &PliantCluster, observed: &Observed) -> i32 {
    let desired = observed.desired_sets(cluster);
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

pub(super) fn hibernation(is_stopping: bool) -> (&'static str, &'static str) {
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
