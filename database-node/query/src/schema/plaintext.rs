//! The field values that become part of keys. An encrypted store keeps those in plain text, because they must sort.

use std::collections::BTreeSet;

use crate::error::{SchemaError, SchemaErrors};
use crate::schema::Schema;
use crate::schema::collection::Collection;
use crate::schema::definition::Definition;
use crate::values::path::FieldPath;

/// The apply version from which every node can read a definition with `plaintext`.
pub const PLAINTEXT_VERSION: u16 = 12;

impl Definition {
    /// Whether it needs [`PLAINTEXT_VERSION`].
    #[must_use]
    pub fn uses_plaintext(&self) -> bool {
        self.collections
            .values()
            .any(|collection| !collection.plaintext.is_empty())
    }
}

impl Collection {
    /// The fields in its index keys and ids. A reference only repeats an id, which is never encrypted.
    fn key_fields(&self) -> BTreeSet<String> {
        let indexed = self.indexes.iter().flat_map(|index| &index.paths);
        let inputs = indexed
            .chain(self.shard_by.as_ref().map(|shard_by| &shard_by.path))
            .flat_map(|path| match path.expression() {
                Some(expression) => Vec::from_iter(expression.fields()),
                None => vec![path],
            });
        let is_id = |path: &FieldPath| {
            path.is_id
                || self
                    .references
                    .iter()
                    .any(|reference| reference.path.segments == path.segments)
        };
        inputs
            .filter(|path| !is_id(path))
            .map(ToString::to_string)
            .collect()
    }
}

impl Schema {
    /// The fields, as `collection.field`, that are in keys without being listed in `plaintext`. During a migration, both
    /// versions have keys.
    #[must_use]
    pub fn unlisted_key_fields(&self) -> BTreeSet<String> {
        let mut unlisted = BTreeSet::new();
        for (name, collection) in self.models().flat_map(|model| &model.collections) {
            let mut fields = collection.key_fields();
            for version in self.models().filter_map(|model| model.collections.get(name)) {
                fields.retain(|field| !version.definition.plaintext.contains(field));
            }
            unlisted.extend(fields.iter().map(|field| format!("{name}.{field}")));
        }
        unlisted
    }

    /// Refuses the fields that would enter keys without being listed in `plaintext`. Those that `old` has in keys are on the
    /// disk already, and block no other change.
    ///
    /// # Errors
    /// One for each collection with such fields.
    pub fn refuse_new_plaintext(&self, old: Option<&Self>) -> Result<(), SchemaErrors> {
        let mut errors = Vec::new();
        for (name, collection) in &self.newest().collections {
            let stored = old
                .into_iter()
                .flat_map(Self::models)
                .filter_map(|model| model.collections.get(name));
            let mut accepted: BTreeSet<_> = stored.flat_map(|stored| stored.key_fields()).collect();
            accepted.extend(collection.definition.plaintext.iter().cloned());
            let exposed = Vec::from_iter(collection.key_fields().difference(&accepted).cloned());
            if !exposed.is_empty() {
                let (names, all) = (
                    exposed.join(", "),
                    [collection.definition.plaintext.clone(), exposed].concat(),
                );
                errors.push(SchemaError::new(
                    format!("collections.{name}"),
                    format!(
                        "the store is encrypted, but its index keys and ids are not, so the values of {names} would be on \
                         the disk in plain text; remove them from indexes and shardBy, or write plaintext: [{}]",
                        all.join(", ")
                    ),
                ));
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(SchemaErrors { errors })
        }
    }
}
