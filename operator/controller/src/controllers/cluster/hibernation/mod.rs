//! `spec.hibernated`: scales every workload to zero, and back.

mod rollback;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::observe::fetch::{NodeSet, Observed};
use super::observe::pods;
use super::plan::rollout;
use super::reconcile_result::{Activity, ReconcileResult};
use super::sizing::SizeRecord;
use super::validate::ValidCluster;
use crate::metrics::Verb;
use crate::nodes::NodeReport;
use crate::runtime::apply::{apply, check_owner};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::names::Component;
use crate::runtime::resources::Namespaced;

/// A StatefulSet's replica count before hibernation. All those nodes must start again, also if the spec has fewer by
/// then, because they are still members and hold data.
const REPLICAS_ANNOTATION: &str = "pliantdb.dev/hibernated-replicas";
/// Marks a StatefulSet whose rollout was interrupted. The value is the fingerprint of the spec that was being rolled out.
const ROLLOUT_ANNOTATION: &str = "pliantdb.dev/interrupted-rollout";
/// How long an interrupted rollout waits for the former pods, which may need new Kubernetes nodes first.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

/// Stops all pods.
pub async fn enter(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
) -> Result<ReconcileResult, Error> {
    let mut is_stopping = observed.pods().next().is_some();
    for component in Component::ALL {
        let Some(live) = observed.roles.deployment(component) else {
            continue;
        };
        if desired_replicas(live) > 0 {
            if let Some(stopped) = rollback::deployment(context, valid, &observed.roles, component).await? {
                apply(context, valid, Some(&live.metadata), &stopped).await?;
            } else {
                scale(context, live, 0, json!({})).await?;
            }
        }
        is_stopping |= live
            .status
            .as_ref()
            .and_then(|status| status.replicas)
            .unwrap_or(0)
            > 0;
    }
    for set in observed.sets.values().filter(|set| set.replicas() > 0) {
        let Some(live) = &set.stateful_set else { continue };
        is_stopping = true;
        // Outdated pods are recognized only once the StatefulSet controller has seen the latest template.
        if !rollout::is_observed(live) {
            continue;
        }
        let replicas = recorded_replicas(live)
            .unwrap_or(0)
            .max(set.replicas())
            .to_string();
        if let Some(mut stopped) = rollback::stateful_set(context, valid, live, set).await? {
            stopped
                .annotations_mut()
                .insert(REPLICAS_ANNOTATION.into(), replicas);
            apply(context, valid, Some(&live.metadata), &stopped).await?;
        } else {
            scale(context, live, 0, json!({REPLICAS_ANNOTATION: replicas})).await?;
        }
    }
    Ok(ReconcileResult::new(Activity::Hibernation { is_stopping }))
}

/// Whether a Deployment is scaled to zero, as far as its controller has seen. A new template would then reach all its pods.
pub fn is_stopped(live: &Deployment) -> bool {
    let is_unobserved = |status: &DeploymentStatus| {
        status.replicas.unwrap_or(0) == 0 && status.observed_generation != live.metadata.generation
    };
    desired_replicas(live) == 0 || live.status.as_ref().is_some_and(is_unobserved)
}

/// Scales a stopped Deployment up with the template that it has.
pub async fn start_deployment(
    context: &Context,
    valid: &ValidCluster,
    live: &Deployment,
    desired: &Deployment,
) -> Result<(), Error> {
    check_owner(valid, "Deployment", &live.metadata)?;
    if desired_replicas(live) != desired_replicas(desired) {
        scale(context, live, desired_replicas(desired), json!({})).await?;
    }
    Ok(())
}

fn desired_replicas(deployment: &Deployment) -> i32 {
    deployment
        .spec
        .as_ref()
        .and_then(|spec| spec.replicas)
        .unwrap_or(1)
}

/// Starts the nodes of a cluster that was hibernated, and returns the result to report until they run. A new pod template
/// must wait for that, or it would reach all pods at once. The Deployments are scaled by their regular reconciliation.
/// Records in `sets` the StatefulSets whose nodes have started.
pub async fn leave(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
    sets: &mut BTreeMap<String, NodeSet>,
    now: Timestamp,
) -> Result<Option<ReconcileResult>, Error> {
    let mut is_starting = false;
    for (name, set) in sets {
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
        // The rollout would take a pod that is still starting for a broken one, and replace it.
        let is_interrupted = valid.groups.iter().any(|group| {
            group.set == *name && live.annotations().get(ROLLOUT_ANNOTATION) == Some(&group.spec_fingerprint)
        });
        let may_become_ready = |pod: &Pod| {
            !pods::is_ready(pod)
                && !matches!(
                    observed.nodes.get(&pod.name_any()),
                    Some(NodeReport::Uninitialized { .. })
                )
                && pod
                    .creation_timestamp()
                    .is_some_and(|created| now.duration_since(created.0) < START_TIMEOUT)
        };
        // Sizing hides the pods that are not meant to join yet.
        let hidden = set.size_record.as_ref().and_then(SizeRecord::first_new_ordinal);
        let expected = replicas.min(hidden.unwrap_or(replicas));
        let has_started = (is_failing
            || i32::try_from(running.count()).is_ok_and(|running| running >= expected))
            && !(is_interrupted && set.pods.iter().any(may_become_ready));
        if set.replicas() != replicas {
            scale(context, live, replicas, json!({})).await?;
            is_starting = true;
        } else if has_started {
            set.stateful_set = Some(
                scale(
                    context,
                    live,
                    replicas,
                    json!({REPLICAS_ANNOTATION: null, ROLLOUT_ANNOTATION: null}),
                )
                .await?,
            );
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
