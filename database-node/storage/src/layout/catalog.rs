//! The catalog of databases, with their schemas and views.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use pliantdb_core::{
    CollectionName, DatabaseName, DocumentId, SchemaName, SlotCount, Timestamp, ViewDefinition, ViewId,
    ViewName, ViewPolicy,
};
use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::layout::partitioner::Partitioner;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{counts, keys};
use crate::store::{OrderedStore, Snapshot, StoreError};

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
    pub(crate) const fn next(self) -> Self {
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
    pub(crate) fn view(&self, collection: &CollectionName, name: &ViewName) -> Option<&ViewRecord> {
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

    /// The views that are being built.
    pub(crate) fn builds(&self) -> impl Iterator<Item = ViewId> {
        let building = self.views.iter().filter(|view| view.state == ViewState::Building);
        building.map(|view| view.id)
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

    /// The unique indexes of the declared schema whose build has failed.
    pub(crate) fn failed_unique_indexes(&self) -> impl Iterator<Item = &ViewRecord> {
        self.views.iter().filter(|view| {
            matches!(view.state, ViewState::Failed(_))
                && view.definition.policy == ViewPolicy::Unique
                && view.is_declared()
        })
    }

    /// Returns the views of a collection that are updated with each write, except failed ones.
    pub(crate) fn eager_views(&self, collection: &CollectionName) -> impl Iterator<Item = &ViewRecord> {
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
    pub metadata: Arc<DatabaseMetadata>,
}

/// A database without a schema.
impl From<DatabaseEntry> for DatabaseState {
    fn from(entry: DatabaseEntry) -> Self {
        Self {
            entry,
            metadata: Arc::default(),
        }
    }
}

/// A database or one of its shards, with the segments that store it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredDatabase {
    pub(crate) state: DatabaseState,
    pub(crate) segments: SegmentMap,
}

impl Deref for StoredDatabase {
    type Target = DatabaseState;

    fn deref(&self) -> &DatabaseState {
        &self.state
    }
}

/// A database in original segments, without a schema.
#[cfg(test)]
impl From<DatabaseEntry> for StoredDatabase {
    fn from(entry: DatabaseEntry) -> Self {
        let segments = SegmentMap::new(entry.into(), Vec::new(), Vec::new());
        Self::new(segments.unwrap(), DatabaseMetadata::default())
    }
}

impl StoredDatabase {
    pub(crate) fn new(segments: SegmentMap, metadata: impl Into<Arc<DatabaseMetadata>>) -> Self {
        let state = DatabaseState {
            entry: segments.extent().database,
            metadata: metadata.into(),
        };
        Self { state, segments }
    }

    /// The same schema, with the segments of `snapshot`.
    ///
    /// `self` must come from the catalog or from this method, before the snapshot was taken.
    pub(crate) fn at(&self, snapshot: &impl Snapshot) -> Result<Cow<'_, Self>, StoreError> {
        if !self.segments.is_retired() {
            return Ok(Cow::Borrowed(self));
        }
        let segments = SegmentMap::read(snapshot, self.segments.extent())?;
        // No writer knows this copy, so none would retire it.
        segments.retire_for(&self.segments);
        Ok(Cow::Owned(Self::new(segments, Arc::clone(&self.metadata))))
    }

    /// Reads the latest value of the key that `key` computes. [`StoredDatabase::at`] has the condition on `self`.
    pub(crate) fn get<T>(
        &self,
        store: &impl OrderedStore,
        key: impl Fn(&Self) -> Vec<u8>,
        decode: impl Fn(&[u8]) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        let found = store.get(&key(self), &decode);
        if !self.segments.is_retired() {
            return found?.transpose();
        }
        drop(found);
        let snapshot = store.snapshot();
        snapshot
            .get(&key(self.at(&snapshot)?.as_ref()), decode)?
            .transpose()
    }

    /// Like [`StoredDatabase::get`], but returns `None` if the read might need disk I/O.
    pub(crate) fn get_cached<T>(
        &self,
        store: &impl OrderedStore,
        key: &[u8],
        decode: impl FnOnce(&[u8]) -> Result<T, StoreError>,
    ) -> Result<Option<Option<T>>, StoreError> {
        let found = store
            .get_cached(key, decode)?
            .filter(|_| !self.segments.is_retired());
        found.map(Option::transpose).transpose()
    }

    /// The segment of a document and its view entries.
    pub(crate) fn segment_of(&self, collection: &CollectionName, id: &DocumentId) -> Segment {
        self.segments.segment_of(self.slot_of(collection, id))
    }
}

/// All databases by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    databases: BTreeMap<DatabaseName, StoredDatabase>,
    /// The highest database id ever assigned.
    last_id: Option<DatabaseId>,
    is_retired: Retirement,
}

/// Set while the store may be ahead of a catalog. It is not part of the catalog's value, so a copy starts without it.
#[derive(Debug, Default)]
struct Retirement(AtomicBool);

impl Clone for Retirement {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Retirement {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Retirement {}

impl Catalog {
    /// Looks up a database by name.
    #[must_use]
    pub fn get(&self, name: &DatabaseName) -> Option<&DatabaseState> {
        self.stored(name).map(|stored| &stored.state)
    }

    pub(crate) fn stored(&self, name: &DatabaseName) -> Option<&StoredDatabase> {
        self.databases.get(name)
    }

    /// Iterates over the databases in name order.
    pub(crate) fn databases(&self) -> impl Iterator<Item = (&DatabaseName, &DatabaseState)> {
        self.all_stored().map(|(name, stored)| (name, &stored.state))
    }

    pub(crate) fn all_stored(&self) -> impl Iterator<Item = (&DatabaseName, &StoredDatabase)> {
        self.databases.iter()
    }

    /// Whether `state` has matched the store ever since it was read from the catalog.
    pub(crate) fn is_current(&self, name: &DatabaseName, state: &StoredDatabase) -> bool {
        fence(Ordering::Acquire);
        !self.is_retired.0.load(Ordering::Relaxed)
            && !state.segments.is_retired()
            && self
                .stored(name)
                .is_some_and(|current| Arc::ptr_eq(&current.metadata, &state.metadata))
    }

    /// Retires this catalog, and the segment maps that `next` replaces. Call it before writing the batch that leads to `next`.
    pub(crate) fn retire_replaced(&self, next: &Self) {
        self.is_retired.0.store(true, Ordering::Relaxed);
        fence(Ordering::Release);
        for (name, current) in &self.databases {
            if let Some(next) = next.stored(name) {
                current.segments.retire_for(&next.segments);
            }
        }
    }

    /// Checks a write of node-local data, given one of its keys and the generation of the segment map that it is for.
    ///
    /// # Errors
    /// [`StorageError::ViewGone`] if its view was removed, because the data would never be cleaned up.
    /// [`StorageError::Busy`] if a repack has begun or ended, because it would miss an output or land in a reused segment.
    pub(crate) fn check_local_write(&self, key: &[u8], generation: u64) -> Result<(), StorageError> {
        let (database, view) = keys::view_of(key).ok_or(StorageError::ViewGone)?;
        let has_view = |state: &&StoredDatabase| {
            let mut views = state.metadata.views.iter();
            view.get() == counts::VIEW
                || views.any(|record| record.id == view || record.previous == Some(view))
        };
        match self
            .databases
            .values()
            .find(|state| state.entry.id == database)
            .filter(has_view)
        {
            None => Err(StorageError::ViewGone),
            Some(state) if state.segments.generation() != generation => Err(StorageError::Busy),
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn insert(&mut self, name: DatabaseName, state: StoredDatabase) {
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
