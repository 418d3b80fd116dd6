//! The engine, which executes requests on any store.
//!
//! - `writes`: converts write requests into operations; `proposer`: the path that they take
//! - `standalone`, `writer`: a single log and its group commit thread
//! - `point_in_time`: reads from a snapshot
//! - `views`: builds, updates and queries views
//! - `schemas`, `declared`: the registered Rust schemas, and the compiled declared schemas
//! - `progress`: the applied timestamp and change notifications; `retry`: blocked requests
//! - `monitor`: what readers know about a replica's transactions
//! - `housekeeping`, `recount`: background maintenance; `broker`: publish/subscribe

pub(crate) mod broker;
pub(crate) mod declared;
pub(crate) mod housekeeping;
pub(crate) mod monitor;
pub(crate) mod point_in_time;
pub(crate) mod progress;
pub(crate) mod proposer;
mod recount;
pub(crate) mod retry;
pub(crate) mod schemas;
pub(crate) mod standalone;
pub(crate) mod views;
pub(crate) mod writer;
pub(crate) mod writes;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    Body, ChangesPage, CollectionName, DatabaseName, Document, DocumentId, Error, FeedStart, KeyName,
    Message, NamespaceName, Operation, Outcome, Request, RequestId, Response, Schema, Schematic, SlotCount,
    Subslot, ViewDefinition, ViewPolicy,
};

use pliantdb_query::Additions;

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, SharedCatalog, StoredDatabase, ViewState};
use crate::machine::Scope;
use crate::machine::log_clock::LogClock;
use crate::reads::{feed, reading, values};
use crate::store::{Batch, OrderedStore};
use broker::Broker;
use declared::DeclaredSchemas;
use monitor::Monitor;
use progress::Progress;
use proposer::{Done, LocalWriter, Proposer};
use retry::Retry;
use schemas::Schemas;
use views::{ViewRuntimes, delete_matching};
use writes::into_response;

/// Serves the databases in a store: reads, views, messages and write proposals.
pub(crate) struct Engine<S> {
    pub(crate) store: Arc<S>,
    /// Which log the operations belong to.
    pub(crate) scope: Scope,
    proposer: Arc<dyn Proposer>,
    pub(crate) local: Arc<dyn LocalWriter>,
    /// The databases whose documents are known to have counters.
    pub(crate) counted: Mutex<BTreeSet<DatabaseId>>,
    pub(crate) catalog: SharedCatalog,
    pub(crate) progress: Arc<Progress>,
    pub(crate) log_clock: Arc<LogClock>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) broker: Broker,
    pub(crate) views: ViewRuntimes,
    pub(crate) schemas: Schemas,
    pub(crate) declared: Arc<DeclaredSchemas>,
}

/// The components that an engine is built from.
pub(crate) struct EngineParts<S> {
    pub(crate) store: Arc<S>,
    pub(crate) scope: Scope,
    pub(crate) proposer: Arc<dyn Proposer>,
    pub(crate) local: Arc<dyn LocalWriter>,
    pub(crate) catalog: SharedCatalog,
    pub(crate) progress: Arc<Progress>,
    pub(crate) log_clock: Arc<LogClock>,
    pub(crate) monitor: Arc<Monitor>,
}

impl<S: OrderedStore> Engine<S> {
    pub(crate) fn new(parts: EngineParts<S>) -> Self {
        let EngineParts {
            store,
            scope,
            proposer,
            local,
            catalog,
            progress,
            log_clock,
            monitor,
        } = parts;
        Self {
            store,
            scope,
            proposer,
            local,
            catalog,
            progress,
            log_clock,
            monitor,
            counted: Mutex::default(),
            broker: Broker::default(),
            views: ViewRuntimes::default(),
            schemas: Schemas::default(),
            declared: Arc::default(),
        }
    }

    /// Ends all subscriptions and wakes all waiters.
    pub(crate) fn close(&self) {
        self.progress.close();
        self.broker.close(None);
    }

    /// Writes node-local data that can be rebuilt.
    pub(crate) fn write_local(&self, batch: Batch, generation: u64) -> Result<(), StorageError> {
        self.proposer.check_room(batch.size())?;
        self.local.write_local(batch, generation)
    }

    pub(crate) fn state(&self, name: &DatabaseName) -> Result<StoredDatabase, Error> {
        let catalog = self.catalog.read();
        catalog
            .stored(name)
            .cloned()
            .ok_or_else(|| Error::UnknownDatabase(name.clone()))
    }

    /// Returns the current databases in name order.
    pub(crate) fn databases(&self) -> Vec<(DatabaseName, StoredDatabase)> {
        let catalog = self.catalog.read();
        let databases = catalog.all_stored();
        databases
            .map(|(name, state)| (name.clone(), state.clone()))
            .collect()
    }

    pub(crate) fn entry(&self, name: &DatabaseName) -> Result<DatabaseEntry, Error> {
        let catalog = self.catalog.read();
        let state = catalog
            .get(name)
            .ok_or_else(|| Error::UnknownDatabase(name.clone()))?;
        Ok(state.entry)
    }

    /// Whether this engine has all slots of a database.
    pub(crate) fn is_whole(&self, name: &DatabaseName) -> Result<bool, Error> {
        Ok(self.scope.extent(self.entry(name)?).is_whole())
    }

    /// Takes a snapshot, and returns it with the database in that snapshot's segments.
    pub(crate) fn snapshot_of(
        &self,
        name: &DatabaseName,
    ) -> Result<(S::Snapshot<'_>, StoredDatabase), Error> {
        Ok(self.snapshot_with(self.state(name)?)?)
    }

    /// Like [`Engine::snapshot_of`], for an earlier result of [`Engine::state`].
    pub(crate) fn snapshot_with(
        &self,
        mut state: StoredDatabase,
    ) -> Result<(S::Snapshot<'_>, StoredDatabase), StorageError> {
        let snapshot = self.store.snapshot();
        self.check_open()?;
        if let Cow::Owned(reloaded) = state.at(&snapshot)? {
            state = reloaded;
        }
        Ok((snapshot, state))
    }

    pub(crate) fn has_eager_views(&self, name: &DatabaseName) -> Result<bool, Error> {
        let catalog = self.catalog.read();
        let state = catalog
            .get(name)
            .ok_or_else(|| Error::UnknownDatabase(name.clone()))?;
        Ok(state
            .makeup
            .views
            .iter()
            .any(|view| view.definition.policy != ViewPolicy::Lazy))
    }

    /// Returns a database and the schema code that matches its views.
    pub(crate) fn state_and_schematic(
        &self,
        name: &DatabaseName,
    ) -> Result<(StoredDatabase, Arc<Schematic>), Error> {
        // Read the state first: schema code is always registered before the database gets that schema.
        let state = self.state(name)?;
        let schematic = self.schemas.current(state.entry.id, &state.makeup);
        Ok((state, schematic))
    }

    /// Fails if the replica has been removed or replaced by a snapshot.
    pub(crate) fn check_open(&self) -> Result<(), StorageError> {
        if self.scope.is_shard() && self.progress.is_closed() {
            Err(StorageError::Closed)
        } else {
            Ok(())
        }
    }

    /// Runs a read. Discards the result if the replica closed meanwhile, because the data may belong to its successor.
    pub(crate) fn read<T, E: From<StorageError>>(&self, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.check_open()?;
        let found = read();
        self.check_open()?;
        found
    }

    /// See [`Proposer::shard_starts`].
    pub(crate) fn shard_starts(&self) -> Option<Vec<Subslot>> {
        self.proposer.shard_starts()
    }

    /// See [`Proposer::apply_version`].
    pub(crate) fn apply_version(&self) -> u16 {
        self.proposer.apply_version()
    }

    /// Proposes an operation and waits for its outcome.
    pub(crate) fn propose(&self, operation: Operation) -> Result<Outcome, StorageError> {
        // Ensures that the operation was built from this replica's data.
        self.check_open()?;
        self.proposer.execute(operation)
    }

    /// See [`Proposer::try_submit`].
    pub(crate) fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        self.check_open()?;
        self.proposer.try_submit(operation, done)
    }

    /// See [`Proposer::submit`].
    pub(crate) fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        self.check_open()?;
        self.proposer.submit(operation, done)
    }

    pub(crate) fn create_database(&self, name: &DatabaseName, slots: SlotCount) -> Result<(), StorageError> {
        let name = name.clone();
        self.propose(Operation::CreateDatabase { name, slots })
            .map(|_| ())
    }

    /// Deletes a database, and ends the subscriptions to its messages.
    pub(crate) fn delete_database(&self, name: &DatabaseName) -> Result<(), Error> {
        let entry = self.entry(name)?;
        self.propose(Operation::DeleteDatabase { name: name.clone() })?;
        self.broker.close(Some(entry.id));
        self.views.forget(entry.id);
        self.schemas.forget(entry.id);
        self.declared.forget(entry.id);
        Ok(())
    }

    /// Defines `X` as a database's schema and returns whether views may need building. `()` changes nothing.
    pub(crate) fn define_schema<X: Schema>(&self, name: &DatabaseName) -> Result<bool, Error> {
        let schematic = Schematic::of::<X>().map_err(Error::invalid)?;
        let Some(schema) = schematic.name().cloned() else {
            return self.entry(name).map(|_| false);
        };
        let _defining = self.schemas.lock_definitions();
        let state = self.state(name)?;
        let before = self.schemas.versions(state.entry.id);
        let views: Vec<_> = schematic.views().map(|view| view.definition().clone()).collect();
        if let Some(view) = views
            .iter()
            .find(|view| pliantdb_query::is_reserved(view.name.as_str()))
        {
            return Err(Error::Invalid(format!(
                "the view name {} is reserved for declared schemas; rename the view",
                view.name
            )));
        }
        // A failed view is retried once per process.
        let retry_failed_views = !before.was_opened();
        let is_known = |view: &ViewDefinition| {
            let known = state.makeup.view(&view.collection, &view.name);
            known.is_some_and(|known| {
                known.definition == *view
                    && !(retry_failed_views && matches!(known.state, ViewState::Failed(_)))
            })
        };
        let is_current = state.makeup.schema.as_ref() == Some(&schema)
            && views.len() == state.makeup.rust_views().count()
            && views.iter().all(is_known);
        // Register first, so that no reader sees the views without their code.
        let schematic = Arc::new(schematic);
        self.schemas.register(state.entry.id, &schematic);
        if !is_current {
            let database = name.clone();
            let defined = self.propose(Operation::DefineSchema {
                database,
                schema,
                views,
            });
            if let Err(error) = defined {
                if !matches!(error, StorageError::Commit(_)) {
                    self.schemas.roll_back(state.entry.id, before);
                }
                return Err(error.into());
            }
        }
        self.schemas.open(state.entry.id, &schematic);
        Ok(!is_current || retry_failed_views)
    }

    /// Registers the code of the schema `X` without defining it in the database. Returns whether the code of the
    /// database's current schema is registered.
    pub(crate) fn learn_schema<X: Schema>(&self, name: &DatabaseName) -> Result<bool, Error> {
        let schematic = Schematic::of::<X>().map_err(Error::invalid)?;
        let _defining = self.schemas.lock_definitions();
        let state = self.state(name)?;
        if schematic.name().is_some() {
            self.schemas.register(state.entry.id, &Arc::new(schematic));
        }
        Ok(self.schemas.versions(state.entry.id).has(&state.makeup))
    }

    /// Returns the name and views of a database's schema, if it has one.
    pub(crate) fn schema(&self, name: &DatabaseName) -> Result<Option<SchemaOffer>, Error> {
        let metadata = self.state(name)?.state.makeup;
        Ok(metadata.schema.clone().map(|name| SchemaOffer {
            name,
            views: metadata
                .rust_views()
                .map(|view| view.definition.clone())
                .collect(),
        }))
    }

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
            Request::ViewStatus { collection, view } => {
                self.view_status(name, collection, view).map(Response::ViewStatus)
            }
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
            } => self.query(name, query, *with_documents).map(Response::Rows),
            Request::Reduce(query) => self
                .reduce(name, query)
                .map(|group| Response::Groups(vec![group])),
            Request::ReduceGrouped(query) => self.reduce_grouped(name, query).map(Response::Groups),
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
