//! The conditions about maintenance windows, and the pending rebalancing plan.

use pliant_crds::{ConditionType, OperationKind, PendingOperation, PliantClusterStatus};

use super::ConditionUpdate;
use crate::controllers::cluster::rebalance::Report;
use crate::controllers::cluster::reconcile_result::ClusterReport;
use crate::controllers::cluster::sizing::Sizing;
use crate::maintenance::window_status;

/// `None` if no windows are defined.
pub(super) fn window_too_short(found: &ClusterReport, rebalance: Option<&Report>) -> Option<ConditionUpdate> {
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
    let plan = rebalance.and_then(|report| {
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

/// Keeps the last forecast while the nodes' status is unknown.
pub(super) fn disk_fills_before_window(
    rebalance: Option<&Report>,
    before: &PliantClusterStatus,
) -> Option<ConditionUpdate> {
    let type_ = ConditionType::DiskFillsBeforeWindow;
    let mut conditions = before.conditions.iter();
    let message = match rebalance {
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
pub(super) fn add_rebalance(
    windows: &mut window_status::WindowStatus,
    rebalance: Option<&Report>,
    before: &PliantClusterStatus,
) {
    let is_plan = |operation: &PendingOperation| operation.kind == OperationKind::Rebalance;
    windows.pending.retain(|operation| !is_plan(operation));
    let Some(report) = rebalance else {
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

/// Lists the changes of the size among the pending operations. While the nodes' capacity is unknown, the announced ones stay.
pub(super) fn add_sizing(
    windows: &mut window_status::WindowStatus,
    sizing: Option<&Sizing>,
    before: &PliantClusterStatus,
) {
    windows.pending.retain(|operation| !operation.kind.is_sizing());
    match sizing.filter(|sizing| sizing.summary.is_some() || !sizing.pending.is_empty()) {
        Some(sizing) => windows.pending.extend_from_slice(&sizing.pending),
        None => windows.pending.extend(
            before
                .pending_operations
                .iter()
                .filter(|it| it.kind.is_sizing())
                .cloned(),
        ),
    }
}
