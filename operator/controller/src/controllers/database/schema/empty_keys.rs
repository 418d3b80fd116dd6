//! `kubectl apply` sends an update as a merge patch, in which a key without a value deletes the key. So `rule:` would remove a
//! row rule, and the nodes would never see the null that they refuse. Pure.

use kube::ResourceExt;
use pliant_crds::{PliantDatabase, RawObject};
use serde_json::{Value, json};

/// The manifest as kubectl has read it.
pub(super) fn manifest(database: &PliantDatabase) -> Option<&String> {
    database
        .annotations()
        .get("kubectl.kubernetes.io/last-applied-configuration")
}

/// `schema` with the nulls of the manifest.
pub(super) fn restored(database: &PliantDatabase, schema: &RawObject) -> RawObject {
    let manifest = manifest(database).and_then(|json| serde_json::from_str::<Value>(json).ok());
    let mut restored = json!(schema);
    if let Some(written) = manifest
        .as_ref()
        .and_then(|manifest| manifest.pointer("/spec/schema"))
    {
        restore(&mut restored, written);
    }
    serde_json::from_value(restored).unwrap_or_else(|_| schema.clone())
}

/// A patch replaces a list as a whole, with its nulls.
fn restore(stored: &mut Value, written: &Value) {
    let Some((stored, written)) = stored.as_object_mut().zip(written.as_object()) else {
        return;
    };
    for (key, value) in written {
        match stored.get_mut(key) {
            Some(member) => restore(member, value),
            None if value.is_null() => drop(stored.insert(key.clone(), Value::Null)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_query::Definition;

    use super::*;

    #[test]
    fn rule_without_a_value_reaches_the_nodes_unless_the_spec_was_corrected() {
        let schema = |collection: Value| json!({"version": 1, "collections": {"notes": collection}});
        let written = json!({"spec": {"schema": schema(json!({"rule": null}))}});
        let parse = |stored: Value| {
            let annotations =
                json!({"kubectl.kubernetes.io/last-applied-configuration": written.to_string()});
            let database = json!({"metadata": {"annotations": annotations}, "spec": {"cluster": "db", "schema": schema(stored)}});
            let database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
            let schema = restored(&database, database.spec.schema.as_ref().expect("a schema"));
            Definition::parse(&json!(schema).to_string())
        };
        assert_eq!(
            parse(json!({})).expect_err("no value").field,
            "collections.notes.rule"
        );
        assert!(parse(json!({"rule": "true"})).is_ok());
    }
}
