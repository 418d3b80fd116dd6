//! The writer thread's part of a view build by ingestion.

use pliantdb_core::{ChangeKind, CollectionName, DatabaseName, Timestamp, ViewId};

use crate::error::StorageError;
use crate::layout::catalog::{SharedCatalog, ViewState};
use crate::layout::segment_map::SegmentMap;
use crate::machine::StateMachine;
use crate::reads::feed::Changes;
use crate::store::{OrderedStore, Snapshot, TableId};

/// A standalone store builds one view at a time, so its tables need only one owner.
const OWNER: u64 = 1 << 62;
pub(crate) const ENTRIES_TABLE: TableId = TableId {
    owner: OWNER,
    name: 1,
};
pub(crate) const EMITTED_TABLE: TableId = TableId {
    owner: OWNER,
    name: 2,
};

/// The state from which a build computed its tables.
#[derive(Clone)]
pub(crate) struct TableSource {
    pub(crate) database: DatabaseName,
    pub(crate) collection: CollectionName,
    pub(crate) view: ViewId,
    pub(crate) segments: SegmentMap,
    /// The documents of the build's snapshot are unchanged up to this timestamp.
    pub(crate) valid_at: Timestamp,
    /// The timestamp of that snapshot. The validation needs all changes since.
    pub(crate) read_at: Timestamp,
}

impl TableSource {
    /// Advances `valid_at`. Fails with [`StorageError::Busy`] if a document of the collection was updated or deleted.
    pub(crate) fn revalidate(&mut self, snapshot: &impl Snapshot) -> Result<(), StorageError> {
        let mut log = Changes::after(snapshot, &self.segments, self.valid_at)?;
        while let Some(transaction) = log.next()? {
            // An inserted document is not in the tables, and its write has added its entries.
            let mut changes = transaction.changes.iter();
            if changes
                .any(|change| change.collection == self.collection && change.kind != ChangeKind::Inserted)
            {
                return Err(StorageError::Busy);
            }
            self.valid_at = transaction.timestamp;
        }
        Ok(())
    }
}

/// Adds both tables atomically. Fails with [`StorageError::Busy`] if they may be outdated.
pub(super) fn ingest<S: OrderedStore>(
    machine: &StateMachine<S>,
    mut source: TableSource,
) -> Result<(), StorageError> {
    let (catalog, store) = (SharedCatalog(machine.catalog()), machine.store());
    let is_current = catalog.read().stored(&source.database).is_some_and(|state| {
        let mut views = state.metadata.views.iter();
        state.segments.generation() == source.segments.generation()
            && state.metadata.changes_from <= source.read_at
            && views.any(|view| view.id == source.view && view.state == ViewState::Building)
    });
    let tables = store.tables().filter(|_| is_current).ok_or(StorageError::Busy)?;
    source.revalidate(&store.snapshot())?;
    tables
        .ingest(&[ENTRIES_TABLE, EMITTED_TABLE])
        .map_err(StorageError::Commit)
}

/// Removes the files that a build or a crash has left. Ingested data stays.
pub(crate) fn remove_tables(store: &impl OrderedStore) {
    let Some(tables) = store.tables() else { return };
    let removed = tables.list().and_then(|all| {
        all.into_iter()
            .filter(|table| table.owner == OWNER)
            .try_for_each(|table| tables.remove(table))
    });
    if let Err(error) = removed {
        tracing::warn!(%error, "Failed to remove the temporary files of a view build");
    }
}
