//! The catalog of databases, with their schemas and views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use pliantdb_core::{
    CollectionName, DatabaseName, SchemaName, SlotCount, Timestamp, ViewDefinition, ViewId, ViewName,
    ViewPolicy,
};
use serde::{Deserialize, Serialize};

/// A catalog shared between the state machine and readers.
///
/// It wraps the standard lock, because the public `StateMachine::catalog` returns that type.
#[derive(Debug, Clone)]
pub(crate) struct SharedCatalog(pub(crate) Arc<RwLock<Catalog>>);

impl SharedCatalog {
    pub(crate) fn new(catalog: Catalog) -> Self {
        Self(Arc::new(RwLock::new(catalog)))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Catalog> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Catalog> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The number that identifies a database in keys. Ids start at 1 and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DatabaseId(u32);

impl DatabaseId {
    /// The id of the first database. 0 is the meta range.
    pub const FIRST: Self = Self(1);

    /// Returns the id `number`, or `None` for 0, which is the meta range.
    #[must_use]
    pub const fn new(number: u32) -> Option<Self> {
        match number {
            0 => None,
            number => Some(Self(number)),
        }
    }

    /// Returns the id as a number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Returns the following id.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl From<u32> for DatabaseId {
    fn from(id: u32) -> Self {
        Self(id)
    }
}

/// The properties of a database that determine its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseEntry {
    /// The database id.
    pub id: DatabaseId,
    /// The number of slots.
    pub slots: SlotCount,
}

/// A database's schema, views and change log horizon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseMetadata {
    /// The schema name, if a schema has been defined.
    pub schema: Option<SchemaName>,
    /// The views of the schema.
    pub views: Vec<ViewRecord>,
    /// The highest view id ever assigned in this database.
    pub last_view: Option<ViewId>,
    /// Changes committed before this timestamp have been trimmed.
    pub changes_from: Timestamp,
}

impl DatabaseMetadata {
    /// Looks up a view by collection and name.
    #[must_use]
    pub fn view(&self, collection: &CollectionName, name: &ViewName) -> Option<&ViewRecord> {
        self.views
            .iter()
            .find(|view| view.definition.collection == *collection && view.definition.name == *name)
    }

    /// The view versions that may have entries.
    pub(crate) fn stored_views(&self) -> BTreeSet<ViewId> {
        let versions = self.views.iter().flat_map(|view| {
            let has_failed = matches!(view.state, ViewState::Failed(_));
            [(!has_failed).then_some(view.id), view.previous]
        });
        versions.flatten().collect()
    }

    /// The views of the Rust schema.
    pub(crate) fn rust_views(&self) -> impl Iterator<Item = &ViewRecord> {
        self.views.iter().filter(|view| !view.is_declared())
    }

    /// The unfinished views of the declared schema.
    pub(crate) fn declared_builds(&self) -> impl Iterator<Item = &ViewRecord> {
        self.views
            .iter()
            .filter(|view| view.is_declared() && view.state == ViewState::Building)
    }

    /// Returns the views of a collection that are updated with each write, except failed ones.
    pub fn eager_views(&self, collection: &CollectionName) -> impl Iterator<Item = &ViewRecord> {
        self.views.iter().filter(move |view| {
            view.definition.policy != ViewPolicy::Lazy
                && view.definition.collection == *collection
                && !matches!(view.state, ViewState::Failed(_))
        })
    }
}

/// One version of a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewRecord {
    /// The id of this version.
    pub id: ViewId,
    /// The view's definition.
    pub definition: ViewDefinition,
    /// The build state.
    pub state: ViewState,
    /// The previous version, which serves queries until this one is built.
    pub previous: Option<ViewId>,
}

impl ViewRecord {
    /// Whether it belongs to the declared schema.
    pub(crate) fn is_declared(&self) -> bool {
        pliantdb_query::is_reserved(self.definition.name.as_str())
    }
}

/// The build state of a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ViewState {
    /// The view is being built.
    Building,
    /// The view covers every document. A lazy view does so as of its last query.
    Ready,
    /// The build failed for the given reason.
    Failed(String),
}

/// A database in the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseState {
    /// The id and slot count.
    pub entry: DatabaseEntry,
    /// The schema and views.
    pub makeup: Arc<DatabaseMetadata>,
}

/// A database without a schema.
impl From<DatabaseEntry> for DatabaseState {
    fn from(entry: DatabaseEntry) -> Self {
        Self {
            entry,
            makeup: Arc::default(),
        }
    }
}

/// All databases by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    databases: BTreeMap<DatabaseName, DatabaseState>,
    /// The highest database id ever assigned.
    last_id: Option<DatabaseId>,
}

impl Catalog {
    /// Looks up a database by name.
    #[must_use]
    pub fn get(&self, name: &DatabaseName) -> Option<&DatabaseState> {
        self.databases.get(name)
    }

    /// Iterates over the databases in name order.
    pub fn databases(&self) -> impl Iterator<Item = (&DatabaseName, &DatabaseState)> {
        self.databases.iter()
    }

    /// Whether a view version is current, or still serves queries while its successor is built.
    pub(crate) fn has_view(&self, database: DatabaseId, view: ViewId) -> bool {
        let mut of_database = self.databases.values().filter(|state| state.entry.id == database);
        if view.get() == crate::layout::counts::VIEW {
            return of_database.next().is_some();
        }
        let mut views = of_database.flat_map(|state| &state.makeup.views);
        views.any(|record| record.id == view || record.previous == Some(view))
    }

    pub(crate) fn insert(&mut self, name: DatabaseName, state: DatabaseState) {
        self.last_id = self.last_id.max(Some(state.entry.id));
        self.databases.insert(name, state);
    }

    pub(crate) fn remove(&mut self, name: &DatabaseName) {
        self.databases.remove(name);
    }

    pub(crate) fn record_assigned_id(&mut self, id: DatabaseId) {
        self.last_id = self.last_id.max(Some(id));
    }

    pub(crate) fn next_id(&self) -> DatabaseId {
        self.last_id.map_or(DatabaseId::FIRST, DatabaseId::next)
    }
}
