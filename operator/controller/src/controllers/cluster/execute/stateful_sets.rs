//! Reconciles a cluster's StatefulSets: their releases, replica counts and volumes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PropagationPolicy};
use pliant_crds::PliantCluster;
use pliantdb_core::admin::ClusterStatus;
use serde_json::json;

use super::{dry_run, pvcs};
use crate::controllers::cluster::build;
use crate::controllers::cluster::observe::fetch::{NodeSet, Observed};
use crate::controllers::cluster::observe::inventory::Inventory;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan::release::{self, Held, Record};
use crate::controllers::cluster::plan::{self, rollout, volumes};
use crate::controllers::cluster::reconcile_result::Problem;
use crate::controllers::cluster::sizing::SizeRecord;
use crate::controllers::cluster::validate::{Group, ValidCluster};
use crate::maintenance::window_permits::Operations;
use crate::metrics::Verb;
use crate::runtime::apply::{apply, check_owner, with_preconditions};
use crate::runtime::context::Context;
use crate::runtime::error::{Error, FailureKind, is_not_found};
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::{events, names};

/// How long to wait for an orphaning delete of a StatefulSet.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct StatefulSetReport {
    /// The first problem that blocks a StatefulSet. The others still proceed.
    pub problem: Option<Problem>,
    /// The upgrades that start now, or wait for a window.
    pub operations: Operations,
    /// Whether an operator upgrade is held until the spec changes.
    pub is_held: bool,
}

/// Reconciles all StatefulSets, and records the writes in `sets`.
///
/// Each StatefulSet is decided while it is applied: its template depends on a dry run, and its volume size on whether the
/// API server accepts the PVCs' expansion.
pub async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &Observed,
    sets: &mut BTreeMap<String, NodeSet>,
    now: Timestamp,
) -> Result<StatefulSetReport, Error> {
    let mut report = StatefulSetReport::default();
    // A new node would encrypt its volume with the wrong key.
    if observed.master_key.conflict.is_some() {
        return Ok(report);
    }
    let is_bootstrapped = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster.is_some());
    for group in &valid.groups {
        let set = sets.entry(group.set.clone()).or_default();
        let (held, problem) = match reconcile_group(context, cluster, valid, group, observed, set, now).await
        {
            // Existing nodes must still be managed. Before bootstrap the error is fatal, because the missing volume may
            // hold the data.
            Err(error) if is_bootstrapped && error.failure().kind == FailureKind::NameTaken => {
                (Held::No, Some(Problem::NameTaken(error.to_string())))
            }
            result => result?,
        };
        match held {
            Held::No => {}
            Held::Started(name) => report.operations.started.push(name),
            Held::UntilSpecChanges => report.is_held = true,
            Held::Until(operation, permit) => report.operations.pending.push((operation, permit)),
        }
        report.problem = report.problem.or(problem);
    }
    let cluster_status = plan::cluster_status(&observed.nodes);
    for (name, set) in sets {
        if valid.groups.iter().all(|group| group.set != *name) {
            retire(context, valid, name, set, &observed.inventory, cluster_status).await?;
        }
    }
    Ok(report)
}

/// Reconciles the StatefulSet of one group. Returns whether its release is held back, and the API server's refusal, if any.
async fn reconcile_group(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    group: &Group,
    observed: &Observed,
    set: &mut NodeSet,
    now: Timestamp,
) -> Result<(Held, Option<Problem>), Error> {
    // A new group would start with the spec's image, and one upgraded node keeps an old cluster from serving.
    if set.record.is_none() && valid.is_full_restart_approved() == Some(false) {
        return Ok((Held::No, None));
    }
    let cluster_status = plan::cluster_status(&observed.nodes);
    let pods = group.size_record.as_ref().map_or(group.nodes, SizeRecord::pods);
    let replicas = plan::replicas(&group.set, pods, set.replicas(), cluster_status);
    check_volumes(context, valid, &group.set, set.replicas()..replicas).await?;
    let is_broken = set.pods.iter().any(pods::is_failing) || observed.diagnosis.pods.contains_key(&group.set);
    let (record, held, refusal) = choose_release(context, valid, group, set, is_broken, now).await?;

    let plan = volumes::plan(&group.volume_size, set.stateful_set.as_ref(), &set.pvcs);
    let (mut grow_refusal, mut lower_refusal) = (None, None);
    // Until the StatefulSet exists, PVCs with matching names may belong to another application.
    if set.stateful_set.is_some() {
        lower_refusal = pvcs::lower(context, cluster, &plan, set).await?;
        grow_refusal = pvcs::grow(context, cluster, group, &plan, set).await?;
    }
    if plan.recreate_stateful_set && grow_refusal.is_none() {
        orphan_stateful_set(context, cluster, set).await?;
        // Only now, or the old StatefulSet would recreate them with the old size.
        pvcs::discard(context, cluster, &plan).await?;
    }
    write_release(context, valid, &group.set, &record, &observed.inventory).await?;
    let keep_claim_size = grow_refusal.is_some();
    apply_stateful_set(context, valid, group, set, record, replicas, keep_claim_size).await?;
    let resize = grow_refusal.or(lower_refusal).map(Problem::ResizeRefused);
    Ok((held, refusal.map(Problem::Refused).or(resize)))
}

/// Fails if a new node would mount a foreign PVC. A StatefulSet mounts any PVC with the expected name.
async fn check_volumes(
    context: &Context,
    valid: &ValidCluster,
    set: &str,
    ordinals: Range<i32>,
) -> Result<(), Error> {
    let api = context.api::<PersistentVolumeClaim>(&valid.namespace);
    for ordinal in ordinals {
        let name = names::pvc(&names::pod(set, ordinal));
        let pvc = api.get_metadata_opt(&name).await;
        let pvc = pvc.map_err(Error::api(format!("read the PVC {name}")))?;
        if let Some(label) = pvc.and_then(|pvc| names::foreign_label(pvc.labels(), &valid.name)) {
            return Err(Error::VolumeTaken { name, label });
        }
    }
    Ok(())
}

/// Chooses a group's release. If the API server would refuse the new pods, returns the refusal and keeps the recorded
/// release, so that a pod that is evicted meanwhile can still be recreated.
async fn choose_release(
    context: &Context,
    valid: &ValidCluster,
    group: &Group,
    set: &NodeSet,
    is_broken: bool,
    now: Timestamp,
) -> Result<(Record, Held, Option<String>), Error> {
    // A newer image would not start. Validation reports the missing issuer.
    let lacks_issuer = valid.jwt.as_ref().is_some_and(|jwt| jwt.issuer.is_none());
    let is_approved = valid.is_full_restart_approved();
    if let Some(recorded) = set
        .record
        .as_ref()
        .filter(|_| lacks_issuer || is_approved == Some(false))
    {
        return Ok((recorded.clone(), Held::No, None));
    }
    let mut built = build::release(valid, group);
    // A renamed configuration key is no reason to restart the nodes. They get it with the next other change.
    if let Some(recorded) = &set.record
        && fingerprint(&build::with_current_keys(valid, &recorded.release)) == fingerprint(&built)
    {
        built.clone_from(&recorded.release);
    }
    let (chosen, held) = if is_approved == Some(true) {
        release::choose_now(group, set.record.clone(), built, now)
    } else {
        release::choose(group, set.record.clone(), built, &valid.schedule, is_broken, now)
    };
    if let Some(recorded) = set
        .record
        .as_ref()
        .filter(|recorded| recorded.upgrades != chosen.upgrades)
    {
        let refusal =
            dry_run::check_template(context, valid, &group.set, set, &chosen.release.template).await?;
        if refusal.is_some() {
            return Ok((recorded.clone(), Held::No, refusal));
        }
    }
    Ok((chosen, held, None))
}

/// Writes the release record and its configuration.
async fn write_release(
    context: &Context,
    valid: &ValidCluster,
    set: &str,
    record: &Record,
    inventory: &Inventory,
) -> Result<(), Error> {
    // The record goes first, so that after a crash the next leader continues with the same release.
    let written = build::record(valid, set, record);
    apply(context, valid, inventory.get(&written), &written).await?;
    let config = build::config_map(valid, &record.release);
    apply(context, valid, inventory.get(&config), &config)
        .await
        .map(drop)
}

/// Applies a group's StatefulSet with the chosen release.
async fn apply_stateful_set(
    context: &Context,
    valid: &ValidCluster,
    group: &Group,
    set: &mut NodeSet,
    record: Record,
    replicas: i32,
    keep_claim_size: bool,
) -> Result<(), Error> {
    let live = set.stateful_set.as_ref();
    let kept = live.filter(|_| keep_claim_size).and_then(volumes::template_size);
    let nodes = build::StatefulSetParams {
        set: &group.set,
        group: group.name.as_deref(),
        replicas,
        claim_size: kept.as_ref().unwrap_or(&group.volume_size),
        // The claim template is immutable, and a group can come back with another class while it is being retired.
        storage_class_name: live.map_or(group.storage_class_name.as_deref(), volumes::template_class),
        template: record.release.template.clone(),
        live,
    };
    let desired = build::stateful_set(valid, nodes);
    if let Some(applied) = apply(context, valid, live.map(|live| &live.metadata), &desired).await? {
        set.stateful_set = Some(applied);
    }
    set.record = Some(record);
    Ok(())
}

/// Scales down a removed group as its nodes leave the cluster, then deletes its StatefulSet. Failing nodes get the
/// current image: they may hold the only copy of some data, and the spec can no longer fix them. In an old cluster, all
/// get it with the approval of the full restart, because none can leave until then.
async fn retire(
    context: &Context,
    valid: &ValidCluster,
    name: &str,
    set: &mut NodeSet,
    inventory: &Inventory,
    cluster_status: Option<&ClusterStatus>,
) -> Result<(), Error> {
    let replicas = plan::replicas(name, 0, set.replicas(), cluster_status);
    let Some(live) = &set.stateful_set else {
        return Ok(());
    };
    let api = context.api::<StatefulSet>(&valid.namespace);
    let is_failing = set.pods.iter().any(pods::is_failing);
    if valid.is_full_restart_approved().unwrap_or(is_failing)
        && build::node_image(live) != Some(valid.image.as_str())
    {
        let container = json!({"name": build::CONTAINER, "image": valid.image});
        let mut template = json!({"spec": {"containers": [container]}});
        // That image may reject the recorded configuration.
        if let Some(record) = &mut set.record {
            record.release = build::with_current_keys(valid, &record.release);
            write_release(context, valid, name, record, inventory).await?;
            let pod = record.release.template.spec.as_ref();
            if let Some(volumes) = pod.and_then(|pod| pod.volumes.as_ref()) {
                template["spec"]["volumes"] = json!(volumes);
            }
        }
        context.metrics.record_write(Verb::Patch, "StatefulSet");
        let patch =
            Patch::Strategic(json!({"metadata": {"uid": live.uid()}, "spec": {"template": template}}));
        let patched = api.patch(name, &PatchParams::default(), &patch).await;
        set.stateful_set = Some(patched.map_err(Error::api(format!("change the image of {name}")))?);
        return Ok(());
    }
    if replicas == 0 && set.pods.is_empty() {
        context.metrics.record_write(Verb::Delete, "StatefulSet");
        let deleted = api.delete(name, &with_preconditions(live.uid(), None)).await;
        deleted.map_err(Error::api(format!("delete the StatefulSet {name}")))?;
        set.stateful_set = None;
    } else if replicas < set.replicas() {
        context.metrics.record_write(Verb::Patch, "StatefulSet");
        let patch = Patch::Merge(json!({"metadata": {"uid": live.uid()}, "spec": {"replicas": replicas}}));
        let scaled = api.patch(name, &PatchParams::default(), &patch).await;
        set.stateful_set = Some(scaled.map_err(Error::api(format!("scale the StatefulSet {name}")))?);
    }
    Ok(())
}

/// Deletes a StatefulSet and orphans its pods, so that it can be recreated with another claim template.
async fn orphan_stateful_set(
    context: &Context,
    cluster: &PliantCluster,
    set: &mut NodeSet,
) -> Result<(), Error> {
    let Some(live) = set.stateful_set.take() else {
        return Ok(());
    };
    let (name, api) = (
        live.name_any(),
        context.api::<StatefulSet>(&live.namespace().unwrap_or_default()),
    );
    let params = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Orphan),
        ..with_preconditions(live.uid(), live.resource_version())
    };
    let note = format!("recreating the StatefulSet {name} with the new volume size; its pods keep running");
    events::publish_action(context, cluster, "RemakingStatefulSet", note).await;
    context.metrics.record_write(Verb::Delete, "StatefulSet");
    let deleted = api.delete(&name, &params).await;
    deleted.map_err(Error::api(format!("recreate the StatefulSet {name}")))?;
    let deadline = Instant::now() + DELETE_TIMEOUT;
    while Instant::now() < deadline {
        let remaining = api.get_metadata_opt(&name).await;
        if remaining
            .map_err(Error::api(format!("read the StatefulSet {name}")))?
            .is_none()
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(Error::Terminating {
        kind: "StatefulSet".into(),
        name,
    })
}

/// Annotates a node's PVC before the node is removed, so that any later reconciliation knows that the PVC can be
/// deleted once the node has left.
pub async fn mark_pvc_removed(context: &Context, observed: &Observed, node: &str) -> Result<(), Error> {
    let Some(status) = plan::cluster_status(&observed.nodes) else {
        return Ok(());
    };
    let member = status.nodes.iter().find(|member| member.name == node);
    let pvc = names::pvc(node);
    let pvc = observed.pvcs().find(|found| found.name_any() == pvc);
    let (Some(member), Some(pvc)) = (member, pvc) else {
        return Ok(());
    };
    let (name, namespace) = (pvc.name_any(), pvc.namespace().unwrap_or_default());
    context.metrics.record_write(Verb::Patch, "PersistentVolumeClaim");
    let patch = Patch::Merge(
        json!({"metadata": {"uid": pvc.uid(), "annotations": {names::REMOVED_ANNOTATION: format!("{}/{}", status.cluster, member.id)}}}),
    );
    let api = context.api::<PersistentVolumeClaim>(&namespace);
    let marked = api.patch(&name, &PatchParams::default(), &patch).await;
    marked
        .map(drop)
        .map_err(Error::api(format!("annotate the PVC {name}")))
}

/// Deletes the PVCs and pods of removed nodes, whose data is now on other nodes. After a later scale-out, such a pod
/// starts with an empty volume.
pub async fn release_volumes(context: &Context, observed: &Observed) -> Result<(), Error> {
    let Some(status) = plan::cluster_status(&observed.nodes) else {
        return Ok(());
    };
    let has_left = |pvc: &&PersistentVolumeClaim| {
        let removed = pvc
            .annotations()
            .get(names::REMOVED_ANNOTATION)
            .and_then(|removed| removed.split_once('/'));
        let mut nodes = status.nodes.iter();
        let has_left =
            |(cluster, id): (&str, &str)| cluster == status.cluster && nodes.all(|node| node.id != id);
        status.supervised && removed.is_some_and(has_left)
    };
    for pvc in observed.pvcs().filter(has_left) {
        let (name, namespace) = (pvc.name_any(), pvc.namespace().unwrap_or_default());
        if pvc.metadata.deletion_timestamp.is_none() {
            context
                .metrics
                .record_write(Verb::Delete, "PersistentVolumeClaim");
            let api = context.api::<PersistentVolumeClaim>(&namespace);
            let deleted = api.delete(&name, &with_preconditions(pvc.uid(), None)).await;
            ignore_not_found(deleted.map(drop), format!("delete the PVC {name}"))?;
        }
        let pod = observed.pods().find(|pod| names::pvc(&pod.name_any()) == name);
        if let Some(pod) = pod.filter(|pod| !pods::is_terminating(pod)) {
            context.metrics.record_write(Verb::Delete, "Pod");
            let (name, api) = (pod.name_any(), context.api::<Pod>(&namespace));
            let deleted = api.delete(&name, &with_preconditions(pod.uid(), None)).await;
            ignore_not_found(deleted.map(drop), format!("delete the pod {name}"))?;
        }
    }
    Ok(())
}

/// Deletes unused configurations and the records of removed groups, once no rollout is in progress.
pub async fn prune(context: &Context, valid: &ValidCluster, observed: &Observed) -> Result<(), Error> {
    let is_unfinished = |set: &NodeSet| {
        let live = set.stateful_set.as_ref();
        live.is_none_or(|live| rollout::is_unfinished(live, &set.pods))
    };
    if observed.sets.values().any(is_unfinished) {
        return Ok(());
    }
    let records = observed.sets.values().filter_map(|set| set.record.as_ref());
    let desired = records.filter_map(|record| record.release.template.spec.as_ref());
    let running = observed.pods().filter_map(|pod| pod.spec.as_ref());
    let in_use: Vec<&str> = desired
        .chain(running)
        .flat_map(|spec| spec.volumes.iter().flatten())
        .filter_map(|volume| Some(volume.config_map.as_ref()?.name.as_str()))
        .collect();
    let prefix = names::config_prefix(&valid.name);
    let is_old = |name: &str| match name.strip_suffix(names::RELEASE_SUFFIX) {
        Some(set) => !observed.sets.contains_key(set),
        None => name.starts_with(&prefix) && !in_use.contains(&name),
    };
    let configs = observed.inventory.all::<ConfigMap>();
    for old in configs.filter(|config| config.name.as_deref().is_some_and(is_old)) {
        let name = old.name.clone().unwrap_or_default();
        check_owner(valid, "ConfigMap", old)?;
        context.metrics.record_write(Verb::Delete, "ConfigMap");
        let api = context.api::<ConfigMap>(&valid.namespace);
        let deleted = api
            .delete(&name, &with_preconditions(old.uid.clone(), None))
            .await;
        ignore_not_found(deleted.map(drop), format!("delete the ConfigMap {name}"))?;
    }
    Ok(())
}

fn ignore_not_found(deleted: Result<(), kube::Error>, action: String) -> Result<(), Error> {
    match deleted {
        Err(error) if !is_not_found(&error) => Err(Error::api(action)(error)),
        _ => Ok(()),
    }
}
