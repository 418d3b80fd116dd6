//! Builds the Jobs of a schedule, and publishes one in a ConfigMap. `kubectl pliant backups` runs that with its own arguments,
//! also while the cluster is down.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use pliant_crds::{JOB_TEMPLATE_KEY, PliantBackupSchedule, PliantCluster};
use serde_json::json;

use crate::controllers::backup::{jobs, template};
use crate::controllers::cluster::build::{self, Task};
use crate::metrics::Verb;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{connection, inheritance, names, resources};

/// A fingerprint of what makes the operator build the Job again.
const INPUTS_ANNOTATION: &str = "pliantdb.dev/inputs";

/// `None` while no node is ready.
pub(super) async fn job(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: &PliantCluster,
    name: String,
    task: &Task<'_>,
) -> Result<Option<Job>, Error> {
    let ready = connection::ready_pods(context, cluster).await?;
    let template = template::running(context, cluster, &ready).await?;
    let (Some(template), Some(owner)) = (template, schedule.controller_owner_ref(&())) else {
        return Ok(None);
    };
    let destination = &schedule.spec.destination;
    let base = template::job_base(context, cluster, template, destination).await?;
    Ok(build::job(&base, name, owner, destination, task))
}

/// Follows the spec, and with each backup the nodes' image.
pub(super) async fn publish(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: &PliantCluster,
) -> Result<(), Error> {
    let (name, last) = (
        schedule.job_template(),
        schedule.status.as_ref().map(|status| &status.last_success),
    );
    let inputs = fingerprint(&(schedule.metadata.generation, last));
    let live = resources::read::<ConfigMap>(context, schedule, &name).await?;
    if live.is_some_and(|live| {
        !jobs::is_owned_by(&live, schedule) || live.annotations().get(INPUTS_ANNOTATION) == Some(&inputs)
    }) {
        return Ok(());
    }
    let task = Task::Prune {
        ids: &[],
        archive_from: None,
    };
    let Some(job) = job(context, schedule, cluster, name.clone(), &task).await? else {
        return Ok(());
    };
    let mut desired = ConfigMap {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            annotations: Some([(INPUTS_ANNOTATION.to_owned(), inputs)].into()),
            owner_references: job.metadata.owner_references.clone(),
            ..ObjectMeta::default()
        },
        data: Some(
            [(
                JOB_TEMPLATE_KEY.to_owned(),
                json!([schedule.spec.destination, job]).to_string(),
            )]
            .into(),
        ),
        ..ConfigMap::default()
    };
    inheritance::inherit(
        &mut desired.metadata,
        &cluster.spec.inherited_metadata.clone().unwrap_or_default(),
    );
    context.metrics.record_write(Verb::Patch, "ConfigMap");
    let api = context.api::<ConfigMap>(&schedule.namespace().unwrap_or_default());
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    let written = api.patch(&name, &params, &Patch::Apply(desired)).await;
    written
        .map(drop)
        .map_err(Error::api(format!("write the ConfigMap {name}")))
}
