//! One compiled version of a schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use pliantdb_core::{ApiName, CollectionName, Error};

use crate::endpoint::Endpoint;
use crate::endpoint::route;
use crate::endpoint::rules::Context;
use crate::error::{At, SchemaError, SchemaErrors, choices, ensure};
use crate::expression::Variables;
use crate::limits::{MAX_ATTEMPTS, MAX_QUEUE_LENGTH};
use crate::planning::condition::Condition;
use crate::planning::lookup::Scope;
use crate::planning::query::Query;
use crate::schema::collection::{Collection, Reference};
use crate::schema::definition::{Definition, Fields};
use crate::schema::index::{Epochs, Index};
use crate::schema::relation::Relation;
use crate::values::path::{FieldPath, Warnings};

#[derive(Debug, Default)]
pub struct Model {
    pub(crate) definition: Definition,
    pub(crate) collections: BTreeMap<CollectionName, Arc<Collection>>,
    pub(crate) endpoints: BTreeMap<ApiName, Endpoint>,
    queries: BTreeMap<String, Arc<Query>>,
    pub(crate) warnings: Vec<String>,
    /// The errors in the collections' row rules. Every endpoint that such a rule applies to is faulty.
    rule_faults: Vec<SchemaError>,
    /// The first row rule or endpoint that has an extended part.
    pub(crate) extended_part: Option<String>,
}

/// What has been compiled so far.
#[derive(Default)]
pub(crate) struct Compiler {
    collections: BTreeMap<CollectionName, Arc<Collection>>,
    pub(crate) warnings: Warnings,
}

impl Compiler {
    pub(crate) fn collection(&self, name: &CollectionName) -> Result<&Arc<Collection>, String> {
        self.collections.get(name).ok_or_else(|| {
            format!(
                "the collection {name} is not declared; {}",
                choices(self.collections.keys())
            )
        })
    }

    /// The row rule that a collection declares for all endpoints.
    pub(crate) fn rule_of(
        &self,
        collection: &Collection,
        context: Option<&Context<'_>>,
    ) -> Result<Vec<Condition>, SchemaError> {
        let Some(rule) = &collection.definition.rule else {
            return Ok(Vec::new());
        };
        let doc = Some(
            Scope {
                compiler: self,
                context,
                is_rule: true,
                depth: 0,
            }
            .shape(collection),
        );
        Condition::parse_all(
            rule,
            Variables {
                doc,
                params: Some(&Fields::new()),
            },
        )
        .at(format_args!("collections.{}.rule", collection.name))
    }
}

/// Collects the values, or all errors.
fn all<T, C: FromIterator<T>>(
    results: impl Iterator<Item = Result<T, SchemaError>>,
) -> Result<C, SchemaErrors> {
    let mut errors = Vec::new();
    let values = results
        .filter_map(|result| result.map_err(|error| errors.push(error)).ok())
        .collect();
    if errors.is_empty() {
        Ok(values)
    } else {
        Err(SchemaErrors { errors })
    }
}

pub(crate) fn reference_query(collection: &Collection, reference: &Reference) -> String {
    format!(
        "collections.{}.fields.{}.references",
        collection.name, reference.path
    )
}

/// Reads documents by id, without any row rule.
pub(crate) fn id_query(collection: &Arc<Collection>) -> Query {
    Query {
        join: Some(FieldPath::id()),
        ..Query::new(format!("collections.{}.(ids)", collection.name), collection)
    }
}

impl Model {
    /// The errors in endpoints and row rules are left to [`Model::faults`].
    pub(crate) fn compile(
        definition: &Definition,
        epochs: &BTreeMap<CollectionName, Epochs>,
        is_extended: bool,
    ) -> Result<Self, SchemaErrors> {
        Self::compile_stored(definition, epochs, is_extended, true)
    }

    /// Without `is_corrected`, indexes compute the keys that an earlier release has stored.
    pub(crate) fn compile_stored(
        definition: &Definition,
        epochs: &BTreeMap<CollectionName, Epochs>,
        is_extended: bool,
        is_corrected: bool,
    ) -> Result<Self, SchemaErrors> {
        ensure(definition.version > 0, "version", "versions start at 1")?;
        for (key, value, max) in [
            ("maxLength", definition.queue.max_length, MAX_QUEUE_LENGTH),
            ("maxAttempts", definition.queue.max_attempts, MAX_ATTEMPTS),
        ] {
            ensure(
                (1..=max).contains(&value),
                format_args!("queue.{key}"),
                format_args!("it is {value}, but must be 1 to {max}"),
            )?;
        }
        for origin in definition.cors.iter().flat_map(|cors| &cors.origins) {
            let host = origin.strip_prefix("https://").or(origin.strip_prefix("http://"));
            let is_origin = host.is_some_and(|host| {
                !host.is_empty()
                    && host
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte))
            });
            ensure(
                is_origin || origin == "*",
                "cors.origins",
                format_args!(
                    "{origin:?} is not an origin; write one such as https://app.example.com, without a path, or \"*\""
                ),
            )?;
        }
        let collections = all(definition.collections.iter().map(|(name, collection)| {
            let mut compiled = Collection::compile(
                name,
                collection,
                definition,
                epochs.get(name).unwrap_or(&Epochs::new()),
            )?;
            if !is_corrected {
                compiled.indexes.iter_mut().for_each(Index::remove_corrections);
            }
            Ok((name.clone(), Arc::new(compiled)))
        }))?;
        let compiler = Compiler {
            collections,
            warnings: Warnings::default(),
        };
        all::<(), ()>(compiler.collections.values().map(|collection| {
            let mut relations = collection.definition.relations.iter();
            relations.try_for_each(|(name, relation)| {
                Relation::compile(&compiler, collection, name, relation).map(drop)
            })
        }))?;
        let (mut rule_faults, mut extended_part) = (Vec::new(), None);
        for (name, collection) in &compiler.collections {
            match compiler.rule_of(collection, None) {
                Ok(rule) if rule.iter().any(|condition| condition.expression.is_extended()) => {
                    extended_part.get_or_insert(format!("collections.{name}.rule"));
                }
                result => rule_faults.extend(result.err()),
            }
        }
        let endpoints = definition.endpoints.iter().map(|(name, endpoint)| {
            let unreviewed = "the release that stored it could not evaluate its relations or expressions; \
                review it, and apply the schema again once all nodes are upgraded";
            let compiled = Endpoint::compile(&compiler, definition.version, name, endpoint)
                .and_then(|compiled| {
                    if compiled.is_extended {
                        let at = format!("endpoints.{name}");
                        ensure(is_extended, &at, unreviewed)?;
                        extended_part.get_or_insert(at);
                    }
                    Ok(compiled)
                })
                .unwrap_or_else(|error| Endpoint::faulty(definition.version, name, endpoint, error));
            (name.clone(), compiled)
        });
        let endpoints: BTreeMap<_, _> = endpoints.collect();
        let extended_part = extended_part.or(route::check_unambiguous(&endpoints)?);

        let references = compiler.collections.values().flat_map(|collection| {
            collection.references.iter().map(move |reference| {
                Arc::new(Query {
                    join: Some(reference.path.clone()),
                    ..Query::new(reference_query(collection, reference), collection)
                })
            })
        });
        let queries = endpoints
            .values()
            .flat_map(Endpoint::queries)
            .cloned()
            .chain(references)
            .chain(compiler.collections.values().map(id_query).map(Arc::new));
        let queries = queries.map(|query| (query.name.clone(), query)).collect();
        Ok(Self {
            definition: definition.clone(),
            queries,
            rule_faults,
            extended_part,
            endpoints,
            collections: compiler.collections,
            warnings: compiler.warnings.into_vec(),
        })
    }

    #[must_use]
    pub fn version(&self) -> u32 {
        self.definition.version
    }

    #[must_use]
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.values()
    }

    /// The errors in row rules and endpoints, each with the endpoint that it disables.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (Option<&ApiName>, &SchemaError)> {
        let endpoints = self
            .endpoints()
            .filter_map(|endpoint| Some((Some(&endpoint.name), endpoint.fault()?)));
        self.rule_faults
            .iter()
            .map(|error| (None, error))
            .chain(endpoints)
    }

    /// Whether a condition or a row rule of an endpoint reads this top-level field.
    pub(crate) fn tests_field(&self, collection: &CollectionName, field: &str) -> bool {
        let queries = self
            .queries
            .values()
            .filter(|query| query.collection.name == *collection);
        queries
            .flat_map(|query| &query.conditions)
            .flat_map(|condition| condition.expression.fields())
            .any(|path| path.inputs().contains(field))
    }

    pub(crate) fn query(&self, name: &str) -> Result<&Arc<Query>, Error> {
        self.queries.get(name).ok_or_else(|| {
            // A node of an earlier release still runs the endpoints that are faulty here.
            self.endpoints()
                .filter(|endpoint| format!("{name}.").starts_with(&format!("endpoints.{}.", endpoint.name)))
                .find_map(|endpoint| endpoint.check_usable().err())
                .unwrap_or_else(Error::unexpected_response)
        })
    }
}
