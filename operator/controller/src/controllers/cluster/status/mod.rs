//! Computes a cluster's status from the observed state and the reconcile result. Pure, except for `update`.
//!
//! Messages must be stable while nothing happens. A counter or the current time in a message would cause constant
//! status updates.

mod degraded;
pub mod health;
pub mod integrity;
pub mod members;
mod mode;
mod progressing;
mod readiness_timeout;
mod ready;
#[cfg(test)]
mod tests;
mod update;
mod windows;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{ConditionType, Mode, PliantCluster, PliantClusterStatus, RestoreStatus};

use self::degraded::degraded;
use self::mode::mode_reached;
use self::progressing::progressing;
use self::ready::{ready, ready_nodes};
use self::windows::{add_rebalance, add_sizing, disk_fills_before_window, window_too_short};
use super::observe::fetch::{Observed, own_volume_size};
use super::plan::{self, volumes};
use super::rebalance::{Report, describe_blocked};
use super::reconcile_result::ReconcileResult;
use super::sizing::Sizing;
use super::{build, roles};
use crate::maintenance::window_status;
use crate::runtime::names;

/// The parts of the status that sub-reconcilers provide even after an early exit.
#[derive(Clone, Copy, Default)]
pub struct StatusParts<'a> {
    pub restore: Option<&'a RestoreStatus>,
    /// `None` if the nodes did not report the state of rebalancing.
    pub rebalance: Option<&'a Report>,
    pub sizing: Option<&'a Sizing>,
}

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
    parts: StatusParts<'_>,
    endpoint: String,
    now: Timestamp,
) -> PliantClusterStatus {
    let before = cluster.status.clone().unwrap_or_default();
    let generation = cluster.metadata.generation;
    let rebalance = match parts.rebalance {
        Some(report) => report.summary.clone(),
        None => before.rebalance.clone(),
    };
    let blocked = rebalance.as_ref().and_then(describe_blocked);
    let mut members = members::MembershipStatus::next(&observed.nodes, cluster.spec.desired_mode(), &before);
    if let Some(mode) = &mut members.mode {
        mode.provisional &= cluster.spec.mode != Some(Mode::OneLeader);
    }
    let updates = [
        Some(ready(
            cluster,
            observed,
            result,
            members.mode.as_ref(),
            parts.restore,
            now,
        )),
        Some(progressing(cluster, observed, result, parts.rebalance)),
        Some(degraded(cluster, observed, result, now)),
        result
            .cluster
            .as_ref()
            .map(|found| mode_reached(cluster, observed, found)),
        result
            .cluster
            .as_ref()
            .and_then(|found| window_too_short(found, parts.rebalance)),
        blocked.map(|message| ConditionUpdate {
            type_: ConditionType::ShardsBlocked,
            status: true,
            reason: "ShardsBlocked",
            message,
        }),
        disk_fills_before_window(parts.rebalance, &before),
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
    // Fields that this reconciliation did not evaluate keep their values.
    let (promotion, mut windows) = match &result.cluster {
        Some(found) => (found.promotion.clone(), found.windows.clone()),
        None => (
            before.promotion.clone(),
            window_status::WindowStatus {
                pending: before.pending_operations.clone(),
                next: before.next_window.clone(),
                last: before.last_window.clone(),
            },
        ),
    };
    add_rebalance(&mut windows, parts.rebalance, &before);
    add_sizing(&mut windows, parts.sizing, &before);
    // Needed even when the planner did not run, as when paused. Once the cluster ID is set, the request would look new.
    let is_newly_bootstrapped = before.cluster.is_none() && members.cluster.is_some();
    let requested = cluster.spec.promotion.as_ref().filter(|_| is_newly_bootstrapped);
    let promotion = requested.and_then(plan::refuse_if_copied).or(promotion);
    let with_shared_size = observed
        .sets
        .iter()
        .filter(|(name, set)| set.volume_size.is_some() && own_volume_size(cluster, name).is_none());
    let pvcs = with_shared_size.flat_map(|(_, set)| &set.pvcs);
    let (last_scrub, repairs) = integrity::history(plan::cluster_status(&observed.nodes), &before);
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
        apply_version: plan::rollout::full_restart::apply_version(cluster, &observed.nodes),
        mode: members.mode,
        leader: members.leader,
        members: members.members,
        roles: roles::status(cluster, &observed.roles),
        promotion,
        restore: parts.restore.cloned(),
        rebalance,
        capacity: parts
            .sizing
            .and_then(|sizing| sizing.summary.clone())
            .or(before.capacity),
        last_scrub,
        repairs,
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

/// The status without the fields that report the progress of rebalancing and restores, or the use of the disks.
pub fn without_progress(status: &PliantClusterStatus) -> PliantClusterStatus {
    let mut status = status.clone();
    status.rebalance = None;
    status.restore = None;
    status.capacity = None;
    status
        .pending_operations
        .retain(|operation| !operation.kind.is_sizing());
    for operation in &mut status.pending_operations {
        (operation.bytes, operation.message) = (None, None);
    }
    status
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
