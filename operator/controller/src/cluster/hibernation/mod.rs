//! `spec.hibernated`: scales every workload to zero, and back.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::context::Context;
use super::error::Error;
use super::fetch::Observed;
use super::pods;
use super::reconcile_result::{Activity, ReconcileResult};
use super::resources::Namespaced;
use crate::metrics::Verb;

/// A StatefulSet's replica count before hibernation. All those nodes must start again, also if the spec has fewer by
/// then, because they are still members and hold data.
const REPLICAS_ANNOTATION: &str = "pliantdb.dev/hibernated-replicas";

/// Stops all pods.
pub async fn enter(context: &Context, observed: &Observed) -> Result<ReconcileResult, Error> {
    let mut is_stopping = observed.pods().next().is_some();
    for deployment in [&observed.roles.servers, &observed.roles.workers]
        .into_iter()
        .flatten()
    {
        if deployment.spec.as_ref().and_then(|spec| spec.replicas) != Some(0) {
            scale(context, deployment, 0, json!({})).await?;
        }
        is_stopping |= deployment
            .status
            .as_ref()
            .and_then(|status| status.replicas)
            .unwrap_or(0)
            > 0;
    }
    for set in observed.sets.values().filter(|set| set.replicas() > 0) {
        if let Some(live) = &set.stateful_set {
            let replicas = recorded_replicas(live).unwrap_or(0).max(set.replicas());
            scale(
                context,
                live,
                0,
                json!({REPLICAS_ANNOTATION: replicas.to_string()}),
            )
            .await?;
            is_stopping = true;
        }
    }
    Ok(ReconcileResult::new(Activity::Hibernation { is_stopping }))
}

/// Starts the nodes of a cluster that was hibernated, and returns the result to report until they run. A new pod template
/// must wait for that, or it would reach all pods at once. The Deployments are scaled by their regular reconciliation.
pub async fn leave(context: &Context, observed: &mut Observed) -> Result<Option<ReconcileResult>, Error> {
    let mut is_starting = false;
    for (name, set) in &mut observed.sets {
        let Some((live, replicas)) = set
            .stateful_set
            .as_ref()
            .and_then(|live| Some((live, recorded_replicas(live)?)))
        else {
            continue;
        };
        // A change of the spec may be what fixes a failing pod.
        let is_failing = observed.diagnosis.pods.contains_key(name)
            || set.pods.iter().any(|pod| pods::failure_message(pod).is_some());
        let running = set
            .pods
            .iter()
            .filter(|pod| pods::is_running(pod) && !pods::is_terminating(pod));
        if set.replicas() != replicas {
            scale(context, live, replicas, json!({})).await?;
            is_starting = true;
        } else if is_failing || i32::try_from(running.count()).is_ok_and(|running| running >= replicas) {
            set.stateful_set =
                Some(scale(context, live, replicas, json!({REPLICAS_ANNOTATION: null})).await?);
        } else {
            is_starting = true;
        }
    }
    Ok(is_starting
        .then(|| ReconcileResult::new(Activity::Changing("starting the nodes after hibernation".into()))))
}

fn recorded_replicas(set: &StatefulSet) -> Option<i32> {
    set.annotations().get(REPLICAS_ANNOTATION)?.parse().ok()
}

async fn scale<K: Namespaced>(
    context: &Context,
    live: &K,
    replicas: i32,
    annotations: Value,
) -> Result<K, Error> {
    let (kind, name) = (K::kind(&()), live.name_any());
    let patch =
        json!({"metadata": {"uid": live.uid(), "annotations": annotations}, "spec": {"replicas": replicas}});
    context.metrics.record_write(Verb::Patch, &kind);
    let api = context.api::<K>(&live.namespace().unwrap_or_default());
    let scaled = api
        .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
        .await;
    scaled.map_err(Error::api(format!("scale the {kind} {name}")))
}
