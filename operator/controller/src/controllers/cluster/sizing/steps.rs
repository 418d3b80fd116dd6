//! Finishes or abandons the addition or removal of nodes.
//!
//! ```text
//! addition: all new pods answer → they become members      otherwise, after the timeout → abandoned
//! removal:  the node has left   → done                     no drain by the timeout, or it is needed → abandoned
//! ```

use jiff::Timestamp;
use kube::ResourceExt;
use pliant_crds::{OperationKind, PendingOperation, PliantCluster};
use pliantdb_core::admin::NodeState;
use pliantdb_core::admin::capacity::CapacityStatus;

use super::Sizing;
use super::record::{RETRY_DELAY, STEP_TIMEOUT, Step};
use super::size::{GroupSize, Size};
use super::start::decision;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan;
use crate::maintenance::decisions::Decisions;
use crate::nodes::NodeReport;
use crate::runtime::names;

enum Progress {
    Running,
    Done,
    Failed(String),
}

/// The running steps, with their groups. They belong to one operation.
fn running(size: &Size) -> impl Iterator<Item = (&GroupSize, &Step)> {
    size.groups
        .iter()
        .filter_map(|group| Some((group, group.record.running_step()?)))
}

pub(super) fn advance(
    cluster: &PliantCluster,
    observed: &Observed,
    status: Option<&CapacityStatus>,
    size: &mut Size,
    sizing: &mut Sizing,
    now: Timestamp,
) {
    for record in size.groups.iter_mut().map(|group| &mut group.record) {
        let is_old = |step: &mut Step| {
            step.abandoned
                .as_ref()
                .is_some_and(|(at, _)| now.duration_since(*at) >= RETRY_DELAY)
        };
        record.step.take_if(is_old);
    }
    let Some((group, step)) = running(size).next() else {
        return;
    };
    let is_overdue = now.duration_since(step.since) >= STEP_TIMEOUT;
    let progress = if step.nodes > group.record.nodes {
        addition(observed, size, is_overdue)
    } else {
        let resize = status.and_then(|status| size.decide(cluster, observed, status, now).decision.resize);
        let is_needed = resize.is_some_and(|resize| i64::from(resize.nodes) > i64::from(size.members()));
        removal(
            observed,
            &names::pod(&group.set, step.nodes),
            is_overdue,
            is_needed,
        )
    };
    let decision = decision(cluster, &step.operation);
    let is_held = decision.is_some_and(|it| it.cancelled || it.not_before.is_some_and(|until| until.0 > now));
    let has_failed = matches!(progress, Progress::Failed(_));
    let failure = match progress {
        Progress::Running if is_held => Some("it was cancelled or deferred".to_owned()),
        Progress::Running => return,
        Progress::Done => None,
        Progress::Failed(cause) => Some(cause),
    };
    if let Some(cause) = &failure {
        sizing.events.push((
            "ScalingAbandoned",
            format!("gave up {}, because {cause}", step.operation),
        ));
    }
    for record in size.groups.iter_mut().map(|group| &mut group.record) {
        match (
            record.step.as_mut().filter(|step| step.abandoned.is_none()),
            &failure,
        ) {
            (Some(step), Some(cause)) => {
                step.abandoned = Some((now, cause.clone()));
                record.failures += u32::from(has_failed);
            }
            (Some(step), None) => (record.nodes, record.step) = (step.nodes, None),
            (None, _) => {}
        }
    }
}

/// The first new node that does not respond yet.
fn missing_node(observed: &Observed, size: &Size) -> Option<String> {
    let mut new = running(size).flat_map(|(group, step)| {
        (group.record.nodes..step.nodes).map(|ordinal| names::pod(&group.set, ordinal))
    });
    new.find(|node| {
        !matches!(
            observed.nodes.get(node),
            Some(NodeReport::Uninitialized { .. } | NodeReport::Member(_))
        )
    })
}

/// Why a pod does not run, as the end of a message.
fn pod_obstacle(observed: &Observed, name: &str) -> String {
    let Some(pod) = observed.pods().find(|pod| pod.name_any() == name) else {
        return ": it has not been created; see the events of its StatefulSet".into();
    };
    let conditions = pod.status.iter().filter_map(|status| status.conditions.as_ref());
    let unscheduled = conditions
        .flatten()
        .find(|it| it.type_ == "PodScheduled" && it.status == "False");
    let detail = unscheduled.and_then(|condition| condition.message.as_ref());
    detail.map_or_else(String::new, |detail| format!(": {detail}"))
}

fn addition(observed: &Observed, size: &Size, is_overdue: bool) -> Progress {
    match missing_node(observed, size) {
        None => Progress::Done,
        Some(missing) if is_overdue => Progress::Failed(format!(
            "the pod {missing} did not start within {} minutes{}",
            STEP_TIMEOUT.as_mins(),
            pod_obstacle(observed, &missing)
        )),
        Some(_) => Progress::Running,
    }
}

fn removal(observed: &Observed, node: &str, is_overdue: bool, is_needed: bool) -> Progress {
    let Some(status) = plan::cluster_status(&observed.nodes).filter(|status| status.supervised) else {
        return Progress::Running;
    };
    match status.nodes.iter().find(|member| member.name == node) {
        None => Progress::Done,
        Some(_) if is_needed => Progress::Failed(format!("the data or the load needs {node} again")),
        Some(member) if is_overdue && member.state != NodeState::Draining => Progress::Failed(format!(
            "the drain of {node} did not start within {} minutes",
            STEP_TIMEOUT.as_mins()
        )),
        Some(_) => Progress::Running,
    }
}

/// Lists the running operation, so that it can still be cancelled.
pub(super) fn announce(
    cluster: &PliantCluster,
    observed: &Observed,
    size: &Size,
    sizing: &mut Sizing,
    now: Timestamp,
) {
    let Some((group, step)) = running(size).next() else {
        return;
    };
    let (kind, message) = if step.nodes > group.record.nodes {
        let deadline = step.since.checked_add(STEP_TIMEOUT).unwrap_or(now);
        let missing = missing_node(observed, size).unwrap_or_default();
        let obstacle = pod_obstacle(observed, &missing);
        (
            OperationKind::AddNodes,
            format!("waiting until {deadline:.0} for the pod {missing} to start{obstacle}"),
        )
    } else {
        (
            OperationKind::RemoveNodes,
            format!("removing {}", names::pod(&group.set, step.nodes)),
        )
    };
    sizing.pending.push(PendingOperation {
        name: Decisions::of(cluster).published_name(&step.operation),
        kind,
        reason: step.reason.clone(),
        expected_seconds: 0,
        bytes: None,
        message: Some(message),
        next_window: None,
        cancelled: false,
    });
    sizing.requeue = Some(crate::runtime::intervals::REQUEUE_IN_PROGRESS);
}
