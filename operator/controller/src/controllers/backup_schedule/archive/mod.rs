//! `spec.continuous`: runs the archiver, and ends the nodes' recording after it.
//!
//! The Deployment is named after the cluster, so only the schedule that owns it archives that cluster.
//!
//! - `deployment`: the archiver's Deployment and pod
//! - `status`: the `Archiving` condition, the recoverable range and the lag

mod deployment;
pub(super) mod status;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{PliantBackupSchedule, PliantCluster};

use crate::controllers::backup::jobs;
use crate::nodes::ArchiverReport;
use crate::runtime::connection::{self, Connection, NotReady};
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::resources::{self, has_finalizer, set_finalizer};
use crate::runtime::{names, resource_events};

/// A schedule has this finalizer while the nodes may record writes for it.
const FINALIZER: &str = "pliantdb.dev/stop-archive";
/// How long a deletion waits for the nodes. They also stop by themselves, once their backlog is full.
const STOP_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

#[derive(Debug)]
pub(super) enum Archive {
    Disabled,
    /// The archive in this or a former destination ends once the described obstacle is gone.
    Stopping(String),
    /// There is no report, for this reason.
    Inactive(NotReady),
    Reported(ArchiverReport),
}

pub(super) async fn reconcile(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: Option<&PliantCluster>,
) -> Result<Archive, Error> {
    let (spec, deleted_at) = (&schedule.spec, schedule.metadata.deletion_timestamp.as_ref());
    let settings = spec.archive().filter(|_| deleted_at.is_none());
    // A tool that replaces the resource may have dropped the finalizer.
    if settings.is_none() && !has_finalizer(schedule, FINALIZER) && status::condition(schedule).is_none() {
        return Ok(Archive::Disabled);
    }
    let live = resources::read::<Deployment>(context, schedule, &names::archiver(&spec.cluster)).await?;
    let live = live.as_ref();
    if let Some(other) = live.filter(|live| !jobs::is_owned_by(*live, schedule)) {
        set_finalizer(context, schedule, FINALIZER, false).await?;
        return Ok(settings.map_or(Archive::Disabled, |_| {
            Archive::Inactive(deployment::conflict(other))
        }));
    }
    let Some(settings) = settings else {
        if (live.is_some() || has_finalizer(schedule, FINALIZER))
            && let Some(obstacle) = stop(context, schedule, cluster, live).await?
        {
            if deleted_at.is_none_or(|Time(at)| Timestamp::now().duration_since(*at) < STOP_TIMEOUT) {
                return Ok(Archive::Stopping(obstacle));
            }
            let note = format!("the nodes keep recording writes until their backlog is full: {obstacle}");
            resource_events::warning(context, schedule, "ArchiveNotStopped", &note).await;
        }
        if let Some(live) = live {
            jobs::delete(context, live).await?;
        }
        set_finalizer(context, schedule, FINALIZER, false).await?;
        return Ok(Archive::Disabled);
    };
    let cluster = match archivable(&spec.cluster, cluster) {
        Ok(cluster) => cluster,
        Err(reason) => {
            deployment::scale_to_zero(context, live).await?;
            return Ok(Archive::Inactive(reason));
        }
    };
    // The nodes would refuse the new destination for five minutes.
    if live.is_some_and(|live| !deployment::has_destination(live, &spec.destination))
        && let Some(obstacle) = stop(context, schedule, Some(cluster), live).await?
    {
        return Ok(Archive::Stopping(obstacle));
    }
    match connection::connect(context, cluster).await? {
        Ok(nodes) => {
            let version = nodes.status.apply_version;
            if let Some(refusal) = connection::upgrade_required(&spec.cluster, version) {
                return Ok(Archive::Inactive(refusal));
            }
            set_finalizer(context, schedule, FINALIZER, true).await?;
            let desired = deployment::desired(context, schedule, settings, cluster, &nodes).await?;
            deployment::apply(context, live, desired).await?;
        }
        // A running archiver continues while the cluster is paused, and retries during an outage.
        Err(_) if live.is_some_and(deployment::is_scaled_up) => {}
        Err(reason) => return Ok(Archive::Inactive(reason)),
    }
    deployment::observe(context, schedule).await
}

fn archivable<'a>(name: &str, cluster: Option<&'a PliantCluster>) -> Result<&'a PliantCluster, NotReady> {
    match cluster {
        None => Err(("ClusterNotFound", resources::cluster_not_found(name))),
        Some(cluster) if cluster.spec.hibernated => Err(connection::hibernated(name)),
        // Its incomplete state would become the latest one in the destination.
        Some(cluster) if cluster.is_restoring() => Err(connection::restoring(name)),
        Some(cluster) => Ok(cluster),
    }
}

/// Stops the archiver, which would restart the recording, and then the recording. Returns the obstacle until both have ended.
async fn stop(
    context: &Context,
    schedule: &PliantBackupSchedule,
    cluster: Option<&PliantCluster>,
    live: Option<&Deployment>,
) -> Result<Option<String>, Error> {
    let Some(cluster) = cluster else { return Ok(None) };
    deployment::scale_to_zero(context, live).await?;
    if live.is_some_and(deployment::is_scaled_up)
        || !deployment::active_pods(context, schedule).await?.is_empty()
    {
        return Ok(Some("waiting for the archiver to stop".into()));
    }
    Ok(match connection::connect(context, cluster).await? {
        Ok(Connection { client, node, .. }) => {
            let error = client.stop_archive(&node).await.err();
            error.map(|error| format!("cannot stop the recording of writes: {error}"))
        }
        Err((_, message)) => Some(message),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::samples;
    use crate::samples::api::Api;

    const SCHEDULE: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantbackupschedules/nightly";
    const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/store/deployments/shop-archiver";

    #[tokio::test]
    async fn schedule_stops_only_its_own_archiver_and_never_blocks_a_deletion() {
        let mut cluster = samples::cluster();
        cluster.spec.hibernated = true;
        for (owner, enabled, is_deleted, state, replicas, keeps_finalizer) in [
            ("own", true, false, "ClusterHibernated", json!(0), true),
            ("own", false, false, "Stopping", json!(0), true),
            ("own", true, true, "Disabled", Value::Null, false),
            ("other", true, false, "Conflict", json!(1), false),
            ("other", true, true, "Disabled", json!(1), false),
        ] {
            let deleted_at = is_deleted.then_some("2020-01-01T00:00:00Z");
            let schedule = json!({
                "metadata": {"name": "nightly", "namespace": "store", "uid": "own", "finalizers": [FINALIZER], "deletionTimestamp": deleted_at},
                "spec": {"cluster": "shop", "schedule": "@daily", "destination": {}, "continuous": {"enabled": enabled}},
            });
            let owner = json!({"apiVersion": "", "kind": "", "name": "", "uid": owner});
            let deployment = json!({
                "metadata": {"name": "shop-archiver", "namespace": "store", "ownerReferences": [owner]},
                "spec": {"replicas": 1, "selector": {}, "template": {}},
            });
            let api = Api::default();
            api.objects().by_path = [
                (SCHEDULE.to_owned(), schedule.clone()),
                (DEPLOYMENT.to_owned(), deployment),
            ]
            .into();
            let schedule: PliantBackupSchedule = serde_json::from_value(schedule).expect("a schedule");
            let archive = reconcile(&samples::context(&api), &schedule, Some(&cluster))
                .await
                .expect("reconciled");
            assert!(format!("{archive:?}").contains(state), "{archive:?}");
            let objects = json!(api.objects().by_path);
            assert_eq!(objects[DEPLOYMENT]["spec"]["replicas"], replicas, "{state}");
            assert_eq!(
                objects[SCHEDULE]["metadata"]["finalizers"][0] == FINALIZER,
                keeps_finalizer
            );
        }
    }
}
