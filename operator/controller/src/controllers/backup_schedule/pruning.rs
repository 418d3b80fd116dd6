//! Deletes the backups that the planner finds expired, in a Job.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use pliant_crds::{PliantBackup, PliantBackupSchedule, PliantCluster, PliantDatabase};

use super::planner::address;
use crate::controllers::backup::jobs::{self, JobState};
use crate::controllers::backup::template;
use crate::controllers::cluster::build::{self, Task};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::{connection, resource_events, resources};

/// The annotation of a prune Job with the ids of the backups that it deletes.
const IDS_ANNOTATION: &str = "pliantdb.dev/backups";
/// The most backups that one Job deletes.
const PRUNE_BATCH: usize = 100;

/// The state of retention.
pub(super) enum Pruning {
    Idle,
    Running,
    /// It waits for a restore, as the message says.
    Deferred(String),
    Failed(String),
}

/// Deletes expired backups from the destination, and only then their resources.
pub(super) async fn prune(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: &PliantCluster,
    backups: &[PliantBackup],
    expired: &[&PliantBackup],
) -> Result<Pruning, Error> {
    let id = |backup: &PliantBackup| backup.status.as_ref()?.id.clone();
    let name = format!("{}-prune", schedule.name_any());
    let Some(job) = resources::read::<Job>(context, schedule, &name).await? else {
        if expired.is_empty() {
            return Ok(Pruning::Idle);
        }
        if let Some(name) = restoring_cluster(context, schedule).await? {
            return Ok(Pruning::Deferred(connection::restoring(&name).1));
        }
        if let Some(name) = restoring_database(context, schedule).await? {
            return Ok(Pruning::Deferred(format!(
                "waiting for the restore of the PliantDatabase {name}; see its status.restore"
            )));
        }
        let ready = connection::ready_pods(context, cluster).await?;
        // A cluster without a ready node may need its backups.
        let (Some(template), Some(owner)) = (
            template::running(context, cluster, &ready).await?,
            schedule.controller_owner_ref(&()),
        ) else {
            return Ok(Pruning::Idle);
        };
        let base = template::job_base(context, cluster, template, &schedule.spec.destination).await?;
        let ids: Vec<_> = expired
            .iter()
            .filter_map(|backup| id(backup))
            .take(PRUNE_BATCH)
            .collect();
        let mut job = build::job(
            &base,
            name,
            owner,
            &schedule.spec.destination,
            &Task::Prune { ids: &ids },
        );
        if let Some(job) = &mut job {
            job.annotations_mut().insert(IDS_ANNOTATION.into(), ids.join(","));
        }
        return jobs::create(context, job).await.map(|()| Pruning::Running);
    };
    if !jobs::is_owned_by(&job, schedule) {
        return Ok(Pruning::Failed(format!(
            "the Job {name} exists and belongs to something else"
        )));
    }
    match jobs::state(context, &job, Timestamp::now()).await? {
        JobState::Running(None) => Ok(Pruning::Running),
        JobState::Running(Some(error)) | JobState::Failed(error) => Ok(Pruning::Failed(error)),
        JobState::Stuck(error) => jobs::delete(context, &job).await.map(|()| Pruning::Failed(error)),
        JobState::Succeeded(_) => {
            let deleted: Vec<_> = job
                .annotations()
                .get(IDS_ANNOTATION)
                .into_iter()
                .flat_map(|ids| ids.split(','))
                .collect();
            // Not `expired`, because the retention may have changed since the Job was created.
            for backup in backups
                .iter()
                .filter(|backup| id(backup).is_some_and(|id| deleted.contains(&id.as_str())))
            {
                jobs::delete(context, backup).await?;
            }
            jobs::delete(context, &job).await?;
            let note = format!("deleted the expired backups {}", deleted.join(", "));
            resource_events::normal(context, schedule, "BackupsPruned", &note).await;
            Ok(Pruning::Running)
        }
    }
}

/// A cluster of the namespace that is restoring from the destination. It holds no lock between its Jobs.
async fn restoring_cluster(
    context: &Context,
    schedule: &PliantBackupSchedule,
) -> Result<Option<String>, Error> {
    let api = context.api::<PliantCluster>(&schedule.namespace().unwrap_or_default());
    let clusters = api.list(&ListParams::default()).await;
    let clusters = clusters.map_err(Error::api("list the PliantClusters"))?.items;
    let found = clusters.iter().find(|cluster| {
        let source = cluster
            .spec
            .bootstrap
            .as_ref()
            .map(|bootstrap| address(&bootstrap.backup.source));
        cluster.is_restoring() && source == Some(address(&schedule.spec.destination))
    });
    Ok(found.map(ResourceExt::name_any))
}

/// An interrupted Job must find its backup again.
async fn restoring_database(
    context: &Context,
    schedule: &PliantBackupSchedule,
) -> Result<Option<String>, Error> {
    let api = context.api::<PliantDatabase>(&schedule.namespace().unwrap_or_default());
    let databases = api.list(&ListParams::default()).await;
    let databases = databases.map_err(Error::api("list the PliantDatabases"))?.items;
    let found = databases.iter().find(|database| {
        let source = database
            .spec
            .bootstrap
            .as_ref()
            .map(|bootstrap| address(&bootstrap.backup.source));
        database.is_restoring() && source == Some(address(&schedule.spec.destination))
    });
    Ok(found.map(ResourceExt::name_any))
}
