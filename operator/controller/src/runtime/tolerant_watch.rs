//! Watches custom resources, and skips those that cannot be parsed.
//!
//! The API server accepts more than the operator does, such as a schema that is nested a thousand levels deep. Otherwise one
//! such resource in any namespace would fail the whole list.

use std::borrow::Cow;

use futures::{Stream, TryStreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::api::ListParams;
use kube::runtime::watcher::{self, Event, watcher};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::context::Context;
use super::resources::Namespaced;

/// A resource, or else its identity. Unlike kube's `DeserializeGuard`, it has no limit on the depth of what it skips.
#[derive(Clone, Debug)]
struct Parsed<K>(Result<K, ObjectMeta>);

#[derive(Deserialize)]
struct Unparsed {
    metadata: Identity,
}

/// `managedFields` are as deep as the resource.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    name: Option<String>,
    namespace: Option<String>,
    resource_version: Option<String>,
}

impl<'de, K: Namespaced> Deserialize<'de> for Parsed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        let error = match serde_json::from_str(raw.get()) {
            Ok(resource) => return Ok(Self(Ok(resource))),
            Err(error) => error,
        };
        let Unparsed { metadata } = serde_json::from_str(raw.get()).map_err(D::Error::custom)?;
        let Identity {
            name,
            namespace,
            resource_version,
        } = metadata;
        tracing::warn!(kind = %K::kind(&()), namespace, name, %error, "Cannot parse a resource; ignoring it");
        Ok(Self(Err(ObjectMeta {
            name,
            namespace,
            resource_version,
            ..ObjectMeta::default()
        })))
    }
}

impl<K: Namespaced> Resource for Parsed<K> {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind(dynamic: &()) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &()) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &()) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &()) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.as_ref().map_or_else(|identity| identity, K::meta)
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.as_mut().map_or_else(|identity| identity, K::meta_mut)
    }
}

/// Watches one kind in the operator's namespaces.
pub fn watch<K: Namespaced>(
    context: &Context,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send + use<K> {
    // A store publishes a relist only after its last page, and a controller skips resources that are not in its store.
    let unpaged = watcher::Config {
        page_size: None,
        ..watcher::Config::default()
    };
    watcher(context.watched::<Parsed<K>>(), unpaged).try_filter_map(|event| {
        std::future::ready(Ok(match event {
            Event::Init => Some(Event::Init),
            Event::InitDone => Some(Event::InitDone),
            Event::InitApply(Parsed(parsed)) => parsed.ok().map(Event::InitApply),
            Event::Apply(Parsed(parsed)) => parsed.ok().map(Event::Apply),
            Event::Delete(Parsed(parsed)) => parsed.ok().map(Event::Delete),
        }))
    })
}

/// Fails without the CRD or the RBAC rules of a kind.
pub async fn check_access<K: Namespaced>(context: &Context) -> kube::Result<()> {
    let api = context.watched::<Parsed<K>>();
    api.list(&ListParams::default().limit(1)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use kube::api::{ObjectList, WatchEvent};
    use pliant_crds::PliantDatabase;

    use super::*;

    #[test]
    fn deeply_nested_resource_fails_no_list_and_no_watch() {
        let resource = |depth| {
            let nested = format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
            format!(
                r#"{{"metadata": {{"resourceVersion": "7"}}, "spec": {{"cluster": "shop", "schema": {nested}}}}}"#
            )
        };
        let list = format!(
            r#"{{"kind": "List", "metadata": {{}}, "items": [{}, {}]}}"#,
            resource(5_000),
            resource(1)
        );
        let list: ObjectList<Parsed<PliantDatabase>> = serde_json::from_str(&list).expect("a list");
        assert_eq!(
            Vec::from_iter(list.iter().map(|item| item.0.is_ok())),
            [false, true]
        );
        let event = format!(r#"{{"type": "ADDED", "object": {}}}"#, resource(5_000));
        let event: WatchEvent<Parsed<PliantDatabase>> = serde_json::from_str(&event).expect("an event");
        assert!(matches!(event, WatchEvent::Added(added) if added.meta().resource_version.is_some()));
    }
}
