//! Which of several resources manages a database. Pure.

use kube::ResourceExt;
use pliant_crds::PliantDatabase;

/// Whether `other` is another resource for the same database.
pub(super) fn is_duplicate(database: &PliantDatabase, other: &PliantDatabase) -> bool {
    other.metadata.namespace == database.metadata.namespace
        && other.metadata.name != database.metadata.name
        && other.spec.cluster == database.spec.cluster
        && other.database_name() == database.database_name()
}

/// The name of the resource that manages the database instead of `database`: the oldest one. The fields that decide this
/// are immutable, so all resources agree.
pub(super) fn other_owner<'a>(
    database: &PliantDatabase,
    all: impl IntoIterator<Item = &'a PliantDatabase>,
) -> Option<String> {
    let age = |resource: &PliantDatabase| (resource.creation_timestamp(), resource.name_any());
    let duplicates = all.into_iter().filter(|other| is_duplicate(database, other));
    let oldest = duplicates.map(age).min().filter(|oldest| *oldest < age(database));
    oldest.map(|(_, name)| name)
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
