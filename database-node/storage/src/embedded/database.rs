//! The blocking interface of one database.

use std::sync::Arc;

use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{
    Body, Change, ChangeAction, ChangeOutcome, CollectionName, Connection, DatabaseName, Document,
    DocumentId, Error, Inbox, Listing, Message, Operation, Outcome, Page, Precondition, Request, RequestId,
    Response, Revision, Schema, Step, Subscriber, TopicPattern, run_steps,
};

use crate::embedded::apis::Apis;
use crate::embedded::shard_replica::ShardReplica;
use crate::embedded::storage::{Inner, Storage};
use crate::engine::Engine;
use crate::engine::views::delete_matching;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, StoredDatabase};
use crate::reads::feed_history::FeedHistory;
use crate::reads::reading::{self, Found};
use crate::sharding::cross_shard::{self, ShardRouter, storage_error};
use crate::store::encrypted::StateStore;

/// A database of a [`Storage`], or a group replica's database (`GroupState::database`). Every call
/// blocks. A write returns once it is on disk or, on a replica, once it is committed and applied.
///
/// [`Connection`] provides the typed interface. The methods here take untyped JSON.
#[derive(Clone)]
pub struct Database {
    pub(crate) engine: Arc<Engine<StateStore>>,
    pub(crate) apis: Arc<Apis>,
    /// Keeps the owning storage open. `None` on a replica.
    owner: Option<Arc<Inner>>,
    name: DatabaseName,
    /// Distinguishes this database from earlier or later ones with the same name.
    id: DatabaseId,
    /// Serves the requests that this replica cannot, because it has only some slots or has been closed.
    pub(crate) router: Option<Arc<dyn ShardRouter>>,
}

impl Database {
    pub(crate) fn new(inner: Arc<Inner>, name: DatabaseName, id: DatabaseId) -> Self {
        Self {
            engine: Arc::clone(&inner.engine),
            apis: Arc::clone(&inner.apis),
            owner: Some(inner),
            name,
            id,
            router: None,
        }
    }

    /// Creates a handle that has no owning storage, for a replica.
    pub(crate) fn without_storage(
        engine: Arc<Engine<StateStore>>,
        apis: Arc<Apis>,
        name: DatabaseName,
        id: DatabaseId,
    ) -> Self {
        Self {
            engine,
            apis,
            owner: None,
            name,
            id,
            router: None,
        }
    }

    /// Returns a handle to the whole database that this replica has a shard of.
    #[doc(hidden)]
    #[must_use]
    pub fn with_router(&self, router: Arc<dyn ShardRouter>) -> Self {
        Self {
            router: Some(router),
            ..self.clone()
        }
    }

    /// Runs `local` if this replica can serve the whole database, and `routed` otherwise.
    pub(crate) fn serve<T, E: PartialEq + From<StorageError>>(
        &self,
        local: impl FnOnce() -> Result<T, E>,
        routed: impl FnOnce(&dyn ShardRouter) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(router) = &self.router else {
            return local();
        };
        match self.shard().is_some_and(ShardReplica::is_whole).then(local) {
            Some(Err(error)) if error == StorageError::Closed.into() => routed(router.as_ref()),
            Some(result) => result,
            None => routed(router.as_ref()),
        }
    }

    /// The database name.
    #[must_use]
    pub fn name(&self) -> &DatabaseName {
        &self.name
    }

    /// The database id, which distinguishes it from earlier or later databases with the same name.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.id.get()
    }

    /// The owning storage. `None` for a replica's database, which lives in its node's shared store.
    #[must_use]
    pub fn storage(&self) -> Option<Storage> {
        self.owner.clone().map(Storage::from_inner)
    }

    /// The database's time in milliseconds since the Unix epoch; see [`Storage::now_ms`]. On a replica it is never
    /// earlier than the last applied command.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.engine.log_clock.now_ms()
    }

    /// Returns the name and views of the database's schema, if it has one.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], and [`Error::Closed`] if the replica was removed.
    pub fn schema(&self) -> Result<Option<SchemaOffer>, Error> {
        self.entry()?;
        self.engine.schema(&self.name)
    }

    /// Defines `S` as the database's schema and registers its code. New and changed views are built in the background.
    /// The schema `()` changes nothing.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an inconsistent schema, [`pliantdb_core::Rejection::OtherSchema`] if the database has a
    /// schema with another name, and any write error.
    pub fn define_schema<S: Schema>(&self) -> Result<(), Error> {
        self.entry()?;
        if self.engine.define_schema::<S>(&self.name)? {
            self.wake_housekeeper();
        }
        Ok(())
    }

    /// A replica's node polls for views to build instead.
    pub(crate) fn wake_housekeeper(&self) {
        if let Some(owner) = &self.owner {
            owner.wake_housekeeper();
        }
    }

    /// Registers the code of the schema `S` without writing anything. The code is used once the database has that
    /// schema, which another node may define now or later. Several versions can be registered. Returns whether this
    /// process has the code of the database's current schema.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an inconsistent schema, [`Error::UnknownDatabase`], and [`Error::Closed`] if the replica
    /// was removed.
    pub fn learn_schema<S: Schema>(&self) -> Result<bool, Error> {
        self.entry()?;
        self.engine.learn_schema::<S>(&self.name)
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn execute(&self, request: Request) -> Result<Response, Error> {
        self.dispatch(request, None)
    }

    /// Executes a request at most once per `id`, so that a caller can retry after a lost response. Repeating a
    /// transaction or key change returns its original result. A request that failed is executed again.
    ///
    /// The id is remembered for [`pliantdb_core::DEDUPLICATION_WINDOW`], with the request's first document or key.
    /// Always send the same request with the same id. Other kinds of request ignore the id.
    ///
    /// # Errors
    /// Any [`Error`]. [`pliantdb_core::Rejection::RequestExpired`] if the id is too old, or too far ahead of
    /// [`Storage::now_ms`], to determine whether the write was applied.
    pub fn execute_once(&self, id: RequestId, request: Request) -> Result<Response, Error> {
        self.dispatch(request, Some(id))
    }

    /// `None` for a bare replica, whose node translates the cursors.
    pub(crate) fn feed_history(&self) -> Option<FeedHistory> {
        match (&self.owner, &self.router) {
            (Some(owner), _) => Some(owner.feed_history(self.id)),
            (None, router) => router.as_ref().map(|router| router.feed_history()),
        }
    }

    pub(crate) fn dispatch(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        if matches!(request, Request::Changes { .. })
            && let Some(history) = self.feed_history()
        {
            return Ok(history.export(self.route(history.import(request)?, id)?));
        }
        self.route(request, id)
    }

    fn route(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        if self.router.is_none() {
            return self.dispatch_locally(request, id);
        }
        match request {
            Request::Call { api, body } => self.call_api(&api, body).map(Response::Called),
            Request::DeleteMatching(query) => delete_matching(query, &|request, _| self.execute(request)),
            Request::Publish(message) => self
                .engine
                .publish_despite_close(&self.name, &message)
                .map(Response::Count),
            request => self.serve(
                || self.dispatch_locally(request.clone(), id),
                |router| router.execute(request.clone(), id),
            ),
        }
    }

    fn dispatch_locally(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        self.entry()?;
        match request {
            Request::Call { api, body } => self.call_api(&api, body).map(Response::Called),
            request => self.engine.execute(&self.name, request, id),
        }
    }

    /// Converts a write request into an operation for [`Storage::submit`].
    ///
    /// # Errors
    /// [`Error::OtherType`], [`Error::View`] or [`Error::Invalid`] if the request is not a valid write.
    pub fn operation(&self, request: Request) -> Result<Operation, Error> {
        self.entry()?;
        self.engine.operation(&self.name, request, None)
    }

    /// Proposes an operation on this database, such as defining a schema without views, and waits for its outcome like
    /// [`Storage::execute`].
    ///
    /// # Errors
    /// As [`Storage::execute`], and [`StorageError::Closed`] if the replica was removed.
    pub fn propose(&self, operation: Operation) -> Result<Outcome, StorageError> {
        self.entry()?;
        self.engine.propose(operation)
    }

    /// Reads a document. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`StorageError::Store`] and [`StorageError::UnknownDatabase`].
    pub fn get(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
    ) -> Result<Option<Document>, StorageError> {
        if self.router.is_some() {
            return Ok(self
                .get_multiple_within(collection, std::slice::from_ref(id), usize::MAX)?
                .and_then(|mut found| found.pop()));
        }
        let state = self.state()?;
        let mut found = self
            .engine
            .read(|| reading::get(self.engine.store.as_ref(), &state, collection, id))?;
        self.present(collection, &mut found)?;
        Ok(found)
    }

    fn present<'d>(
        &self,
        collection: &CollectionName,
        documents: impl IntoIterator<Item = &'d mut Document>,
    ) -> Result<(), StorageError> {
        self.engine
            .present(&self.name, collection, documents)
            .map_err(storage_error)
    }

    /// Reads a document if its body has at most `max_bytes` bytes, and otherwise returns its size, so that the caller
    /// can reserve memory first.
    ///
    /// # Errors
    /// As [`Database::get`].
    pub fn get_within(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        max_bytes: usize,
    ) -> Result<Found, StorageError> {
        if self.router.is_some() {
            return Ok(Found::within(self.get(collection, id)?, max_bytes));
        }
        let state = self.state()?;
        let mut found = self
            .engine
            .read(|| reading::get_within(self.engine.store.as_ref(), &state, collection, id, max_bytes))?;
        self.present(collection, found.document_mut())?;
        Ok(found)
    }

    /// Reads the existing documents among `ids`, in that order, from one snapshot. Returns `None` if their bodies
    /// exceed `max_bytes` in total. Holds at most `max_bytes` plus one document in memory.
    ///
    /// # Errors
    /// As [`Database::get`].
    pub fn get_multiple_within(
        &self,
        collection: &CollectionName,
        ids: &[DocumentId],
        max_bytes: usize,
    ) -> Result<Option<Vec<Document>>, StorageError> {
        if self.router.is_some() {
            return cross_shard::get_all(|request| self.execute(request), collection, ids, max_bytes)
                .map_err(storage_error);
        }
        let (snapshot, state) = self.engine.snapshot_with(self.state()?)?;
        let mut found = reading::get_all_at(&snapshot, &state, collection, ids, max_bytes)?;
        self.present(collection, found.iter_mut().flatten())?;
        Ok(found)
    }

    /// Reads one page of a collection in id order.
    ///
    /// # Errors
    /// As [`Database::get`].
    pub fn list(&self, collection: &CollectionName, listing: &Listing) -> Result<Page, StorageError> {
        if self.router.is_some() {
            let request = Request::List {
                collection: collection.clone(),
                listing: listing.clone(),
            };
            return match self.execute(request).map_err(storage_error)? {
                Response::Page(page) => Ok(page),
                _ => Err(storage_error(Error::unexpected_response())),
            };
        }
        let (snapshot, state) = self.engine.snapshot_with(self.state()?)?;
        let mut page = reading::list(&snapshot, &state.segments, collection, listing)?;
        self.present(collection, &mut page.documents)?;
        Ok(page)
    }

    /// The names of the collections that hold at least one document, in order.
    ///
    /// # Errors
    /// As [`Database::get`].
    pub fn collections(&self) -> Result<Vec<CollectionName>, StorageError> {
        let local = || {
            let (snapshot, state) = self.engine.snapshot_with(self.state()?)?;
            Ok(reading::collections(&snapshot, &state.segments)?
                .into_iter()
                .collect())
        };
        self.serve(local, |router| router.collections().map_err(storage_error))
    }

    /// Writes a document if `precondition` holds. Returns its revision and whether it was created.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the precondition fails, [`Error::OtherType`] if the body does not match the collection's
    /// type.
    pub fn put(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        body: Body,
        precondition: Precondition,
    ) -> Result<(Revision, bool), Error> {
        let id = id.clone();
        match self.change(
            collection,
            ChangeAction::Put {
                id,
                body,
                precondition,
            },
        )? {
            ChangeOutcome::Written {
                revision, created, ..
            } => Ok((revision, created)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Inserts a document under a generated id.
    ///
    /// # Errors
    /// As [`Database::put`].
    pub fn push(&self, collection: &CollectionName, body: Body) -> Result<(DocumentId, Revision), Error> {
        match self.change(collection, ChangeAction::Insert { id: None, body })? {
            ChangeOutcome::Written { id, revision, .. } => Ok((id, revision)),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Deletes a document if `precondition` holds.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the precondition fails or the document does not exist.
    pub fn delete(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        precondition: Precondition,
    ) -> Result<(), Error> {
        let id = id.clone();
        self.change(collection, ChangeAction::Delete { id, precondition })
            .map(|_| ())
    }

    fn change(&self, collection: &CollectionName, action: ChangeAction) -> Result<ChangeOutcome, Error> {
        let collection = collection.clone();
        match self.execute(Request::Transact(vec![Change { collection, action }]))? {
            Response::Transacted(mut outcomes) => outcomes.pop().ok_or_else(Error::unexpected_response),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Like [`Database::entry`], with the schema.
    pub(crate) fn state(&self) -> Result<StoredDatabase, StorageError> {
        self.engine.check_open()?;
        let found = self
            .engine
            .state(&self.name)
            .ok()
            .filter(|state| state.entry.id == self.id);
        found.ok_or_else(|| StorageError::UnknownDatabase(self.name.clone()))
    }

    /// Returns the catalog entry. Fails if the database was deleted, even if its name has been reused.
    pub(crate) fn entry(&self) -> Result<DatabaseEntry, StorageError> {
        self.engine.check_open()?;
        let found = self
            .engine
            .entry(&self.name)
            .ok()
            .filter(|entry| entry.id == self.id);
        found.ok_or_else(|| StorageError::UnknownDatabase(self.name.clone()))
    }
}

impl Connection for Database {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = Subscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        run_steps(first, next, |request| self.execute(request))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Result<Subscription, Error> {
        let id = self.entry()?.id;
        Ok(Subscription(self.engine.broker.subscribe(id, patterns?)))
    }
}

/// Receives the messages of a [`Database`], blocking.
pub struct Subscription(Arc<Inbox>);

impl Subscriber<Database> for Subscription {
    fn receive(&self) -> Result<Message, Error> {
        self.0.receive()
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.0.try_receive()
    }
}
