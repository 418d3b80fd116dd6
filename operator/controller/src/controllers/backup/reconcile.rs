//! The controller of `PliantBackup`.
//!
//! ```text
//! Pending ─► Running ─► Completed
//!    └──────────┴─────► Failed
//! ```

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use pliant_crds::{BackupPhase, PliantBackup, PliantBackupStatus};
use pliantdb_core::admin::display;
use serde::Deserialize;

use super::jobs::{self, JobState};
use super::{record, template};
use crate::controllers::cluster::build::{self, Task};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, FailureKind};
use crate::runtime::resource_loop::KindContext;
use crate::runtime::resources::{self, created_at, has_elapsed};
use crate::runtime::{connection, intervals, resource_events};

/// The annotation of a Job with the id of the cluster that it backs up.
const CLUSTER_ID_ANNOTATION: &str = "pliantdb.dev/cluster-id";

/// What `pliant-node backup --report-file` writes.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    bytes: i64,
    sent_bytes: i64,
}

pub(super) async fn reconcile(
    cached: Arc<PliantBackup>,
    context: Arc<KindContext<PliantBackup>>,
) -> Result<Action, Error> {
    let shared = &context.shared;
    let backup = resources::read::<PliantBackup>(shared, &*cached, &cached.name_any()).await?;
    let Some(backup) = backup.filter(|backup| backup.metadata.deletion_timestamp.is_none()) else {
        return Ok(Action::await_change());
    };
    let finished = backup.status.clone().filter(|status| status.phase.is_finished());
    if let Some(status) = finished.or_else(|| record::read(&backup)) {
        resources::write_status(shared, &backup, backup.status.as_ref(), &status).await?;
        record::write(shared, &backup, &status).await?;
        return Ok(Action::await_change());
    }
    let now = resources::now();
    let job = resources::read::<Job>(shared, &backup, &backup.job_name()).await?;
    let is_late = has_elapsed(&backup.spec.timeout, created_at(&backup), now);
    let mut status = match &job {
        Some(job) if jobs::is_owned_by(job, &backup) => {
            of_job(&backup, job, jobs::state(shared, job, now).await?, now)
        }
        Some(job) => pending(format!(
            "the Job {} exists and belongs to something else",
            job.name_any()
        )),
        None if is_late => backup.status.clone().unwrap_or_default(),
        None => start(&context, &backup, now).await?,
    };
    if is_late && !status.phase.is_finished() {
        let cause = status
            .message
            .map(|cause| format!(": {cause}"))
            .unwrap_or_default();
        status = PliantBackupStatus {
            phase: BackupPhase::Failed,
            message: Some(format!(
                "not completed within spec.timeout ({}){cause}",
                backup.spec.timeout
            )),
            finished_at: Some(Time(now)),
            ..status
        };
    }
    // A Job that has ended stays for its log.
    if let Some(job) = job.filter(|job| jobs::is_owned_by(job, &backup) && !jobs::has_ended(job))
        && status.phase.is_finished()
    {
        jobs::delete(shared, &job).await?;
    }
    resources::write_status(shared, &backup, backup.status.as_ref(), &status).await?;
    if status.phase != backup.phase() {
        publish_phase(shared, &backup, &status).await;
    }
    record::write(shared, &backup, &status).await?;
    Ok(match status.phase {
        BackupPhase::Pending => Action::requeue(intervals::RESOURCE_REQUEUE_PENDING),
        BackupPhase::Running => Action::requeue(intervals::REQUEUE_JOB),
        BackupPhase::Completed | BackupPhase::Failed => Action::await_change(),
    })
}

async fn publish_phase(context: &Context, backup: &PliantBackup, status: &PliantBackupStatus) {
    let id = id(backup);
    match status.phase {
        BackupPhase::Pending => {}
        BackupPhase::Running => {
            let note = format!("storing the backup {id} with the Job {}", backup.job_name());
            resource_events::normal(context, backup, "BackupStarted", &note).await;
        }
        BackupPhase::Completed => {
            let note = format!("stored the backup {id}");
            resource_events::normal(context, backup, "BackupCompleted", &note).await;
        }
        BackupPhase::Failed => {
            let note = status.message.as_deref().unwrap_or_default();
            resource_events::warning(context, backup, "BackupFailed", note).await;
        }
    }
}

/// The name in the destination. It is known beforehand, so that a repeated Job stores no second backup.
fn id(backup: &PliantBackup) -> String {
    let uid = backup.uid().unwrap_or_default();
    format!(
        "{}-{}",
        created_at(backup).strftime("%Y%m%dT%H%M%S.000Z"),
        uid.get(..8).unwrap_or(&uid)
    )
}

fn pending(message: String) -> PliantBackupStatus {
    PliantBackupStatus {
        message: Some(message),
        ..PliantBackupStatus::default()
    }
}

/// Creates the Job, unless the backup has to wait.
async fn start(
    context: &KindContext<PliantBackup>,
    backup: &PliantBackup,
    now: Timestamp,
) -> Result<PliantBackupStatus, Error> {
    let (shared, name): (&Context, _) = (&context.shared, &backup.spec.cluster);
    let is_ahead = |other: &PliantBackup| {
        (&other.metadata.namespace, &other.spec.cluster) == (&backup.metadata.namespace, name)
            && other.metadata.uid != backup.metadata.uid
            && (other.phase() == BackupPhase::Running
                || (other.phase() == BackupPhase::Pending && id(other) < id(backup)))
    };
    if let Some(other) = context
        .cached
        .find(is_ahead)
        .filter(|_| backup.phase() == BackupPhase::Pending)
    {
        return Ok(pending(format!("waiting for the backup {}", other.name_any())));
    }
    let Some(cluster) = resources::read_cluster(shared, backup, name).await? else {
        return Ok(pending(resources::cluster_not_found(name)));
    };
    if cluster.spec.hibernated {
        return Ok(pending(connection::hibernated(name).1));
    }
    if cluster.is_restoring() {
        return Ok(pending(connection::restoring(name).1));
    }
    let ready = connection::ready_pods(shared, &cluster).await?;
    let mut nodes: Vec<_> = ready.iter().map(ResourceExt::name_any).collect();
    let leader = cluster.status.as_ref().and_then(|status| status.leader.as_ref());
    nodes.sort_by_key(|node| Some(node) == leader);
    let (Some(template), Some(cluster_id), Some(owner)) = (
        template::running(shared, &cluster, &ready).await?,
        cluster.status.as_ref().and_then(|status| status.cluster.clone()),
        backup.controller_owner_ref(&()),
    ) else {
        return Ok(pending(format!("no node of the PliantCluster {name} is ready")));
    };
    let id = id(backup);
    let task = Task::Backup {
        id: &id,
        nodes: &nodes,
        verify: backup.spec.verify,
    };
    let base = template::job_base(shared, &cluster, template, &backup.spec.destination).await?;
    let mut job = build::job(&base, backup.job_name(), owner, &backup.spec.destination, &task);
    if let Some(job) = &mut job {
        job.annotations_mut()
            .insert(CLUSTER_ID_ANNOTATION.into(), cluster_id.clone());
    }
    match jobs::create(shared, job).await {
        Err(error) if error.failure().kind == FailureKind::Refused => Ok(pending(error.to_string())),
        created => created.map(|()| PliantBackupStatus {
            phase: BackupPhase::Running,
            id: Some(id),
            cluster_id: Some(cluster_id),
            started_at: Some(Time(now)),
            ..PliantBackupStatus::default()
        }),
    }
}

fn of_job(backup: &PliantBackup, job: &Job, state: JobState, now: Timestamp) -> PliantBackupStatus {
    let recorded = backup
        .status
        .as_ref()
        .and_then(|status| status.started_at.clone());
    let Time(started) = recorded.unwrap_or(Time(created_at(job)));
    let (phase, message, report) = match state {
        JobState::Running(problem) => (BackupPhase::Running, problem, None),
        JobState::Succeeded(report) => (BackupPhase::Completed, None, report),
        JobState::Failed(error) | JobState::Stuck(error) => (BackupPhase::Failed, Some(error), None),
    };
    let report = report.and_then(|report| serde_json::from_str::<Report>(&report).ok());
    let completed = job
        .status
        .as_ref()
        .and_then(|status| status.completion_time.clone());
    let finished_at = phase.is_finished().then(|| completed.unwrap_or(Time(now)));
    let seconds = |Time(finished): &Time| finished.duration_since(started).as_secs().max(0).unsigned_abs();
    PliantBackupStatus {
        phase,
        message,
        id: Some(id(backup)),
        cluster_id: job.annotations().get(CLUSTER_ID_ANNOTATION).cloned(),
        started_at: Some(Time(started)),
        duration: finished_at.as_ref().map(seconds).map(display::seconds),
        finished_at,
        bytes: report.as_ref().map(|report| report.bytes),
        size: report
            .as_ref()
            .map(|report| display::bytes(report.bytes.unsigned_abs())),
        uploaded_bytes: report.map(|report| report.sent_bytes),
        verified: backup.spec.verify && phase == BackupPhase::Completed,
    }
}
