//! Commands that change databases, their schemas and their change retention.

use pliantdb_core::{
    CollectionName, DatabaseName, Rejection, SchemaName, SlotCount, Timestamp, ViewDefinition, ViewId,
    ViewPolicy,
};
use pliantdb_query::SHARD_BY_VIEW;

use super::{Applier, replay_rules};
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseMetadata, StoredDatabase, ViewRecord, ViewState};
use crate::layout::segment::Descriptor;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{checkpoints, keys, records};
use crate::machine::schema_records;
use crate::store::OrderedStore;

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn create_database(
        &mut self,
        name: &DatabaseName,
        slots: SlotCount,
    ) -> Result<(), StorageError> {
        if self.database(name).is_ok() {
            let database = name.clone();
            return Err(Rejection::DatabaseExists { database }.into());
        }
        let entry = DatabaseEntry {
            id: self.catalog_mut().next_id(),
            slots,
        };
        let segments = if replay_rules::starts_packed(self.version) {
            SegmentMap::packed(entry.into())
        } else {
            SegmentMap::new(entry.into(), Vec::new(), Vec::new())?
        };
        for segment in segments.iter().filter(|segment| segment.is_packed()) {
            self.pending.put_unread(
                keys::descriptor(entry.id, segment),
                Descriptor::active(segment).encode()?,
            );
        }
        self.catalog_mut().insert(
            name.clone(),
            StoredDatabase::new(segments, DatabaseMetadata::default()),
        );
        self.pending
            .put_unread(keys::database(name), records::encode_database(&entry)?);
        self.pending
            .put_unread(keys::LAST_DATABASE, records::encode_last_database(entry.id)?);
        Ok(())
    }

    pub(super) fn delete_database(&mut self, name: &DatabaseName) -> Result<(), StorageError> {
        let entry = self.database(name)?.entry;
        self.catalog_mut().remove(name);
        self.pending.delete_unread(keys::database(name));
        self.pending.delete_unread(keys::metadata(entry.id));
        self.pending.delete_range(keys::lazy_views(entry.id));
        self.pending.delete_database(keys::database_range(entry.id));
        Ok(())
    }

    pub(super) fn define_schema(
        &mut self,
        database: &DatabaseName,
        schema: &SchemaName,
        views: &[ViewDefinition],
        time: Timestamp,
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        let mut metadata = (*state.metadata).clone();
        let pointer = schema_records::proposed_pointer(schema, views);
        match (pointer, schema_records::pointer(&state.metadata)) {
            // The proposal was repeated.
            (Some(new), Some(current)) if new.name == current.name => return Ok(()),
            (Some(new), current) if new.version != current.map_or(0, |current| current.version) => {
                return Err(Rejection::SchemaMoved {
                    collection: new.collection.clone(),
                    view: new.name.clone(),
                }
                .into());
            }
            (Some(new), _) => {
                self.check_resharded_are_empty(&state, views)?;
                self.install_schema_record(&state, new, time)?;
            }
            (None, _) => {
                if let Some(current) = metadata
                    .schema
                    .replace(schema.clone())
                    .filter(|current| current != schema)
                {
                    return Err(Rejection::OtherSchema {
                        database: database.clone(),
                        current,
                        wanted: schema.clone(),
                    }
                    .into());
                }
            }
        }
        // The Rust schema and the declared schema each replace only their own views.
        let has_declared = schema_records::pointer(&state.metadata).is_some();
        let is_replaced = |view: &mut ViewRecord| (has_declared && view.is_declared()) == pointer.is_some();
        let mut before: Vec<_> = metadata.views.extract_if(.., is_replaced).collect();
        let ended = self.ended_constraints(&before, views);
        for definition in views {
            let same = |view: &ViewRecord| {
                view.definition.collection == definition.collection && view.definition.name == definition.name
            };
            let known = before
                .iter()
                .position(same)
                .map(|index| before.swap_remove(index));
            let view = match known {
                // A failed view is rebuilt.
                Some(view)
                    if view.definition == *definition && !matches!(view.state, ViewState::Failed(_)) =>
                {
                    view
                }
                known => {
                    let id = metadata.last_view.map_or(ViewId::FIRST, ViewId::next);
                    metadata.last_view = Some(id);
                    // Writes wait for a unique view that has a predecessor, even one without entries. An index's name
                    // changes with its definition, so any ended constraint of the collection may be the one that it continues.
                    let continued = ended.iter().find(|(collection, _)| {
                        *collection == definition.collection && definition.policy == ViewPolicy::Unique
                    });
                    let superseded = known.and_then(|known| self.superseded(&state, &known));
                    ViewRecord {
                        id,
                        definition: definition.clone(),
                        state: if definition.name.as_str() == SHARD_BY_VIEW {
                            ViewState::Ready
                        } else {
                            ViewState::Building
                        },
                        previous: superseded.or(continued.map(|(_, view)| *view)),
                    }
                }
            };
            metadata.views.push(if Some(definition) == pointer {
                let definition = ViewDefinition {
                    version: time.bits(),
                    ..view.definition
                };
                ViewRecord {
                    definition,
                    state: ViewState::Ready,
                    ..view
                }
            } else {
                view
            });
        }
        for view in before {
            if let Some(previous) = self.superseded(&state, &view) {
                self.delete_view(&state.segments, previous);
            }
        }
        self.set_metadata(database, state.entry, metadata)
    }

    /// A change of `shardBy` would leave a collection's documents in the wrong slots.
    fn check_resharded_are_empty(
        &self,
        state: &StoredDatabase,
        new: &[ViewDefinition],
    ) -> Result<(), StorageError> {
        let old = || state.metadata.views.iter().map(|view| &view.definition);
        let markers = old()
            .chain(new)
            .filter(|view| view.name.as_str() == SHARD_BY_VIEW);
        for marker in markers.filter(|marker| !new.contains(marker) || old().all(|view| view != *marker)) {
            for segment in state.segments.iter() {
                if self.pending.has_prefixed(&keys::collection(
                    state.entry.id,
                    segment,
                    &marker.collection,
                    0,
                ))? {
                    let (collection, view) = (marker.collection.clone(), marker.name.clone());
                    return Err(Rejection::SchemaMoved { collection, view }.into());
                }
            }
        }
        Ok(())
    }

    /// The unique indexes that writes have been checked against, and that a new schema removes or builds again.
    fn ended_constraints(&self, old: &[ViewRecord], new: &[ViewDefinition]) -> Vec<(CollectionName, ViewId)> {
        let has_ended = |view: &&ViewRecord| match view.state {
            ViewState::Failed(_) => true,
            ViewState::Building if view.previous.is_none() => false,
            ViewState::Building | ViewState::Ready => !new.contains(&view.definition),
        };
        old.iter()
            .filter(|_| replay_rules::claims_keys_during_builds(self.version))
            .filter(|view| view.is_declared() && view.definition.policy == ViewPolicy::Unique)
            .filter(has_ended)
            .map(|view| (view.definition.collection.clone(), view.id))
            .collect()
    }

    /// Returns the version that can serve queries once `view` is no longer maintained: `view` itself, or its
    /// predecessor if it was never built. Deletes a version that can never serve queries again.
    fn superseded(&mut self, database: &StoredDatabase, view: &ViewRecord) -> Option<ViewId> {
        match view.state {
            ViewState::Ready => Some(view.id),
            ViewState::Building | ViewState::Failed(_) => {
                self.delete_view(&database.segments, view.id);
                view.previous
            }
        }
    }

    pub(super) fn trim_changes(
        &mut self,
        database: &DatabaseName,
        before: Timestamp,
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        if before <= state.metadata.changes_from {
            return Ok(());
        }
        let mut metadata = (*state.metadata).clone();
        metadata.changes_from = before;
        for segment in state.segments.iter() {
            self.pending
                .delete_range(keys::changes_before(state.entry.id, segment, before));
        }
        self.set_metadata(database, state.entry, metadata)
    }

    pub(super) fn set_metadata(
        &mut self,
        name: &DatabaseName,
        entry: DatabaseEntry,
        metadata: DatabaseMetadata,
    ) -> Result<(), StorageError> {
        self.pending.put_unread(
            self.scope.metadata_key(entry),
            records::encode_metadata(&metadata)?,
        );
        let before = self.database(name)?;
        let segments = before.segments.clone();
        let has_ended = |view: &ViewId| metadata.builds().all(|other| other != *view);
        for view in before.metadata.builds().filter(has_ended) {
            for segment in segments.iter() {
                self.pending
                    .delete_unread(checkpoints::key(entry.id, segment, view));
            }
        }
        self.catalog_mut()
            .insert(name.clone(), StoredDatabase::new(segments, metadata));
        Ok(())
    }
}
