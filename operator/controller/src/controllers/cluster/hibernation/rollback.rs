//! Workloads that are stopped in the middle of a rollout. Their template is not known to work, and every pod would start
//! from it. They therefore get back the template of their former pods.

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use kube::ResourceExt;

use super::ROLLOUT_ANNOTATION;
use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::fetch::NodeSet;
use crate::controllers::cluster::observe::{pods, revisions};
use crate::controllers::cluster::plan::{rollout, volumes};
use crate::controllers::cluster::roles::ObservedRoles;
use crate::controllers::cluster::validate::ValidCluster;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::names::Component;

/// The StatefulSet without replicas and with the template of an outdated pod that works. `None` if there is no such pod.
pub(super) async fn stateful_set(
    context: &Context,
    valid: &ValidCluster,
    live: &StatefulSet,
    set: &NodeSet,
) -> Result<Option<StatefulSet>, Error> {
    let working =
        rollout::old_pods(set).filter(|pod| pods::is_running(pod) && pods::failure_message(pod).is_none());
    let oldest = working.min_by_key(|pod| pod.creation_timestamp());
    // Other nodes may have rotated their volumes to the new master key.
    let new_key = build::master_key_of(live.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()));
    let Some(pod) = oldest.filter(|pod| build::master_key_of(pod.spec.as_ref()) == new_key) else {
        return Ok(None);
    };
    Ok(revisions::node_template(context, pod)
        .await?
        .and_then(|template| {
            let group = valid.groups.iter().find(|group| group.set == live.name_any())?;
            let params = build::StatefulSetParams {
                set: &group.set,
                group: group.name.as_deref(),
                replicas: 0,
                claim_size: &volumes::template_size(live)?,
                storage_class_name: volumes::template_class(live),
                template,
                live: Some(live),
            };
            let mut stopped = build::stateful_set(valid, params);
            stopped
                .annotations_mut()
                .insert(ROLLOUT_ANNOTATION.into(), group.spec_fingerprint.clone());
            Some(stopped)
        }))
}

/// The Deployment without replicas and with the template of its oldest ready pod. `None` if it is complete or has no such pod.
pub(super) async fn deployment(
    context: &Context,
    valid: &ValidCluster,
    roles: &ObservedRoles,
    component: Component,
) -> Result<Option<Deployment>, Error> {
    let working = roles.pods_of(component).filter(|pod| pods::is_serving(pod));
    let oldest = working
        .min_by_key(|pod| pod.creation_timestamp())
        .filter(|_| roles.is_incomplete(component));
    let Some(pod) = oldest else { return Ok(None) };
    Ok(revisions::stateless_template(context, pod)
        .await?
        .and_then(|template| {
            let mut stopped = build::deployment(valid, component)?;
            let spec = stopped.spec.as_mut()?;
            (spec.replicas, spec.template) = (Some(0), template);
            Some(stopped)
        }))
}
