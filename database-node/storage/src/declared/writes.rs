//! Prepares writes by the database's Rust schema and its declared schema.

use pliantdb_core::{
    Change, CollectionName, DatabaseName, Error, Operation, Rejection, Request, RequestId, ViewName,
};
use pliantdb_query::{Additions, CORRECTED_SCHEMA_VERSION, Reader};

use crate::embedded::storage::generate_document_id;
use crate::engine::{self, Engine};
use crate::layout::catalog::DatabaseMetadata;
use crate::store::OrderedStore;

impl<S: OrderedStore> Engine<S> {
    /// Whether preparing a write reads other documents. After a conflict, it always does.
    pub(crate) fn prepare_reads(&self, name: &DatabaseName, request: &Request, has_conflicted: bool) -> bool {
        let Request::Transact(changes) = request else {
            return false;
        };
        has_conflicted
            || matches!(self.declared(name), Ok(Some(schema)) if schema.needs_reader(changes))
            || self
                .state(name)
                .is_ok_and(|state| !self.failed_unique_indexes(&state.makeup, changes).is_empty())
    }

    /// The declared unique indexes of the changed collections that the state machine does not enforce.
    fn failed_unique_indexes<'m>(
        &self,
        metadata: &'m DatabaseMetadata,
        changes: &[Change],
    ) -> Vec<(&'m CollectionName, &'m ViewName)> {
        metadata
            .failed_unique_indexes()
            .map(|view| (&view.definition.collection, &view.definition.name))
            .filter(|(collection, _)| changes.iter().any(|change| change.collection == **collection))
            .filter(|_| self.apply_version() >= CORRECTED_SCHEMA_VERSION)
            .collect()
    }

    /// Converts a write request into an operation. It blocks if [`Engine::prepare_reads`]. One of several shards then needs
    /// `all_shards`: a reader, and the seed of the ids that a write without a request id generates.
    pub(crate) fn prepare(
        &self,
        name: &DatabaseName,
        request: Request,
        id: Option<RequestId>,
        all_shards: Option<(&dyn Reader, RequestId)>,
        has_conflicted: bool,
    ) -> Result<(Operation, Additions), Error> {
        let (state, schematic) = self.state_and_schematic(name)?;
        let declared = self.read(|| self.declared_at(&state))?;
        let (request, additions) = match (request, &declared) {
            (Request::Transact(changes), Some(schema)) if changes.len() <= engine::MAX_CHANGES => {
                if let Some((id, first)) = id.zip(changes.first())
                    && schema.is_resharded_since(&first.collection, id)
                {
                    let now = self.log_clock.now_ms();
                    return Err(Rejection::RequestExpired { id, now }.into());
                }
                let failed = self.failed_unique_indexes(&state.makeup, &changes);
                let needs_reader = has_conflicted || !failed.is_empty() || schema.needs_reader(&changes);
                let local = match (needs_reader && all_shards.is_none()).then(|| self.reader(name)) {
                    // The schema changed after the caller had decided that it needs no other shard.
                    Some(Err(Error::Closed)) if self.check_open().is_ok() => {
                        return Err(pliantdb_query::Schema::moved());
                    }
                    local => local.transpose()?,
                };
                let (reader, seed) = match all_shards {
                    Some((reader, seed)) => (Some(reader), id.or(Some(seed))),
                    None => (local.as_ref().map(|local| local as &dyn Reader), id),
                };
                let new_id =
                    |position| seed.map_or_else(generate_document_id, |seed| seed.document_id(position));
                let (changes, additions) = schema.rewrite_with_failed(changes, &new_id, reader, &failed)?;
                (Request::Transact(changes), additions)
            }
            (request, _) => (request, Additions::default()),
        };
        let id = id.filter(|_| !additions.is_preliminary());
        Ok((
            engine::operation(name, &state, (&schematic, declared.as_deref()), request, id)?,
            additions,
        ))
    }
}
