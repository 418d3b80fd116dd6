//! Describes the difference between two schemas, one line per change.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Status, ViewState};
use crate::schema::Schema;
use crate::schema::definition::Queue;
use crate::schema::model::Model;

/// The parts of a model by their path, as JSON. A part that is empty has no details.
fn parts(model: &Model) -> BTreeMap<String, String> {
    fn json(value: &impl Serialize) -> String {
        serde_json::to_string(value).unwrap_or_default()
    }
    let (definition, mut parts) = (&model.definition, BTreeMap::new());
    parts.extend(
        (definition.queue != Queue::default()).then(|| ("queue".to_owned(), json(&definition.queue))),
    );
    parts.extend(definition.cors.iter().map(|cors| ("cors".to_owned(), json(cors))));
    parts.extend(
        definition
            .migration
            .iter()
            .map(|migration| ("migration".to_owned(), json(migration))),
    );
    parts.extend(
        definition
            .endpoints
            .iter()
            .map(|(name, endpoint)| (format!("endpoints.{name}"), json(endpoint))),
    );
    for (name, collection) in &model.collections {
        let (at, definition) = (format!("collections.{name}"), &collection.definition);
        parts.insert(at.clone(), String::new());
        parts.extend(
            definition
                .fields
                .iter()
                .map(|(name, field)| (format!("{at}.fields.{name}"), json(field))),
        );
        parts.extend(
            definition
                .relations
                .iter()
                .map(|(name, relation)| (format!("{at}.relations.{name}"), json(relation))),
        );
        parts.extend(
            collection
                .indexes
                .iter()
                .map(|index| (format!("{at} {index}"), String::new())),
        );
        parts.extend(
            definition
                .rule
                .iter()
                .map(|rule| (format!("{at}.rule"), json(rule))),
        );
        parts.extend(
            definition
                .description
                .iter()
                .map(|text| (format!("{at}.description"), json(text))),
        );
        parts.extend(
            definition
                .shard_by
                .iter()
                .map(|field| (format!("{at}.shardBy"), json(field))),
        );
        parts.extend(
            definition
                .plaintext
                .iter()
                .map(|field| (format!("{at}.plaintext {field}"), String::new())),
        );
        parts.extend(definition.strict.then(|| (format!("{at}.strict"), String::new())));
    }
    parts
}

/// Empty if the new schema need not be installed.
pub(super) fn describe(old: Option<&Schema>, new: &Schema, status: &Status) -> Vec<String> {
    let (current, newest) = (new.current().version(), new.newest().version());
    let mut changes: Vec<String> = match old.map(|old| (old.current().version(), old.newest().version())) {
        None => Some(format!("declare version {current}")),
        Some(versions) if versions == (current, newest) => None,
        Some(_) if current != newest => Some(format!(
            "open the migration from version {current} to {newest}; both are served until it is confirmed"
        )),
        Some((from, to)) if from == current => Some(format!(
            "roll back to version {from}; values that only version {to} has are deleted"
        )),
        Some((from, to)) if from != to => Some(format!(
            "confirm version {to}; version {from} is no longer served, and dropped fields are deleted"
        )),
        Some((from, _)) => Some(format!(
            "replace version {from} with {current}, which also serves its clients"
        )),
    }
    .into_iter()
    .collect();
    if old.is_some_and(|old| old.record.next.is_some()) {
        for (name, fields) in new
            .record
            .conversion
            .iter()
            .flat_map(|conversion| &conversion.kept)
        {
            changes.extend(fields.iter().map(|field| {
                format!(
                    "keep the values of {name}.{field}, which version {current} uses without a declaration"
                )
            }));
        }
    }
    let (before, after) = (
        old.map(|old| parts(old.newest())).unwrap_or_default(),
        parts(new.newest()),
    );
    for (path, value) in &after {
        match before.get(path) {
            None => changes.push(format!("add {path}")),
            Some(other) if other == value => {}
            Some(other) if other.len() + value.len() < 160 => {
                changes.push(format!("change {path} from {other} to {value}"));
            }
            Some(_) => changes.push(format!("change {path}")),
        }
    }
    changes.extend(
        before
            .keys()
            .filter(|path| !after.contains_key(*path))
            .map(|path| format!("remove {path}")),
    );
    let disabled = old
        .into_iter()
        .flat_map(|old| old.newest().faults())
        .filter_map(|(name, _)| name);
    let enabled = disabled.filter(|name| {
        new.newest()
            .endpoints
            .get(*name)
            .is_some_and(|endpoint| endpoint.fault().is_none())
    });
    changes.extend(enabled.map(|name| format!("enable endpoints.{name}")));
    let all = status
        .indexes
        .iter()
        .chain(&status.checks)
        .chain(&status.conversions);
    let failed = all
        .filter(|progress| progress.state == ViewState::Failed)
        .map(|progress| format!("collections.{} {}", progress.collection, progress.name));
    changes.extend(
        failed
            .filter(|path| after.contains_key(path) || !before.contains_key(path))
            .map(|path| format!("rebuild {path}")),
    );
    if new.record.is_corrected && old.is_some_and(|old| !old.record.is_corrected) {
        let indexes = new
            .models()
            .flat_map(|model| &model.collections)
            .flat_map(|(name, collection)| {
                let corrected = collection.indexes.iter().filter(|index| index.has_corrections());
                corrected.map(move |index| format!("collections.{name} {index}"))
            });
        let known: BTreeSet<_> = indexes
            .filter(|path| !changes.contains(&format!("add {path}")))
            .collect();
        changes.extend(known.into_iter().map(|path| format!("rebuild {path}")));
    }
    if let Some((before, after)) = old
        .and_then(|old| old.record.conversion.as_ref())
        .zip(new.record.conversion.as_ref())
        && before.until != after.until
    {
        changes.push("change when stored documents may be converted".to_owned());
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::super::evolution;
    use super::*;
    use crate::Definition;

    #[test]
    fn applying_the_same_definition_enables_a_stored_endpoint_with_a_relation() {
        let source = "
version: 1
collections: {c: {fields: {up: {type: string}}, relations: {parent: {collection: c, field: up}}}}
endpoints: {e: {from: c, select: [parent.up]}}";
        let status = Status::default();
        let apply = |old| evolution::apply(old, &status, Definition::parse(source).unwrap()).unwrap();
        let mut stored = apply(None);
        stored.current.is_extended = false;
        assert!(!serde_json::to_string(&stored).unwrap().contains("extended"));
        let old = Schema::load(&stored, 1).unwrap();
        let new = Schema::compile(&apply(Some(&old)), 2).unwrap();
        assert_eq!(describe(Some(&old), &new, &status), ["enable endpoints.e"]);
    }
}
