//! An ad-hoc read of one collection, for debugging. It ignores row rules, so it needs the permission to read the collection.

use std::sync::Arc;

use pliantdb_core::{CollectionName, Document, Error};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::endpoint::check_limit;
use crate::error::{At, SchemaError, ensure};
use crate::execution::call::{Arguments, foreign_cursor};
use crate::execution::protocol::{ReadKind, Reader, Selection};
use crate::execution::session::{Session, merge};
use crate::expression::Variables;
use crate::expression::syntax::with_large_stack;
use crate::limits::DEFAULT_LIMIT;
use crate::meter;
use crate::planning::condition::Condition;
use crate::planning::explain::QueryPlan;
use crate::planning::query::Query;
use crate::planning::sort::{Cursor, Sort};
use crate::schema::Schema;
use crate::schema::collection::Collection;
use crate::schema::definition::{self, Fields};
use crate::schema::index::Epochs;
use crate::values::json::Doc;
use crate::values::path::Warnings;

/// The name of its query.
pub(crate) const FIND: &str = "find";

/// What to find. Nodes exchange it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Find {
    /// A condition over `doc` and `now`. It cannot read relations.
    #[serde(rename = "where")]
    pub filter: Option<String>,
    /// Fields; `-name` descends.
    pub sort: Vec<String>,
    /// By default [`DEFAULT_LIMIT`].
    pub limit: Option<usize>,
    /// The [`Found::next`] of the previous page.
    pub after: Option<String>,
    /// The scan budget, by default [`crate::limits::DEFAULT_BUDGET`].
    pub max_documents: Option<u64>,
}

/// One page of a [`Find`].
#[derive(Debug, Clone, Serialize)]
pub struct Found {
    /// In the schema's current version.
    pub documents: Vec<Document>,
    pub next: Option<String>,
    pub plan: QueryPlan,
}

impl Find {
    pub(crate) fn compile(&self, schema: &Schema, name: &CollectionName) -> Result<Query, Error> {
        let compile = || -> Result<Query, SchemaError> {
            check_limit(self.limit, FIND)?;
            ensure(
                self.max_documents != Some(0),
                "find.maxDocuments",
                "it is 0, but must be at least 1",
            )?;
            let collection = match schema.owner(name).and_then(|model| model.collections.get(name)) {
                Some(declared) => Arc::clone(declared),
                None => Arc::new(Collection::compile(
                    name,
                    &definition::Collection::default(),
                    schema.current().definition(),
                    &Epochs::new(),
                )?),
            };
            let (warnings, params) = (Warnings::default(), Fields::new());
            let shape = collection.shape(&warnings);
            let variables = Variables {
                doc: Some(shape),
                params: Some(&params),
            };
            let conditions = self
                .filter
                .as_deref()
                .map_or(Ok(Vec::new()), |source| Condition::parse_all(source, variables))
                .at("find.where")?;
            ensure(
                !conditions
                    .iter()
                    .any(|condition| condition.expression.reads_user()),
                "find.where",
                "user exists only in endpoints; write the value instead",
            )?;
            Ok(Query {
                conditions,
                sort: Sort::parse(&self.sort, shape, &[]).at("find.sort")?,
                budget: self.max_documents,
                ..Query::new(FIND.to_owned(), &collection)
            })
        };
        with_large_stack(compile).map_err(Error::invalid)
    }
}

impl Schema {
    /// Reads from every shard. The collection need not be declared; for a database without a schema, use [`Schema::undeclared`].
    /// `now` is in milliseconds since the Unix epoch. It blocks while it compiles the condition.
    ///
    /// # Errors
    /// [`Error::Invalid`] with the wrong key, [`pliantdb_core::Refusal::OverBudget`], [`Schema::moved`], and the errors of `reader`.
    pub fn find(
        &self,
        collection: &CollectionName,
        find: &Find,
        now: u64,
        reader: &dyn Reader,
    ) -> Result<Found, Error> {
        meter::limited(|| self.find_page(collection, find, now, reader))?
    }

    fn find_page(
        &self,
        collection: &CollectionName,
        find: &Find,
        now: u64,
        reader: &dyn Reader,
    ) -> Result<Found, Error> {
        let (query, limit) = (
            find.compile(self, collection)?,
            find.limit.unwrap_or(DEFAULT_LIMIT),
        );
        let arguments = &Arguments {
            now: i64::try_from(now).unwrap_or(i64::MAX),
            ..Arguments::default()
        };
        let sort = query.bound_sort(arguments).unwrap_or_default();
        let fields: Vec<_> = sort.paths().map(|path| (&path.segments, path.kind())).collect();
        let tag = xxh3_64(&serde_json::to_vec(&(collection, fields, &find.sort)).unwrap_or_default()) as u32;
        let after = find
            .after
            .as_ref()
            .map(|text| Cursor::decode(text, tag).ok_or_else(|| Error::invalid(foreign_cursor())));
        let selection = Selection {
            after: after.transpose()?,
            limit: limit + 1,
            ..Selection::default()
        };
        let session = Session {
            schema: self,
            reader,
            version: self.current().version(),
            arguments,
        };
        let partials = session.send(&query, selection, |selection| {
            ReadKind::Find(selection, collection.clone(), find.clone())
        })?;
        query.check_budget(&partials)?;
        let plan = QueryPlan::new(&query, partials.len());
        let mut rows = merge(partials, limit + 1).into_iter().flatten();
        let documents: Vec<_> = rows.by_ref().take(limit).map(|row| row.document).collect();
        let next = rows
            .next()
            .and(documents.last())
            .map(|last| sort.position(&Doc::of(last)).encode(tag));
        Ok(Found {
            documents,
            next,
            plan,
        })
    }
}
