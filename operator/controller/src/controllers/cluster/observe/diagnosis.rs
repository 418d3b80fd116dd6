//! Explains objects that are stuck, by quoting their Kubernetes Events.
//!
//! Other controllers create the pods, provision and mount the volumes, and set up load balancers. They report most failures
//! only as Events, so the operator lists those of objects that wait, and of no others.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::ListParams;

use super::fetch::{NodeSet, Observed};
use super::pods;
use crate::controllers::cluster::build;
use crate::controllers::cluster::plan::volumes;
use crate::controllers::cluster::sizing::SizeRecord;
use crate::runtime::context::Context;
use crate::runtime::error::api_message;
use crate::runtime::names;

/// How long a warning must have existed to be reported. Many resolve by themselves, such as a volume that is still attached
/// to the previous Kubernetes node.
const WARNING_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// How long a PVC may wait without a warning, as it does when no provisioner is installed.
const PROVISIONING_DELAY: SignedDuration = SignedDuration::from_mins(2);
/// The most objects whose Events one reconciliation lists.
const MAX_SUSPECTS: usize = 10;
/// The longest quoted message, in characters.
const MAX_MESSAGE: usize = 600;

/// Why objects of a cluster are stuck.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// Why pods cannot be created or started, by StatefulSet.
    pub pods: BTreeMap<String, Vec<String>>,
    /// Why volumes do not grow.
    pub expansions: Vec<String>,
    /// Why load balancers have no address.
    pub load_balancers: Vec<String>,
}

/// An object that waits for another controller.
struct Suspect<'a> {
    /// The object whose Events may have the reason.
    object: &'a ObjectMeta,
    /// The StatefulSet that it belongs to; empty for a Service.
    set: &'a str,
    symptom: Symptom<'a>,
}

enum Symptom<'a> {
    MissingPod(String),
    PendingPod,
    UnboundPvc,
    UnfinishedExpansion(&'a PersistentVolumeClaim),
    NoAddress,
}

/// Whether any object waits. No watch reports new Events, so the cluster must be polled meanwhile.
pub fn has_suspects(observed: &Observed) -> bool {
    !suspects(observed).is_empty()
}

/// Finds out why objects wait. Events that cannot be listed only leave the reason unknown.
pub async fn diagnose(context: &Context, namespace: &str, observed: &Observed, now: Timestamp) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let is_old_enough = |suspect: &Suspect<'_>| {
        let created = suspect.object.creation_timestamp.as_ref();
        created.is_some_and(|created| now.duration_since(created.0) >= WARNING_DELAY)
    };
    for suspect in suspects(observed)
        .into_iter()
        .filter(is_old_enough)
        .take(MAX_SUSPECTS)
    {
        let events = list_events(context, namespace, suspect.object).await;
        let messages = explain(&suspect, &events, now);
        match suspect.symptom {
            Symptom::UnfinishedExpansion(_) => diagnosis.expansions.extend(messages),
            Symptom::NoAddress => diagnosis.load_balancers.extend(messages),
            _ if messages.is_none() => {}
            _ => diagnosis
                .pods
                .entry(suspect.set.to_owned())
                .or_default()
                .extend(messages),
        }
    }
    diagnosis
}

async fn list_events(context: &Context, namespace: &str, object: &ObjectMeta) -> Vec<Event> {
    let uid = object.uid.as_deref().unwrap_or_default();
    let params = ListParams::default().fields(&format!("involvedObject.uid={uid}"));
    match context.api::<Event>(namespace).list(&params).await {
        Ok(events) => events.items,
        Err(error) => {
            tracing::warn!(namespace, error = api_message(&error), "Cannot list Events");
            Vec::new()
        }
    }
}

fn suspects(observed: &Observed) -> Vec<Suspect<'_>> {
    let mut suspects = Vec::new();
    for (name, set) in &observed.sets {
        let mut add = |object, symptom| {
            suspects.push(Suspect {
                object,
                set: name,
                symptom,
            });
        };
        let has_pod = |name: &str| set.pods.iter().any(|pod| pod.name_any() == name);
        if let (Some(live), Some(pod)) = (&set.stateful_set, first_missing_pod(name, set)) {
            add(&live.metadata, Symptom::MissingPod(pod));
        }
        for pod in set.pods.iter().filter(|pod| is_pending_without_reason(pod)) {
            add(&pod.metadata, Symptom::PendingPod);
        }
        for pvc in set.pvcs.iter().filter(|pvc| !volumes::is_bound(pvc)) {
            if names::pod_of_pvc(&pvc.name_any()).is_some_and(has_pod) {
                add(&pvc.metadata, Symptom::UnboundPvc);
            }
        }
        for pvc in set.growing_pvcs() {
            add(&pvc.metadata, Symptom::UnfinishedExpansion(pvc));
        }
    }
    let services = observed
        .services
        .iter()
        .filter(|service| build::awaits_address(service));
    suspects.extend(services.map(|service| Suspect {
        object: &service.metadata,
        set: "",
        symptom: Symptom::NoAddress,
    }));
    suspects
}

/// The StatefulSet controller creates pods in order, and stops after a failure.
fn first_missing_pod(name: &str, set: &NodeSet) -> Option<String> {
    // Sizing hides the pods that are not meant to join yet.
    let hidden = set.size_record.as_ref().and_then(SizeRecord::first_new_ordinal);
    let mut expected =
        (0..set.replicas().min(hidden.unwrap_or(i32::MAX))).map(|ordinal| names::pod(name, ordinal));
    expected.find(|name| set.pods.iter().all(|pod| pod.name_any() != *name))
}

fn is_pending_without_reason(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    phase == Some("Pending") && !pods::is_terminating(pod) && pods::failure_message(pod).is_none()
}

/// The reason why an object waits, according to its Events. Pure.
fn explain(suspect: &Suspect<'_>, events: &[Event], now: Timestamp) -> Option<String> {
    let name = suspect.object.name.as_deref().unwrap_or_default();
    // Timestamps have whole seconds, and a failure follows its attempt.
    let latest = |is_relevant: &dyn Fn(&Event) -> bool| {
        let relevant = events.iter().filter(|event| is_relevant(event));
        relevant.max_by_key(|event| (last_seen(event).map(Timestamp::as_second), is_warning(event)))
    };
    let has_lasted = |event: &Event, delay| {
        let same_reason = events.iter().filter(|other| other.reason == event.reason);
        same_reason
            .filter_map(first_seen)
            .any(|first| now.duration_since(first) >= delay)
    };
    // A later Normal event means that the failure is over.
    let failure = |is_relevant: &dyn Fn(&Event) -> bool| {
        let event = latest(is_relevant).filter(|event| is_warning(event) && has_lasted(event, WARNING_DELAY));
        event.map(message)
    };
    let (problem, reason) = match &suspect.symptom {
        Symptom::MissingPod(pod) => {
            let subject = format!(" Pod {pod} in StatefulSet ");
            let is_about_pod = |event: &Event| message(event).contains(&subject);
            (format!("{pod} cannot be created"), failure(&is_about_pod)?)
        }
        Symptom::PendingPod => (format!("{name} cannot start"), failure(&|_| true)?),
        Symptom::UnboundPvc => {
            let waits = |event: &Event| {
                matches!(
                    event.reason.as_deref(),
                    Some("ExternalProvisioning" | "FailedBinding")
                ) && has_lasted(event, PROVISIONING_DELAY)
            };
            let reason = failure(&is_warning).or_else(|| latest(&waits).map(message))?;
            (format!("the PVC {name} has no volume"), reason)
        }
        Symptom::UnfinishedExpansion(pvc) => {
            let is_about_resize = |event: &Event| {
                event
                    .reason
                    .as_ref()
                    .is_some_and(|reason| reason.contains("Resiz"))
            };
            let reason = volumes::expansion_error(pvc).or_else(|| failure(&is_about_resize))?;
            (format!("cannot expand the PVC {name}"), reason)
        }
        Symptom::NoAddress => (
            format!("cannot provision a load balancer for the Service {name}"),
            failure(&is_warning)?,
        ),
    };
    let reason: String = reason.chars().take(MAX_MESSAGE).collect();
    Some(format!("{problem}: {reason}"))
}

fn is_warning(event: &Event) -> bool {
    event.type_.as_deref() == Some("Warning")
}

fn message(event: &Event) -> String {
    let words: Vec<&str> = event
        .message
        .as_deref()
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    words.join(" ")
}

/// Events from the `events.k8s.io` API have `eventTime` and `series` instead of the two timestamps.
fn first_seen(event: &Event) -> Option<Timestamp> {
    let first = event.first_timestamp.as_ref().map(|time| time.0);
    first.or(event.event_time.as_ref().map(|time| time.0))
}

fn last_seen(event: &Event) -> Option<Timestamp> {
    let series = event
        .series
        .as_ref()
        .and_then(|series| series.last_observed_time.as_ref());
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    series.map(|time| time.0).or(last).or_else(|| first_seen(event))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// An Event that was first and last seen at these seconds.
    fn event(type_: &str, reason: &str, message: &str, seen: (i64, i64)) -> Event {
        let time = |second| Timestamp::from_second(second).expect("a time").to_string();
        serde_json::from_value(json!({
            "type": type_, "reason": reason, "message": message,
            "firstTimestamp": time(seen.0), "lastTimestamp": time(seen.1)
        }))
        .expect("an Event")
    }

    fn explain_at(second: i64, symptom: Symptom<'_>, events: &[Event]) -> Option<String> {
        let object = ObjectMeta {
            name: Some("x".into()),
            ..ObjectMeta::default()
        };
        let suspect = Suspect {
            object: &object,
            set: "shop",
            symptom,
        };
        explain(&suspect, events, Timestamp::from_second(second).expect("a time"))
    }

    #[test]
    fn refused_pod_is_reported_until_a_later_attempt_succeeds() {
        let missing = |pod: &str| Symptom::MissingPod(pod.into());
        let refusal = "Create Pod shop-1 in StatefulSet shop failed error: exceeded quota";
        let mut events = vec![event("Warning", "FailedCreate", refusal, (0, 20))];
        assert_eq!(explain_at(25, missing("shop-1"), &events), None, "too recent");
        assert_eq!(
            explain_at(60, missing("shop-1"), &events),
            Some(format!("shop-1 cannot be created: {refusal}"))
        );
        assert_eq!(explain_at(60, missing("shop-10"), &events), None);
        let success = "Create Pod shop-1 in StatefulSet shop successful";
        events.push(event("Normal", "SuccessfulCreate", success, (40, 40)));
        assert_eq!(explain_at(60, missing("shop-1"), &events), None);
    }

    #[test]
    fn mount_failure_is_reported_unless_the_pod_got_further() {
        let mut events = vec![
            event("Normal", "Scheduled", "assigned", (0, 0)),
            event("Warning", "FailedMount", "secret \"keys\"\nnot found", (0, 0)),
        ];
        let expected = "x cannot start: secret \"keys\" not found";
        assert_eq!(
            explain_at(60, Symptom::PendingPod, &events).as_deref(),
            Some(expected)
        );
        events.push(event("Normal", "Pulling", "a large image", (2, 2)));
        assert_eq!(explain_at(60, Symptom::PendingPod, &events), None);
    }

    #[test]
    fn unbound_pvc_quotes_the_provisioner_or_its_absence() {
        let mut events = vec![event("Normal", "WaitForFirstConsumer", "no pod", (0, 0))];
        assert_eq!(explain_at(600, Symptom::UnboundPvc, &events), None);
        events.push(event(
            "Normal",
            "ExternalProvisioning",
            "waiting for ebs",
            (0, 59),
        ));
        assert_eq!(explain_at(60, Symptom::UnboundPvc, &events), None);
        let absent = explain_at(120, Symptom::UnboundPvc, &events);
        assert_eq!(
            absent.as_deref(),
            Some("the PVC x has no volume: waiting for ebs")
        );
        events.push(event("Warning", "ProvisioningFailed", "too large", (1, 30)));
        let failed = explain_at(60, Symptom::UnboundPvc, &events);
        assert_eq!(failed.as_deref(), Some("the PVC x has no volume: too large"));
    }
}
