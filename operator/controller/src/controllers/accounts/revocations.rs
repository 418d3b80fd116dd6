//! The list of the API keys that the operator has revoked in a namespace's clusters. A restore deletes them before any node starts.
//!
//! Its ConfigMap has no owner, because backups outlive clusters and users. Key names are random, so one list serves all
//! clusters, including one that is restored under another name.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use pliant_crds::PliantUser;
use pliantdb_core::ApiKeyName;
use serde_json::json;

use crate::metrics::Verb;
use crate::runtime::context::Context;
use crate::runtime::error::{api_message, is_conflict};
use crate::runtime::fingerprint::fingerprint;
use crate::runtime::names::{REVOKED_KEYS, REVOKED_KEYS_ENTRY};
use crate::runtime::resource_events;

/// Distinguishes the operator's API keys from others of the same user.
pub(super) const KEY_PREFIX: &str = "pliant-operator.";
/// The list becomes an environment variable, which Linux limits to 128 KiB.
const MAX_KEYS: usize = 1_500;
/// Users are reconciled concurrently.
const MAX_CONFLICTS: usize = 16;

/// The start of the names of a user's keys. It identifies the tenant.
pub(super) fn key_prefix(user: &PliantUser) -> String {
    let tenant = user.subject().tenant.map(|tenant| fingerprint(&tenant) + ".");
    format!("{KEY_PREFIX}{}", tenant.unwrap_or_default())
}

/// Adds keys that are about to be revoked. A failure must not prevent that, so it only causes an event.
pub(super) async fn record(context: &Context, user: &PliantUser, keys: &[String]) {
    // A name can come from the Secret, which a tenant may edit.
    let prefix = key_prefix(user);
    let is_own = |key: &&String| key.starts_with(&prefix) && key.parse::<ApiKeyName>().is_ok();
    let keys = Vec::from_iter(keys.iter().filter(is_own).cloned());
    let (namespace, mut conflicts) = (user.subject().cluster_namespace, 0);
    while let Err(error) = append(context, namespace, &keys).await {
        conflicts += 1;
        if !is_conflict(&error) || conflicts == MAX_CONFLICTS {
            let note = format!(
                "cannot add {} to the ConfigMap {REVOKED_KEYS}, so a restore may bring these keys back: {}",
                keys.join(", "),
                api_message(&error)
            );
            return resource_events::warning(context, user, "RevocationNotRecorded", &note).await;
        }
    }
}

async fn append(context: &Context, namespace: &str, keys: &[String]) -> Result<(), kube::Error> {
    if keys.is_empty() {
        return Ok(());
    }
    let api = context.api::<ConfigMap>(namespace);
    let mut list = api.get_opt(REVOKED_KEYS).await?.unwrap_or_default();
    let names = list
        .data
        .get_or_insert_default()
        .entry(REVOKED_KEYS_ENTRY.into())
        .or_default();
    *names = extended(names, keys);
    if let Some(version) = list.resource_version() {
        context.metrics.record_write(Verb::Patch, "ConfigMap");
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "data": list.data}));
        api.patch(REVOKED_KEYS, &PatchParams::default(), &patch).await?;
    } else {
        context.metrics.record_write(Verb::Create, "ConfigMap");
        list.metadata.name = Some(REVOKED_KEYS.into());
        api.create(&PostParams::default(), &list).await?;
    }
    Ok(())
}

/// The newest names come first. A full list loses the oldest name of the namespace with the most, so that no tenant can displace
/// the others.
fn extended(list: &str, keys: &[String]) -> String {
    let earlier = list
        .split(',')
        .filter(|name| !name.is_empty() && keys.iter().all(|key| key != name));
    let mut names = Vec::from_iter(keys.iter().map(String::as_str).chain(earlier));
    while names.len() > MAX_KEYS {
        let mut owners = BTreeMap::<_, (usize, usize)>::new();
        for (position, name) in names.iter().enumerate() {
            let (count, oldest) = owners
                .entry(name.split('.').nth(2).and(name.split('.').nth(1)))
                .or_default();
            (*count, *oldest) = (*count + 1, position);
        }
        names.remove(owners.into_values().max().unwrap_or_default().1);
    }
    names.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_keeps_the_newest_names_once() {
        assert_eq!(extended("", &["a".into()]), "a");
        assert_eq!(extended("b,a", &["c".into(), "b".into()]), "c,b,a");
        let full = Vec::from_iter((0..MAX_KEYS).map(|key| key.to_string()));
        assert_eq!(extended("oldest", &full), full.join(","));
        let flood = Vec::from_iter(full.iter().map(|key| format!("{KEY_PREFIX}tenant.{key}.{key}")));
        assert!(extended("pliant-operator.own", &flood).ends_with(",pliant-operator.own"));
    }
}
