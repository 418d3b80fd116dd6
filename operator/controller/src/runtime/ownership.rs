//! Which of several resources manages a database, a user or a role. Pure.

use kube::ResourceExt;
use pliant_crds::{PliantDatabase, PliantRole, PliantUser, Subject};

use super::resources::Namespaced;

/// A resource that manages something in a cluster.
pub trait Manager: Namespaced {
    fn subject(&self) -> Subject<'_>;
}

impl Manager for PliantDatabase {
    fn subject(&self) -> Subject<'_> {
        Self::subject(self)
    }
}

impl Manager for PliantUser {
    fn subject(&self) -> Subject<'_> {
        Self::subject(self)
    }
}

impl Manager for PliantRole {
    fn subject(&self) -> Subject<'_> {
        Self::subject(self)
    }
}

/// Whether `other` is another resource with the same subject.
pub fn is_duplicate<K: Manager>(resource: &K, other: &K) -> bool {
    let id = |of: &K| (of.namespace(), of.name_any());
    id(other) != id(resource) && other.subject().is_same(&resource.subject())
}

/// The name of the resource that manages the subject instead of `resource`: the oldest one. The fields that decide this
/// are immutable, so all resources agree.
pub fn other_owner<'a, K: Manager>(resource: &K, all: impl IntoIterator<Item = &'a K>) -> Option<String> {
    let age = |resource: &K| {
        (
            resource.creation_timestamp(),
            resource.name_any(),
            resource.namespace(),
        )
    };
    let duplicates = all.into_iter().filter(|other| is_duplicate(resource, other));
    let oldest = duplicates.map(age).min().filter(|oldest| *oldest < age(resource));
    oldest.map(|(_, name, namespace)| match namespace {
        Some(other) if resource.namespace().as_ref() != Some(&other) => format!("{other}/{name}"),
        _ => name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn resource(name: &str, second: u8, spec: Value) -> PliantDatabase {
        let created = format!("2026-12-18T00:00:0{second}Z");
        let metadata = json!({"name": name, "namespace": "store", "creationTimestamp": created});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a PliantDatabase")
    }

    #[test]
    fn the_oldest_resource_owns_the_database_and_names_break_ties() {
        let all = [
            resource("orders", 1, json!({"cluster": "shop"})),
            resource("a-later", 2, json!({"cluster": "shop", "name": "orders"})),
            resource("same-second", 1, json!({"cluster": "shop", "name": "orders"})),
            resource("elsewhere", 0, json!({"cluster": "other", "name": "orders"})),
        ];
        let owners = all.each_ref().map(|database| other_owner(database, &all));
        assert_eq!(owners, [None, Some("orders".into()), Some("orders".into()), None]);
    }
}
