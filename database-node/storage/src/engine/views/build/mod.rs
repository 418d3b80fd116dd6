//! Builds new and changed views from the existing documents.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};

use pliantdb_core::{
    Body, DatabaseName, Document, DocumentId, Error, IndexedDocument, Operation, Order, Outcome, Timestamp,
    ViewPolicy,
};

use pliantdb_query::{CONVERSION_VIEW, RawDocument};

use super::ingestion::Ingestion;
use super::update::BATCH_BYTES;
use super::{ResolvedView, ViewRuntime, Views, store_result};
use crate::engine::writes::MAX_WRITE_BYTES;
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::layout::location::{self, EntryLocation};
use crate::layout::records::corrupt;
use crate::layout::segment::Segment;
use crate::layout::{keys, records};
use crate::machine::{Pending, views};
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// Maximum number of documents that one command adds to a view.
const DOCUMENTS_PER_COMMAND: usize = 2048;
/// The same for a unique view. Across shards, such a command locks its documents and keys.
const UNIQUE_DOCUMENTS_PER_COMMAND: usize = 512;

impl<S: OrderedStore> Views<'_, S> {
    /// Builds every unfinished view whose map function this process has. Stops when `keep_running` returns `false`.
    pub(crate) fn build_views(&self, keep_running: &dyn Fn() -> bool) {
        for (name, state) in self.engine.databases() {
            let (conversions, indexes): (Vec<_>, Vec<_>) = self
                .declared_builds(&state)
                .into_iter()
                .partition(|view| view.record.definition.name.as_str() == CONVERSION_VIEW);
            if let Err(error) = self.run_conversions(&name, &state, &conversions) {
                tracing::debug!(database = %name, %error, "Conversion of documents interrupted; retrying");
            }
            for view in self.known_views(&state).into_iter().chain(indexes) {
                if view.record.state != ViewState::Building || !keep_running() {
                    continue;
                }
                match self.build(&name, &view, keep_running) {
                    Ok(()) => {}
                    Err(Error::Busy) => {
                        tracing::debug!(database = %name, view = %view.record.definition.name, "view build deferred");
                    }
                    // The build is retried, in this process or after the next start.
                    Err(
                        error @ (Error::Closed
                        | Error::DiskFull(_)
                        | Error::UnknownOutcome(_)
                        | Error::Corrupt(_)
                        | Error::Storage(_)),
                    ) => {
                        tracing::warn!(database = %name, view = %view.record.definition.name, %error, "failed to build a view");
                    }
                    Err(error) => {
                        let database = name.clone();
                        let (view, reason) = (view.id, error.to_string());
                        let _ = self.engine.propose(Operation::FailView {
                            database,
                            view,
                            reason,
                        });
                    }
                }
            }
        }
    }

    /// Converts one collection at a time, so that they share the rate.
    fn run_conversions(
        &self,
        name: &DatabaseName,
        state: &StoredDatabase,
        views: &[ResolvedView],
    ) -> Result<(), Error> {
        for (view, schema) in views
            .iter()
            .filter_map(|view| Some((view, view.declared.as_ref()?)))
        {
            let runtime = self.runtimes.get(view.state.entry.id, view.id);
            if !runtime.is_built.load(Ordering::Acquire)
                && !self.convert(name, state, view, schema, &runtime)?
            {
                break;
            }
            runtime.is_built.store(true, Ordering::Release);
            // This fails until every shard has come this far.
            let _ = self.add_documents(name, view, Vec::new(), true);
        }
        Ok(())
    }

    fn build(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        keep_running: &dyn Fn() -> bool,
    ) -> Result<(), Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        // The last command fails until every shard of the database has come this far.
        if !runtime.is_built.load(Ordering::Acquire) {
            if view.record.definition.policy == ViewPolicy::Lazy {
                let mut up_to = runtime.up_to.lock();
                *up_to = Some(self.across_repacks(view, |view| self.build_lazy_view(name, view, &runtime))?);
            } else {
                self.build_eager_view(name, view, &runtime, keep_running)?;
            }
            runtime.is_built.store(true, Ordering::Release);
        }
        self.add_documents(name, view, Vec::new(), true)
    }

    /// Maps all documents in a snapshot and returns its timestamp. The caller holds the view's `up_to` lock.
    pub(super) fn build_lazy_view(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
    ) -> Result<Timestamp, Error> {
        tracing::info!(database = %name, view = %view.record.definition.name, "building a view");
        runtime.reset_progress();
        // The entries get no stale markers, so no partials may be computed from them before all are written.
        let guards = (runtime.partials.lock(), runtime.output_partials.lock());
        let map = &view.state.segments;
        let mut pending = Pending::new(self.engine.store.as_ref());
        location::position_keys(map, view.id).for_each(|key| pending.delete_unread(key));
        for range in EntryLocation::Local.ranges(map, view.id) {
            if map.filling().is_empty() {
                store_result(self.delete_range_if_present(&mut pending, range))?;
            } else {
                // A step can copy entries into the range before this batch is written.
                pending.delete_range(range);
            }
        }
        self.write_pending(
            view,
            std::mem::replace(&mut pending, Pending::new(self.engine.store.as_ref())),
        )?;
        let (snapshot, now) = self.resolved_snapshot(view)?;
        for segment in map.iter() {
            let mut documents = store_result(SegmentDocuments::scan(&snapshot, view, segment))?;
            while let Some(document) = fail_if_corrupt(view, documents.next())? {
                let entries = view.entries_of(&document)?;
                views::replace(
                    &mut pending,
                    (&view.state, map.extent()),
                    &view.record,
                    &document.id,
                    false,
                    &entries,
                    None,
                )?;
                let processed = runtime.documents.fetch_add(1, Ordering::Relaxed);
                if processed.is_multiple_of(DOCUMENTS_PER_COMMAND as u64) && self.engine.progress.is_closed()
                {
                    return Err(Error::Closed);
                }
                if pending.size() > BATCH_BYTES {
                    self.write_pending(
                        view,
                        std::mem::replace(&mut pending, Pending::new(self.engine.store.as_ref())),
                    )?;
                }
            }
        }
        drop(snapshot);
        view.put_position(&mut pending, now)?;
        self.write_pending(view, pending)?;
        drop(guards);
        self.rebuild_partials(view)?;
        Ok(now)
    }

    /// Maps all documents. Concurrent writes carry their own entries.
    fn build_eager_view(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        runtime: &ViewRuntime,
        keep_running: &dyn Fn() -> bool,
    ) -> Result<(), Error> {
        tracing::info!(database = %name, view = %view.record.definition.name, "building a view");
        runtime.reset_progress();
        let snapshot = self.engine.store.snapshot();
        let mut found = Vec::new();
        let mut bytes = 0;
        let per_command = match view.record.definition.policy {
            ViewPolicy::Unique => UNIQUE_DOCUMENTS_PER_COMMAND,
            ViewPolicy::Eager | ViewPolicy::Lazy => DOCUMENTS_PER_COMMAND,
        };
        // The next documents are mapped while the previous ones are written.
        let mut in_flight = None;
        let mut ingestion = Ingestion::new(self.engine, name, view, runtime, &snapshot, keep_running);
        // Commands name documents by id, so a repack that commits after the snapshot does not affect them.
        for segment in store_result(view.state.at(&snapshot))?.segments.iter() {
            let ingested = ingestion
                .as_mut()
                .and_then(|ingestion| ingestion.index(&snapshot, segment));
            let mut documents = store_result(SegmentDocuments::scan_after(
                &snapshot,
                view,
                segment,
                ingested.as_ref(),
            ))?;
            while let Some(document) = fail_if_corrupt(view, documents.next())? {
                let entries = view.entries_of(&document)?;
                let document_bytes = entries.iter().map(|entry| entry.key.len() + entry.value.len());
                let document_bytes = document.id.as_str().len() + document_bytes.sum::<usize>();
                // Such a document could not be written again either.
                if document_bytes > MAX_WRITE_BYTES {
                    return Err(view.failed(format!(
                        "what it has of the document {} has {document_bytes} bytes, and {MAX_WRITE_BYTES} is the most",
                        document.id
                    )));
                }
                // The view started empty, so a document without entries needs no command.
                if !entries.is_empty() {
                    bytes += document_bytes;
                    found.push(IndexedDocument {
                        id: document.id,
                        revision: document.revision,
                        entries,
                    });
                }
                runtime.documents.fetch_add(1, Ordering::Relaxed);
                if found.len() == per_command || bytes > BATCH_BYTES {
                    bytes = 0;
                    in_flight.take().map_or(Ok(()), wait)?;
                    in_flight = Some(self.submit_documents(name, view, std::mem::take(&mut found), false)?);
                }
                if !keep_running() {
                    return Err(Error::Closed);
                }
            }
        }
        drop(snapshot);
        in_flight.map_or(Ok(()), wait)?;
        self.add_documents(name, view, found, false)?;
        self.rebuild_partials(view)
    }

    fn add_documents(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        documents: Vec<IndexedDocument>,
        is_last: bool,
    ) -> Result<(), Error> {
        wait(self.submit_documents(name, view, documents, is_last)?)
    }

    fn submit_documents(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        documents: Vec<IndexedDocument>,
        is_last: bool,
    ) -> Result<Submitted, Error> {
        let operation = Operation::BuildView {
            database: name.clone(),
            view: view.id,
            documents,
            is_last,
        };
        let (done, outcome) = sync_channel(1);
        self.engine
            .submit(operation, Box::new(move |result| drop(done.send(result))))
            .map_err(build_error)?;
        Ok(outcome)
    }
}

/// Receives the outcome of a command.
type Submitted = Receiver<Result<Outcome, StorageError>>;

fn wait(submitted: Submitted) -> Result<(), Error> {
    let outcome = submitted.into_iter().next().unwrap_or(Err(StorageError::Closed));
    outcome.map(drop).map_err(build_error)
}

fn build_error(error: StorageError) -> Error {
    match error {
        // The build resumes once there is free space and writes are accepted again.
        StorageError::DiskFull { .. } => Error::Storage(error.to_string()),
        error => error.into(),
    }
}

/// Fails the view if a document is corrupt, because a retry would not help.
fn fail_if_corrupt<T>(view: &ResolvedView, read: Result<T, StoreError>) -> Result<T, Error> {
    match read {
        Err(error @ StoreError::Corrupt(_)) => Err(view.failed(error)),
        read => store_result(read),
    }
}

/// Iterates over the documents of a view's collection in one segment.
pub(super) struct SegmentDocuments<C> {
    base: usize,
    cursor: C,
}

impl<C: Cursor> SegmentDocuments<C> {
    fn scan<'s, S: Snapshot<Cursor<'s> = C>>(
        snapshot: &'s S,
        view: &ResolvedView,
        segment: Segment,
    ) -> Result<Self, StoreError> {
        Self::scan_after(snapshot, view, segment, None)
    }

    pub(super) fn scan_after<'s, S: Snapshot<Cursor<'s> = C>>(
        snapshot: &'s S,
        view: &ResolvedView,
        segment: Segment,
        after: Option<&DocumentId>,
    ) -> Result<Self, StoreError> {
        let base = keys::collection(
            view.state.entry.id,
            segment,
            &view.record.definition.collection,
            0,
        );
        Ok(Self {
            base: base.len(),
            cursor: snapshot.scan_bulk(KeyRange::listed(
                &base,
                "",
                after.map(DocumentId::as_str),
                Order::Ascending,
            ))?,
        })
    }

    pub(super) fn next(&mut self) -> Result<Option<Document>, StoreError> {
        let next = self.next_with(|stored| (stored.revision, Body::from_checked(stored.body.to_owned())))?;
        Ok(next.map(|(id, (revision, body))| Document { id, revision, body }))
    }

    /// Passes the next document to `read` without copying it.
    pub(super) fn next_with<T>(
        &mut self,
        read: impl FnOnce(RawDocument<'_>) -> T,
    ) -> Result<Option<(DocumentId, T)>, StoreError> {
        let Some((key, value)) = self.cursor.entry() else {
            return Ok(None);
        };
        let id = str::from_utf8(key.get(self.base..).unwrap_or_default());
        let id: DocumentId = id
            .map_err(|error| corrupt("document", error))?
            .parse()
            .map_err(|error| corrupt("document", error))?;
        let (revision, body) = records::split_document(value)?;
        let body = simdutf8::compat::from_utf8(body).map_err(|error| corrupt("document", error))?;
        let result = read(RawDocument {
            id: id.as_str(),
            revision,
            body,
        });
        self.cursor.advance()?;
        Ok(Some((id, result)))
    }
}
