//! The engine, which executes requests on any store.
//!
//! [`Engine`] has its methods in three files: here, its state and its proposals; in `requests` and `writes`, what callers ask of it.
//!
//! - `requests`: executes requests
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
pub(crate) mod recount;
mod requests;
pub(crate) mod retry;
pub(crate) mod schemas;
pub(crate) mod standalone;
pub(crate) mod views;
pub(crate) mod writer;
pub(crate) mod writes;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    CollectionName, DatabaseName, Document, Error, Operation, Outcome, Schema, Schematic, SlotCount, Subslot,
    ViewDefinition, ViewPolicy,
};

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, SharedCatalog, StoredDatabase, ViewState};
use crate::layout::segment_map::SegmentMap;
use crate::machine::Scope;
use crate::machine::log_clock::LogClock;
use crate::store::{Batch, OrderedStore, SnapshotReader};
use broker::Broker;
use declared::DeclaredSchemas;
use monitor::Monitor;
use point_in_time::CapturedState;
use progress::Progress;
use proposer::{Done, LocalWriter, Proposer};
use schemas::Schemas;
use views::{ViewRuntimes, Views};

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
    view_runtimes: ViewRuntimes,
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
            view_runtimes: ViewRuntimes::default(),
            schemas: Schemas::default(),
            declared: Arc::default(),
        }
    }

    pub(crate) fn views(&self) -> Views<'_, S> {
        Views {
            engine: self,
            runtimes: &self.view_runtimes,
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
            .metadata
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
        let schematic = self.schemas.current(state.entry.id, &state.metadata);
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
        self.view_runtimes.forget(entry.id);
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
            let known = state.metadata.view(&view.collection, &view.name);
            known.is_some_and(|known| {
                known.definition == *view
                    && !(retry_failed_views && matches!(known.state, ViewState::Failed(_)))
            })
        };
        let is_current = state.metadata.schema.as_ref() == Some(&schema)
            && views.len() == state.metadata.rust_views().count()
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
        Ok(self.schemas.versions(state.entry.id).has(&state.metadata))
    }

    /// Returns the name and views of a database's schema, if it has one.
    pub(crate) fn schema(&self, name: &DatabaseName) -> Result<Option<SchemaOffer>, Error> {
        let metadata = self.state(name)?.state.metadata;
        Ok(metadata.schema.clone().map(|name| SchemaOffer {
            name,
            views: metadata
                .rust_views()
                .map(|view| view.definition.clone())
                .collect(),
        }))
    }

    /// Takes a snapshot with `take`, and captures the matching engine state.
    pub(crate) fn take_snapshot<T>(
        &self,
        database: DatabaseId,
        take: impl FnOnce() -> T,
    ) -> Result<(T, CapturedState), StorageError> {
        // Read first, so that the snapshot includes everything up to it.
        let (synced, now_ms) = (self.progress.applied(), self.log_clock.now_ms());
        let taken = self.read(|| Ok::<_, StorageError>(take()))?;
        let captured = CapturedState {
            // Read last, so that the snapshot's schema is among the registered versions.
            known: self.schemas.versions(database),
            declared: Arc::clone(&self.declared),
            synced,
            now_ms,
            scope: self.scope,
        };
        Ok((taken, captured))
    }

    /// The current segments of a database, unless it was deleted.
    pub(crate) fn segment_map(&self, database: DatabaseId) -> Option<SegmentMap> {
        let catalog = self.catalog.read();
        let found = catalog.all_stored().find(|(_, state)| state.entry.id == database);
        found.map(|(_, state)| state.segments.clone())
    }

    pub(crate) fn declared_at(
        &self,
        state: &StoredDatabase,
    ) -> Result<Option<Arc<pliantdb_query::Schema>>, Error> {
        match self.declared.get(self.store.as_ref(), state) {
            Err(_) if state.segments.is_retired() => {
                let (snapshot, state) = self.snapshot_with(state.clone())?;
                self.declared.get(&SnapshotReader(&snapshot), &state)
            }
            result => result,
        }
    }

    pub(crate) fn declared(&self, name: &DatabaseName) -> Result<Option<Arc<pliantdb_query::Schema>>, Error> {
        loop {
            let state = self.state(name)?;
            match self.read(|| self.declared_at(&state)) {
                Err(_) if self.state(name)? != state => {}
                result => return result,
            }
        }
    }

    /// Converts stored documents to the schema's current version. Call it after the read: a later schema knows how to
    /// convert an earlier document, but not the reverse.
    pub(crate) fn present<'d>(
        &self,
        name: &DatabaseName,
        collection: &CollectionName,
        documents: impl IntoIterator<Item = &'d mut Document>,
    ) -> Result<(), Error> {
        declared::present(self.declared(name)?.as_deref(), collection, documents);
        Ok(())
    }
}
