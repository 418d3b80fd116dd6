//! Assigns documents to subslots.

use pliantdb_core::{CollectionName, DocumentId, Subslot};
use pliantdb_query::{SHARD_BY_VIEW, ScanCheck, id_prefix, is_colocated_guard_collection};

use crate::layout::catalog::{DatabaseEntry, DatabaseState, StoredDatabase};

/// A replica's [`DatabaseState`] is authoritative. A router's copy may be outdated, so shards check what they receive.
pub trait Partitioner {
    /// The database's id and slots.
    fn entry(&self) -> DatabaseEntry;

    /// Whether the declared schema gives the collection `shardBy`.
    fn has_shard_by(&self, collection: &CollectionName) -> bool;

    /// The subslot of a document and its view entries.
    fn slot_of(&self, collection: &CollectionName, id: &DocumentId) -> Subslot {
        if ScanCheck::is_collection(collection) {
            return ScanCheck::slots(id).map_or(Subslot::ZERO, |slots| slots.start);
        }
        let (id, prefix) = (id.as_str(), id_prefix(id.as_str()));
        let is_by_prefix = prefix.len() < id.len()
            && (self.has_shard_by(collection) || is_colocated_guard_collection(collection));
        self.entry()
            .slots
            .subslot_of(if is_by_prefix { prefix } else { id }.as_bytes())
    }
}

impl Partitioner for DatabaseState {
    fn entry(&self) -> DatabaseEntry {
        self.entry
    }

    fn has_shard_by(&self, collection: &CollectionName) -> bool {
        self.metadata
            .eager_views(collection)
            .any(|view| view.definition.name.as_str() == SHARD_BY_VIEW)
    }
}

impl Partitioner for StoredDatabase {
    fn entry(&self) -> DatabaseEntry {
        self.entry
    }

    fn has_shard_by(&self, collection: &CollectionName) -> bool {
        self.state.has_shard_by(collection)
    }
}
