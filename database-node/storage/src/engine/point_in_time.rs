//! Reads of a database at one point in time.

use std::sync::{Arc, LazyLock};

use pliantdb_core::{
    CollectionName, DatabaseName, Document, DocumentId, Error, Request, Response, Timestamp,
};
use pliantdb_query::{Partial, Read, Schema};

use crate::engine::declared::{self, DeclaredSchemas};
use crate::engine::schemas::SchemaVersions;
use crate::engine::views::ViewsAt;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseId, StoredDatabase};
use crate::layout::extent::Extent;
use crate::layout::segment_map::SegmentMap;
use crate::machine::Scope;
use crate::reads::declared::SnapshotStore;
use crate::reads::declared::limit::Limit;
use crate::reads::declared::part::Part;
use crate::reads::{feed, reading, values};
use crate::store::{Snapshot, SnapshotReader};

/// The context needed to serve reads from a store snapshot.
pub(crate) struct PointInTime {
    pub(crate) state: StoredDatabase,
    pub(crate) extent: Extent,
    pub(crate) views: ViewsAt,
    pub(crate) declared: Option<Arc<pliantdb_query::Schema>>,
    /// The last durable command in the snapshot.
    synced: Timestamp,
    /// The time that decides expiry, in milliseconds since the Unix epoch.
    now_ms: u64,
}

/// Engine state captured together with a snapshot.
pub(crate) struct CapturedState {
    pub(crate) known: Arc<SchemaVersions>,
    pub(crate) declared: Arc<DeclaredSchemas>,
    pub(crate) synced: Timestamp,
    pub(crate) now_ms: u64,
    pub(crate) scope: Scope,
}

impl PointInTime {
    /// Loads the database's state from a snapshot.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`] if the snapshot does not have this database, even if it has another of the same name.
    pub(crate) fn new(
        snapshot: &impl Snapshot,
        name: &DatabaseName,
        database: DatabaseId,
        captured: CapturedState,
    ) -> Result<Self, Error> {
        let scope = captured.scope;
        let read = || {
            let Some(entry) = scope.database_at(snapshot, name)? else {
                return Ok(None);
            };
            let metadata = scope.metadata_at(snapshot, entry)?;
            let segments = SegmentMap::read(snapshot, scope.extent(entry))?;
            Ok::<_, StorageError>(Some((
                StoredDatabase::new(segments, metadata),
                scope.applied_at(snapshot)?,
            )))
        };
        let found = read()?.filter(|(state, _)| state.entry.id == database);
        let (state, applied) = found.ok_or_else(|| Error::UnknownDatabase(name.clone()))?;
        Self::with_state(snapshot, (state, applied), captured)
    }

    /// Like [`PointInTime::new`], for a caller that knows the snapshot's state and the timestamp of its last command.
    pub(crate) fn with_state(
        snapshot: &impl Snapshot,
        (state, applied): (StoredDatabase, Timestamp),
        captured: CapturedState,
    ) -> Result<Self, Error> {
        let (scope, entry) = (captured.scope, state.entry);
        Ok(Self {
            extent: scope.extent(entry),
            declared: captured.declared.get(&SnapshotReader(snapshot), &state)?,
            views: ViewsAt::new(state.clone(), captured.known.resolve(&state.metadata), applied),
            state,
            synced: captured.synced,
            now_ms: captured.now_ms,
        })
    }

    /// See [`reading::get_all_at`].
    pub(crate) fn get_all(
        &self,
        snapshot: &impl Snapshot,
        collection: &CollectionName,
        ids: &[DocumentId],
        max_bytes: usize,
    ) -> Result<Option<Vec<Document>>, Error> {
        let found = reading::get_all_at(snapshot, &self.state, collection, ids, max_bytes);
        let mut found = found.map_err(StorageError::from)?;
        declared::present(self.declared.as_deref(), collection, found.iter_mut().flatten());
        Ok(found)
    }

    /// Serves a read request. `snapshot` must be the snapshot that this was created from.
    pub(crate) fn handle_read(&self, snapshot: &impl Snapshot, request: &Request) -> Result<Response, Error> {
        let mut response = self.read_stored(snapshot, request)?;
        self.present(request, &mut response);
        Ok(response)
    }

    /// Converts the documents of a response to the declared schema's current version.
    pub(crate) fn present(&self, request: &Request, response: &mut Response) {
        if let Some((collection, documents)) = declared::documents_of(request, response) {
            declared::present(self.declared.as_deref(), collection, documents);
        }
    }

    pub(crate) fn read_stored(&self, snapshot: &impl Snapshot, request: &Request) -> Result<Response, Error> {
        let segments = &self.state.segments;
        let read_only = |operation: &str| Err(Error::ReadOnlySnapshot(operation.to_owned()));
        let response = match request {
            Request::Get { collection, ids } => {
                let found = reading::get_all_at(snapshot, &self.state, collection, ids, usize::MAX);
                found.map(|found| Response::Documents(found.unwrap_or_default()))
            }
            Request::List { collection, listing } => {
                return Ok(Response::Page(reading::list(
                    snapshot, segments, collection, listing,
                )?));
            }
            Request::Count { collection, listing } => {
                reading::count(snapshot, segments, collection, listing).map(Response::Count)
            }
            Request::GetKey { namespace, key } => {
                values::get_at(snapshot, &self.state, namespace, key, self.now_ms).map(Response::Value)
            }
            Request::ListKeys { namespace, listing } => {
                values::list(snapshot, segments, namespace, listing, self.now_ms).map(Response::Keys)
            }
            Request::Changes { from, limit, .. } => {
                let page = feed::read(
                    snapshot,
                    segments,
                    &self.state.metadata,
                    from,
                    self.synced,
                    *limit,
                );
                return page.map(Response::Changes);
            }
            Request::Query { .. }
            | Request::Reduce(_)
            | Request::ReduceGrouped(_)
            | Request::ViewStatus { .. } => {
                return self
                    .views
                    .handle_read(snapshot, request, |_| {})?
                    .ok_or_else(Error::unexpected_response);
            }
            Request::Transact(_) => return read_only("changing documents"),
            Request::DeleteMatching(_) => return read_only("deleting documents"),
            Request::ChangeKey { .. } => return read_only("changing a key"),
            Request::Publish(_) => return read_only("publishing a message"),
            Request::Call { .. } => return read_only("calling an API"),
        };
        Ok(response.map_err(StorageError::from)?)
    }
}

impl PointInTime {
    /// Executes this shard's part of a read. `snapshot` must be the one that this was created from.
    pub(crate) fn read_declared(
        &self,
        snapshot: &impl Snapshot,
        read: &Read,
        limit: &Limit,
    ) -> Result<Partial, Error> {
        self.read_part(Part::WHOLE, snapshot, read, limit)
    }

    pub(crate) fn read_part(
        &self,
        part: Part,
        snapshot: &impl Snapshot,
        read: &Read,
        limit: &Limit,
    ) -> Result<Partial, Error> {
        // Its generation refuses every read but a `find` that expects no schema.
        static UNDECLARED: LazyLock<Schema> = LazyLock::new(Schema::undeclared);
        let schema = self.declared.as_deref().unwrap_or(&*UNDECLARED);
        schema.read(
            read,
            &SnapshotStore::new(snapshot, &self.state, self.extent, limit).only(part),
        )
    }
}
