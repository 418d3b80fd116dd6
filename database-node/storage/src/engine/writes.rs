//! Prepares writes by the database's Rust schema and its declared schema.

use pliantdb_core::{
    Change, ChangeAction, CollectionName, DatabaseName, Document, DocumentAction, DocumentChange, DocumentId,
    Emitted, Error, Operation, Outcome, Precondition, Rejection, Request, RequestId, Response, Revision,
    Schematic, Timestamp, ViewName, WriteAction,
};
use pliantdb_query::{Additions, CORRECTED_SCHEMA_VERSION, RawDocument, Reader, meter};

use crate::engine::Engine;
use crate::engine::declared::local_reader::LocalReader;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, DatabaseState};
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
                .is_ok_and(|state| !self.failed_unique_indexes(&state.metadata, changes).is_empty())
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
            (Request::Transact(changes), Some(schema)) if changes.len() <= MAX_CHANGES => {
                if let Some((id, first)) = id.zip(changes.first())
                    && schema.is_resharded_since(&first.collection, id)
                {
                    let now = self.log_clock.now_ms();
                    return Err(Rejection::RequestExpired { id, now }.into());
                }
                let failed = self.failed_unique_indexes(&state.metadata, &changes);
                let needs_reader = has_conflicted || !failed.is_empty() || schema.needs_reader(&changes);
                let local = match (needs_reader && all_shards.is_none()).then(|| LocalReader::new(self, name))
                {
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
        let operation =
            meter::limited(|| operation(name, &state, (&schematic, declared.as_deref()), request, id))??;
        self.views().check_short_builds(&state, &operation)?;
        Ok((operation, additions))
    }

    /// Like [`Engine::prepare`], for a caller that does not retry.
    pub(crate) fn operation(
        &self,
        name: &DatabaseName,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Operation, Error> {
        let (operation, additions) = self.prepare(name, request, id, None, false)?;
        if additions.is_preliminary() {
            return Err(Error::invalid(
                "this write replaces a document that a migration has not converted yet, so it cannot be prepared in advance; execute it as a request",
            ));
        }
        Ok(operation)
    }
}

/// Maximum total size in bytes of the bodies in a transaction, or of a value in the key-value store.
pub const MAX_WRITE_BYTES: usize = 64 << 20;

/// Maximum number of changes in a transaction.
pub const MAX_CHANGES: usize = 100_000;

/// Converts a write request into an operation, which is deduplicated if it has an id. `schemas` are the database's
/// current Rust schema and declared schema.
pub(crate) fn operation(
    name: &DatabaseName,
    state: &DatabaseState,
    schemas: (&Schematic, Option<&pliantdb_query::Schema>),
    request: Request,
    id: Option<RequestId>,
) -> Result<Operation, Error> {
    let write = match request {
        Request::Transact(changes) => {
            if changes.len() > MAX_CHANGES {
                let count = changes.len();
                let reason = format!("the transaction has {count} changes, but the maximum is {MAX_CHANGES}");
                return Err(Error::Invalid(reason));
            }
            let change = |(number, change)| {
                let generated = id.map(|id| id.document_id(number));
                document_change(state, schemas, change, generated)
            };
            let changes = (0..).zip(changes).map(change);
            WriteAction::Transact(changes.collect::<Result<_, _>>()?)
        }
        Request::ChangeKey {
            namespace,
            key,
            action,
        } => WriteAction::ChangeKey {
            namespace,
            key,
            action,
        },
        _ => return Err(Error::invalid("the request is not a write")),
    };
    match write.size() {
        size if size > MAX_WRITE_BYTES => Err(Error::Invalid(format!(
            "the write is about {size} bytes, but the maximum is {MAX_WRITE_BYTES}; split it"
        ))),
        _ => Ok(Operation::write(name.clone(), write, id)),
    }
}

/// Converts the outcome of a prepared write to its response.
///
/// # Errors
/// The write's error.
pub fn into_response(outcome: Result<Outcome, StorageError>) -> Result<Response, Error> {
    match outcome? {
        Outcome::Transacted(outcomes) => Ok(Response::Transacted(outcomes)),
        Outcome::Key(outcome) => Ok(Response::Key(outcome)),
        Outcome::Done => Err(Error::unexpected_response()),
    }
}

/// Resolves a change's document id and view entries. An insert without an id uses `generated`, which derives from the
/// caller's request id and so must be checked for collisions. Without that, it gets a fresh unique id that needs no
/// lookup.
fn document_change(
    state: &DatabaseState,
    (schematic, declared): (&Schematic, Option<&pliantdb_query::Schema>),
    change: Change,
    generated: Option<DocumentId>,
) -> Result<DocumentChange, Error> {
    let Change { collection, action } = change;
    let has_fresh_id = generated.is_none() && matches!(action, ChangeAction::Insert { id: None, .. });
    let (id, precondition, body) = match action {
        ChangeAction::Insert { id, body } => {
            let id = id.or(generated).unwrap_or_else(generate_document_id);
            (id, Precondition::Absent, Some(body))
        }
        ChangeAction::Put {
            id,
            body,
            precondition,
        } => (id, precondition, Some(body)),
        ChangeAction::Delete { id, precondition } => {
            return Ok(DocumentChange {
                collection,
                id,
                precondition,
                action: DocumentAction::Delete,
            });
        }
        ChangeAction::Check { id, precondition } => (id, precondition, None),
    };
    let Some(body) = body else {
        return Ok(DocumentChange {
            collection,
            id,
            precondition,
            action: DocumentAction::Check,
        });
    };
    let mut emitted = Vec::new();
    let document = Document {
        id,
        revision: Revision::at(Timestamp::ZERO),
        body,
    };
    if let Some(schema) = schematic.collection(&collection) {
        // Validate even without views: a typed collection only accepts documents of its type.
        let typed = schema.admit(&document)?;
        for record in state.metadata.eager_views(&collection) {
            let Some(view) = schema
                .view(&record.definition.name)
                .filter(|view| *view.definition() == record.definition)
            else {
                continue;
            };
            let entries = view.map(&typed).map_err(|reason| Error::View {
                collection: collection.clone(),
                view: record.definition.name.clone(),
                reason,
            })?;
            emitted.push(Emitted {
                view: record.id,
                entries,
            });
        }
    }
    let declared_views = || {
        state
            .metadata
            .eager_views(&collection)
            .filter(|view| view.is_declared())
    };
    if let Some(schema) = declared.filter(|_| declared_views().next().is_some()) {
        // It is stored with a later revision than any schema change.
        let stored = RawDocument {
            revision: Revision::at(Timestamp::from_bits(u64::MAX)),
            ..(&document).into()
        };
        let entries = schema.entries(
            &collection,
            stored,
            declared_views().map(|view| &view.definition.name),
        );
        emitted.extend(declared_views().zip(entries).map(|(view, entries)| Emitted {
            view: view.id,
            entries,
        }));
    }
    let body = document.body;
    Ok(DocumentChange {
        collection,
        id: document.id,
        precondition,
        action: if has_fresh_id {
            DocumentAction::Create { body, emitted }
        } else {
            DocumentAction::Put { body, emitted }
        },
    })
}

/// Generates a document id: a version 7 UUID (RFC 9562), so ids sort by creation time to the millisecond.
#[must_use]
pub fn generate_document_id() -> DocumentId {
    DocumentId::from_u128(uuid::Uuid::now_v7().as_u128())
}
