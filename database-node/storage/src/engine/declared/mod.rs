//! Declared schemas in storage. `pliantdb_query` has their logic, and docs/decisions/0013-declared-schemas.md the design.
//!
//! This module compiles and caches the stored schemas. `local_reader` takes the snapshots that their queries read.

pub(crate) mod local_reader;

use std::collections::HashMap;
use std::sync::Arc;

use pliantdb_core::sync::{Mutex, RwLock};
use pliantdb_core::{Body, CollectionName, Document, Error, Request, Response, ViewDefinition};
use pliantdb_query::Schema;
use pliantdb_query::admin::Stored;

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseId, StoredDatabase};
use crate::layout::segment_map::SegmentMap;
use crate::machine::schema_records;
use crate::store::PointReader;

/// The latest compiled schema of each database.
#[derive(Default)]
pub(crate) struct DeclaredSchemas {
    compiled: RwLock<HashMap<DatabaseId, Arc<Schema>>>,
    /// Keeps concurrent requests from compiling the same schema.
    compiling: Mutex<()>,
}

impl DeclaredSchemas {
    /// The schema that `state` names. Fails with [`Schema::moved`] if `store` has only a later one.
    pub(crate) fn get(
        &self,
        store: &impl PointReader,
        state: &StoredDatabase,
    ) -> Result<Option<Arc<Schema>>, Error> {
        let Some(pointer) = schema_records::pointer(&state.metadata) else {
            return Ok(None);
        };
        let (id, generation) = (state.entry.id, pointer.version);
        let cached = || {
            self.compiled
                .read()
                .get(&id)
                .filter(|schema| schema.generation() == generation)
                .cloned()
        };
        if let Some(schema) = cached() {
            return Ok(Some(schema));
        }
        let _compiling = self.compiling.lock();
        let schema = cached().map_or_else(|| load(store, &state.segments, pointer).map(Arc::new), Ok)?;
        let mut compiled = self.compiled.write();
        if compiled
            .get(&id)
            .is_none_or(|known| known.generation() < generation)
        {
            compiled.insert(id, Arc::clone(&schema));
        }
        Ok(Some(schema))
    }

    pub(crate) fn forget(&self, database: DatabaseId) {
        self.compiled.write().remove(&database);
    }
}

pub(crate) fn present<'d>(
    schema: Option<&Schema>,
    collection: &CollectionName,
    documents: impl IntoIterator<Item = &'d mut Document>,
) {
    if let Some(schema) = schema.filter(|schema| schema.is_migrating(collection)) {
        for document in documents {
            schema.present(collection, document);
        }
    }
}

/// The documents in a response, and their collection.
pub(crate) fn documents_of<'r>(
    request: &'r Request,
    response: &'r mut Response,
) -> Option<(&'r CollectionName, &'r mut Vec<Document>)> {
    match (request, response) {
        (Request::Get { collection, .. }, Response::Documents(documents)) => Some((collection, documents)),
        (Request::List { collection, .. }, Response::Page(page)) => Some((collection, &mut page.documents)),
        (Request::Query { query, .. }, Response::Rows(rows)) => {
            Some((&query.collection, &mut rows.documents))
        }
        _ => None,
    }
}

pub(crate) fn load(
    store: &impl PointReader,
    segments: &SegmentMap,
    pointer: &ViewDefinition,
) -> Result<Schema, Error> {
    let segment = segments.iter().next().ok_or(Error::Closed)?;
    let record = schema_records::read(store, segments.extent().database, segment, pointer)
        .map_err(StorageError::from)?;
    let schema = compile(&record.ok_or_else(Schema::moved)?, pointer.version)?;
    for reason in schema.disabled_endpoints() {
        tracing::warn!(%reason, "A stored schema has a disabled endpoint");
    }
    Ok(schema)
}

pub(crate) fn compile(record: &Body, generation: u64) -> Result<Schema, Error> {
    let record = record.read().map_err(|error| {
        Error::Invalid(format!(
            "this release cannot read the database's schema; upgrade it ({error})"
        ))
    })?;
    Stored { generation, record }.compile()
}
