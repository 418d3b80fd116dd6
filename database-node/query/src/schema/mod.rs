//! A database's declared schema: the current version, and the next one while a migration is open.
//!
//! `definition` is the YAML format, and `model` is one compiled version of it.

pub(crate) mod collection;
pub(crate) mod corrected;
pub mod definition;
pub(crate) mod extended;
pub(crate) mod group_keys;
pub(crate) mod index;
pub(crate) mod infer;
pub(crate) mod model;
pub(crate) mod plaintext;
pub(crate) mod relation;
pub(crate) mod shard_key;
mod source;
pub(crate) mod validation;
pub(crate) mod views;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::{Body, CollectionName, Document, Error, Refusal, Rejection, Revision};
use serde::{Deserialize, Serialize};

use crate::endpoint::Endpoint;
use crate::error::SchemaErrors;
use crate::execution::call::Call;
use crate::execution::protocol::RawDocument;
use crate::expression::syntax::with_large_stack;
use crate::migration::{self, Migration};
use collection::Collection;
use definition::Definition;
use index::Epochs;
use model::Model;
use views::RESERVED_PREFIX;

/// The stored form of a schema, as JSON. Every later release must compile it to the same views.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    pub(crate) current: Version,
    pub(crate) next: Option<Version>,
    pub(crate) conversion: Option<Conversion>,
    /// When the `shardBy` of a collection changed recently, in milliseconds since the Unix epoch. From apply version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resharded: BTreeMap<CollectionName, u64>,
    /// Whether indexes and migrations evaluate their expressions with corrections. It is set only if that makes a difference.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_corrected: bool,
    /// Whether the expressions of the migration have limits. One that began before apply version 12 keeps computing all its values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_limited: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Version {
    pub(crate) definition: Definition,
    pub(crate) epochs: BTreeMap<CollectionName, Epochs>,
    /// It also serves clients of the earlier versions from this one on.
    pub(crate) oldest: u32,
    /// Whether it was applied with an [extended part](Definition::extended_part). Release 0.1.1 stored some of those without
    /// understanding them, and an upgrade alone must not make them run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_extended: bool,
}

/// The rewriting of stored documents after a migration was confirmed or rolled back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Conversion {
    pub(crate) from: Definition,
    pub(crate) to: Definition,
    pub(crate) is_confirmed: bool,
    /// Documents with an earlier revision are still stored as during the migration. `None` is the record's own generation.
    pub(crate) since: Option<u64>,
    /// It pauses at this time, in milliseconds since the Unix epoch.
    pub(crate) until: Option<u64>,
    /// The fields that a rollback keeps, because clients of the old version use them without a declaration.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) kept: BTreeMap<CollectionName, BTreeSet<String>>,
}

#[derive(Debug)]
pub struct Schema {
    generation: u64,
    pub(crate) record: Record,
    current: Model,
    next: Option<Model>,
    /// The steps of the open migration, or of the conversion.
    pub(crate) migrations: BTreeMap<CollectionName, Migration>,
}

impl Schema {
    /// Compiles a record that was committed at the timestamp `generation`.
    ///
    /// # Errors
    /// The errors in its definitions.
    pub fn compile(record: &Record, generation: u64) -> Result<Self, SchemaErrors> {
        let schema = Self::load(record, generation)?;
        schema.refuse_new_faults(None).map(|()| schema)
    }

    /// Also accepts errors in endpoints and row rules, which an earlier release may have stored. They disable their endpoints.
    pub(crate) fn load(record: &Record, generation: u64) -> Result<Self, SchemaErrors> {
        with_large_stack(|| {
            let compile = |version: &Version| {
                Model::compile_stored(
                    &version.definition,
                    &version.epochs,
                    version.is_extended,
                    record.is_corrected,
                )
            };
            let (current, next) = (
                compile(&record.current)?,
                record.next.as_ref().map(compile).transpose()?,
            );
            let mut migrations = match (&record.next, &record.conversion) {
                (Some(next), _) => migration::compile(&record.current.definition, &next.definition)?,
                (None, Some(conversion)) => migration::compile(&conversion.from, &conversion.to)?,
                (None, None) => BTreeMap::new(),
            };
            for expression in migrations.values_mut().flat_map(Migration::expressions_mut) {
                if !record.is_corrected {
                    expression.remove_corrections();
                }
                if !record.is_limited {
                    expression.remove_limits();
                }
            }
            Ok(Self {
                generation,
                record: record.clone(),
                current,
                next,
                migrations,
            })
        })
    }

    /// Stands for the schema of a database that declares none, for [`Schema::find`]. Its generation is 0.
    #[must_use]
    pub fn undeclared() -> Self {
        let current = Version {
            definition: Definition::default(),
            epochs: BTreeMap::new(),
            oldest: 0,
            is_extended: false,
        };
        Self {
            generation: 0,
            record: Record {
                current,
                next: None,
                conversion: None,
                resharded: BTreeMap::new(),
                is_corrected: false,
                is_limited: false,
            },
            current: Model::default(),
            next: None,
            migrations: BTreeMap::new(),
        }
    }

    /// Refuses the errors that the same version of `old` does not have, so that stored ones block no other change.
    pub(crate) fn refuse_new_faults(&self, old: Option<&Self>) -> Result<(), SchemaErrors> {
        let mut errors = Vec::new();
        for model in self.models() {
            let stored = old
                .into_iter()
                .flat_map(Self::models)
                .filter(|stored| stored.version() == model.version());
            let known: Vec<_> = stored.flat_map(Model::faults).collect();
            for (_, error) in model.faults().filter(|fault| !known.contains(fault)) {
                if !errors.contains(error) {
                    errors.push(error.clone());
                }
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(SchemaErrors { errors })
        }
    }

    /// Names each disabled endpoint, with the error in its definition.
    pub fn disabled_endpoints(&self) -> impl Iterator<Item = String> {
        let endpoints = self.models().flat_map(Model::endpoints);
        endpoints.filter_map(|endpoint| {
            Some(format!(
                "in version {}, {}",
                endpoint.version,
                endpoint.check_usable().err()?
            ))
        })
    }

    /// The commit timestamp of the last change.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The record for a copy of the database whose documents have all passed through [`Schema::settle`].
    #[must_use]
    pub fn settled_record(&self) -> Record {
        Record {
            conversion: None,
            ..self.record.clone()
        }
    }

    /// The version of clients that name none.
    #[must_use]
    pub fn current(&self) -> &Model {
        &self.current
    }

    /// The version of the open migration, if there is one, or else the current one.
    #[must_use]
    pub fn newest(&self) -> &Model {
        self.next.as_ref().unwrap_or(&self.current)
    }

    /// The current version, then the next.
    pub fn models(&self) -> impl Iterator<Item = &Model> + Clone {
        [&self.current].into_iter().chain(&self.next)
    }

    /// The model that serves a version.
    ///
    /// # Errors
    /// [`Refusal::UnknownVersion`].
    pub fn model(&self, version: Option<u32>) -> Result<&Model, Error> {
        let served = self.record.current.oldest..=self.current.version();
        match (version, &self.next) {
            (Some(version), Some(next)) if version == next.version() => Ok(next),
            (Some(version), _) if !served.contains(&version) => Err(Refusal::UnknownVersion.error(format_args!(
                "the client uses version {version}, but the database has version {}; generate the client again",
                self.models().map(|model| model.version().to_string()).collect::<Vec<_>>().join(" and ")
            ))),
            _ => Ok(&self.current),
        }
    }

    /// Whether pages from this origin may call the endpoints. Without `wildcard`, the schema must name it.
    #[must_use]
    pub fn allows_origin(&self, origin: &str, wildcard: bool) -> bool {
        let mut origins = self
            .models()
            .filter_map(|model| model.definition.cors.as_ref())
            .flat_map(|cors| &cors.origins);
        origins.any(|allowed| (wildcard && allowed == "*") || allowed.eq_ignore_ascii_case(origin))
    }

    /// The error for work that was prepared with another generation. Nothing was changed; prepare it again.
    #[must_use]
    pub fn moved() -> Error {
        let name = format!("{RESERVED_PREFIX}schema");
        match (name.parse(), name.parse()) {
            (Ok(collection), Ok(view)) => Rejection::SchemaMoved { collection, view }.into(),
            _ => Error::unexpected_response(),
        }
    }

    pub(crate) fn check_generation(&self, generation: u64) -> Result<(), Error> {
        if generation == self.generation {
            Ok(())
        } else {
            Err(Self::moved())
        }
    }

    pub(crate) fn called(&self, call: &Call) -> Result<&Endpoint, Error> {
        self.check_generation(call.generation)?;
        let endpoint = self
            .model(Some(call.version))?
            .endpoints
            .get(&call.endpoint)
            .ok_or_else(|| Error::UnknownApi(call.endpoint.clone()))?;
        endpoint.check_usable().map(|()| endpoint)
    }

    /// The model whose shape a collection's documents are stored in.
    pub(crate) fn owner(&self, collection: &CollectionName) -> Option<&Model> {
        self.models()
            .find(|model| model.collections.contains_key(collection))
    }

    /// Every declared collection once, with its owner.
    pub(crate) fn owned_collections(&self) -> impl Iterator<Item = (&Model, &Collection)> {
        let all = self.models().flat_map(|model| {
            model
                .collections
                .values()
                .map(move |collection| (model, collection.as_ref()))
        });
        all.filter(|(model, collection)| {
            model.version() == self.current.version()
                || !self.current.collections.contains_key(&collection.name)
        })
    }

    pub(crate) fn open_migration(&self, collection: &CollectionName) -> Option<&Migration> {
        self.next.as_ref().and(self.migrations.get(collection))
    }

    /// The conversion, if a document with this revision was stored before it began.
    pub(crate) fn unconverted(&self, revision: Revision) -> Option<&Conversion> {
        self.record
            .conversion
            .as_ref()
            .filter(|conversion| revision.timestamp().bits() < conversion.since.unwrap_or(self.generation))
    }

    /// A stored document's body as clients of a version see it.
    pub(crate) fn body_in<'a>(
        &self,
        version: u32,
        collection: &CollectionName,
        stored: RawDocument<'a>,
    ) -> Cow<'a, str> {
        let Some(migration) = self.migrations.get(collection) else {
            return stored.body.into();
        };
        let is_new = match (&self.next, self.unconverted(stored.revision)) {
            (Some(next), _) => version == next.version(),
            (None, Some(conversion)) if let Some(kept) = conversion.kept.get(collection) => {
                return migration::strip_except(stored.body, kept);
            }
            (None, Some(conversion)) => conversion.is_confirmed,
            (None, None) => return stored.body.into(),
        };
        if is_new {
            migration.upgrade(stored.id, stored.body)
        } else {
            migration::strip(stored.body)
        }
    }

    /// Whether a collection's stored documents can differ from what clients see.
    #[must_use]
    pub fn is_migrating(&self, collection: &CollectionName) -> bool {
        self.migrations.contains_key(collection)
    }

    /// Converts a stored document to the current version. Returns whether it changed.
    pub fn present(&self, collection: &CollectionName, document: &mut Document) -> bool {
        let Cow::Owned(body) =
            self.body_in(self.current.version(), collection, RawDocument::from(&*document))
        else {
            return false;
        };
        document.body = Body::from_checked(body);
        true
    }

    /// Converts a stored document to what it would be stored as if it were written now. Returns whether it changed.
    pub fn settle(&self, collection: &CollectionName, document: &mut Document) -> bool {
        self.next.is_none() && self.present(collection, document)
    }

    /// How many documents a shard may convert per second at `now`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn conversion_rate(&self, now: u64) -> u32 {
        const DEFAULT_RATE: u32 = 1000;
        let Some(conversion) = self
            .record
            .conversion
            .as_ref()
            .filter(|conversion| conversion.until.is_none_or(|until| now < until))
        else {
            return 0;
        };
        let migration = if conversion.is_confirmed {
            &self.current.definition.migration
        } else {
            &conversion.to.migration
        };
        migration
            .as_ref()
            .and_then(|migration| migration.documents_per_second)
            .unwrap_or(DEFAULT_RATE)
            .max(1)
    }
}
