//! Prepares the first node's volume, before any node exists. That node then bootstraps the cluster from it.
//!
//! ```text
//! create the PVC ─► run the Job ─► record status.restore ─► mark the PVC as restored ─► (the StatefulSets are created)
//! ```

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use pliant_crds::{BackupSource, IfMissing, PliantCluster, RestoreStatus};
use serde_json::json;

use super::{Report, failed, flags, is_early, with_missing_databases};
use crate::controllers::backup::jobs::{self, JobState};
use crate::controllers::backup::template;
use crate::controllers::cluster::build::{self, Task};
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::reconcile_result::{Activity, Problem, ReconcileResult};
use crate::controllers::cluster::validate::{Group, ValidCluster};
use crate::metrics::Verb;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{names, resource_events, resources};

/// On a PVC that is being restored: a fingerprint of the request. The cluster owns the PVC meanwhile.
const REQUEST_ANNOTATION: &str = "pliantdb.dev/restoring";
/// On a restored PVC: the UID of the cluster.
const RESTORED_ANNOTATION: &str = "pliantdb.dev/restored-for";
/// On a restored PVC: the id of the backup. It outlasts the event.
const BACKUP_ANNOTATION: &str = "pliantdb.dev/restored-backup";

#[derive(Debug, PartialEq)]
enum Step<'a> {
    /// There is nothing to restore, or the restore is complete.
    Done,
    CreatePvc,
    RunJob(&'a PersistentVolumeClaim),
    /// The spec has changed during the restore. No node has used this PVC.
    Discard(&'a PersistentVolumeClaim),
    /// These PVCs may hold data.
    Refuse(Vec<String>),
}

/// `request` identifies the desired restore, if any.
fn next<'a>(uid: &str, request: Option<&str>, observed: &'a Observed) -> Step<'a> {
    if observed
        .sets
        .values()
        .any(|set| set.stateful_set.is_some() || !set.pods.is_empty())
    {
        return Step::Done;
    }
    for pvc in observed.pvcs() {
        if pvc
            .annotations()
            .get(RESTORED_ANNOTATION)
            .is_some_and(|cluster| cluster == uid)
        {
            return Step::Done;
        }
        let is_own = pvc.owner_references().iter().any(|owner| owner.uid == uid);
        match pvc.annotations().get(REQUEST_ANNOTATION).filter(|_| is_own) {
            Some(found) if Some(found.as_str()) == request && pvc.metadata.deletion_timestamp.is_none() => {
                return Step::RunJob(pvc);
            }
            Some(_) => return Step::Discard(pvc),
            None => {}
        }
    }
    let mut existing: Vec<_> = observed
        .pvcs()
        .map(ResourceExt::name_any)
        .chain(observed.volumes.iter().map(|node| names::pvc(node)))
        .collect();
    existing.sort();
    existing.dedup();
    match request {
        None => Step::Done,
        Some(_) if existing.is_empty() => Step::CreatePvc,
        Some(_) => Step::Refuse(existing),
    }
}

/// Takes the next step, and updates `status`. Returns the result to report until the nodes may be created.
pub async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &Observed,
    status: &mut Option<RestoreStatus>,
) -> Result<Option<ReconcileResult>, Error> {
    let is_bootstrapped = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster.is_some());
    let Some(group) = valid.groups.first().filter(|_| !is_bootstrapped) else {
        return Ok(None);
    };
    let source = cluster.spec.bootstrap.as_ref().map(|bootstrap| &bootstrap.backup);
    let request =
        source.map(|source| fingerprint(&(source, &group.set, &group.volume_size, &group.spec_fingerprint)));
    Ok(Some(
        match (next(&valid.uid, request.as_deref(), observed), source) {
            // The status goes first, so that it never describes a PVC that is gone.
            (Step::Discard(_) | Step::CreatePvc, _) if status.is_some() => {
                *status = None;
                in_progress("discarding an unfinished restore".into())
            }
            (Step::Discard(pvc), _) => {
                if let Some(job) = resources::read::<Job>(context, cluster, &job_name(valid, pvc)).await? {
                    jobs::delete(context, &job).await?;
                }
                if pvc.metadata.deletion_timestamp.is_none() {
                    jobs::delete(context, pvc).await?;
                }
                in_progress("discarding an unfinished restore, because the spec has changed".into())
            }
            (Step::Done, _) | (_, None) => return Ok(None),
            (Step::Refuse(_), Some(source)) if uses_kept_volumes(source, observed) => {
                status.get_or_insert_with(|| {
                    Report {
                        missing: true,
                        ..Report::default()
                    }
                    .status()
                });
                return Ok(None);
            }
            (Step::Refuse(pvcs), _) => ReconcileResult::blocked(Problem::RestoreFailed(format!(
                "spec.bootstrap is set, but these PVCs already exist: {}. To use their data, remove spec.bootstrap; to lose it and restore the backup, delete them",
                pvcs.join(", ")
            ))),
            (Step::CreatePvc, _) => {
                let mut pvc = build::first_pvc(valid, group);
                pvc.annotations_mut()
                    .insert(REQUEST_ANNOTATION.into(), request.unwrap_or_default());
                context
                    .metrics
                    .record_write(Verb::Create, "PersistentVolumeClaim");
                let created = context
                    .api(&valid.namespace)
                    .create(&PostParams::default(), &pvc)
                    .await;
                created.map_err(Error::api(format!("create the PVC {}", pvc.name_any())))?;
                in_progress("creating the volume for the restore".into())
            }
            (Step::RunJob(pvc), Some(source)) => {
                run_job(context, cluster, valid, group, source, pvc, status).await?
            }
        },
    ))
}

/// Whether the spec asks only for the cluster's latest data, and the PVCs of an earlier cluster have it.
fn uses_kept_volumes(source: &BackupSource, observed: &Observed) -> bool {
    let wants_latest =
        source.if_missing == Some(IfMissing::StartEmpty) && source.id.is_none() && source.time.is_none();
    // PVCs that are being deleted make way for a restore.
    wants_latest
        && observed
            .pvcs()
            .all(|pvc| pvc.metadata.deletion_timestamp.is_none())
        && observed
            .pvcs()
            .any(|pvc| pvc.annotations().contains_key(names::MEMBER_ANNOTATION))
}

fn in_progress(message: String) -> ReconcileResult {
    ReconcileResult::new(Activity::Changing(message))
}

fn job_name(valid: &ValidCluster, pvc: &PersistentVolumeClaim) -> String {
    names::restore_job(&valid.name, &pvc.uid().unwrap_or_default())
}

/// These are flags, so that an older image refuses them instead of restoring something else.
fn selection(source: &BackupSource) -> Vec<String> {
    let starts_empty = source.if_missing == Some(IfMissing::StartEmpty);
    let arguments = flags([
        ("backup", source.id.as_deref()),
        ("time", source.time.as_deref()),
        ("cluster", source.cluster_id.as_deref()),
        ("if-missing", starts_empty.then_some("start-empty")),
    ]);
    with_missing_databases(arguments, source)
}

async fn run_job(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    group: &Group,
    source: &BackupSource,
    pvc: &PersistentVolumeClaim,
    status: &mut Option<RestoreStatus>,
) -> Result<ReconcileResult, Error> {
    let (name, pvc_name) = (job_name(valid, pvc), pvc.name_any());
    let mut result = in_progress(format!("restoring the backup with the Job {name}"));
    let Some(job) = resources::read::<Job>(context, cluster, &name).await? else {
        let selection = selection(source);
        let task = Task::Seed {
            selection: &selection,
            pvc: &pvc_name,
        };
        let base = template::job_base(
            context,
            cluster,
            build::release(valid, group).template,
            &source.source,
        )
        .await?;
        jobs::create(
            context,
            build::job(&base, name, valid.owner.clone(), &source.source, &task),
        )
        .await?;
        return Ok(result);
    };
    match jobs::state(context, &job, Timestamp::now()).await? {
        JobState::Running(error) => result.problem = error.map(failed),
        JobState::Failed(error) if !is_early(&error) => result = ReconcileResult::blocked(failed(error)),
        JobState::Failed(error) | JobState::Stuck(error) => {
            jobs::delete(context, &job).await?;
            result = ReconcileResult::blocked(failed(error));
        }
        // Only the report shows whether the databases still have to be loaded. A repeated Job writes it again.
        JobState::Succeeded(None) => jobs::delete(context, &job).await?,
        JobState::Succeeded(Some(report)) => {
            let report = match serde_json::from_str::<Report>(&report) {
                Ok(report) => report,
                Err(error) => {
                    let error = format!("the report of the Job {name} is malformed: {error}");
                    return Ok(ReconcileResult::blocked(failed(error)));
                }
            };
            if report.is_ambiguous() && source.id.is_none() && source.cluster_id.is_none() {
                return Ok(ReconcileResult::blocked(failed(format!(
                    "the source has the data of several clusters, so choose one with clusterId or id. The most recent is {}",
                    report.describe()
                ))));
            }
            *status = Some(report.status());
            // Nodes that started before the status is stored could pass for a complete cluster.
            if status.as_ref().is_some_and(RestoreStatus::is_unfinished)
                && cluster.restore() != status.as_ref()
            {
                return Ok(in_progress("recording status.restore".into()));
            }
            // From now on, `spec.storage.retention` decides about the PVC.
            let annotations = json!({REQUEST_ANNOTATION: null, RESTORED_ANNOTATION: valid.uid, BACKUP_ANNOTATION: report.backup});
            let patch =
                json!({"metadata": {"uid": pvc.uid(), "ownerReferences": null, "annotations": annotations}});
            context.metrics.record_write(Verb::Patch, "PersistentVolumeClaim");
            let api = context.api::<PersistentVolumeClaim>(&valid.namespace);
            let marked = api
                .patch(&pvc_name, &PatchParams::default(), &Patch::Merge(patch))
                .await;
            marked.map_err(Error::api(format!("annotate the PVC {pvc_name}")))?;
            jobs::delete(context, &job).await?;
            publish_report(context, cluster, report, &pvc_name).await;
        }
    }
    Ok(result)
}

async fn publish_report(context: &Context, cluster: &PliantCluster, report: Report, pvc: &str) {
    let backup = report.describe();
    if report.missing {
        let note = "spec.bootstrap.backup.source has no backup, so the cluster starts empty";
        resource_events::warning(context, cluster, "StartedEmpty", note).await;
    } else if !report.seeded {
        let note = format!("restored {backup} into {pvc}");
        resource_events::normal(context, cluster, "RestoredBackup", &note).await;
    }
    if let Some(note) = report.warning() {
        resource_events::warning(context, cluster, "RestoreWarning", &note).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::controllers::cluster::observe::fetch::NodeSet;

    fn with_pvc(annotations: Value, owner: &str) -> Observed {
        let owner = json!({"apiVersion": "", "kind": "", "name": "", "uid": owner});
        let pvc = json!({"metadata": {"name": "data-shop-0", "annotations": annotations, "ownerReferences": [owner]}});
        let set = NodeSet {
            pvcs: vec![serde_json::from_value(pvc).expect("a PVC")],
            ..NodeSet::default()
        };
        Observed {
            sets: [("shop".into(), set)].into(),
            ..Observed::default()
        }
    }

    #[test]
    fn only_the_clusters_own_unfinished_restore_is_ever_discarded() {
        assert_eq!(next("own", Some("a"), &Observed::default()), Step::CreatePvc);
        let mut restoring = with_pvc(json!({REQUEST_ANNOTATION: "a"}), "own");
        assert!(matches!(next("own", Some("a"), &restoring), Step::RunJob(_)));
        for changed in [Some("b"), None] {
            assert!(matches!(next("own", changed, &restoring), Step::Discard(_)));
            assert_eq!(
                next("own", changed, &with_pvc(json!({RESTORED_ANNOTATION: "own"}), "")),
                Step::Done
            );
        }
        for earlier in [
            json!({}),
            json!({REQUEST_ANNOTATION: "a"}),
            json!({RESTORED_ANNOTATION: "earlier"}),
        ] {
            let observed = with_pvc(earlier, "earlier");
            assert_eq!(
                next("own", Some("a"), &observed),
                Step::Refuse(vec!["data-shop-0".into()])
            );
            assert_eq!(next("own", None, &observed), Step::Done);
        }
        restoring.sets.entry("shop".into()).or_default().stateful_set = Some(Default::default());
        assert_eq!(next("own", Some("b"), &restoring), Step::Done);
    }
}
