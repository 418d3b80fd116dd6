//! Kubernetes Events, one for each condition that changes and for each thing done to a node.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::Resource;
use kube::runtime::events::{Event, EventType, Recorder};
use pliant_crds::{ConditionType, PliantCluster, PliantClusterStatus};

use super::context::{self, Context};

/// What the API server takes as a note, in bytes.
const LONGEST_NOTE: usize = 1_000;

/// Publishes what has changed from the status before to the one now.
pub async fn publish_changes(
    context: &Context,
    cluster: &PliantCluster,
    before: &PliantClusterStatus,
    now: &PliantClusterStatus,
) {
    let conditions = changes(&before.conditions, &now.conditions);
    for event in conditions.into_iter().chain(happenings(before, now)) {
        publish(&context.recorder, cluster, event).await;
    }
}

/// Publishes that something was done. `action` is what, `note` is to whom and why.
pub async fn publish_action(context: &Context, cluster: &PliantCluster, action: &'static str, note: String) {
    publish(
        &context.recorder,
        cluster,
        event(EventType::Normal, action, "Reconcile", &note),
    )
    .await;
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
    // A new recorder, because the shared one would show an earlier plan's message for this event.
    let recorder = context::recorder(&context.client, &context.settings);
    publish(&recorder, cluster, event(type_, reason, "Rebalance", note)).await;
}

async fn publish(recorder: &Recorder, cluster: &PliantCluster, event: Event) {
    // An event is a courtesy; the status is the record. So a failure is logged and nothing waits for it.
    if let Err(error) = recorder.publish(&event, &cluster.object_ref(&())).await {
        tracing::warn!(reason = event.reason, "the event was not published: {error}");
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
        .filter_map(|condition| announce(condition, before))
        .collect()
}

/// The events of what happens by itself: maintenance windows open and close, and the nodes replace one that is gone.
fn happenings(before: &PliantClusterStatus, now: &PliantClusterStatus) -> Vec<Event> {
    let mut events = Vec::new();
    if let Some(window) = now
        .last_window
        .as_ref()
        .filter(|_| now.last_window != before.last_window)
    {
        let of = |names: &[String]| match names {
            [] => "nothing".to_owned(),
            names => names.join(", "),
        };
        let note = format!(
            "the maintenance window has closed; begun in it: {}; still waiting: {}",
            of(&window.done),
            of(&window.left)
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
            "maintenance is allowed until {until} ({})",
            window.windows.join(", ")
        );
        events.push(event(EventType::Normal, "WindowOpened", "Maintain", &note));
    }
    if let (Some(was), Some(is)) = (&before.mode, &now.mode)
        && is.forced > was.forced
    {
        let leads = now
            .leader
            .as_ref()
            .map_or(String::new(), |leader| format!("{leader} leads; "));
        let note = format!(
            "{leads}what only nodes had that were gone is lost: when they are back, kubectl exec POD -- pliant-node cluster lost \
             prints it"
        );
        events.push(event(EventType::Warning, "LossyFailover", "Failover", &note));
    }
    events
}

/// The event of a condition that has changed; none where another condition already tells it.
fn announce(condition: &Condition, before: &[Condition]) -> Option<Event> {
    let holds = condition.status == "True";
    let was = before
        .iter()
        .find(|earlier| earlier.type_ == condition.type_)
        .map(|earlier| earlier.status == "True");
    let type_ = if condition.type_ == ConditionType::Ready.to_string() {
        match (was, holds) {
            (Some(true), true) => return None,
            (_, true) => EventType::Normal,
            (Some(true), false) => EventType::Warning,
            (_, false) => return None,
        }
    } else if condition.type_ == ConditionType::Degraded.to_string() {
        match (was, holds) {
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

fn event(type_: EventType, reason: &str, action: &str, note: &str) -> Event {
    Event {
        type_,
        reason: reason.into(),
        note: Some(note[..note.floor_char_boundary(LONGEST_NOTE)].into()),
        action: action.into(),
        secondary: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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

    #[test]
    fn windows_and_losses_are_told_once() {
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
        let told = history.windows(2).map(|pair| {
            let events = happenings(&pair[0], &pair[1]).into_iter();
            events.map(|event| event.reason).collect::<Vec<_>>().join(" ")
        });
        let told: Vec<_> = told.collect();
        assert_eq!(told, ["", "WindowOpened", "", "WindowClosed LossyFailover", ""]);
    }

    #[test]
    fn only_changes_are_announced() {
        let ready = condition(ConditionType::Ready, "True", "NodesReady");
        let waiting = condition(ConditionType::Ready, "False", "NodesNotReady");
        let fine = condition(ConditionType::Degraded, "False", "AsExpected");
        let broken = condition(ConditionType::Degraded, "True", "NodesFailing");
        assert_eq!(
            reasons(&[], &[waiting.clone(), fine.clone()]),
            Vec::<String>::new()
        );
        assert_eq!(
            reasons(&[waiting.clone(), fine.clone()], &[ready.clone(), fine.clone()]),
            ["NodesReady"]
        );
        assert_eq!(
            reasons(&[ready.clone(), fine.clone()], &[ready.clone(), fine.clone()]),
            Vec::<String>::new()
        );
        assert_eq!(
            reasons(&[ready, fine.clone()], &[waiting.clone(), broken.clone()]),
            ["NodesNotReady", "NodesFailing"]
        );
        assert_eq!(
            reasons(&[waiting.clone(), broken], &[waiting, fine]),
            ["AsExpected"]
        );
    }
}
