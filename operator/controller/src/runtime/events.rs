//! Kubernetes Events for condition changes and for the operator's actions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::runtime::events::{Event, EventType};
use pliant_crds::{ConditionType, PliantCluster, PliantClusterStatus};

use super::context::Context;
use super::resources::Namespaced;

/// The API server's limit for an event's note, in bytes.
const MAX_NOTE_LENGTH: usize = 1_000;

/// Publishes the changes between two statuses.
pub async fn publish_changes(
    context: &Context,
    cluster: &PliantCluster,
    before: &PliantClusterStatus,
    now: &PliantClusterStatus,
) {
    let conditions = changes(&before.conditions, &now.conditions);
    for event in conditions.into_iter().chain(status_events(before, now)) {
        publish(context, cluster, event).await;
    }
}

/// Publishes an action of the operator. `action` becomes the event's reason and `note` its message.
pub async fn publish_action(context: &Context, cluster: &PliantCluster, action: &'static str, note: String) {
    let event = event(EventType::Normal, action, "Reconcile", &note);
    publish(context, cluster, event).await;
}

/// Publishes a transition of a rebalancing plan.
pub async fn publish_rebalance(
    context: &Context,
    cluster: &PliantCluster,
    is_warning: bool,
    reason: &str,
    note: &str,
) {
    let type_ = if is_warning {
        EventType::Warning
    } else {
        EventType::Normal
    };
    publish(context, cluster, event(type_, reason, "Rebalance", note)).await;
}

pub(super) async fn publish(context: &Context, resource: &impl Namespaced, event: Event) {
    // Events are best effort, since the status is the source of truth. A failure is only logged.
    if let Err(error) = context.recorder.publish(context, resource, &event).await {
        tracing::warn!(reason = event.reason, %error, "Cannot publish an Event");
    }
}

fn changes(before: &[Condition], now: &[Condition]) -> Vec<Event> {
    let same = |condition: &Condition| {
        before.iter().any(|earlier| {
            (&earlier.type_, &earlier.status, &earlier.reason)
                == (&condition.type_, &condition.status, &condition.reason)
        })
    };
    now.iter()
        .filter(|condition| !same(condition))
        .filter_map(|condition| condition_event(condition, before))
        .collect()
}

/// Events that the operator does not cause: windows opening and closing, forced failovers, repairs and scrubs.
pub(crate) fn status_events(before: &PliantClusterStatus, now: &PliantClusterStatus) -> Vec<Event> {
    let mut events = Vec::new();
    if let Some(window) = now
        .last_window
        .as_ref()
        .filter(|_| now.last_window != before.last_window)
    {
        let list = |names: &[String]| match names {
            [] => "none".to_owned(),
            names => names.join(", "),
        };
        let note = format!(
            "the maintenance window closed; started: {}; still pending: {}",
            list(&window.done),
            list(&window.left)
        );
        events.push(event(EventType::Normal, "WindowClosed", "Maintain", &note));
    }
    let open = |status: &PliantClusterStatus| status.next_window.clone().filter(|window| window.open);
    if let Some(window) = open(now)
        && open(before).is_none_or(|before| before.opens != window.opens)
    {
        let until = window
            .closes
            .map_or("further notice".to_owned(), |Time(closes)| closes.to_string());
        let note = format!(
            "the maintenance window is open until {until} ({})",
            window.windows.join(", ")
        );
        events.push(event(EventType::Normal, "WindowOpened", "Maintain", &note));
    }
    if let (Some(previous), Some(current)) = (&before.mode, &now.mode)
        && current.forced > previous.forced
    {
        let new_leader = now
            .leader
            .as_ref()
            .map_or(String::new(), |leader| format!("{leader} is now the leader; "));
        let note = format!(
            "{new_leader}a forced failover may have lost unreplicated writes. If the failed nodes come back, list \
             the lost writes with: kubectl exec POD -- pliant-node cluster lost-writes"
        );
        events.push(event(EventType::Warning, "LossyFailover", "Failover", &note));
    }
    // A resource that is recreated over its old volumes starts with their history.
    if before.cluster.is_some() {
        events.extend(integrity_events(before, now));
    }
    events
}

fn integrity_events(before: &PliantClusterStatus, now: &PliantClusterStatus) -> impl Iterator<Item = Event> {
    let known = before.repairs.last().map(|repair| repair.number);
    let repairs = now
        .repairs
        .iter()
        .filter(move |repair| Some(repair.number) > known);
    let repairs =
        repairs.map(|repair| event(EventType::Warning, "DamageRepaired", "Repair", &repair.message));
    let known = before.last_scrub.as_ref().map(|scrub| scrub.number);
    let scrub = now.last_scrub.as_ref().filter(|scrub| Some(scrub.number) > known);
    repairs.chain(scrub.map(|scrub| {
        let (type_, reason) = match (scrub.faulty_replicas, scrub.unchecked_replicas) {
            (0, 0) => (EventType::Normal, "ScrubFinished"),
            (0, _) => (EventType::Warning, "ScrubIncomplete"),
            _ => (EventType::Warning, "ScrubFoundDamage"),
        };
        event(type_, reason, "Scrub", &format!("the scrub {}", scrub.message))
    }))
}

/// The event for a changed condition, or `None` if another condition's event covers the change.
fn condition_event(condition: &Condition, before: &[Condition]) -> Option<Event> {
    let is_true = condition.status == "True";
    let was_true = before
        .iter()
        .find(|earlier| earlier.type_ == condition.type_)
        .map(|earlier| earlier.status == "True");
    let type_ = if condition.type_ == ConditionType::Ready.to_string() {
        match (was_true, is_true) {
            (Some(true), true) => return None,
            (_, true) => EventType::Normal,
            (Some(true), false) => EventType::Warning,
            (_, false) => return None,
        }
    } else if condition.type_ == ConditionType::ShardsBlocked.to_string()
        || condition.type_ == ConditionType::DiskFillsBeforeWindow.to_string()
    {
        EventType::Warning
    } else if condition.type_ == ConditionType::Degraded.to_string() {
        match (was_true, is_true) {
            (_, true) => EventType::Warning,
            (Some(true), false) => EventType::Normal,
            (_, false) => return None,
        }
    } else {
        EventType::Normal
    };
    Some(event(
        type_,
        &condition.reason,
        &condition.type_,
        &condition.message,
    ))
}

pub(super) fn event(type_: EventType, reason: &str, action: &str, note: &str) -> Event {
    Event {
        type_,
        reason: reason.into(),
        note: Some(note[..note.floor_char_boundary(MAX_NOTE_LENGTH)].into()),
        action: action.into(),
        secondary: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use crate::samples::api::Api;
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    fn condition(type_: ConditionType, status: &str, reason: &str) -> Condition {
        Condition {
            type_: type_.to_string(),
            status: status.into(),
            reason: reason.into(),
            message: "words".into(),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        }
    }

    fn reasons(before: &[Condition], now: &[Condition]) -> Vec<String> {
        changes(before, now)
            .into_iter()
            .map(|event| event.reason)
            .collect()
    }

    #[tokio::test]
    async fn only_events_with_the_same_message_form_a_series() {
        let api = Api::default();
        let (context, cluster) = (samples::context(&api), samples::cluster());
        for node in ["shop-2", "shop-1", "shop-1"] {
            publish_action(&context, &cluster, "RestartingNode", format!("restarting {node}")).await;
        }
        let objects = api.objects();
        let events = objects.by_path.values();
        let events: Vec<_> = events
            .map(|event| json!([event["note"], event["series"]["count"]]))
            .collect();
        assert_eq!(
            events,
            [
                json!(["restarting shop-2", null]),
                json!(["restarting shop-1", 2])
            ]
        );
    }

    #[test]
    fn window_and_failover_events_are_published_once() {
        let status = |status: serde_json::Value| -> PliantClusterStatus {
            serde_json::from_value(status).expect("a status")
        };
        let window =
            |open: bool| json!({"opens": "2026-12-19T02:00:00Z", "open": open, "windows": ["nights"]});
        let mode = |forced: i64| json!({"current": "OneLeader", "desired": "OneLeader", "forced": forced});
        let last = json!({"opened": "2026-12-19T02:00:00Z", "closed": "2026-12-19T05:00:00Z", "left": ["a"]});
        let history = [
            status(json!({})),
            status(json!({"nextWindow": window(false), "mode": mode(1)})),
            status(json!({"nextWindow": window(true), "mode": mode(1)})),
            status(json!({"nextWindow": window(true), "mode": mode(1), "nodes": 3})),
            status(json!({"lastWindow": last, "mode": mode(2)})),
            status(json!({"lastWindow": last, "mode": mode(2), "nodes": 3})),
        ];
        let published = history.windows(2).map(|pair| {
            let events = status_events(&pair[0], &pair[1]).into_iter();
            events.map(|event| event.reason).collect::<Vec<_>>().join(" ")
        });
        let published: Vec<_> = published.collect();
        assert_eq!(
            published,
            ["", "WindowOpened", "", "WindowClosed LossyFailover", ""]
        );
    }

    #[test]
    fn only_changed_conditions_are_published() {
        let ready = condition(ConditionType::Ready, "True", "NodesReady");
        let waiting = condition(ConditionType::Ready, "False", "NodesNotReady");
        let healthy = condition(ConditionType::Degraded, "False", "AsExpected");
        let broken = condition(ConditionType::Degraded, "True", "NodesFailing");
        assert_eq!(
            reasons(&[], &[waiting.clone(), healthy.clone()]),
            Vec::<String>::new()
        );
        assert_eq!(
            reasons(
                &[waiting.clone(), healthy.clone()],
                &[ready.clone(), healthy.clone()]
            ),
            ["NodesReady"]
        );
        assert_eq!(
            reasons(
                &[ready.clone(), healthy.clone()],
                &[ready.clone(), healthy.clone()]
            ),
            Vec::<String>::new()
        );
        assert_eq!(
            reasons(&[ready, healthy.clone()], &[waiting.clone(), broken.clone()]),
            ["NodesNotReady", "NodesFailing"]
        );
        assert_eq!(
            reasons(&[waiting.clone(), broken], &[waiting, healthy]),
            ["AsExpected"]
        );
    }
}
