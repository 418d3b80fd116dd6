//! `spec.bootstrap`: restores a missing database.
//!
//! The name is reserved first, with the spec's placement rule. No client can then create the database, and no data reaches
//! a node that the rule excludes.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{DatabaseSource, Mode, PliantCluster, PliantDatabase, RestorePhase, RestoreStatus};
use pliantdb_core::DatabaseName;

use super::layout;
use super::reconcile::{FINALIZER, Target, node_failure};
use super::restored::Record;
use crate::controllers::backup::jobs;
use crate::controllers::restore::load::{Load, LoadState};
use crate::controllers::restore::{Report, flags};
use crate::nodes::NodeError;
use crate::runtime::connection::{self, Connection, NotReady};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{names, resource_events, resources};

/// Takes the next step, and updates `status`. Returns the obstacle until the rest of the spec may be applied.
pub(super) async fn reconcile(
    context: &Context,
    database: &PliantDatabase,
    target: &Target,
    status: &mut Option<RestoreStatus>,
) -> Option<NotReady> {
    if let Some(bootstrap) = &database.spec.bootstrap {
        let source = &bootstrap.backup;
        let record = match Record::read(context, &target.cluster, &target.name).await {
            Ok(record) => record,
            Err(error) => return Some(retrying(error)),
        };
        let restored = restore(context, database, source, target, record.is(Some(source)), status).await;
        // A later change of the spec changes no data, so the first record stays until the database is restored again.
        let written = match &restored {
            Ok(()) if record.is(None) => record.set(context, Some(source)).await,
            Err(_) if status.as_ref().is_some_and(RestoreStatus::is_unfinished) => {
                record.set(context, None).await
            }
            _ => Ok(()),
        };
        // The next reconciliation repeats this, so a failure need not keep the database from being ready.
        if let Err(error) = written {
            tracing::warn!(%error, "Cannot record a restore");
        }
        return restored.err();
    }
    match cancel(context, database).await {
        Ok(None) => {
            *status = status.take().filter(|status| !status.is_unfinished());
            None
        }
        Ok(Some(obstacle)) => Some(("Restoring", obstacle)),
        Err(error) => Some(retrying(error)),
    }
}

fn retrying(error: impl std::fmt::Display) -> NotReady {
    (
        "RestoreFailed",
        format!("cannot restore spec.bootstrap.backup; retrying: {error}"),
    )
}

async fn restore(
    context: &Context,
    database: &PliantDatabase,
    source: &DatabaseSource,
    target: &Target,
    is_recorded: bool,
    status: &mut Option<RestoreStatus>,
) -> Result<(), NotReady> {
    let name = target.name.as_str();
    let load = Load {
        owner: database,
        cluster: &target.cluster,
        source: &source.source,
        selection: selection(source, name),
        request: fingerprint(&(source, &target.rule)),
    };
    // The Job is read first, so that the database of a successful one is seen.
    let state = load.observe(context).await.map_err(retrying)?;
    let exists = is_served(target).await.map_err(node_failure)?;
    let restoring = (
        "Restoring",
        format!("restoring with the Job {}; see status.restore", load.job_name()),
    );
    let mut databases = target.connection.status.databases.iter();
    let is_loading = databases.any(|database| database.name == target.name);
    // A repeated Job stays `Failed` until it loads data, so that retention need not find a gap between attempts.
    let has_failed = matches!(state, LoadState::Failed(_))
        || status
            .as_ref()
            .is_some_and(|status| status.phase == RestorePhase::Failed);
    let phase = match state {
        LoadState::Early(_) => RestorePhase::Running,
        _ if has_failed && !is_loading => RestorePhase::Failed,
        _ => RestorePhase::Running,
    };
    let running = |progress| {
        Some(RestoreStatus {
            phase,
            progress,
            ..RestoreStatus::default()
        })
    };
    let (progress, obstacle) = match state {
        LoadState::Running(progress) => (progress, restoring),
        LoadState::Missing if exists && !database.is_restoring() => {
            return adopt(database, &target.cluster, is_recorded, status);
        }
        // Only a restore can publish a reserved name, even if its pod was killed before it could report that.
        state if exists => {
            let report = match state {
                LoadState::Succeeded(report) => report,
                _ => Report::default(),
            };
            let note = format!("restored the database {name} from {}", report.describe());
            resource_events::normal(context, database, "RestoredBackup", &note).await;
            if let Some(note) = report.warning() {
                resource_events::warning(context, database, "RestoreWarning", &note).await;
            }
            // After the events, because the Job's pod has the only copy of the report.
            delete_job(context, database).await.map_err(retrying)?;
            *status = Some(report.status());
            return Ok(());
        }
        LoadState::Missing => {
            reserve(target).await?;
            *status = running(None);
            // Not earlier: with the finalizer, deleting this resource may delete the database.
            resources::set_finalizer(context, database, FINALIZER, true)
                .await
                .map_err(retrying)?;
            load.start(context).await.map_err(retrying)?;
            (None, restoring)
        }
        // The database was deleted right after its restore.
        LoadState::Succeeded(_) => {
            delete_job(context, database).await.map_err(retrying)?;
            *status = None;
            return Err(restoring);
        }
        LoadState::Early(error) => (None, ("WaitingForArchive", error)),
        LoadState::Failed(error) => (None, retrying(error)),
    };
    *status = running(progress);
    Err(obstacle)
}

fn selection(source: &DatabaseSource, name: &str) -> Vec<String> {
    let mut arguments = flags([
        ("backup", source.id.as_deref()),
        ("time", source.time.as_deref()),
        ("cluster", source.cluster_id.as_deref()),
        ("database", source.database.as_deref().or(Some(name))),
        ("as", Some(name)),
    ]);
    if source.allow_plaintext_keys {
        arguments.push("--allow-plaintext-keys".into());
    }
    arguments
}

async fn is_served(target: &Target) -> Result<bool, NodeError> {
    let Connection { client, node, .. } = &target.connection;
    Ok(!client.restores(node).await?.contains(&target.name)
        && client.placement(node, &target.name).await?.is_some())
}

async fn reserve(target: &Target) -> Result<(), NotReady> {
    let Connection { client, node, status } = &target.connection;
    if target.cluster.spec.desired_mode() == Mode::Quorum
        && let Some(waiting) = layout::await_quorum(&target.cluster.name_any(), status)
    {
        return Err(waiting);
    }
    client
        .reserve(node, &target.name, &target.rule)
        .await
        .map_err(node_failure)
}

/// Accepts an existing database only if this resource, an equal one or its cluster has restored it. `Ready` would otherwise
/// suggest that it has the requested data.
fn adopt(
    database: &PliantDatabase,
    cluster: &PliantCluster,
    is_recorded: bool,
    status: &mut Option<RestoreStatus>,
) -> Result<(), NotReady> {
    if status.is_some() {
        return Ok(());
    }
    let restored = cluster
        .restore()
        .filter(|restore| restore.phase == RestorePhase::Completed);
    let restored_at = restored.and_then(|restore| restore.finished_at.as_ref());
    if !is_recorded && restored_at.is_none_or(|Time(at)| *at < resources::created_at(database)) {
        let message = format!(
            "the database {} exists, and spec.bootstrap never overwrites one. Restore under another name, or remove \
             spec.bootstrap to manage the existing database",
            database.subject().name
        );
        return Err(("DatabaseExists", message));
    }
    *status = Some(RestoreStatus {
        phase: RestorePhase::Skipped,
        finished_at: restored_at.cloned(),
        ..RestoreStatus::default()
    });
    Ok(())
}

/// Discards this resource's unfinished restore, if any. Returns the obstacle until that is done.
pub(super) async fn cancel(context: &Context, database: &PliantDatabase) -> Result<Option<String>, Error> {
    let (true, Ok(name)) = (
        database.is_restoring(),
        database.subject().name.parse::<DatabaseName>(),
    ) else {
        return Ok(None);
    };
    let Some(cluster) = resources::read_cluster(context, database, &database.spec.cluster).await? else {
        return Ok(None);
    };
    // Its pod could begin the restore again.
    let obstacle = if delete_job(context, database).await? {
        Some("waiting for its Job to stop".to_owned())
    } else {
        match connection::connect(context, &cluster).await? {
            Ok(Connection { client, node, .. }) => client
                .cancel_restore(&node, &name)
                .await
                .err()
                .map(|error| error.to_string()),
            Err((_, message)) => Some(message),
        }
    };
    Ok(obstacle.map(|obstacle| format!("cancelling the restore: {obstacle}")))
}

/// Returns whether there was a Job.
async fn delete_job(context: &Context, database: &PliantDatabase) -> Result<bool, Error> {
    let name = names::restore_job(&database.spec.cluster, &database.uid().unwrap_or_default());
    match resources::read::<Job>(context, database, &name).await? {
        Some(job) => jobs::delete(context, &job).await.map(|()| true),
        None => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::samples;

    #[test]
    fn job_allows_plaintext_keys_only_if_the_spec_does() {
        for is_allowed in [false, true] {
            let source = json!({"source": {"url": "s3://b"}, "allowPlaintextKeys": is_allowed});
            let arguments = selection(&serde_json::from_value(source).expect("a source"), "shop");
            let has_flag = arguments.iter().any(|flag| flag == "--allow-plaintext-keys");
            assert_eq!(has_flag, is_allowed);
        }
    }

    #[test]
    fn existing_database_is_adopted_only_from_the_restore_of_its_cluster() {
        let database =
            json!({"metadata": {"creationTimestamp": "2027-01-02T00:00:00Z"}, "spec": {"cluster": "shop"}});
        let database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
        for (phase, day, is_adopted) in [
            ("Completed", 3, true),
            ("Completed", 1, false),
            ("Skipped", 3, false),
        ] {
            let (mut cluster, mut status) = (samples::cluster(), None);
            let restore = json!({"phase": phase, "finishedAt": format!("2027-01-0{day}T00:00:00Z")});
            cluster.status = serde_json::from_value(json!({"restore": restore})).expect("a status");
            assert_eq!(adopt(&database, &cluster, false, &mut status).is_ok(), is_adopted);
            assert_eq!(status.is_some(), is_adopted);
        }
    }
}
