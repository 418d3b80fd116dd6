//! Executes requests: reads, writes with their retries, messages and the change feed.

use std::time::Instant;

use pliantdb_core::{
    Body, ChangesPage, CollectionName, DatabaseName, Document, DocumentId, Error, FeedStart, KeyName,
    Message, NamespaceName, Request, RequestId, Response,
};
use pliantdb_query::Additions;

use crate::engine::point_in_time::PointInTime;
use crate::engine::retry::Retry;
use crate::engine::views::delete_matching;
use crate::engine::writes::into_response;
use crate::engine::{Engine, declared};
use crate::error::StorageError;
use crate::layout::catalog::StoredDatabase;
use crate::reads::{feed, reading, values};
use crate::store::OrderedStore;

impl<S: OrderedStore> Engine<S> {
    /// Executes a request, blocking for as long as needed. A write with an id is applied at most once.
    pub(crate) fn execute(
        &self,
        name: &DatabaseName,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Response, Error> {
        match request {
            Request::Transact(_) | Request::ChangeKey { .. } => {
                let mut retry = Retry::new(&self.progress, name);
                loop {
                    let (additions, outcome) =
                        match self.prepare(name, request.clone(), id, None, retry.has_conflicted()) {
                            Ok((operation, additions)) => (additions, into_response(self.propose(operation))),
                            Err(error) => (Additions::default(), Err(error)),
                        };
                    if let Some(result) = retry.settle_write_blocking(&additions, outcome) {
                        return result;
                    }
                }
            }
            Request::Query { .. }
            | Request::Reduce(_)
            | Request::ReduceGrouped(_)
            | Request::DeleteMatching(_) => {
                self.retry_while_building(name, || self.handle_read(name, &request))
            }
            Request::Changes {
                mut from,
                limit,
                wait,
            } => {
                let start = Instant::now();
                let mut watch = self.progress.watch(name);
                loop {
                    let page = self.changes(name, &from, limit)?;
                    let remaining = wait.saturating_sub(start.elapsed());
                    // The applied commands may not have changed any document.
                    if !page.transactions.is_empty() || !watch.wait(remaining) {
                        self.check_open()?;
                        return Ok(Response::Changes(page));
                    }
                    from = FeedStart::After(page.next);
                }
            }
            request => self.handle_read(name, &request),
        }
    }

    /// Handles a read request, blocking only on the disk. It does not wait for new changes, and returns
    /// [`pliantdb_core::Rejection::ViewBuilding`] instead of waiting for a view.
    pub(crate) fn handle_read(&self, name: &DatabaseName, request: &Request) -> Result<Response, Error> {
        match request {
            // Its reads and writes each check that the replica is open.
            Request::DeleteMatching(query) => delete_matching(query.clone(), &|request, may_wait| {
                if may_wait {
                    self.execute(name, request, None)
                } else {
                    self.handle_read(name, &request)
                }
            }),
            Request::Publish(message) => Ok(Response::Count(self.publish(name, message)?)),
            request => {
                let mut response = self.read(|| self.handle_read_unchecked(name, request))?;
                if let Some((collection, documents)) = declared::documents_of(request, &mut response) {
                    self.present(name, collection, documents)?;
                }
                Ok(response)
            }
        }
    }

    fn handle_read_unchecked(&self, name: &DatabaseName, request: &Request) -> Result<Response, Error> {
        match request {
            Request::Get { collection, ids } => {
                let state = self.state(name)?;
                if let [id] = ids.as_slice() {
                    let found = reading::get(self.store.as_ref(), &state, collection, id)?;
                    return Ok(Response::Documents(found.into_iter().collect()));
                }
                // Use one snapshot, or the result could include part of a transaction.
                let (snapshot, state) = self.snapshot_with(state)?;
                let found = reading::get_all_at(&snapshot, &state, collection, ids, usize::MAX);
                Ok(Response::Documents(
                    found.map_err(StorageError::from)?.unwrap_or_default(),
                ))
            }
            Request::List { collection, listing } => {
                let (snapshot, state) = self.snapshot_of(name)?;
                let page = reading::list(&snapshot, &state.segments, collection, listing)?;
                Ok(Response::Page(page))
            }
            Request::Count { collection, listing } => {
                let (snapshot, state) = self.snapshot_of(name)?;
                let count = reading::count(&snapshot, &state.segments, collection, listing);
                Ok(Response::Count(count.map_err(StorageError::from)?))
            }
            Request::Query { .. } | Request::Reduce(_) | Request::ReduceGrouped(_) => {
                match self.read_view(name, request) {
                    // The disk is too full to store the view's new entries, but they may fit in memory.
                    Err(full @ Error::DiskFull(_)) => {
                        self.read_view_in_memory(name, request).map_err(|_| full)
                    }
                    response => response,
                }
            }
            Request::ViewStatus { collection, view } => self
                .views()
                .view_status(name, collection, view)
                .map(Response::ViewStatus),
            Request::GetKey { namespace, key } => {
                let state = self.state(name)?;
                let now = self.log_clock.now_ms();
                let value = values::get(self.store.as_ref(), &state, namespace, key, now);
                Ok(Response::Value(value.map_err(StorageError::from)?))
            }
            Request::ListKeys { namespace, listing } => {
                let (snapshot, state) = self.snapshot_of(name)?;
                let page = values::list(
                    &snapshot,
                    &state.segments,
                    namespace,
                    listing,
                    self.log_clock.now_ms(),
                );
                Ok(Response::Keys(page.map_err(StorageError::from)?))
            }
            Request::Changes { from, limit, .. } => {
                self.changes_unchecked(name, from, *limit).map(Response::Changes)
            }
            // `Database` holds the handlers and dispatches these calls.
            Request::Call { api, .. } => Err(Error::UnknownApi(api.clone())),
            Request::Transact(_)
            | Request::ChangeKey { .. }
            | Request::DeleteMatching(_)
            | Request::Publish(_) => Err(Error::invalid("the request is not a read")),
        }
    }

    fn read_view(&self, name: &DatabaseName, request: &Request) -> Result<Response, Error> {
        match request {
            Request::Query {
                query,
                with_documents,
            } => self
                .views()
                .query(name, query, *with_documents)
                .map(Response::Rows),
            Request::Reduce(query) => self
                .views()
                .reduce(name, query)
                .map(|group| Response::Groups(vec![group])),
            Request::ReduceGrouped(query) => self.views().reduce_grouped(name, query).map(Response::Groups),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Reads a document from the cache. Returns `None` if that would need disk I/O.
    pub(crate) fn get_cached(
        &self,
        state: &StoredDatabase,
        collection: &CollectionName,
        id: &DocumentId,
    ) -> Result<Option<Option<Document>>, Error> {
        self.read(|| Ok(reading::get_cached(self.store.as_ref(), state, collection, id)?))
    }

    /// Like [`Self::get_cached`], for the key-value store.
    pub(crate) fn get_key_cached(
        &self,
        state: &StoredDatabase,
        namespace: &NamespaceName,
        key: &KeyName,
    ) -> Result<Option<Option<Body>>, Error> {
        let now = self.log_clock.now_ms();
        self.read(|| {
            let found = values::get_cached(self.store.as_ref(), state, namespace, key, now);
            Ok(found.map_err(StorageError::from)?)
        })
    }

    /// Publishes a message and returns the number of subscribers on all nodes.
    pub(crate) fn publish(&self, name: &DatabaseName, message: &Message) -> Result<u64, Error> {
        let count = self.deliver(name, message)?;
        Ok(count + self.proposer.publish_elsewhere(message))
    }

    /// Like [`Engine::publish`], for a handler that has outlived its replica.
    pub(crate) fn publish_despite_close(&self, name: &DatabaseName, message: &Message) -> Result<u64, Error> {
        Ok(self.broker.publish(self.entry(name)?.id, message) + self.proposer.publish_elsewhere(message))
    }

    /// Delivers a message to this node's subscribers and returns their count.
    pub(crate) fn deliver(&self, name: &DatabaseName, message: &Message) -> Result<u64, Error> {
        self.check_open()?;
        Ok(self.broker.publish(self.entry(name)?.id, message))
    }

    /// Notifies this node's subscribers that `count` messages were lost. Returns the number of subscribers.
    pub(crate) fn notify_messages_lost(&self, name: &DatabaseName, count: u64) -> Result<u64, Error> {
        self.check_open()?;
        Ok(self.broker.notify_lost(self.entry(name)?.id, count))
    }

    /// Reads a page of the change feed without waiting.
    pub(crate) fn changes(
        &self,
        name: &DatabaseName,
        from: &FeedStart,
        limit: usize,
    ) -> Result<ChangesPage, Error> {
        self.read(|| self.changes_unchecked(name, from, limit))
    }

    fn changes_unchecked(
        &self,
        name: &DatabaseName,
        from: &FeedStart,
        limit: usize,
    ) -> Result<ChangesPage, Error> {
        // Read this first, so that the snapshot includes everything up to it. It covers only durable commits. Otherwise
        // a cursor could skip commits that are made after a crash.
        let now = self.progress.applied();
        let (snapshot, state) = self.snapshot_of(name)?;
        // Also read from the snapshot, because changes may have been trimmed since.
        let metadata = self
            .scope
            .metadata_at(&snapshot, state.entry)
            .map_err(StorageError::from)?;
        feed::read(&snapshot, &state.segments, &metadata, from, now, limit)
    }

    /// Retries `attempt` while a view is being built.
    pub(crate) fn retry_while_building<T>(
        &self,
        name: &DatabaseName,
        mut attempt: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut retry = Retry::new(&self.progress, name);
        loop {
            if let Some(done) = retry.settle_blocking(attempt()) {
                return done;
            }
        }
    }

    /// Serves a view read without storing the view's pending updates.
    pub(crate) fn read_view_in_memory(
        &self,
        name: &DatabaseName,
        request: &Request,
    ) -> Result<Response, Error> {
        let database = self.entry(name)?.id;
        let (snapshot, captured) = self.take_snapshot(database, || self.store.snapshot())?;
        PointInTime::new(&snapshot, name, database, captured)?.read_stored(&snapshot, request)
    }
}
