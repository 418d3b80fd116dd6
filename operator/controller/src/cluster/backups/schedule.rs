//! The controller of `PliantBackupSchedule`.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{ListParams, PostParams};
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use pliant_crds::{PliantBackup, PliantBackupSchedule, PliantBackupSpec, PliantCluster, SCHEDULE_LABEL};

use super::jobs::{self, JobState};
use super::{planner, template};
use crate::cluster::build::{self, Task};
use crate::cluster::context::Context;
use crate::cluster::controller::KindContext;
use crate::cluster::error::{Error, is_conflict};
use crate::cluster::{connection, intervals, names, resource_events, resources};
use crate::metrics::Verb;

/// The annotation of a prune Job with the ids of the backups that it deletes.
const IDS_ANNOTATION: &str = "pliantdb.dev/backups";
/// The most backups that one Job deletes.
const PRUNE_BATCH: usize = 100;

/// The state of retention.
enum Pruning {
    Idle,
    Running,
    Failed(String),
}

pub(super) async fn reconcile(
    cached: Arc<PliantBackupSchedule>,
    context: Arc<KindContext<PliantBackupSchedule>>,
) -> Result<Action, Error> {
    let (context, name, namespace) = (
        &*context.shared,
        cached.name_any(),
        cached.namespace().unwrap_or_default(),
    );
    let schedule = resources::read::<PliantBackupSchedule>(context, &*cached, &name).await?;
    let Some(schedule) = schedule.filter(|schedule| schedule.metadata.deletion_timestamp.is_none()) else {
        context
            .metrics
            .forget_resource(&PliantBackupSchedule::kind(&()), &namespace, &name);
        return Ok(Action::await_change());
    };
    let own = ListParams::default().labels(&format!("{SCHEDULE_LABEL}={name}"));
    let backups = context.api::<PliantBackup>(&namespace).list(&own).await;
    let backups = backups.map_err(Error::api("list the PliantBackups"))?.items;
    let cluster = resources::read_cluster(context, &schedule, &schedule.spec.cluster).await?;
    let now = resources::now();
    let mut plan = planner::plan(&schedule, &backups, cluster.as_ref(), now);
    let before = schedule.status.clone().unwrap_or_default();
    let last_success = plan
        .status
        .last_success
        .as_ref()
        .and_then(|status| status.finished_at.as_ref());
    let last_success = last_success.map(|time| time.0.as_second());
    context.metrics.record_schedule(
        &namespace,
        &schedule.spec.cluster,
        &name,
        plan.is_missed,
        last_success,
    );

    let pruning = match &cluster {
        Some(cluster) => prune(context, &schedule, cluster, &backups, &plan.expired).await,
        None => Ok(Pruning::Idle),
    };
    let pruning = pruning.unwrap_or_else(|error| Pruning::Failed(error.to_string()));
    // A backup would make a running prune leave its files, and could need its volume on another Kubernetes node.
    let due = plan.due.filter(|_| !matches!(pruning, Pruning::Running));
    // A failure here must not keep the status from reporting the missed backup.
    let created = match due {
        Some(due) => create_backup(context, &schedule, due).await,
        None => Ok(()),
    };
    if due.is_none() || created.is_err() {
        plan.status
            .last_schedule_time
            .clone_from(&before.last_schedule_time);
    }
    if schedule.spec.retention.is_some() {
        let update = match &pruning {
            Pruning::Idle => ("False", "UpToDate", "no deletion is in progress"),
            Pruning::Running => ("False", "Pruning", "deleting expired backups"),
            Pruning::Failed(error) => ("True", "PruneFailed", error.as_str()),
        };
        let condition = resources::condition(&schedule, &before.conditions, "RetentionFailed", update, now);
        plan.status.conditions.push(condition);
    }
    resources::write_status(context, &schedule, schedule.status.as_ref(), &plan.status).await?;
    resource_events::conditions(context, &schedule, &before.conditions, &plan.status.conditions).await;
    created?;
    for failed in &plan.discarded {
        jobs::delete(context, *failed).await?;
    }

    let is_busy = plan.due.is_some()
        || matches!(pruning, Pruning::Running)
        || backups.iter().any(|backup| !backup.phase().is_finished());
    let longest = if is_busy {
        intervals::RESOURCE_REQUEUE_PENDING
    } else {
        intervals::RESOURCE_REQUEUE_IDLE
    };
    let until_next = plan
        .status
        .next_schedule_time
        .map(|next| next.0.duration_since(now).unsigned_abs());
    Ok(Action::requeue(
        until_next.map_or(longest, |wait| wait.min(longest)),
    ))
}

/// The name depends on the time, so that a repeated request creates no second backup. The backup has no owner, so that
/// its record outlives the schedule.
async fn create_backup(
    context: &Context,
    schedule: &PliantBackupSchedule,
    due: Timestamp,
) -> Result<(), Error> {
    let name = format!("{}-{}", schedule.name_any(), due.strftime("%Y%m%d%H%M"));
    let spec = PliantBackupSpec {
        cluster: schedule.spec.cluster.clone(),
        destination: schedule.spec.destination.clone(),
        timeout: schedule.spec.timeout.clone(),
    };
    let mut backup = PliantBackup::new(&name, spec);
    backup
        .labels_mut()
        .insert(SCHEDULE_LABEL.into(), schedule.name_any());
    context.metrics.record_write(Verb::Create, "PliantBackup");
    let api = context.api::<PliantBackup>(&schedule.namespace().unwrap_or_default());
    let params = PostParams {
        field_manager: Some(names::FIELD_MANAGER.into()),
        ..PostParams::default()
    };
    match api.create(&params, &backup).await {
        Err(error) if !is_conflict(&error) => {
            Err(Error::api(format!("create the PliantBackup {name}"))(error))
        }
        _ => Ok(()),
    }
}

/// Deletes expired backups from the destination, and only then their resources.
async fn prune(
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
