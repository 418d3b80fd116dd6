//! Server-side apply of a cluster's objects, skipping requests that would change nothing.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::apply_cache::Key;
use super::context::Context;
use super::error::Error;
use super::fingerprint::fingerprint;
use super::{inheritance, names};
use crate::controllers::cluster::validate::ValidCluster;
use crate::metrics::Verb;

/// Applies one object, and returns it if a request was sent. `found` is the metadata that this reconciliation has
/// already listed. Without it the object is read by name, because it may exist without the cluster's labels.
///
/// # Errors
/// If the object has another owner or is being deleted, or the request fails.
pub async fn apply<K>(
    context: &Context,
    cluster: &ValidCluster,
    found: Option<&ObjectMeta>,
    desired: &K,
) -> Result<Option<K>, Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Serialize,
{
    let desired = &mut desired.clone();
    inheritance::inherit(desired.meta_mut(), &cluster.inherited);
    let desired = &*desired;
    let (kind, name) = (K::kind(&()).into_owned(), desired.name_any());
    let api = context.api::<K>(&cluster.namespace);
    let read = match found {
        Some(_) => None,
        None => {
            let read = api.get_metadata_opt(&name).await;
            read.map_err(Error::api(format!("read the {kind} {name}")))?
        }
    };
    let live = found.or(read.as_ref().map(|read| &read.metadata));
    let key = Key {
        kind,
        name,
        namespace: cluster.namespace.clone(),
        cluster: cluster.name.clone(),
    };
    let desired_hash = fingerprint(desired);
    if let Some(live) = live {
        check_owner(cluster, &key.kind, live)?;
        if context.apply_cache.is_current(&key, &desired_hash, live) {
            return Ok(None);
        }
    }
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    context.metrics.record_write(Verb::Patch, &key.kind);
    let result = api
        .patch(&key.name, &params, &Patch::Apply(desired))
        .await
        .map_err(Error::api(format!("apply the {} {}", key.kind, key.name)))?;
    context.apply_cache.record(key, desired_hash, result.meta());
    Ok(Some(result))
}

/// Delete parameters with preconditions, so that a newer object with the same name is not deleted.
pub fn with_preconditions(uid: Option<String>, resource_version: Option<String>) -> DeleteParams {
    DeleteParams {
        preconditions: Some(Preconditions {
            uid,
            resource_version,
        }),
        ..DeleteParams::default()
    }
}

/// Fails if an object has another owner or is being deleted.
///
/// An ownerless object with this cluster's labels is adopted: an earlier cluster of the same name left it behind
/// (`--cascade=orphan`). An object that an earlier cluster still owns is about to be garbage-collected.
pub fn check_owner(cluster: &ValidCluster, kind: &str, live: &ObjectMeta) -> Result<(), Error> {
    let name = live.name.clone().unwrap_or_default();
    let owner = live
        .owner_references
        .iter()
        .flatten()
        .find(|owner| owner.controller == Some(true));
    let labelled = live.labels.as_ref().is_some_and(|live| {
        names::labels(&cluster.name)
            .iter()
            .all(|(key, value)| live.get(key) == Some(value))
    });
    let ours = owner.map_or(labelled, |owner| owner.uid == cluster.uid);
    let earlier =
        owner.is_some_and(|owner| owner.kind == cluster.owner.kind && owner.name == cluster.owner.name);
    if ours && live.deletion_timestamp.is_none() {
        Ok(())
    } else if ours || earlier {
        Err(Error::Terminating {
            kind: kind.into(),
            name,
        })
    } else {
        Err(Error::NameTaken {
            kind: kind.into(),
            name,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
    use k8s_openapi::jiff::Timestamp;

    fn live(owner: Option<(&str, &str)>, labels: bool) -> ObjectMeta {
        ObjectMeta {
            name: Some("shop".into()),
            labels: labels.then(|| names::labels("shop")),
            owner_references: owner.map(|(kind, uid)| {
                vec![OwnerReference {
                    kind: kind.into(),
                    name: "shop".into(),
                    uid: uid.into(),
                    controller: Some(true),
                    ..OwnerReference::default()
                }]
            }),
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn only_own_and_orphaned_objects_are_touched() {
        let cluster = samples::valid_cluster();
        let check = |owner, labels| check_owner(&cluster, "Service", &live(owner, labels));
        let own = Some(("PliantCluster", "u-1"));
        assert!(check(own, true).is_ok());
        assert!(check(own, false).is_ok());
        assert!(check(None, true).is_ok());
        assert!(matches!(check(None, false), Err(Error::NameTaken { .. })));
        assert!(matches!(
            check(Some(("Other", "u-2")), true),
            Err(Error::NameTaken { .. })
        ));
        assert!(matches!(
            check(Some(("PliantCluster", "u-0")), true),
            Err(Error::Terminating { .. })
        ));
        let mut terminating = live(own, false);
        terminating.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        assert!(matches!(
            check_owner(&cluster, "Service", &terminating),
            Err(Error::Terminating { .. })
        ));
    }
}
