//! Loads the databases of a seeded cluster, once all its nodes can take their share.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{PliantCluster, RestorePhase, RestoreStatus};

use super::load::{Load, LoadState};
use super::{failed, with_missing_databases};
use crate::controllers::cluster::rebalance::restored;
use crate::controllers::cluster::reconcile_result::{Activity, Problem, ReconcileResult};
use crate::controllers::database;
use crate::nodes::NodeError;
use crate::runtime::connection::{self, Connection};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{resource_events, resources};

/// Takes the next step of an unfinished restore, and updates `status`. `is_formed` means that every node of the spec is a
/// member, and that the cluster has settled in its mode.
pub async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    is_formed: bool,
    status: &mut RestoreStatus,
) -> Result<ReconcileResult, Error> {
    let changing = |message: String| Ok(ReconcileResult::new(Activity::Changing(message)));
    let blocked = |problem: Problem| Ok(ReconcileResult::blocked(problem));
    let Some(bootstrap) = &cluster.spec.bootstrap else {
        return blocked(Problem::RestoreFailed(
            "spec.bootstrap was removed before the restore finished; add it again, or delete the cluster and its PVCs".into(),
        ));
    };
    let load = Load {
        owner: cluster,
        cluster,
        source: &bootstrap.backup.source,
        selection: with_missing_databases(status.arguments.clone(), &bootstrap.backup),
        // Any edit may be the fix, such as a larger volume.
        request: fingerprint(&cluster.spec),
    };
    status.progress = None;
    match load.observe(context).await? {
        LoadState::Missing if !is_formed && status.phase == RestorePhase::Pending => {
            return changing("the restore waits until all nodes have joined and reached spec.mode".into());
        }
        LoadState::Missing => {
            let connection = match connection::connect(context, cluster).await? {
                Ok(connection) => connection,
                Err((_, message)) => return changing(message),
            };
            if let Some(problem) = prepare(context, cluster, &connection).await? {
                return blocked(problem);
            }
            load.start(context).await?;
        }
        LoadState::Running(progress) => status.progress = progress,
        LoadState::Early(error) | LoadState::Failed(error) => return blocked(failed(error)),
        LoadState::Succeeded(report) => {
            load.delete_if_active(context).await?;
            (status.phase, status.finished_at) = (RestorePhase::Completed, Some(Time(resources::now())));
            let note = format!("restored {}", report.describe());
            resource_events::normal(context, cluster, "RestoredBackup", &note).await;
            return changing(note);
        }
    }
    status.phase = RestorePhase::Running;
    changing(format!(
        "restoring the databases with the Job {}",
        load.job_name()
    ))
}

/// Gives the rules of the PliantDatabases precedence over those in the backup. Returns the problem if no data may be loaded.
async fn prepare(
    context: &Context,
    cluster: &PliantCluster,
    connection: &Connection,
) -> Result<Option<Problem>, Error> {
    let Connection { client, node, status } = connection;
    if let Some((_, message)) = connection::upgrade_required(&cluster.name_any(), status.apply_version) {
        return Ok(Some(Problem::RestoreFailed(message)));
    }
    let node_error = |source| Error::Node {
        action: "setting the placement rules for the restore".into(),
        source,
    };
    let reserved = client.restores(node).await.map_err(node_error)?;
    for resource in restored::declared_databases(context, cluster).await? {
        let desired = database::desired(&resource).ok();
        let Some((name, rule)) = desired.filter(|(name, _)| reserved.contains(name)) else {
            continue;
        };
        match client.reserve(node, &name, &rule).await {
            Err(NodeError::Refused(message)) => {
                let message = format!(
                    "the rule of the PliantDatabase {} is refused: {message}",
                    resource.name_any()
                );
                return Ok(Some(failed(message)));
            }
            result => result.map_err(node_error)?,
        }
    }
    Ok(None)
}
