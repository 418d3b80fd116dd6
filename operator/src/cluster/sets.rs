//! The StatefulSets of a cluster: what their nodes run, how many there are, and their volumes.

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

use super::apply::{apply, check_owner, only_this};
use super::context::Context;
use super::error::{Error, FailureKind, is_not_found};
use super::fetch::{NodeSet, Observed};
use super::known::Known;
use super::release::{self, Held, Record};
use super::schedule::Agenda;
use super::validate::{Group, ValidCluster};
use super::verdict::Problem;
use super::{build, claims, dry_run, events, names, pods, rollout, steering, volumes};
use crate::metrics::Verb;

/// How long a StatefulSet may take to go while its pods stay.
const REMOVAL: Duration = Duration::from_secs(10);
/// The annotation of the volume of a node that is taken out of the cluster: the numbers of the cluster and of the node, which
/// no other ever has.
const REMOVED: &str = "pliantdb.dev/removed-node";

/// Brings all StatefulSets to what is wanted. Gives what keeps one from it while the others go on.
pub async fn run(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &mut Observed,
    agenda: &mut Agenda,
    now: Timestamp,
) -> Result<Option<Problem>, Error> {
    let account = steering::account(&observed.nodes).cloned();
    let is_founded = cluster
        .status
        .as_ref()
        .is_some_and(|status| status.cluster.is_some());
    let mut problem = None;
    for group in &valid.groups {
        let found = match run_group(context, cluster, valid, group, observed, agenda, now).await {
            // The nodes that are there must still be looked after. Nothing is founded without a volume that may have the data.
            Err(error) if is_founded && error.failure().kind == FailureKind::NameTaken => {
                Some(Problem::NameTaken(error.to_string()))
            }
            ran => ran?,
        };
        problem = problem.or(found);
    }
    let is_left = |set: &str| valid.groups.iter().all(|group| group.set != set);
    let left = observed.sets.iter_mut().filter(|(name, _)| is_left(name));
    for (name, set) in left {
        retire(context, valid, name, set, account.as_ref()).await?;
    }
    Ok(problem)
}

/// Brings the StatefulSet of a group to what is wanted. Returns what the API server refused of it.
async fn run_group(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    group: &Group,
    observed: &mut Observed,
    agenda: &mut Agenda,
    now: Timestamp,
) -> Result<Option<Problem>, Error> {
    let set = observed.sets.entry(group.set.clone()).or_default();
    let account = steering::account(&observed.nodes);
    let replicas = steering::replicas(&group.set, group.nodes, set.replicas(), account);
    check_volumes(context, valid, &group.set, set.replicas()..replicas).await?;
    let is_broken = set.pods.iter().any(pods::is_failing) || observed.diagnosis.pods.contains_key(&group.set);
    let (record, held, refusal) = choose_release(context, valid, group, set, is_broken, now).await?;

    let plan = volumes::plan(&group.volume_size, set.stateful_set.as_ref(), &set.claims);
    let (mut may_not_grow, mut may_not_lower) = (None, None);
    // Volumes of a StatefulSet that is not there yet may be somebody else's.
    if set.stateful_set.is_some() {
        may_not_lower = claims::lower(context, cluster, &plan, set).await?;
        may_not_grow = claims::grow(context, cluster, group, &plan, set).await?;
    }
    if plan.remake_stateful_set && may_not_grow.is_none() {
        remove_stateful_set(context, cluster, set).await?;
        // Only now, or the old StatefulSet would recreate them with the old size.
        claims::discard(context, cluster, &plan).await?;
    }
    write_release(context, valid, group, &record, &observed.known).await?;
    let keep_claim_size = may_not_grow.is_some();
    run_nodes(context, valid, group, set, record, replicas, keep_claim_size).await?;
    match held {
        Held::No => {}
        Held::Begun(name) => agenda.begun.push(name),
        Held::UntilAsked => agenda.is_held = true,
        Held::Until(operation, permit) => agenda.waiting.push((operation, permit)),
    }
    let resize = may_not_grow.or(may_not_lower).map(Problem::ResizeRefused);
    Ok(refusal.map(Problem::Refused).or(resize))
}

/// Refuses new nodes that would get somebody else's volume: a StatefulSet mounts whichever claim has the name.
async fn check_volumes(
    context: &Context,
    valid: &ValidCluster,
    set: &str,
    ordinals: Range<i32>,
) -> Result<(), Error> {
    let api = context.api::<PersistentVolumeClaim>(&valid.namespace);
    for ordinal in ordinals {
        let name = names::claim(&names::pod(set, ordinal));
        let claim = api.get_metadata_opt(&name).await;
        let claim = claim.map_err(Error::api(format!("read the volume {name}")))?;
        if let Some(label) = claim.and_then(|claim| names::foreign_label(claim.labels(), &valid.name)) {
            return Err(Error::VolumeTaken { name, label });
        }
    }
    Ok(())
}

/// Chooses what the nodes of a group run, and whether something is held back. If the API server would refuse the new pods,
/// returns the refusal and keeps the recorded release, so that a pod that is evicted meanwhile can still come back.
async fn choose_release(
    context: &Context,
    valid: &ValidCluster,
    group: &Group,
    set: &NodeSet,
    is_broken: bool,
    now: Timestamp,
) -> Result<(Record, Held, Option<String>), Error> {
    let built = build::release(valid, group);
    let (chosen, held) = release::choose(group, set.record.clone(), built, &valid.schedule, is_broken, now);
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

/// Writes the record of a release, and its configuration.
async fn write_release(
    context: &Context,
    valid: &ValidCluster,
    group: &Group,
    record: &Record,
    known: &Known,
) -> Result<(), Error> {
    // The record comes first: should the operator stop here, the next one goes on with the same release.
    let written = build::record(valid, &group.set, record);
    apply(context, valid, known.of(&written), &written).await?;
    let config = build::config_map(valid, &record.release);
    apply(context, valid, known.of(&config), &config).await.map(drop)
}

/// Applies the nodes of a group, which run what was settled.
async fn run_nodes(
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
    let nodes = build::Nodes {
        set: &group.set,
        group: group.name.as_deref(),
        replicas,
        claim_size: kept.as_ref().unwrap_or(&group.volume_size),
        // The claim template is immutable, and a group can come back with another class while it is being retired.
        storage_class_name: live.map_or(group.storage_class_name.as_deref(), volumes::template_class),
        template: record.release.template.clone(),
    };
    let desired = build::stateful_set(valid, nodes);
    if let Some(applied) = apply(context, valid, live.map(|live| &live.metadata), &desired).await? {
        set.stateful_set = Some(applied);
    }
    set.record = Some(record);
    Ok(())
}

/// Takes away the pods of a group that is no longer wanted as its nodes leave the cluster, and then the StatefulSet. Nodes that
/// fail get the image that is wanted now: what they have may be nowhere else, and nobody can correct them any more.
async fn retire(
    context: &Context,
    valid: &ValidCluster,
    name: &str,
    set: &mut NodeSet,
    account: Option<&ClusterStatus>,
) -> Result<(), Error> {
    let replicas = steering::replicas(name, 0, set.replicas(), account);
    let Some(live) = &set.stateful_set else {
        return Ok(());
    };
    let api = context.api::<StatefulSet>(&valid.namespace);
    if set.pods.iter().any(pods::is_failing) && build::node_image(live) != Some(valid.image.as_str()) {
        context.metrics.wrote(Verb::Patch, "StatefulSet");
        let container = json!({"name": build::CONTAINER, "image": valid.image});
        let template = json!({"spec": {"containers": [container]}});
        let patch =
            Patch::Strategic(json!({"metadata": {"uid": live.uid()}, "spec": {"template": template}}));
        let cured = api.patch(name, &PatchParams::default(), &patch).await;
        set.stateful_set = Some(cured.map_err(Error::api(format!("change the image of {name}")))?);
        return Ok(());
    }
    if replicas == 0 && set.pods.is_empty() {
        context.metrics.wrote(Verb::Delete, "StatefulSet");
        let deleted = api.delete(name, &only_this(live.uid(), None)).await;
        deleted.map_err(Error::api(format!("remove the StatefulSet {name}")))?;
        set.stateful_set = None;
    } else if replicas < set.replicas() {
        context.metrics.wrote(Verb::Patch, "StatefulSet");
        let patch = Patch::Merge(json!({"metadata": {"uid": live.uid()}, "spec": {"replicas": replicas}}));
        let scaled = api.patch(name, &PatchParams::default(), &patch).await;
        set.stateful_set = Some(scaled.map_err(Error::api(format!("scale the StatefulSet {name}")))?);
    }
    Ok(())
}

/// Removes the StatefulSet but not its pods, so that one with another claim template can take its place.
async fn remove_stateful_set(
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
        ..only_this(live.uid(), live.resource_version())
    };
    let note = format!("the StatefulSet {name} is made anew with the new volume size; its pods go on");
    events::publish_action(context, cluster, "RemakingStatefulSet", note).await;
    context.metrics.wrote(Verb::Delete, "StatefulSet");
    let deleted = api.delete(&name, &params).await;
    deleted.map_err(Error::api(format!("remake the StatefulSet {name}")))?;
    let deadline = Instant::now() + REMOVAL;
    while Instant::now() < deadline {
        let left = api.get_metadata_opt(&name).await;
        if left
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

/// Notes on the volume of a node that it is about to be taken out of the cluster, so that whoever comes next knows that
/// nothing in it is needed once the node is out.
pub async fn mark_volume(context: &Context, observed: &Observed, node: &str) -> Result<(), Error> {
    let Some(status) = steering::account(&observed.nodes) else {
        return Ok(());
    };
    let member = status.nodes.iter().find(|member| member.name == node);
    let claim = names::claim(node);
    let claim = observed.claims().find(|found| found.name_any() == claim);
    let (Some(member), Some(claim)) = (member, claim) else {
        return Ok(());
    };
    let (name, namespace) = (claim.name_any(), claim.namespace().unwrap_or_default());
    context.metrics.wrote(Verb::Patch, "PersistentVolumeClaim");
    let patch = Patch::Merge(
        json!({"metadata": {"uid": claim.uid(), "annotations": {REMOVED: format!("{}/{}", status.cluster, member.id)}}}),
    );
    let api = context.api::<PersistentVolumeClaim>(&namespace);
    let marked = api.patch(&name, &PatchParams::default(), &patch).await;
    marked
        .map(drop)
        .map_err(Error::api(format!("mark the volume {name}")))
}

/// Removes the volumes of nodes that were taken out of the cluster, and their pods: what they had, others have. A pod that
/// is wanted again begins with an empty volume.
pub async fn release_volumes(
    context: &Context,
    observed: &Observed,
    status: &ClusterStatus,
) -> Result<(), Error> {
    let is_out = |claim: &&PersistentVolumeClaim| {
        let removed = claim
            .annotations()
            .get(REMOVED)
            .and_then(|removed| removed.split_once('/'));
        let mut nodes = status.nodes.iter();
        let is_out =
            |(cluster, id): (&str, &str)| cluster == status.cluster && nodes.all(|node| node.id != id);
        status.supervised && removed.is_some_and(is_out)
    };
    for claim in observed.claims().filter(is_out) {
        let (name, namespace) = (claim.name_any(), claim.namespace().unwrap_or_default());
        if claim.metadata.deletion_timestamp.is_none() {
            context.metrics.wrote(Verb::Delete, "PersistentVolumeClaim");
            let api = context.api::<PersistentVolumeClaim>(&namespace);
            let deleted = api.delete(&name, &only_this(claim.uid(), None)).await;
            unless_gone(deleted.map(drop), format!("remove the volume {name}"))?;
        }
        let pod = observed.pods().find(|pod| names::claim(&pod.name_any()) == name);
        if let Some(pod) = pod.filter(|pod| !pods::is_terminating(pod)) {
            context.metrics.wrote(Verb::Delete, "Pod");
            let (name, api) = (pod.name_any(), context.api::<Pod>(&namespace));
            let deleted = api.delete(&name, &only_this(pod.uid(), None)).await;
            unless_gone(deleted.map(drop), format!("remove the pod {name}"))?;
        }
    }
    Ok(())
}

/// Removes the configurations that no node runs any more and the records of groups that are gone, when all run what they are to run.
pub async fn prune(context: &Context, valid: &ValidCluster, observed: &Observed) -> Result<(), Error> {
    let is_unfinished = |set: &NodeSet| {
        let live = set.stateful_set.as_ref();
        live.is_none_or(|live| rollout::is_unfinished(live, &set.pods))
    };
    if observed.sets.values().any(is_unfinished) {
        return Ok(());
    }
    let records = observed.sets.values().filter_map(|set| set.record.as_ref());
    let wanted = records.filter_map(|record| record.release.template.spec.as_ref());
    let running = observed.pods().filter_map(|pod| pod.spec.as_ref());
    let in_use: Vec<&str> = wanted
        .chain(running)
        .flat_map(|spec| spec.volumes.iter().flatten())
        .filter_map(|volume| Some(volume.config_map.as_ref()?.name.as_str()))
        .collect();
    let prefix = names::config_prefix(&valid.name);
    let is_old = |name: &str| match name.strip_suffix(names::RELEASE_SUFFIX) {
        Some(set) => !observed.sets.contains_key(set),
        None => name.starts_with(&prefix) && !in_use.contains(&name),
    };
    let configs = observed.known.all::<ConfigMap>();
    for old in configs.filter(|config| config.name.as_deref().is_some_and(is_old)) {
        let name = old.name.clone().unwrap_or_default();
        check_owner(valid, "ConfigMap", old)?;
        context.metrics.wrote(Verb::Delete, "ConfigMap");
        let api = context.api::<ConfigMap>(&valid.namespace);
        let deleted = api.delete(&name, &only_this(old.uid.clone(), None)).await;
        unless_gone(deleted.map(drop), format!("remove the ConfigMap {name}"))?;
    }
    Ok(())
}

fn unless_gone(deleted: Result<(), kube::Error>, doing: String) -> Result<(), Error> {
    match deleted {
        Err(error) if !is_not_found(&error) => Err(Error::api(doing)(error)),
        _ => Ok(()),
    }
}
