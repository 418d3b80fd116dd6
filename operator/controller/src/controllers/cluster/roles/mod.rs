//! The servers and workers of `spec.roles`.
//!
//! - `planner`: the order of a switch, and the number of workers

mod planner;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::{PliantCluster, Roles};

pub use planner::{ObservedRoles, RolePlan, status};

use super::execute::steps::Nodes;
use super::observe::fetch::Observed;
use super::plan;
use super::validate::ValidCluster;
use super::{build, hibernation};
use crate::metrics::Verb;
use crate::runtime::apply::{apply, check_owner, with_preconditions};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::names::{self, Component};
use crate::runtime::resources::Namespaced;

/// Reads the Deployments and the queue's load. It sends no request for a cluster that has always been all-in-one.
pub async fn observe(
    context: &Context,
    cluster: &PliantCluster,
    observed: &Observed,
    nodes: Option<&Nodes>,
) -> Result<ObservedRoles, Error> {
    let name = cluster.name_any();
    let service = observed
        .services
        .iter()
        .find(|service| service.name_any() == names::main(&name));
    let selector = service.and_then(|service| service.spec.as_ref()?.selector.as_ref());
    let mut roles = ObservedRoles {
        routes_to_servers: selector == Some(&names::stateless_labels(&name, Component::Server)),
        ..ObservedRoles::default()
    };
    let had_roles = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.roles.is_some());
    if cluster.spec.roles == Roles::AllInOne && !had_roles && !roles.routes_to_servers {
        return Ok(roles);
    }
    let api = context.api::<Deployment>(&cluster.namespace().unwrap_or_default());
    let listed = api
        .list(&ListParams::default().labels(&names::cluster_selector(&name)))
        .await;
    let listed = listed.map_err(Error::api("list the Deployments"))?;
    let find = |component| {
        listed
            .iter()
            .find(|found| found.name_any() == names::deployment(&name, component))
            .cloned()
    };
    (roles.servers, roles.workers) = (find(Component::Server), find(Component::Worker));
    if Component::ALL
        .into_iter()
        .any(|component| roles.is_incomplete(component))
    {
        let api = context.api::<Pod>(&cluster.namespace().unwrap_or_default());
        let listed = api
            .list(&ListParams::default().labels(&names::stateless_selector(&name)))
            .await;
        roles.pods = listed
            .map_err(Error::api("list the pods of the servers and workers"))?
            .items;
    }
    roles.has_upgraded_nodes = plan::cluster_status(&observed.nodes)
        .is_some_and(|status| status.apply_version >= pliantdb_core::MIN_APPLY_VERSION);
    if let Some(nodes) = nodes.filter(|_| roles.workers.is_some())
        && let Ok(node) = nodes.coordinator(&observed.nodes)
    {
        let delay = cluster.spec.workers.clone().unwrap_or_default().scale_down_delay;
        // Without it, the number of workers stays as it is.
        let load = nodes
            .client
            .queue_load(node, delay.seconds().unwrap_or_default())
            .await;
        roles.load = load
            .inspect_err(|error| tracing::debug!(cluster = name, %error, "Cannot read the task queue's load"))
            .ok();
    }
    Ok(roles)
}

/// Applies or deletes the Deployments and the servers' PodDisruptionBudget, and returns the errors.
pub async fn reconcile(context: &Context, valid: &ValidCluster, observed: &Observed) -> Vec<Error> {
    let mut errors = Vec::new();
    for component in Component::ALL {
        let live = observed.roles.deployment(component);
        let metadata = live.map(|live| &live.metadata);
        let result = match (build::deployment(valid, component), live) {
            (Some(desired), Some(live)) if hibernation::is_stopped(live) => {
                hibernation::start_deployment(context, valid, live, &desired).await
            }
            (Some(desired), _) => apply(context, valid, metadata, &desired).await.map(drop),
            (None, _) if valid.role_plan.deletes_deployments => {
                delete::<Deployment>(context, valid, metadata).await
            }
            (None, _) => Ok(()),
        };
        errors.extend(result.err());
    }
    let budget = build::server_budget(valid);
    let live = observed.inventory.get(&budget);
    if valid.role_plan.image.is_some() {
        errors.extend(apply(context, valid, live, &budget).await.err());
    } else if observed.roles.servers.is_none() {
        errors.extend(delete::<PodDisruptionBudget>(context, valid, live).await.err());
    }
    errors
}

/// Deletes an object if it exists and the cluster owns it.
async fn delete<K: Namespaced>(
    context: &Context,
    valid: &ValidCluster,
    live: Option<&ObjectMeta>,
) -> Result<(), Error> {
    let kind = K::kind(&());
    let Some(live) = live.filter(|live| check_owner(valid, &kind, live).is_ok()) else {
        return Ok(());
    };
    let (api, name) = (
        context.api::<K>(&valid.namespace),
        live.name.as_deref().unwrap_or_default(),
    );
    context.metrics.record_write(Verb::Delete, &kind);
    match api
        .delete(name, &with_preconditions(live.uid.clone(), None))
        .await
    {
        Err(error) if !is_not_found(&error) => Err(Error::api(format!("delete the {kind} {name}"))(error)),
        _ => Ok(()),
    }
}
