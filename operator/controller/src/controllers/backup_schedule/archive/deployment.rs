//! The archiver's Deployment and pod.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Resource, ResourceExt};
use pliant_crds::{BackupLocation, Continuous, PliantBackupSchedule, PliantCluster};
use serde_json::json;

use super::Archive;
use crate::controllers::backup::template;
use crate::controllers::cluster::build::{self, ADMIN_PORT, Task};
use crate::controllers::cluster::observe::pods;
use crate::metrics::Verb;
use crate::nodes::archiver_report;
use crate::runtime::connection::{self, Connection, NotReady};
use crate::runtime::context::Context;
use crate::runtime::credentials::AdminCredentials;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{names, resources};

/// On the Deployment: fingerprints of its spec and of its destination.
const SPEC_ANNOTATION: &str = "pliantdb.dev/archiver-spec";
const DESTINATION_ANNOTATION: &str = "pliantdb.dev/destination";
/// On the pod: a fingerprint of the inputs that the archiver reads only when it starts.
const INPUTS_ANNOTATION: &str = "pliantdb.dev/archiver-inputs";

/// `None` while no node is ready.
pub(super) async fn desired(
    context: &Context,
    schedule: &PliantBackupSchedule,
    settings: &Continuous,
    cluster: &PliantCluster,
    connection: &Connection,
) -> Result<Option<Deployment>, Error> {
    let (destination, status) = (&schedule.spec.destination, &connection.status);
    let ready = connection::ready_pods(context, cluster).await?;
    let template = template::running(context, cluster, &ready).await?;
    let (Some(mut template), Some(owner)) = (template, schedule.controller_owner_ref(&())) else {
        return Ok(None);
    };
    let secret = match &destination.credentials_secret {
        Some(name) => resources::read::<Secret>(context, schedule, name).await?,
        None => None,
    };
    let authority = AdminCredentials::read(context, cluster).await?.authority();
    let inputs = (
        &status.cluster,
        authority,
        secret.and_then(|secret| secret.metadata.resource_version),
    );
    let metadata = template.metadata.get_or_insert_default();
    metadata
        .annotations
        .get_or_insert_default()
        .insert(INPUTS_ANNOTATION.into(), fingerprint(&inputs));

    // All members, so that a node's restart does not change the pod.
    let mut nodes = Vec::from_iter(status.nodes.iter().map(|node| node.name.clone()));
    nodes.sort();
    let any = match connection.node.socket {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    // Network policies already admit the operator to this port.
    let task = Task::Archive {
        nodes: &nodes,
        settings,
        listen: SocketAddr::new(any, ADMIN_PORT),
    };
    let base = template::job_base(context, cluster, template, destination).await?;
    let mut desired = build::archiver(&base, owner, destination, &task);
    if let Some(desired) = &mut desired {
        let annotations = [
            (SPEC_ANNOTATION.to_owned(), fingerprint(&desired.spec)),
            (
                DESTINATION_ANNOTATION.to_owned(),
                fingerprint(&destination.address()),
            ),
        ];
        desired.annotations_mut().extend(annotations);
    }
    Ok(desired)
}

/// Unlike a server-side apply, this fails if another schedule has just created the Deployment.
pub(super) async fn apply(
    context: &Context,
    live: Option<&Deployment>,
    desired: Option<Deployment>,
) -> Result<(), Error> {
    let Some(mut desired) = desired else { return Ok(()) };
    let (name, params) = (desired.name_any(), PostParams::default());
    let api = context.api::<Deployment>(&desired.namespace().unwrap_or_default());
    let version = |of: &Deployment| (replicas(of), of.annotations().get(SPEC_ANNOTATION).cloned());
    let written = match live {
        Some(live) if version(live) == version(&desired) => return Ok(()),
        Some(live) => {
            desired.metadata.resource_version = live.resource_version();
            context.metrics.record_write(Verb::Patch, "Deployment");
            api.replace(&name, &params, &desired).await
        }
        None => {
            context.metrics.record_write(Verb::Create, "Deployment");
            api.create(&params, &desired).await
        }
    };
    written
        .map(drop)
        .map_err(Error::api(format!("write the Deployment {name}")))
}

pub(super) async fn scale_to_zero(context: &Context, live: Option<&Deployment>) -> Result<(), Error> {
    let Some(live) = live.filter(|live| is_scaled_up(live)) else {
        return Ok(());
    };
    let (name, patch) = (live.name_any(), Patch::Merge(json!({"spec": {"replicas": 0}})));
    context.metrics.record_write(Verb::Patch, "Deployment");
    let api = context.api::<Deployment>(&live.namespace().unwrap_or_default());
    let scaled = api.patch(&name, &PatchParams::default(), &patch).await;
    scaled
        .map(drop)
        .map_err(Error::api(format!("scale the Deployment {name}")))
}

fn replicas(deployment: &Deployment) -> Option<i32> {
    deployment.spec.as_ref()?.replicas
}

pub(super) fn is_scaled_up(live: &Deployment) -> bool {
    replicas(live) != Some(0)
}

pub(super) fn has_destination(live: &Deployment, destination: &BackupLocation) -> bool {
    live.annotations().get(DESTINATION_ANNOTATION) == Some(&fingerprint(&destination.address()))
}

pub(super) fn conflict(other: &Deployment) -> NotReady {
    let message = match other.owner_references().first() {
        Some(owner) if owner.kind == PliantBackupSchedule::kind(&()) => {
            format!(
                "the schedule {} already archives this cluster; disable spec.continuous in one of the two",
                owner.name
            )
        }
        _ => format!(
            "the Deployment {} exists and belongs to no schedule; delete it",
            other.name_any()
        ),
    };
    ("Conflict", message)
}

/// The archiver's pods, without evicted ones.
pub(super) async fn active_pods(
    context: &Context,
    schedule: &PliantBackupSchedule,
) -> Result<Vec<Pod>, Error> {
    let params = ListParams::default()
        .labels(&names::archiver_selector(&schedule.spec.cluster))
        .fields("status.phase!=Failed,status.phase!=Succeeded");
    let api = context.api::<Pod>(&schedule.namespace().unwrap_or_default());
    Ok(api
        .list(&params)
        .await
        .map_err(Error::api("list the Pods"))?
        .items)
}

pub(super) async fn observe(context: &Context, schedule: &PliantBackupSchedule) -> Result<Archive, Error> {
    let found = active_pods(context, schedule).await?;
    let pod = found.iter().find(|pod| !pods::is_terminating(pod));
    if let Some(failure) = pod.and_then(pods::failure_message) {
        return Ok(Archive::Inactive(("ArchiverUnavailable", failure)));
    }
    let running = pod.filter(|pod| pods::is_running(pod));
    let Some(ip) = running.and_then(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse::<IpAddr>().ok())
    else {
        let name = names::archiver(&schedule.spec.cluster);
        return Ok(Archive::Inactive((
            "Starting",
            format!("waiting for the pod of the Deployment {name}"),
        )));
    };
    Ok(match archiver_report(SocketAddr::new(ip, ADMIN_PORT)).await {
        Ok(report) => Archive::Reported(report),
        Err(error) => {
            let message = format!("cannot read the archiver's status on port {ADMIN_PORT}: {error}");
            Archive::Inactive(("ArchiverUnavailable", message))
        }
    })
}
