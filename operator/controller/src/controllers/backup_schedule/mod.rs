//! The controller of `PliantBackupSchedule`.
//!
//! - `planner`: which backup is due
//! - `retention`: which have expired
//! - `pruning`: deleting the expired backups
//! - `archive`: the continuous archive
//! - `verification`: testing a restore
//! - `job_template`: building the Jobs

mod archive;
mod job_template;
mod planner;
mod pruning;
mod retention;
mod verification;

use std::sync::Arc;

use jiff::Timestamp;
use kube::api::{ListParams, PostParams};
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use pliant_crds::{PliantBackup, PliantBackupSchedule, PliantBackupSpec, SCHEDULE_LABEL};
use tokio_util::sync::CancellationToken;

use self::archive::Archive;
use self::pruning::{Pruning, prune};
use super::backup::jobs;
use crate::metrics::Verb;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, is_conflict};
use crate::runtime::resource_loop::{self, KindContext};
use crate::runtime::{intervals, names, resource_events, resources};

pub async fn run(shared: Arc<Context>, stop: CancellationToken) {
    resource_loop::run(shared, stop, reconcile).await;
}

async fn reconcile(
    cached: Arc<PliantBackupSchedule>,
    context: Arc<KindContext<PliantBackupSchedule>>,
) -> Result<Action, Error> {
    let (context, name, namespace) = (
        &*context.shared,
        cached.name_any(),
        cached.namespace().unwrap_or_default(),
    );
    let schedule = resources::read::<PliantBackupSchedule>(context, &*cached, &name).await?;
    let forget = || {
        context
            .metrics
            .forget_resource(&PliantBackupSchedule::kind(&()), &namespace, &name);
    };
    let Some(schedule) = schedule else {
        forget();
        return Ok(Action::await_change());
    };
    let cluster = resources::read_cluster(context, &schedule, &schedule.spec.cluster).await?;
    let archive = Box::pin(archive::reconcile(context, &schedule, cluster.as_ref())).await;
    if schedule.metadata.deletion_timestamp.is_some() {
        forget();
        return Ok(match archive? {
            Archive::Disabled => Action::await_change(),
            _ => Action::requeue(intervals::RESOURCE_REQUEUE_PENDING),
        });
    }
    // A failure of the archive must not hold up backups.
    let archive =
        archive.unwrap_or_else(|error| Archive::Inactive(("ArchiverUnavailable", error.to_string())));
    let own = ListParams::default().labels(&format!("{SCHEDULE_LABEL}={name}"));
    let backups = context.api::<PliantBackup>(&namespace).list(&own).await;
    let backups = backups.map_err(Error::api("list the PliantBackups"))?.items;
    let now = resources::now();
    let mut plan = planner::plan(&schedule, &backups, cluster.as_ref(), now);
    let before = schedule.status.clone().unwrap_or_default();
    let is_archive_failing = archive::status::add(&mut plan.status, &schedule, archive, now);
    context.metrics.record_schedule(
        &namespace,
        &schedule.spec.cluster,
        &name,
        plan.is_missed,
        is_archive_failing,
        &plan.status,
    );

    let mut is_verifying = false;
    if let Some(cluster) = &cluster {
        let (is_due, last) = (plan.is_verification_due, &mut plan.status.last_verification);
        is_verifying = match verification::reconcile(context, &schedule, cluster, is_due, last, now).await {
            Ok(has_job) => has_job,
            Err(error) => {
                resource_events::warning(context, &schedule, "VerificationDelayed", &error.to_string()).await;
                false
            }
        };
        if let Err(error) = job_template::publish(context, &schedule, cluster).await {
            tracing::warn!(%error, "Cannot publish the Job of a schedule");
        }
    }
    if is_verifying {
        // Its lock would make a prune leave all files.
        plan.expired.backups.clear();
    }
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
            Pruning::Deferred(message) => ("False", "WaitingForRestore", message.as_str()),
            Pruning::Blocked(message) => ("True", "RestoreFailing", message.as_str()),
            Pruning::Failed(error) => ("True", "PruneFailed", error.as_str()),
        };
        let condition = resources::condition(&schedule, &before.conditions, "RetentionFailed", update, now);
        plan.status.conditions.push(condition);
    }
    resources::write_status(context, &schedule, schedule.status.as_ref(), &plan.status).await?;
    resource_events::conditions(context, &schedule, &before.conditions, &plan.status.conditions).await;
    if plan.status.last_gap != before.last_gap
        && let Some(gap) = &plan.status.last_gap
    {
        let note = format!(
            "the archive of database {} has a gap at {}: {}",
            gap.database, gap.at.0, gap.reason
        );
        resource_events::warning(context, &schedule, "ArchiveGap", &note).await;
    }
    created?;
    for failed in &plan.discarded {
        jobs::delete(context, *failed).await?;
    }

    let is_busy = plan.due.is_some()
        || is_verifying
        || matches!(pruning, Pruning::Running)
        || backups.iter().any(|backup| !backup.phase().is_finished());
    let longest = if is_busy {
        intervals::RESOURCE_REQUEUE_PENDING
    } else if is_archive_failing.is_some() {
        intervals::REQUEUE_ARCHIVE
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
        verify: schedule.spec.verify,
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
