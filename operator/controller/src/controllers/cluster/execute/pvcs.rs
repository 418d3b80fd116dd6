//! Changes to the nodes' PVCs. [`volumes`] decides which are due.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use pliant_crds::{PliantCluster, Quantity, RestoreStatus};
use serde_json::json;

use crate::controllers::cluster::build::master_key_of;
use crate::controllers::cluster::observe::fetch::{NodeSet, Observed};
use crate::controllers::cluster::observe::master_key::DIGEST_ANNOTATION;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan::volumes;
use crate::controllers::cluster::validate::{Group, ValidCluster};
use crate::metrics::Verb;
use crate::nodes::NodeReport;
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, api_message, is_conflict, is_not_found, is_refusal};
use crate::runtime::{events, inheritance, names};

/// Raises the requests of PVCs to the group's size. Returns the reason if the API server refuses.
pub async fn grow(
    context: &Context,
    cluster: &PliantCluster,
    group: &Group,
    plan: &volumes::Plan,
    set: &mut NodeSet,
) -> Result<Option<String>, Error> {
    let size = &group.volume_size;
    for name in &plan.grow {
        if let Some(refusal) = request(context, cluster, name, size, set).await? {
            return Ok(Some(format!(
                "cannot expand the PVC {name} to {size}: {refusal}; fix the cause, or revert {}",
                group.size_field
            )));
        }
        let note = format!("requested expansion of the PVC {name} to {size}");
        events::publish_action(context, cluster, "GrowingVolume", note).await;
    }
    Ok(None)
}

/// Lowers the requests of unfinished expansions. Returns the reason if the API server refuses, as it does before 1.32.
pub async fn lower(
    context: &Context,
    cluster: &PliantCluster,
    plan: &volumes::Plan,
    set: &mut NodeSet,
) -> Result<Option<String>, Error> {
    for (name, size) in &plan.lower {
        if let Some(refusal) = request(context, cluster, name, size, set).await? {
            return Ok(Some(format!(
                "the request of the PVC {name} cannot be lowered to {size}: {refusal}; this needs Kubernetes 1.32 or later"
            )));
        }
        let note = format!("lowered the request of the PVC {name} to {size}");
        events::publish_action(context, cluster, "RevertingVolumeSize", note).await;
    }
    Ok(None)
}

/// Sets the requested size of a PVC. Returns the API server's message if it refuses.
async fn request(
    context: &Context,
    cluster: &PliantCluster,
    name: &str,
    size: &Quantity,
    set: &mut NodeSet,
) -> Result<Option<String>, Error> {
    let api = context.api::<PersistentVolumeClaim>(&cluster.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({
        "metadata": {"annotations": {volumes::REQUESTED_SIZE: size}},
        "spec": {"resources": {"requests": {"storage": size}}}
    }));
    context.metrics.record_write(Verb::Patch, "PersistentVolumeClaim");
    match api.patch(name, &PatchParams::default(), &patch).await {
        Ok(changed) => {
            volumes::replace(&mut set.pvcs, changed);
            Ok(None)
        }
        Err(error) if is_refusal(&error) => Ok(Some(api_message(&error))),
        Err(error) => Err(Error::api(format!("resize the PVC {name}"))(error)),
    }
}

/// Deletes PVCs that never got a volume of the old size. The StatefulSet controller recreates them for its pending pods.
pub async fn discard(context: &Context, cluster: &PliantCluster, plan: &volumes::Plan) -> Result<(), Error> {
    let api = context.api::<PersistentVolumeClaim>(&cluster.namespace().unwrap_or_default());
    for name in &plan.discard {
        // The fresh read and the version precondition spare a PVC that was bound in the meantime.
        let pvc = api
            .get_opt(name)
            .await
            .map_err(Error::api(format!("read the PVC {name}")))?;
        let Some(pvc) = pvc.filter(volumes::is_empty) else {
            continue;
        };
        let unchanged = with_preconditions(pvc.uid(), pvc.resource_version());
        context
            .metrics
            .record_write(Verb::Delete, "PersistentVolumeClaim");
        match api.delete(name, &unchanged).await {
            Ok(_) => {
                let note = format!("deleted the unbound PVC {name}, to recreate it with the new size");
                events::publish_action(context, cluster, "RevertingVolumeSize", note).await;
            }
            Err(error) if is_not_found(&error) || is_conflict(&error) => {}
            Err(error) => return Err(Error::api(format!("delete the unbound PVC {name}"))(error)),
        }
    }
    Ok(())
}

/// The annotations that a PVC lacks: those against pruning by Argo CD, and the records of what its volume holds.
fn missing_annotations(
    pvc: &PersistentVolumeClaim,
    cluster: &str,
    observed: &Observed,
    restore: Option<&RestoreStatus>,
) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    if names::is_of_cluster(pvc.labels(), cluster) {
        missing = names::no_prune_annotations();
    }
    let mut serving = observed.pods().filter(|pod| pods::is_serving(pod));
    if let Some(pod) = serving.find(|pod| names::pvc(&pod.name_any()) == pvc.name_any()) {
        // Serving proves only that the volume has the key that the node read when it started.
        let times = pods::started_at(pod).zip(observed.master_key.written_at);
        let has_current_key = times.is_some_and(|(started, written)| started > written)
            && master_key_of(pod.spec.as_ref()).is_none_or(|own| Some(own) == observed.master_key.reference);
        let digest = observed.master_key.digest.clone().filter(|_| has_current_key);
        missing.extend(digest.map(|digest| (DIGEST_ANNOTATION.to_owned(), digest)));
        let is_complete = !restore.is_some_and(RestoreStatus::is_unfinished);
        if is_complete && matches!(observed.nodes.get(&pod.name_any()), Some(NodeReport::Member(_))) {
            missing.insert(names::MEMBER_ANNOTATION.to_owned(), "true".to_owned());
        }
    }
    missing.retain(|key, value| {
        let recorded = pvc.annotations().get(key);
        // A rotation replaces the digest, which is then that of a previous key.
        let may_change = key == DIGEST_ANNOTATION && observed.master_key.conflict.is_none();
        recorded.is_none_or(|recorded| may_change && recorded != value)
    });
    missing
}

/// Annotates the cluster's PVCs. The claim template cannot carry the annotations, because it is immutable in existing
/// StatefulSets. A failure is retried by the next reconciliation.
pub async fn annotate(
    context: &Context,
    cluster: &ValidCluster,
    observed: &Observed,
    restore: Option<&RestoreStatus>,
) {
    let api = context.api::<PersistentVolumeClaim>(&cluster.namespace);
    for pvc in observed
        .pvcs()
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none())
    {
        if let Err(error) = inheritance::update(context, pvc, &cluster.inherited).await {
            tracing::warn!(%error, "Cannot update the inherited metadata of a PVC");
        }
        let missing = missing_annotations(pvc, &cluster.name, observed, restore);
        if missing.is_empty() {
            continue;
        }
        let name = pvc.name_any();
        let patch = Patch::Merge(json!({"metadata": {"uid": pvc.uid(), "annotations": missing}}));
        context.metrics.record_write(Verb::Patch, "PersistentVolumeClaim");
        if let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await {
            tracing::warn!(pvc = name, error = api_message(&error), "Cannot annotate a PVC");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::plan::samples::{reports, status};

    #[test]
    fn only_the_volume_of_a_member_with_all_its_data_is_marked() {
        let pvc = serde_json::from_value(json!({"metadata": {"name": "data-shop-0"}})).expect("a PVC");
        let pod = json!({"metadata": {"name": "shop-0"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let set = NodeSet {
            pods: vec![serde_json::from_value(pod).expect("a Pod")],
            ..NodeSet::default()
        };
        let mut observed = Observed {
            sets: [("shop".into(), set)].into(),
            ..Observed::default()
        };
        let is_marked = |observed: &Observed, restore: Option<&RestoreStatus>| {
            missing_annotations(&pvc, "shop", observed, restore).contains_key(names::MEMBER_ANNOTATION)
        };
        assert!(!is_marked(&observed, None));
        observed.nodes = reports(&status("shop-0", &["shop-0"]));
        assert!(is_marked(&observed, None));
        assert!(!is_marked(&observed, Some(&RestoreStatus::default())));
    }
}
