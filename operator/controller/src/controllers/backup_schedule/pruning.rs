//! Deletes the backups that the planner finds expired, in a Job.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::{
    BackupPhase, DatabaseSource, PliantBackup, PliantBackupSchedule, PliantCluster, PliantDatabase,
    RestorePhase,
};

use super::job_template;
use super::retention::Expired;
use crate::controllers::backup::jobs::{self, JobState};
use crate::controllers::cluster::build::Task;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::resources::Namespaced;
use crate::runtime::{resource_events, resources};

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
    /// It waits for a restore that is failing.
    Blocked(String),
    Failed(String),
}

/// Deletes expired backups from the destination, and only then their resources.
pub(super) async fn prune(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: &PliantCluster,
    backups: &[PliantBackup],
    expired: &Expired<'_>,
) -> Result<Pruning, Error> {
    let id = |backup: &PliantBackup| backup.status.as_ref()?.id.clone();
    let name = format!("{}-prune", schedule.name_any());
    let Some(job) = resources::read::<Job>(context, schedule, &name).await? else {
        if expired.backups.is_empty() {
            return Ok(Pruning::Idle);
        }
        if let Some(cluster) = restoring_cluster(context, schedule).await? {
            let conditions = cluster.status.as_ref().map(|status| &status.conditions[..]);
            return Ok(waiting(&cluster, conditions));
        }
        let databases = restoring_databases(context, schedule).await?;
        // An interrupted Job must find its backup again.
        let has_failed = |database: &PliantDatabase| {
            database
                .restore()
                .is_some_and(|it| it.phase == RestorePhase::Failed)
        };
        if let Some(database) = databases.iter().find(|database| !has_failed(database)) {
            return Ok(waiting(
                database,
                database.status.as_ref().map(|status| &status.conditions[..]),
            ));
        }
        let sources = Vec::from_iter(
            databases
                .iter()
                .filter_map(|it| Some(&it.spec.bootstrap.as_ref()?.backup)),
        );
        let requested = Vec::from_iter(sources.iter().filter_map(|source| base_of(source, backups)));
        let is_archive_needed = sources.iter().any(|source| source.time.is_some())
            || is_archive_shared(context, schedule).await?;
        let ids = expired.backups.iter().filter_map(|backup| id(backup));
        let ids = Vec::from_iter(
            ids.filter(|id| !requested.contains(&id.as_str()))
                .take(PRUNE_BATCH),
        );
        if ids.is_empty() {
            return Ok(Pruning::Idle);
        }
        let task = Task::Prune {
            ids: &ids,
            archive_from: expired.archive_from.filter(|_| !is_archive_needed),
        };
        // A cluster without a ready node may need its backups.
        let Some(mut job) = job_template::job(context, schedule, cluster, name, &task).await? else {
            return Ok(Pruning::Idle);
        };
        job.annotations_mut().insert(IDS_ANNOTATION.into(), ids.join(","));
        return jobs::create(context, Some(job)).await.map(|()| Pruning::Running);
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

/// The id of the backup that a restore names, or else of the last one before its time.
fn base_of<'a>(source: &'a DatabaseSource, backups: &'a [PliantBackup]) -> Option<&'a str> {
    let Some(time) = source
        .time
        .as_ref()
        .and_then(|time| time.parse::<Timestamp>().ok())
    else {
        return source.id.as_deref();
    };
    let completed = backups
        .iter()
        .filter(|backup| backup.phase() == BackupPhase::Completed);
    let ends = completed.filter_map(|backup| {
        let status = backup.status.as_ref()?;
        Some((status.finished_at.as_ref()?.0, status.id.as_deref()?))
    });
    ends.filter(|(end, _)| *end <= time).max().map(|(_, id)| id)
}

/// Whether another schedule may own the archive, or has a longer recovery window in it.
async fn is_archive_shared(context: &Context, schedule: &PliantBackupSchedule) -> Result<bool, Error> {
    let window = |of: &PliantBackupSchedule| {
        of.spec
            .retention
            .as_ref()?
            .recovery_window
            .as_ref()?
            .seconds()
            .ok()
    };
    let api = context.api::<PliantBackupSchedule>(&schedule.namespace().unwrap_or_default());
    let all = api.list(&ListParams::default()).await;
    Ok(all
        .map_err(Error::api("list the PliantBackupSchedules"))?
        .iter()
        .any(|other| {
            other.metadata.name != schedule.metadata.name
                && other.spec.destination.address() == schedule.spec.destination.address()
                && (other.spec.archive().is_some() || window(other) > window(schedule))
        }))
}

fn waiting<K: Namespaced>(restoring: &K, conditions: Option<&[Condition]>) -> Pruning {
    let subject = format!("the restore of the {} {}", K::kind(&()), restoring.name_any());
    if conditions
        .unwrap_or_default()
        .iter()
        .any(|condition| condition.reason == "RestoreFailed")
    {
        Pruning::Blocked(format!(
            "no backup is deleted while {subject} is failing; fix or cancel it"
        ))
    } else {
        Pruning::Deferred(format!("waiting for {subject}; see its status.restore"))
    }
}

/// A cluster of the namespace that is restoring from the destination. It holds no lock between its Jobs.
async fn restoring_cluster(
    context: &Context,
    schedule: &PliantBackupSchedule,
) -> Result<Option<PliantCluster>, Error> {
    let api = context.api::<PliantCluster>(&schedule.namespace().unwrap_or_default());
    let clusters = api.list(&ListParams::default()).await;
    let clusters = clusters.map_err(Error::api("list the PliantClusters"))?.items;
    let found = clusters.into_iter().find(|cluster| {
        let source = cluster
            .spec
            .bootstrap
            .as_ref()
            .map(|bootstrap| bootstrap.backup.source.address());
        cluster.is_restoring() && source == Some(schedule.spec.destination.address())
    });
    Ok(found)
}

/// The databases of the namespace with an unfinished restore from the destination.
async fn restoring_databases(
    context: &Context,
    schedule: &PliantBackupSchedule,
) -> Result<Vec<PliantDatabase>, Error> {
    let api = context.api::<PliantDatabase>(&schedule.namespace().unwrap_or_default());
    let databases = api.list(&ListParams::default()).await;
    let databases = databases.map_err(Error::api("list the PliantDatabases"))?.items;
    let found = databases.into_iter().filter(|database| {
        let source = database
            .spec
            .bootstrap
            .as_ref()
            .map(|bootstrap| bootstrap.backup.source.address());
        database.is_restoring() && source == Some(schedule.spec.destination.address())
    });
    Ok(found.collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    #[tokio::test]
    async fn only_a_restore_that_is_loading_holds_up_retention() {
        let destination = json!({"url": "s3://b"});
        let metadata = json!({"name": "a", "namespace": "store"});
        let spec = json!({"cluster": "shop", "schedule": "@daily", "destination": destination});
        let schedule =
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a schedule");
        let backup = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Completed", "id": "b1", "finishedAt": "2026-12-01T00:00:00Z"}});
        let backup = serde_json::from_value(backup).expect("a backup");
        let expired = Expired {
            backups: vec![&backup],
            archive_from: None,
        };
        for (phase, reason, id, time, expected) in [
            ("Running", "Restoring", None, None, "waits"),
            ("Running", "RestoreFailed", None, None, "alerts"),
            ("Failed", "RestoreFailed", None, None, "prunes"),
            ("Failed", "RestoreFailed", Some("b1"), None, "keeps"),
            (
                "Failed",
                "RestoreFailed",
                None,
                Some("2026-12-02T00:00:00Z"),
                "keeps",
            ),
        ] {
            let ready = json!({"type": "Ready", "status": "False", "reason": reason, "message": "", "lastTransitionTime": resources::now()});
            let database = json!({
                "metadata": metadata,
                "spec": {"cluster": "shop", "bootstrap": {"backup": {"source": destination, "id": id, "time": time}}},
                "status": {"restore": {"phase": phase}, "conditions": [ready]},
            });
            let (api, path) = (
                Api::default(),
                "/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantdatabases/a",
            );
            api.objects().by_path.insert(path.into(), database);
            let pruning = prune(
                &samples::context(&api),
                &schedule,
                &samples::cluster(),
                std::slice::from_ref(&backup),
                &expired,
            )
            .await;
            let found = match pruning.expect("read") {
                Pruning::Deferred(_) => "waits",
                Pruning::Blocked(_) => "alerts",
                // It looks for a pod to derive its Job from.
                _ if api.objects().reads.iter().any(|path| path.contains("/pods")) => "prunes",
                _ => "keeps",
            };
            assert_eq!(found, expected);
        }
    }
}
