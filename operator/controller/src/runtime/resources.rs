//! Reading and updating the resources that refer to a cluster.

use std::fmt::Debug;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::api::{Patch, PatchParams};
use kube::{Resource, ResourceExt};
use pliant_crds::PliantCluster;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::context::Context;
use super::error::{Error, is_not_found};
use super::names;
use crate::metrics::Verb;

pub trait Namespaced:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Namespaced for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// Reads an object in the namespace of `neighbor`, if it exists.
pub async fn read<K: Namespaced>(
    context: &Context,
    neighbor: &impl Namespaced,
    name: &str,
) -> Result<Option<K>, Error> {
    let found = context
        .api::<K>(&neighbor.namespace().unwrap_or_default())
        .get_opt(name)
        .await;
    found.map_err(Error::api(format!("read the {} {name}", K::kind(&()))))
}

/// The cluster that a resource refers to, unless it is missing or being deleted.
pub async fn read_cluster(
    context: &Context,
    resource: &impl Namespaced,
    name: &str,
) -> Result<Option<PliantCluster>, Error> {
    cluster_in(context, &resource.namespace().unwrap_or_default(), name).await
}

/// Reads a cluster from the API server. `None` if it is missing or being deleted.
pub async fn cluster_in(
    context: &Context,
    namespace: &str,
    name: &str,
) -> Result<Option<PliantCluster>, Error> {
    let cluster = context.api::<PliantCluster>(namespace).get_opt(name).await;
    let cluster = cluster.map_err(Error::api(format!("read the PliantCluster {name}")))?;
    Ok(cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()))
}

pub fn cluster_not_found(name: &str) -> String {
    format!("spec.cluster: there is no PliantCluster {name} in this namespace")
}

/// Writes the status if it differs from `before`.
pub async fn write_status<K: Namespaced, S: Serialize + PartialEq>(
    context: &Context,
    resource: &K,
    before: Option<&S>,
    status: &S,
) -> Result<(), Error> {
    if before == Some(status) {
        return Ok(());
    }
    let (kind, name) = (K::kind(&()), resource.name_any());
    let patch = json!({"apiVersion": K::api_version(&()), "kind": kind, "metadata": {"uid": resource.uid()}, "status": status});
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    context.metrics.record_write(Verb::Patch, &kind);
    let api = context.api::<K>(&resource.namespace().unwrap_or_default());
    let written = api.patch_status(&name, &params, &Patch::Apply(&patch)).await;
    written
        .map(drop)
        .map_err(Error::api(format!("write the status of the {kind} {name}")))
}

/// A condition that keeps its transition time while its status is unchanged.
pub fn condition(
    resource: &impl Namespaced,
    before: &[Condition],
    type_: &str,
    (status, reason, message): (&str, &str, &str),
    now: Timestamp,
) -> Condition {
    let unchanged = before
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == status);
    Condition {
        type_: type_.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: resource.meta().generation,
        last_transition_time: unchanged.map_or(Time(now), |before| before.last_transition_time.clone()),
    }
}

/// Whether `duration` has passed between two times. The CRD admits only valid durations.
pub fn has_elapsed(duration: &pliant_crds::Duration, since: Timestamp, now: Timestamp) -> bool {
    let seconds = duration
        .seconds()
        .ok()
        .and_then(|seconds| i64::try_from(seconds).ok());
    seconds.is_some_and(|seconds| now.duration_since(since) >= SignedDuration::from_secs(seconds))
}

/// The API server stores whole seconds, so a finer time would differ from its stored copy.
pub fn now() -> Timestamp {
    Timestamp::from_second(Timestamp::now().as_second()).unwrap_or_default()
}

pub fn created_at(resource: &impl Namespaced) -> Timestamp {
    resource
        .creation_timestamp()
        .map(|Time(time)| time)
        .unwrap_or_default()
}

/// Changes labels or annotations with a merge patch, unless the object has been replaced.
pub async fn patch_metadata<K: Namespaced>(
    context: &Context,
    object: &K,
    mut metadata: Value,
) -> Result<(), Error> {
    let (kind, name) = (K::kind(&()), object.name_any());
    metadata["uid"] = json!(object.uid());
    context.metrics.record_write(Verb::Patch, &kind);
    let api = context.api::<K>(&object.namespace().unwrap_or_default());
    let patch = Patch::Merge(json!({"metadata": metadata}));
    let patched = api.patch(&name, &PatchParams::default(), &patch).await;
    patched
        .map(drop)
        .map_err(Error::api(format!("annotate the {kind} {name}")))
}

pub fn has_finalizer(resource: &impl Namespaced, finalizer: &str) -> bool {
    resource.finalizers().iter().any(|found| found == finalizer)
}

pub async fn set_finalizer<K: Namespaced>(
    context: &Context,
    resource: &K,
    finalizer: &str,
    is_present: bool,
) -> Result<(), Error> {
    if has_finalizer(resource, finalizer) == is_present {
        return Ok(());
    }
    let others = resource
        .finalizers()
        .iter()
        .map(String::as_str)
        .filter(|found| *found != finalizer);
    let finalizers: Vec<&str> = others.chain(is_present.then_some(finalizer)).collect();
    // The resource version protects the finalizers of other controllers.
    let patch =
        json!({"metadata": {"resourceVersion": resource.resource_version(), "finalizers": finalizers}});
    let (kind, name) = (K::kind(&()), resource.name_any());
    let api = context.api::<K>(&resource.namespace().unwrap_or_default());
    context.metrics.record_write(Verb::Patch, &kind);
    match api
        .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
        .await
    {
        Ok(_) => Ok(()),
        Err(error) if is_not_found(&error) && !is_present => Ok(()),
        Err(error) => Err(Error::api(format!("change the finalizers of the {kind} {name}"))(
            error,
        )),
    }
}
