//! Events of the resources that refer to a cluster: databases, users, roles, backups and schedules.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::EventType;

use super::context::Context;
use super::events::{event, publish};
use super::resources::Namespaced;

/// The conditions that are healthy when false.
const NEGATIVE_CONDITIONS: [&str; 3] = ["BackupMissed", "RetentionFailed", "ForeignBackups"];
/// Unhealthy states that end by themselves, or that the owner has requested.
const EXPECTED_REASONS: [&str; 13] = [
    "Building",
    "ClusterHibernated",
    "ClusterPaused",
    "ClusterRestoring",
    "Deploying",
    "MovesPending",
    "Restoring",
    "Starting",
    "Stopping",
    "Suspended",
    "TakingBase",
    "WaitingForArchive",
    "WaitingForQuorum",
];
/// Also expected, if a resource is applied together with its cluster.
const STARTUP_REASONS: [&str; 2] = ["ClusterNotFound", "ClusterUnavailable"];

pub async fn normal(context: &Context, resource: &impl Namespaced, reason: &str, note: &str) {
    publish(
        context,
        resource,
        event(EventType::Normal, reason, "Reconcile", note),
    )
    .await;
}

pub async fn warning(context: &Context, resource: &impl Namespaced, reason: &str, note: &str) {
    publish(
        context,
        resource,
        event(EventType::Warning, reason, "Reconcile", note),
    )
    .await;
}

/// Publishes the conditions whose status or reason has changed.
pub async fn conditions(
    context: &Context,
    resource: &impl Namespaced,
    before: &[Condition],
    now: &[Condition],
) {
    for condition in now {
        let before = before.iter().find(|before| before.type_ == condition.type_);
        if let Some(type_) = classify(before, condition) {
            let event = event(type_, &condition.reason, &condition.type_, &condition.message);
            publish(context, resource, event).await;
        }
    }
}

fn classify(before: Option<&Condition>, now: &Condition) -> Option<EventType> {
    if before.is_some_and(|before| (&before.status, &before.reason) == (&now.status, &now.reason)) {
        return None;
    }
    let (was_true, reason) = (
        before.is_some_and(|before| before.status == "True"),
        now.reason.as_str(),
    );
    let is_expected = EXPECTED_REASONS.contains(&reason) || (!was_true && STARTUP_REASONS.contains(&reason));
    match (
        NEGATIVE_CONDITIONS.contains(&now.type_.as_str()),
        now.status.as_str(),
    ) {
        (true, "False") => was_true.then_some(EventType::Normal),
        (false, "True") => Some(EventType::Normal),
        (false, "False") if is_expected => Some(EventType::Normal),
        (false, "False") | (true, "True") => Some(EventType::Warning),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problems_warn_once_and_routine_changes_do_not() {
        let (normal, warning) = (Some(EventType::Normal), Some(EventType::Warning));
        for (type_, before, now, expected) in [
            ("Ready", "", "False ClusterUnavailable", normal),
            ("Ready", "True Applied", "False ClusterUnavailable", warning),
            ("Ready", "", "False Refused", warning),
            ("Ready", "False Refused", "False Refused", None),
            ("Ready", "False Refused", "True Applied", normal),
            ("Placed", "True Placed", "Unknown NotApplied", None),
            ("RetentionFailed", "False UpToDate", "False Pruning", None),
            ("BackupMissed", "False OnSchedule", "True Overdue", warning),
            ("BackupMissed", "True Overdue", "False OnSchedule", normal),
        ] {
            let condition = |state: &str| {
                let (status, reason) = state.split_once(' ')?;
                let condition = json!({"type": type_, "status": status, "reason": reason, "message": "", "lastTransitionTime": "2026-12-18T00:00:00Z"});
                serde_json::from_value::<Condition>(condition).ok()
            };
            let found = classify(condition(before).as_ref(), &condition(now).expect("a condition"));
            assert_eq!(found, expected, "{before} to {now}");
        }
    }
}
