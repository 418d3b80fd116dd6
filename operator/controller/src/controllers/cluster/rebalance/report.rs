//! The nodes' rebalancing status in the terms of the custom resources. Pure.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{
    BlockedDatabase, NodeBytes, OperationKind, PendingOperation, PlanCapacity, PliantCluster,
    PliantRebalanceSpec, PliantRebalanceStatus, RebalancePhase, RebalanceSummary,
};
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{
    Move, MoveKind, MoveState, Phase, Plan, PlannedNode, PlannerState, RebalanceStatus,
};

use super::UNAVAILABLE;
use super::permit::{Grant, Scheduling};
use crate::maintenance::decisions::Decisions;

/// How many moves a `PliantRebalance` lists.
const PLAN_MOVES: usize = 100;
/// How many required moves, warnings and blocked databases the cluster's status lists.
const SUMMARY_ITEMS: usize = 20;

/// Kubernetes has no unsigned integers.
pub(super) fn signed(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

pub(super) fn identity(cluster: &PliantCluster, plan: &Plan) -> PliantRebalanceSpec {
    PliantRebalanceSpec {
        cluster: cluster.name_any(),
        plan: signed(plan.id),
    }
}

pub(super) fn phase(plan: &Plan) -> RebalancePhase {
    match plan.phase {
        Phase::Proposed => RebalancePhase::Proposed,
        Phase::Scheduled => RebalancePhase::Scheduled,
        Phase::Running => RebalancePhase::Running,
        Phase::Paused => RebalancePhase::Paused,
        Phase::Completed => RebalancePhase::Completed,
        Phase::Cancelled => RebalancePhase::Cancelled,
        Phase::Superseded => RebalancePhase::Superseded,
        Phase::Failed => RebalancePhase::Failed,
    }
}

/// `status.rebalance`. `status` is `None` if the nodes do not support rebalancing.
pub(super) fn summary(
    cluster: &PliantCluster,
    status: Option<&RebalanceStatus>,
    warnings: &[String],
) -> RebalanceSummary {
    let Some(status) = status else {
        return RebalanceSummary {
            state: format!("{:?}", PlannerState::Unavailable),
            message: UNAVAILABLE.into(),
            ..RebalanceSummary::default()
        };
    };
    let blocked = status.blocked.iter().map(|blocked| BlockedDatabase {
        database: blocked.database.to_string(),
        message: blocked.message.clone(),
    });
    RebalanceSummary {
        state: format!("{:?}", status.state),
        message: status.message.clone(),
        warnings: warnings.iter().take(SUMMARY_ITEMS).cloned().collect(),
        limits: Some(display::move_limits(&status.settings)),
        plan: status
            .plan
            .as_ref()
            .map(|plan| identity(cluster, plan).object_name()),
        required_move_count: signed(status.required_moves.len()),
        required_moves: status
            .required_moves
            .iter()
            .take(SUMMARY_ITEMS)
            .map(listed)
            .collect(),
        blocked_count: signed(status.blocked.len()),
        blocked: blocked.take(SUMMARY_ITEMS).collect(),
    }
}

/// The plan's entry in `status.pendingOperations`.
pub(super) fn pending(cluster: &PliantCluster, plan: &Plan, scheduling: &Scheduling) -> PendingOperation {
    let not_before = scheduling.period().and_then(|period| period.not_before);
    let message = match &scheduling.grant {
        Grant::Withheld(reason) => Some(reason.clone()),
        Grant::Period(_) if plan.phase == Phase::Running => Some("running".into()),
        Grant::Period(_) if not_before.is_none() => {
            Some(plan.message.clone().unwrap_or_else(|| "starting".into()))
        }
        Grant::Period(_) | Grant::Cancelled => None,
    };
    PendingOperation {
        name: Decisions::of(cluster).published_name(&identity(cluster, plan).operation()),
        kind: OperationKind::Rebalance,
        reason: plan.reason.clone(),
        expected_seconds: signed(plan.expected_seconds),
        bytes: Some(signed(plan.bytes_total)),
        message,
        next_window: not_before.map(Time),
        cancelled: scheduling.grant == Grant::Cancelled,
    }
}

/// The status of the plan's `PliantRebalance`. Only the current plan has a `scheduling`.
pub(super) fn record(
    plan: &Plan,
    scheduling: Option<&Scheduling>,
    bytes_per_second: u64,
) -> PliantRebalanceStatus {
    let period = scheduling.and_then(Scheduling::period).unwrap_or_default();
    let explanation = scheduling.and_then(|scheduling| match &scheduling.grant {
        Grant::Withheld(reason) => Some(reason.clone()),
        Grant::Period(_) | Grant::Cancelled => scheduling.window_too_short.clone(),
    });
    // The API server keeps whole seconds; a finer time would look like a change on every reconciliation.
    let started = plan
        .started
        .as_deref()
        .and_then(|started| Timestamp::from_second(started.parse::<Timestamp>().ok()?.as_second()).ok());
    let done = plan
        .moves
        .iter()
        .filter(|planned| planned.state == MoveState::Done);
    let mut nodes: Vec<NodeBytes> = plan.nodes.iter().map(|node| node_bytes(plan, node)).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    PliantRebalanceStatus {
        phase: phase(plan),
        reason: plan.reason.clone(),
        capacity: plan.capacity.map(|capacity| PlanCapacity {
            expected_gain: capacity.rounded_gain(),
            limited_by: format!("{:?}", capacity.limited_by),
        }),
        warnings: Vec::new(),
        message: explanation.or_else(|| plan.message.clone()),
        started: started.map(Time),
        not_before: period.not_before.map(Time),
        closes: period.closes.map(Time),
        bytes_total: signed(plan.bytes_total),
        bytes_moved: signed(plan.bytes_moved),
        progress: format!(
            "{} of {}",
            display::bytes(plan.bytes_moved),
            display::bytes(plan.bytes_total)
        ),
        bytes_per_second: if plan.phase == Phase::Running {
            signed(bytes_per_second)
        } else {
            0
        },
        expected_seconds: signed(plan.expected_seconds),
        remaining_seconds: signed(plan.remaining_seconds),
        windows_needed: scheduling
            .and_then(|scheduling| scheduling.windows_needed)
            .map(signed),
        moves_total: signed(plan.moves.len()),
        moves_done: signed(done.count()),
        moves: bounded(&plan.moves),
        nodes,
    }
}

fn bounded(moves: &[Move]) -> Vec<pliant_crds::Move> {
    let mut moves: Vec<&Move> = moves.iter().collect();
    if moves.len() > PLAN_MOVES {
        moves.sort_by_key(|planned| match planned.state {
            MoveState::Copying | MoveState::Finishing => 0,
            MoveState::Failed => 1,
            MoveState::Pending => 2,
            MoveState::Done | MoveState::Skipped => 3,
        });
    }
    moves.into_iter().take(PLAN_MOVES).map(listed).collect()
}

fn listed(planned: &Move) -> pliant_crds::Move {
    pliant_crds::Move {
        database: planned.database.to_string(),
        slots: planned.slots.clone(),
        kind: planned.step(),
        from: planned.from.clone(),
        to: planned.to.clone(),
        reason: format!("{:?}", planned.reason),
        state: format!("{:?}", planned.state),
        message: planned.message.clone(),
        bytes: signed(planned.bytes),
        bytes_moved: signed(planned.bytes_moved),
    }
}

/// Derives a node's current bytes from the plan rather than from its usage, so that client writes do not change the record.
fn node_bytes(plan: &Plan, node: &PlannedNode) -> NodeBytes {
    let (mut gained, mut lost) = (0, 0);
    for planned in plan
        .moves
        .iter()
        .filter(|planned| planned.kind != MoveKind::TransferLeader)
    {
        let is_done = planned.state == MoveState::Done;
        if planned.to.as_ref() == Some(&node.name) {
            gained += if is_done {
                planned.bytes
            } else {
                planned.bytes_moved
            };
        }
        if planned.from.as_ref() == Some(&node.name) && is_done {
            lost += planned.bytes;
        }
    }
    let bytes = match plan.phase {
        Phase::Completed => node.bytes_after,
        _ => (node.bytes_before + gained).saturating_sub(lost),
    };
    NodeBytes {
        name: node.name.clone(),
        bytes_before: signed(node.bytes_before),
        bytes: signed(bytes),
        bytes_after: signed(node.bytes_after),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::rebalance::samples::plan;

    #[test]
    fn a_large_plan_lists_its_running_moves_and_counts_all() {
        let mut plan = plan(1, &[1; 300]);
        plan.moves[..200]
            .iter_mut()
            .for_each(|planned| planned.state = MoveState::Done);
        (plan.moves[250].state, plan.moves[250].bytes_moved) = (MoveState::Copying, 512);
        let record = record(&plan, None, 0);
        assert_eq!(
            (record.moves.len(), record.moves_done, record.moves_total),
            (100, 200, 300)
        );
        assert_eq!(record.moves[0].database, "db250");
        let bytes: Vec<_> = record.nodes.iter().map(|node| node.bytes).collect();
        assert_eq!(bytes, [400 * 1024, 200 * 1024 + 512]);
    }

    #[test]
    fn a_repack_is_listed_as_such_and_changes_no_node() {
        let mut plan = plan(1, &[1]);
        let before = record(&plan, None, 0).nodes;
        let step = &mut plan.moves[0];
        (step.from, step.to, step.state) = (None, None, MoveState::Done);
        let record = record(&plan, None, 0);
        assert_eq!((record.moves[0].kind.as_str(), record.nodes), ("Repack", before));
    }

    #[test]
    fn a_paused_move_keeps_its_bytes_on_the_target() {
        let mut plan = plan(1, &[1]);
        plan.moves[0].bytes_moved = 512;
        assert_eq!(record(&plan, None, 0).nodes[1].bytes, 512);
    }
}
