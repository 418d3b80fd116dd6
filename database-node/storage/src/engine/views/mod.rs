//! Views: building them, updating lazy ones, and serving queries.

mod build;
mod conversion;
mod deletion;
mod entries;
mod ingestion;
mod partials;
mod point_in_time;
mod query;
#[cfg(test)]
mod read_cost_tests;
mod status;
mod update;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    DatabaseName, Error, Freshness, Query, Rejection, Schematic, Timestamp, ViewDefinition, ViewId,
    ViewPolicy, ViewSchema,
};

pub use self::build::BUILD_TURN;
pub(crate) use self::deletion::delete_matching;
use self::partials::MarkedFrom;
pub(crate) use self::point_in_time::ViewsAt;
pub(crate) use self::query::MAX_RESPONSE_BYTES;
use crate::engine::Engine;
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseId, StoredDatabase, ViewRecord, ViewState};
use crate::layout::location::{self, EntryLocation};
use crate::store::{OrderedStore, Snapshot, StoreError};

/// The in-memory state of all views.
#[derive(Default)]
pub(crate) struct ViewRuntimes {
    views: Mutex<HashMap<(DatabaseId, ViewId), Arc<ViewRuntime>>>,
}

/// The in-memory state of one view.
#[derive(Default)]
pub(crate) struct ViewRuntime {
    /// A lazy view's position in the change log, or `None` until it is loaded. The lock serializes updates.
    up_to: Mutex<Option<Timestamp>>,
    /// Where scans for stale markers start, so that RocksDB need not skip the tombstones of removed ones. The lock
    /// serializes rebuilds of the partials.
    partials: Mutex<MarkedFrom>,
    /// The same for the outputs of a repack. Queries never wait for this lock.
    output_partials: Mutex<MarkedFrom>,
    /// Documents that the build has processed.
    documents: AtomicU64,
    /// Whether the build has finished all segments, so that only the change of the view's state is left.
    is_built: AtomicBool,
    eager_build: Mutex<build::EagerBuild>,
    /// Locked after `up_to`.
    lazy_build: Mutex<Option<build::LazyBuild>>,
    /// Until when writes wait for the build of a unique view. The first write decides it.
    writes_wait_until: OnceLock<Instant>,
    conversion: Mutex<conversion::ConversionCursor>,
}

impl ViewRuntimes {
    fn get(&self, database: DatabaseId, view: ViewId) -> Arc<ViewRuntime> {
        let mut views = self.views.lock();
        Arc::clone(views.entry((database, view)).or_default())
    }

    pub(crate) fn forget(&self, database: DatabaseId) {
        let mut views = self.views.lock();
        views.retain(|(id, _), _| *id != database);
    }
}

/// A view version resolved for reading.
#[derive(Clone)]
struct ResolvedView {
    state: StoredDatabase,
    record: ViewRecord,
    /// The version to read: the record's own, or its predecessor.
    id: ViewId,
    schematic: Arc<Schematic>,
    /// Set for building a declared view, whose map function it has.
    declared: Option<Arc<pliantdb_query::Schema>>,
}

impl ResolvedView {
    /// The current version of a view.
    fn current(state: &StoredDatabase, record: &ViewRecord, schematic: &Arc<Schematic>) -> Self {
        Self {
            state: state.clone(),
            record: record.clone(),
            id: record.id,
            schematic: Arc::clone(schematic),
            declared: None,
        }
    }

    fn schema(&self) -> Result<&ViewSchema, Error> {
        let definition = &self.record.definition;
        find(&self.schematic, &self.record).ok_or_else(|| Error::UnknownView {
            collection: definition.collection.clone(),
            view: definition.name.clone(),
        })
    }

    fn failed(&self, reason: impl std::fmt::Display) -> Error {
        failed(&self.record, reason)
    }

    fn is_lazy(&self) -> bool {
        self.record.definition.policy == ViewPolicy::Lazy
    }

    /// Where the view writes its entries.
    fn location(&self) -> EntryLocation {
        self.record.definition.policy.into()
    }

    /// The same version in a later snapshot. A repack may have moved its entries since it was resolved.
    fn at(mut self, snapshot: &impl Snapshot) -> Result<Self, Error> {
        if let Cow::Owned(state) = store_result(self.state.at(snapshot))? {
            self.state = state;
        }
        Ok(self)
    }

    /// Where the version being read has its entries. A previous version may have another policy.
    fn location_in(&self, snapshot: &impl Snapshot) -> Result<EntryLocation, StoreError> {
        let is_current = self.id == self.record.id;
        if is_current && !self.is_lazy() {
            return Ok(self.location());
        }
        Ok(
            match location::position(snapshot, &self.state.segments, self.id)? {
                Some(_) => EntryLocation::Local,
                // The view is being built.
                None if is_current => self.location(),
                None => EntryLocation::WithDocuments,
            },
        )
    }
}

/// Finds the code for exactly this version of a view.
fn find<'s>(schematic: &'s Schematic, record: &ViewRecord) -> Option<&'s ViewSchema> {
    let collection = schematic.collection(&record.definition.collection)?;
    collection
        .view(&record.definition.name)
        .filter(|view| *view.definition() == record.definition)
}

fn failed(record: &ViewRecord, reason: impl std::fmt::Display) -> Error {
    Error::View {
        collection: record.definition.collection.clone(),
        view: record.definition.name.clone(),
        reason: reason.to_string(),
    }
}

/// Builds, updates and queries the views of an engine's databases.
pub(crate) struct Views<'e, S> {
    pub(super) engine: &'e Engine<S>,
    pub(super) runtimes: &'e ViewRuntimes,
}

impl<S: OrderedStore> Views<'_, S> {
    /// Resolves a view for a query and updates it as needed. Fails with [`Rejection::ViewBuilding`] if the caller must
    /// wait for a build.
    fn resolve_view(&self, name: &DatabaseName, query: &Query) -> Result<ResolvedView, Error> {
        let (state, schematic) = self.engine.state_and_schematic(name)?;
        let record = state
            .metadata
            .view(&query.collection, &query.view)
            .ok_or_else(|| Error::UnknownView {
                collection: query.collection.clone(),
                view: query.view.clone(),
            })?;
        let mut resolved = ResolvedView::current(&state, record, &schematic);
        let is_lazy = record.definition.policy == ViewPolicy::Lazy;
        if let (ViewState::Building, Some(previous), Freshness::Stale) =
            (&record.state, record.previous, query.freshness)
        {
            resolved.id = previous;
            // A replica on which the view was never queried has no entries, not even stale ones.
            if !is_lazy || self.has_local_entries(&resolved)? {
                return Ok(resolved);
            }
        }
        match (&record.state, record.previous) {
            (ViewState::Failed(reason), _) => return Err(failed(record, reason)),
            (ViewState::Building, None) if query.freshness == Freshness::Stale => {}
            (ViewState::Building, _) => {
                // Only a process that has the view's map function can build it.
                resolved.schema()?;
                let (collection, view) = (query.collection.clone(), query.view.clone());
                return Err(Rejection::ViewBuilding { collection, view }.into());
            }
            (ViewState::Ready, _) => {
                if is_lazy && (query.freshness != Freshness::Stale || !self.has_local_entries(&resolved)?) {
                    let updated = self.update_lazy_view(name, &resolved);
                    self.unless_replaced(name, &resolved, updated)?;
                }
            }
        }
        Ok(resolved)
    }

    /// Whether this node has entries of a lazy view, from this process or an earlier one.
    fn has_local_entries(&self, view: &ResolvedView) -> Result<bool, Error> {
        let runtime = self.runtimes.get(view.state.entry.id, view.id);
        // If the lock is held, another thread is updating the view right now.
        let is_known = runtime.up_to.try_lock().is_some_and(|up_to| up_to.is_some());
        Ok(is_known || store_result(self.lazy_position(view))?.is_some())
    }

    /// Passes on the result of work on a view. If the work failed because a newer version replaced the view, returns
    /// [`Rejection::ViewBuilding`] so that the caller waits for it.
    fn unless_replaced(
        &self,
        name: &DatabaseName,
        view: &ResolvedView,
        done: Result<(), Error>,
    ) -> Result<(), Error> {
        let Err(error) = done else { return Ok(()) };
        let ViewDefinition {
            collection,
            name: view_name,
            ..
        } = &view.record.definition;
        let state = self.engine.state(name)?;
        let current = state.metadata.view(collection, view_name);
        if current.is_some_and(|current| current.id == view.record.id) {
            Err(error)
        } else {
            let (collection, view) = (collection.clone(), view_name.clone());
            Err(Rejection::ViewBuilding { collection, view }.into())
        }
    }

    /// Brings a view up to date for a read from a snapshot that is taken next.
    pub(crate) fn prepare_view(&self, name: &DatabaseName, query: &Query) -> Result<(), Error> {
        let view = self.resolve_view(name, query)?;
        if view.id == view.record.id && view.record.state == ViewState::Ready {
            let refreshed = self.refresh_partials(&view, &self.runtimes.get(view.state.entry.id, view.id));
            self.unless_replaced(name, &view, refreshed)?;
        }
        Ok(())
    }

    /// Whether this process has indexed all documents of this engine for a view.
    pub(crate) fn is_view_built(&self, database: DatabaseId, view: ViewId) -> bool {
        self.runtimes.get(database, view).is_built.load(Ordering::Acquire)
    }

    /// Runs `work`, which writes local data. Repeats it with the new segments if a repack begins or ends meanwhile.
    fn across_repacks<T>(
        &self,
        view: &ResolvedView,
        work: impl Fn(&ResolvedView) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut view = Cow::Borrowed(view);
        loop {
            match work(&view) {
                Err(Error::Busy) if view.state.segments.is_retired() => self.engine.check_open()?,
                done => return done,
            }
            // The writer updates the catalog right after the store.
            std::thread::yield_now();
            view.to_mut().state.segments = self
                .engine
                .segment_map(view.state.entry.id)
                .ok_or(StorageError::ViewGone)?;
        }
    }

    /// Takes a snapshot, with a timestamp up to which it has every commit. Fails with [`Error::Busy`] if its segments are
    /// not those of `view`.
    fn resolved_snapshot(&self, view: &ResolvedView) -> Result<(S::Snapshot<'_>, Timestamp), Error> {
        // A shard can still receive commits that are earlier than its last entry.
        let (resolved, snapshot) = (self.engine.progress.applied(), self.engine.store.snapshot());
        if store_result(view.state.at(&snapshot))?.segments != view.state.segments {
            return Err(Error::Busy);
        }
        let applied = store_result(self.engine.scope.applied_at(&snapshot))?;
        Ok((
            snapshot,
            if self.engine.scope.is_shard() {
                resolved.min(applied)
            } else {
                applied
            },
        ))
    }

    /// Whether a database has an unfinished view that this process can build.
    pub(crate) fn has_views_to_build(&self, name: &DatabaseName) -> Result<bool, Error> {
        let state = self.engine.state(name)?;
        let is_building = |view: &ResolvedView| view.record.state == ViewState::Building;
        Ok(state.metadata.builds().next().is_some() && self.known_views(&state).iter().any(is_building))
    }

    /// The unfinished views of a database's declared schema.
    fn declared_builds(&self, state: &StoredDatabase) -> Vec<ResolvedView> {
        let resolve = |record| {
            let declared = Some(self.engine.declared_at(state).ok()??);
            Some(ResolvedView {
                declared,
                ..ResolvedView::current(state, record, &Arc::default())
            })
        };
        state.metadata.declared_builds().filter_map(resolve).collect()
    }

    /// Resolves a lazy view for a query, only if it is already up to date.
    fn resolve_if_current(&self, name: &DatabaseName, query: &Query) -> Option<ResolvedView> {
        let (state, schematic) = self.engine.state_and_schematic(name).ok()?;
        let record = state.metadata.view(&query.collection, &query.view)?;
        let is_lazy = record.definition.policy == ViewPolicy::Lazy && record.state == ViewState::Ready;
        if !is_lazy || query.freshness == Freshness::Stale {
            return None;
        }
        let runtime = self.runtimes.get(state.entry.id, record.id);
        let up_to = *runtime.up_to.try_lock()?;
        (up_to >= Some(self.engine.progress.applied()))
            .then(|| ResolvedView::current(&state, record, &schematic))
    }

    /// The views of a database whose map function this process has.
    fn known_views(&self, state: &StoredDatabase) -> Vec<ResolvedView> {
        let schematic = self.engine.schemas.current(state.entry.id, &state.metadata);
        let records = state.metadata.views.iter();
        records
            .filter(|record| find(&schematic, record).is_some())
            .map(|record| ResolvedView::current(state, record, &schematic))
            .collect()
    }
}

/// Converts a store error into a database error.
#[cold]
fn store_error(error: StoreError) -> Error {
    StorageError::from(error).into()
}

fn store_result<T>(result: Result<T, StoreError>) -> Result<T, Error> {
    result.map_err(store_error)
}
