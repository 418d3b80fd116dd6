//! The views that a schema needs.
//!
//! Besides its indexes, each collection has a view of its invalid documents. That view changes whenever the rules for writing
//! the collection do, so the state machine rejects a write that was validated by older rules.

use std::collections::BTreeMap;

use pliantdb_core::{CollectionName, Error, Key as _, ViewDefinition, ViewEntry, ViewName, ViewPolicy};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::Violations;
use crate::execution::protocol::RawDocument;
use crate::schema::Schema;
use crate::schema::index::Index;
use crate::schema::shard_key::SHARD_BY_VIEW;
use crate::values::json::Doc;
use crate::values::path::FieldPath;

/// Starts the names of the views, collections, namespaces and APIs that PliantDB itself uses.
pub const RESERVED_PREFIX: &str = "pliantdb.";
/// Has no entries. Building it converts the collection's stored documents after a migration.
pub const CONVERSION_VIEW: &str = "pliantdb.conversion";
/// Its key is `false` if a migration would lose a value, and `true` otherwise. Its value is the [`Violations`].
pub(crate) const INVALID_VIEW: &str = "pliantdb.invalid";
const INDEX_VALUE: &[u8] = b"0";
const GUARD_PREFIX: &str = "pliantdb.guards.";
const COLOCATED_GUARD_PREFIX: &str = "pliantdb.guards.shardBy.";
/// The guards of the keys of failed unique indexes.
pub(crate) const UNIQUE_GUARDS: &str = "pliantdb.guards.unique";
const QUEUE_PREFIX: &str = "pliantdb.queue.";

#[must_use]
pub fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED_PREFIX)
}

/// Whether PliantDB keeps a collection for itself. Listings and the change feed omit those.
#[must_use]
pub fn is_system_collection(collection: &CollectionName) -> bool {
    is_guard_collection(collection) || is_queue_collection(collection)
}

/// Whether a collection holds tasks or functions.
#[must_use]
pub fn is_queue_collection(collection: &CollectionName) -> bool {
    collection.as_str().starts_with(QUEUE_PREFIX)
}

/// Whether a collection holds the guards of references, which dumps omit.
#[must_use]
pub fn is_guard_collection(collection: &CollectionName) -> bool {
    collection.as_str().starts_with(GUARD_PREFIX)
}

/// Whether it holds the guards of a collection with `shardBy`, which are placed like their documents.
#[must_use]
pub fn is_colocated_guard_collection(collection: &CollectionName) -> bool {
    collection.as_str().starts_with(COLOCATED_GUARD_PREFIX)
}

fn hash(value: &impl Serialize) -> u64 {
    xxh3_64(&serde_json::to_vec(value).unwrap_or_default())
}

impl Schema {
    pub(crate) fn guard_collection(&self, target: &CollectionName) -> Result<CollectionName, Error> {
        let prefix = self
            .shard_field(target)
            .map_or(GUARD_PREFIX, |_| COLOCATED_GUARD_PREFIX);
        Ok(format!("{prefix}{:016x}", xxh3_64(target.as_str().as_bytes())).parse()?)
    }

    /// The views of all versions, in a fixed order.
    #[must_use]
    pub fn views(&self) -> Vec<ViewDefinition> {
        let mut views = BTreeMap::new();
        for (_, owned) in self.owned_collections() {
            let collection = &owned.name;
            let mut add = |name: Option<ViewName>, version, policy| {
                let view = name.map(|name| ViewDefinition {
                    collection: collection.clone(),
                    name,
                    version,
                    policy,
                    reduces: false,
                });
                views.extend(view.map(|view| ((view.collection.clone(), view.name.clone()), view)));
            };
            let versions = || {
                self.models()
                    .filter_map(|model| model.collections.get(collection))
            };
            for index in versions().flat_map(|collection| &collection.indexes) {
                add(
                    Some(index.view.clone()),
                    index.version(),
                    if index.unique {
                        ViewPolicy::Unique
                    } else {
                        ViewPolicy::Eager
                    },
                );
            }
            let rules: Vec<_> = versions()
                .map(|collection| (&collection.definition.fields, collection.definition.strict))
                .collect();
            let steps = self
                .open_migration(collection)
                .and(self.newest().definition.migration.as_ref())
                .and_then(|migration| migration.steps.get(collection));
            add(
                INVALID_VIEW.parse().ok(),
                hash(&(rules, steps)),
                ViewPolicy::Eager,
            );
            if let Some(field) = self.shard_field(collection) {
                add(SHARD_BY_VIEW.parse().ok(), hash(&field), ViewPolicy::Eager);
            }
            if self.record.conversion.is_some() && self.is_migrating(collection) {
                add(CONVERSION_VIEW.parse().ok(), 0, ViewPolicy::Eager);
            }
        }
        views.into_values().collect()
    }

    pub(crate) fn index(&self, collection: &CollectionName, view: &ViewName) -> Option<&Index> {
        let mut indexes = self
            .models()
            .filter_map(|model| model.collections.get(collection))
            .flat_map(|collection| &collection.indexes);
        indexes.find(|index| index.view == *view)
    }

    /// A faster [`Schema::entries`] for many documents, which overwrites the previous document's entry. `None` for an index
    /// of an array, any other view, and during a migration.
    #[must_use]
    pub fn index_mapper(
        &self,
        collection: &CollectionName,
        view: &ViewName,
    ) -> Option<impl Fn(RawDocument<'_>, &mut Vec<ViewEntry>)> {
        let index = self.index(collection, view)?;
        if index.paths.iter().any(FieldPath::is_multiple) || self.is_migrating(collection) {
            return None;
        }
        Some(move |stored: RawDocument<'_>, entries: &mut Vec<ViewEntry>| {
            let doc = Doc::new(stored.id, stored.body);
            let mut entry = entries.pop().unwrap_or_else(|| ViewEntry {
                key: Vec::new(),
                value: INDEX_VALUE.to_vec(),
            });
            entry.key.clear();
            index.append_key(&doc, &mut entry.key);
            entries.push(entry);
        })
    }

    /// A stored document's entries in each of `views`.
    pub fn entries<'v>(
        &self,
        collection: &CollectionName,
        stored: RawDocument<'_>,
        views: impl Iterator<Item = &'v ViewName>,
    ) -> Vec<Vec<ViewEntry>> {
        let versions = self.models().filter_map(|model| {
            Some((
                model.collections.get(collection)?,
                self.body_in(model.version(), collection, stored),
            ))
        });
        let versions: Vec<_> = versions.collect();
        let docs: Vec<_> = versions
            .iter()
            .map(|(collection, body)| (collection, Doc::new(stored.id, body)))
            .collect();
        let entries = |view: &ViewName| {
            if view.as_str() == INVALID_VIEW {
                let mut violations = self
                    .open_migration(collection)
                    .map(|migration| migration.losses(stored.id, stored.body))
                    .unwrap_or_default();
                let key = violations.is_empty().encoded();
                for violation in versions
                    .last()
                    .map(|(collection, body)| collection.violations(body))
                    .unwrap_or_default()
                {
                    violations.extend(
                        violations
                            .iter()
                            .all(|loss| loss.field != violation.field)
                            .then_some(violation),
                    );
                }
                let value = (!violations.is_empty())
                    .then(|| serde_json::to_vec(&Violations(violations)).unwrap_or_default());
                return value.map(|value| ViewEntry { key, value }).into_iter().collect();
            }
            let keys = docs.iter().find_map(|(collection, doc)| {
                Some(
                    collection
                        .indexes
                        .iter()
                        .find(|index| index.view == *view)?
                        .keys(doc),
                )
            });
            keys.into_iter()
                .flatten()
                .map(|key| ViewEntry {
                    key,
                    value: INDEX_VALUE.to_vec(),
                })
                .collect()
        };
        views.map(entries).collect()
    }
}
