//! `shardBy`: the ids of a collection are `VALUE:REST`, and only `VALUE` decides their slot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use pliantdb_core::{
    Body, CollectionName, DEDUPLICATION_WINDOW, DocumentId, Error, Key as _, RequestId, ViewName, shorten,
};

use crate::error::{At, SchemaError, Violation, Violations, choices, ensure};
use crate::schema::definition::{self, Definition, FieldType};
use crate::schema::{Record, Schema, Version};
use crate::values::json::{Doc, Value};
use crate::values::path::{FieldPath, Shape};

/// Has no entries. It marks a collection with `shardBy`, and can be added, changed or removed only while that is empty.
pub const SHARD_BY_VIEW: &str = "pliantdb.shardBy";
/// Starts the name of a unique index that contains the `shardBy` field. The field's position follows.
pub(crate) const COLOCATED_VIEW: &str = "pliantdb.unique-at";

const SEPARATOR: char = ':';

/// The part of an id that is hashed if its collection has `shardBy`.
#[must_use]
pub fn id_prefix(id: &str) -> &str {
    id.split_once(SEPARATOR).map_or(id, |(prefix, _)| prefix)
}

/// Whether an error may report an id that violates `shardBy`. Violations travel between nodes as one string, so a document
/// that contains the keyword can cause a false positive.
#[must_use]
pub fn may_violate_shard_by(error: &Error) -> bool {
    matches!(error, Error::OtherType { reason, .. } if reason.contains("shardBy"))
}

/// The shard key of an encoded value of a `shardBy` field.
pub(crate) fn decode(mut key: &[u8]) -> Option<String> {
    String::decode(&mut key)
        .ok()
        .map(|value| id_prefix(&value).to_owned())
}

/// The shard key of the document that has a unique key, if the index contains the `shardBy` field.
#[must_use]
pub fn shard_key_of_unique(view: &ViewName, key: &[u8]) -> Option<String> {
    let position = view
        .as_str()
        .strip_prefix(COLOCATED_VIEW)?
        .split(['.', '-'])
        .next()?;
    let parts = key.get(1..)?;
    decode((0..position.parse().ok()?).try_fold(parts, |rest, _: usize| crate::values::key::skip(rest))?)
}

#[derive(Debug)]
pub(crate) struct ShardBy {
    pub(crate) path: FieldPath,
    /// Whether the field references a collection with `shardBy`. Its values then have a prefix themselves.
    is_nested: bool,
}

impl ShardBy {
    pub(crate) fn compile(
        name: &CollectionName,
        collection: &definition::Collection,
        model: &Definition,
    ) -> Result<Option<Self>, SchemaError> {
        let Some(field_name) = &collection.shard_by else {
            return Ok(None);
        };
        let at = format!("collections.{name}.shardBy");
        let field = collection.fields.get(field_name).ok_or_else(|| {
            let message = format!(
                "{:?} is not a declared top-level field; {}",
                shorten(field_name),
                choices(collection.fields.keys())
            );
            SchemaError::new(&at, message)
        })?;
        ensure(
            field.kind == FieldType::String && field.required && field.default.is_none(),
            &at,
            format_args!(
                "every document must give {field_name} as a string; declare it with type: string and required: true, and without a default"
            ),
        )?;
        let parent = field
            .references
            .as_ref()
            .and_then(|target| model.collections.get(target));
        Ok(Some(Self {
            path: Shape::declared(name.as_str(), collection)
                .parse(field_name, false)
                .at(&at)?,
            is_nested: parent.is_some_and(|parent| parent.shard_by.is_some()),
        }))
    }

    pub(crate) fn value(&self, doc: &Doc<'_>) -> Option<String> {
        match Value::of(doc.fields.get(self.path.top())?) {
            Value::String(value) => Some(value.into_owned()),
            _ => None,
        }
    }

    /// `None` if the body has no usable value, which [`ShardBy::violation`] then reports.
    pub(crate) fn prefixed(&self, id: &DocumentId, body: &str) -> Option<DocumentId> {
        format!("{}{SEPARATOR}{id}", self.value(&Doc::new("", body))?)
            .parse()
            .ok()
    }

    /// A missing value is left to the validation of fields.
    pub(crate) fn violation(&self, doc: &Doc<'_>) -> Option<Violation> {
        let value = self.value(doc)?;
        let (shown, prefix) = (shorten(&value), format!("{value}{SEPARATOR}"));
        let message = if value.is_empty() || (value.contains(SEPARATOR) && !self.is_nested) {
            format!(
                "is {shown:?}, but shardBy makes it the prefix of the id; give a value that is not empty and has no colon"
            )
        } else if doc.id.starts_with(&prefix) {
            return None;
        } else if let Err(error) = format!("{prefix}{}", doc.id).parse::<DocumentId>() {
            format!("is {shown:?}, but shardBy makes it the prefix of the id: {error}")
        } else {
            format!(
                "is {shown:?}, so shardBy requires an id that starts with {:?}; use such an id, or omit the id to generate one. \
                 To change the field, delete the document and insert a new one",
                shorten(&prefix)
            )
        };
        Some(Violation::new(self.path.top(), message))
    }
}

impl fmt::Display for ShardBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nesting = if self.is_nested {
            " (a reference to a collection with shardBy)"
        } else {
            ""
        };
        write!(f, "{}{nesting}", self.path)
    }
}

impl Definition {
    #[must_use]
    pub fn uses_shard_by(&self) -> bool {
        self.collections
            .values()
            .any(|collection| collection.shard_by.is_some())
    }
}

impl Schema {
    fn shard_by(&self, collection: &CollectionName) -> Option<&ShardBy> {
        self.owner(collection)?
            .collections
            .get(collection)?
            .shard_by
            .as_ref()
    }

    /// The field that a collection's `shardBy` names.
    #[must_use]
    pub fn shard_field(&self, collection: &CollectionName) -> Option<&str> {
        self.shard_by(collection).map(|shard_by| shard_by.path.top())
    }

    /// The record with which this schema replaces `old` at `now`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn record_after(&self, old: Option<&Self>, now: u64) -> Record {
        let mut resharded = old.map(|old| old.record.resharded.clone()).unwrap_or_default();
        resharded.retain(|_, at| Duration::from_millis(now.saturating_sub(*at)) <= 2 * DEDUPLICATION_WINDOW);
        let collections = old.into_iter().chain([self]).flat_map(Self::owned_collections);
        for name in collections.map(|(_, collection)| &collection.name) {
            if old.and_then(|old| old.shard_field(name)) != self.shard_field(name) {
                resharded.insert(name.clone(), now);
            }
        }
        Record {
            resharded,
            ..self.record.clone()
        }
    }

    /// Whether a request is older than the collection's `shardBy`. The record of its outcome is in the slot of its first
    /// document, so a retry would not find it.
    #[must_use]
    pub fn is_resharded_since(&self, collection: &CollectionName, request: RequestId) -> bool {
        self.record.resharded.get(collection) > Some(&request.millis())
    }

    /// Gives an id the prefix that `shardBy` requires, unless it has it.
    #[must_use]
    pub fn complete_id(&self, collection: &CollectionName, id: DocumentId, body: &Body) -> DocumentId {
        self.shard_by(collection)
            .filter(|shard_by| {
                shard_by
                    .violation(&Doc::new(id.as_str(), body.as_str()))
                    .is_some()
            })
            .and_then(|shard_by| shard_by.prefixed(&id, body.as_str()))
            .unwrap_or(id)
    }

    /// A schema with nothing but this one's `shardBy` fields, if it has any. Documents load into their slots under it, whether
    /// or not their other fields are valid.
    #[must_use]
    pub fn only_shard_fields(&self) -> Option<Self> {
        let mut definition = Definition::parse("version: 1").ok()?;
        for (_, collection) in self.owned_collections() {
            if let Some(name) = &collection.definition.shard_by {
                let field = definition::Field {
                    required: true,
                    ..definition::Field::of(FieldType::String)
                };
                let reduced = definition::Collection {
                    shard_by: Some(name.clone()),
                    fields: [(name.clone(), field)].into(),
                    ..definition::Collection::default()
                };
                definition.collections.insert(collection.name.clone(), reduced);
            }
        }
        let current = definition.uses_shard_by().then_some(Version {
            definition,
            epochs: BTreeMap::new(),
            oldest: 1,
            is_extended: false,
        })?;
        Self::load(
            &Record {
                current,
                next: None,
                conversion: None,
                resharded: BTreeMap::new(),
                is_corrected: false,
                is_limited: false,
            },
            0,
        )
        .ok()
    }

    /// Checks only that an id agrees with `shardBy`.
    ///
    /// # Errors
    /// [`Error::OtherType`].
    pub fn check_id(&self, collection: &CollectionName, id: &DocumentId, body: &Body) -> Result<(), Error> {
        let violation = self
            .shard_by(collection)
            .and_then(|shard_by| shard_by.violation(&Doc::new(id.as_str(), body.as_str())));
        violation.map_or(Ok(()), |violation| {
            Err(Violations::from(violation).into_error(collection, id))
        })
    }

    /// Both versions of a migration share their documents, and so their ids.
    pub(crate) fn check_shard_fields(&self) -> Result<(), SchemaError> {
        for (name, new) in &self.newest().collections {
            let field = self.shard_field(name);
            let is_kept = field
                .zip(self.open_migration(name))
                .is_none_or(|(field, migration)| migration.old_name(field) == Some(field));
            ensure(
                is_kept && new.shard_by.as_ref().map(ToString::to_string) == self.describe_shard_by(name),
                format_args!("collections.{name}.shardBy"),
                "a migration can change neither shardBy nor its field; declare a new collection, and copy the documents to it",
            )?;
        }
        Ok(())
    }

    /// Everything that decides which ids are valid.
    pub(crate) fn describe_shard_by(&self, collection: &CollectionName) -> Option<String> {
        self.shard_by(collection).map(ToString::to_string)
    }

    /// The collections whose `shardBy` differs from that in `old`.
    pub(crate) fn changed_shard_fields<'s>(&'s self, old: Option<&'s Self>) -> BTreeSet<&'s CollectionName> {
        let all = old.into_iter().chain([self]).flat_map(Self::owned_collections);
        all.map(|(_, collection)| &collection.name)
            .filter(|name| self.describe_shard_by(name) != old.and_then(|old| old.describe_shard_by(name)))
            .collect()
    }
}
