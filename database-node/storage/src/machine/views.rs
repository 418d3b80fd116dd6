//! Maintains view entries, for eager views and for views that are being built.

use std::collections::HashMap;
use std::iter::once;

use pliantdb_core::{
    BuildCheckpoint, DatabaseName, DocumentId, IndexedDocument, Rejection, Revision, Timestamp, ViewEntry,
    ViewId, ViewPolicy,
};

use super::{Applier, Pending};
use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewRecord, ViewState};
use crate::layout::extent::Extent;
use crate::layout::location::{self, EntryLocation};
use crate::layout::partitioner::Partitioner;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{checkpoints, keys, records};
use crate::store::key_prefixes::Space;
use crate::store::{OrderedStore, PointReader, SequentialReader};

/// Replaces a document's entries in a view. `existed` says whether the document can have had entries. `stale_at` is the
/// timestamp for marking entries that partials do not include yet, or `None` if there are no partials. Returns the
/// document's old keys. For a unique view, the caller must also update their owners.
pub(crate) fn replace<S: PointReader>(
    pending: &mut Pending<'_, S>,
    (state, extent): (&StoredDatabase, Extent),
    view: &ViewRecord,
    id: &DocumentId,
    existed: bool,
    entries: &[ViewEntry],
    stale_at: Option<Timestamp>,
) -> Result<Vec<Vec<u8>>, StorageError> {
    let (map, subslot) = (&state.segments, state.slot_of(&view.definition.collection, id));
    extent.check_slot(subslot)?;
    let segments = (map.segment_of(subslot), map.filling_of(subslot));
    replace_in(pending, (map, segments), view, id, existed, entries, stale_at)
}

/// Like [`replace`], given the document's segment and the repack output that will replace it.
pub(crate) fn replace_in<S: PointReader>(
    pending: &mut Pending<'_, S>,
    (map, (segment, output)): (&SegmentMap, (Segment, Option<Segment>)),
    view: &ViewRecord,
    id: &DocumentId,
    existed: bool,
    entries: &[ViewEntry],
    stale_at: Option<Timestamp>,
) -> Result<Vec<Vec<u8>>, StorageError> {
    let location = EntryLocation::from(view.definition.policy);
    let (segment, output) = (
        location.of(map, segment),
        output.map(|output| location.of(map, output)),
    );
    // Apply mirrors only replicated records into the output.
    let mirror = output.filter(|_| location == EntryLocation::Local);
    let base =
        |segment, space, extra_capacity| keys::view(map.database(), segment, space, view.id, extra_capacity);
    let key = |segment, space, rest: &[u8]| concat(base(segment, space, rest.len()), rest);
    let emitted_key = key(segment, Space::Emitted, id.as_str().as_bytes());
    let before = if existed {
        pending
            .get(&emitted_key, records::decode_emitted)?
            .unwrap_or_default()
    } else {
        Vec::new()
    };
    let new_keys: Vec<&[u8]> = entries.iter().map(|entry| entry.key.as_slice()).collect();

    let mark_stale = |pending: &mut Pending<'_, S>, entry: &[u8]| {
        if let Some(time) = stale_at.filter(|_| view.definition.reduces) {
            for segment in once(segment).chain(output) {
                let stale_key = concat(
                    base(segment, Space::Stale, 8 + entry.len()),
                    &time.bits().to_be_bytes(),
                );
                pending.put_unread(concat(stale_key, entry), []);
            }
        }
    };
    for entry in numbered(before.iter().map(Vec::as_slice), id) {
        mark_stale(pending, &entry);
        for segment in once(segment).chain(mirror) {
            pending.delete_unread(key(segment, Space::Entries, &entry));
        }
    }

    for (entry, ViewEntry { value, .. }) in numbered(new_keys.iter().copied(), id).zip(entries) {
        mark_stale(pending, &entry);
        for segment in once(segment).chain(mirror) {
            pending.put_unread(key(segment, Space::Entries, &entry), value);
        }
    }
    let mirrored_key = mirror.map(|mirror| key(mirror, Space::Emitted, id.as_str().as_bytes()));
    for emitted_key in once(emitted_key).chain(mirrored_key) {
        if !new_keys.is_empty() {
            pending.put(emitted_key, records::encode_emitted(&new_keys)?);
        } else if !before.is_empty() {
            pending.delete(emitted_key);
        }
    }
    Ok(before)
}

pub(crate) fn emitted_key(state: &StoredDatabase, view: &ViewRecord, id: &DocumentId) -> Vec<u8> {
    let location = EntryLocation::from(view.definition.policy);
    let segment = location.of(&state.segments, state.segment_of(&view.definition.collection, id));
    let id = id.as_str().as_bytes();
    concat(
        keys::view(state.entry.id, segment, Space::Emitted, view.id, id.len()),
        id,
    )
}

/// Releases the unique keys that a document no longer has, and claims those of its entries.
///
/// # Errors
/// [`Rejection::NotUnique`], [`Rejection::WrongShard`] if a key's slot is outside `extent`, and any store error.
pub(super) fn update_owners<S: PointReader>(
    pending: &mut Pending<'_, S>,
    (state, extent): (&StoredDatabase, Extent),
    view: &ViewRecord,
    id: &DocumentId,
    old: &[Vec<u8>],
    entries: &[ViewEntry],
) -> Result<(), StorageError> {
    for key in old
        .iter()
        .filter(|key| !entries.iter().any(|entry| entry.key == **key))
    {
        release(pending, (state, extent), view.id, key)?;
    }
    entries
        .iter()
        .try_for_each(|entry| claim(pending, (state, extent), view, &entry.key, id))
}

pub(super) fn release<S: PointReader>(
    pending: &mut Pending<'_, S>,
    (state, extent): (&StoredDatabase, Extent),
    view: ViewId,
    key: &[u8],
) -> Result<(), StorageError> {
    let owner = keys::owner(state, view, key);
    extent.check(&owner)?;
    pending.delete(owner);
    Ok(())
}

pub(super) fn claim<S: PointReader>(
    pending: &mut Pending<'_, S>,
    (state, extent): (&StoredDatabase, Extent),
    view: &ViewRecord,
    key: &[u8],
    id: &DocumentId,
) -> Result<(), StorageError> {
    let owner = keys::owner(state, view.id, key);
    extent.check(&owner)?;
    match pending.get(&owner, records::decode_owner)? {
        Some(existing) if existing != *id => {
            let (collection, view) = (view.definition.collection.clone(), view.definition.name.clone());
            return Err(Rejection::NotUnique {
                collection,
                view,
                id: id.clone(),
                existing,
            }
            .into());
        }
        Some(_) => {}
        None => pending.put(owner, records::encode_owner(id)),
    }
    Ok(())
}

fn concat(mut key: Vec<u8>, rest: &[u8]) -> Vec<u8> {
    key.extend_from_slice(rest);
    key
}

/// Returns the entries for the keys that a document emitted, numbering repeated keys.
pub(crate) fn numbered<'k>(
    keys: impl Iterator<Item = &'k [u8]>,
    id: &DocumentId,
) -> impl Iterator<Item = Vec<u8>> {
    let mut repeats = HashMap::new();
    let is_single = keys.size_hint().1 == Some(1);
    keys.map(move |key| {
        if is_single {
            return keys::entry(key, id, 0);
        }
        let before = repeats.entry(key).or_insert(0u16);
        let entry = keys::entry(key, id, *before);
        // Repeats of one key beyond `u16::MAX` collapse into one entry.
        *before = before.saturating_add(1);
        entry
    })
}

impl<S: OrderedStore> Applier<'_, S> {
    pub(super) fn build_view(
        &mut self,
        database: &DatabaseName,
        id: ViewId,
        documents: &[IndexedDocument],
        is_last: bool,
        time: Timestamp,
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        let found = state
            .metadata
            .views
            .iter()
            .find(|view| view.id == id && view.state == ViewState::Building);
        // The build failed, or a newer version replaced the view, while these documents were being read.
        let Some(view) = found else { return Ok(()) };
        let extent = self.scope.extent(state.entry);
        if self.scope.is_shard() && view.definition.policy == ViewPolicy::Lazy && !documents.is_empty() {
            // Lazy view entries are node-local, so a command cannot write them.
            let (slot, range) = (u16::from_be_bytes(Segment::LOCAL.id().to_bytes()), extent.range());
            return Err(Rejection::WrongShard {
                slot,
                first_slot: range.start.code(),
                end_slot: range.end.code(),
            }
            .into());
        }
        // A build sends the documents in key order.
        let snapshot = self.pending.store().snapshot();
        let (mut stored, mut emitted) = (SequentialReader::new(&snapshot), SequentialReader::new(&snapshot));
        for document in documents {
            let prefix_length = |key: &[u8]| key.len() - document.id.as_str().len();
            let key = keys::document(&state, &view.definition.collection, &document.id);
            extent.check(&key)?;
            let read = |value: &[u8]| records::split_document(value).map(|(revision, _)| revision);
            let current: Option<Revision> = if self.pending.has_changed(&key) {
                self.pending.get(&key, read)?
            } else {
                stored.get(&key, prefix_length(&key))?.map(read).transpose()?
            };
            if current != Some(document.revision) {
                continue;
            }
            let before = self.pending.savepoint();
            let (owner, entries) = (&document.id, document.entries.as_slice());
            let key = emitted_key(&state, view, owner);
            let existed = self.pending.has_changed(&key) || emitted.get(&key, prefix_length(&key))?.is_some();
            let indexed = replace(
                &mut self.pending,
                (&state, extent),
                view,
                owner,
                existed,
                entries,
                Some(time),
            )
            .and_then(|old| match view.definition.policy {
                ViewPolicy::Unique => {
                    update_owners(&mut self.pending, (&state, extent), view, owner, &old, entries)
                }
                ViewPolicy::Lazy | ViewPolicy::Eager => Ok(()),
            });
            match indexed {
                Err(StorageError::Rejected(rejection)) => {
                    self.pending.roll_back(&before);
                    // This text becomes replicated state, so all versions must format these rejections identically.
                    return self.fail_view(database, id, rejection.to_string());
                }
                replaced => replaced?,
            }
        }
        if is_last {
            self.change_view(database, id, |view| {
                view.state = ViewState::Ready;
                view.previous.take()
            })?;
        }
        Ok(())
    }

    /// Ignores a checkpoint whose view is no longer being built, or whose segment has been repacked.
    pub(super) fn checkpoint_view(
        &mut self,
        database: &DatabaseName,
        id: ViewId,
        reached: &[BuildCheckpoint],
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        if !state.metadata.builds().any(|view| view == id) {
            return Ok(());
        }
        for checkpoint in reached {
            let segment = state.segments.get(checkpoint.slots.start);
            if let Some(segment) = segment.filter(|segment| segment.range() == checkpoint.slots) {
                let key = checkpoints::key(state.entry.id, segment, id);
                self.pending.put_unread(key, checkpoints::encode(checkpoint)?);
            }
        }
        Ok(())
    }

    pub(super) fn fail_view(
        &mut self,
        database: &DatabaseName,
        id: ViewId,
        reason: String,
    ) -> Result<(), StorageError> {
        self.delete_view(&self.database(database)?.segments, id);
        self.change_view(database, id, |view| {
            view.state = ViewState::Failed(reason);
            view.previous.take()
        })
    }

    /// Updates a view's record. `change` returns the id of a version to delete, if any.
    fn change_view(
        &mut self,
        database: &DatabaseName,
        id: ViewId,
        change: impl FnOnce(&mut ViewRecord) -> Option<ViewId>,
    ) -> Result<(), StorageError> {
        let state = self.database(database)?;
        let mut metadata = (*state.metadata).clone();
        if let Some(view) = metadata.views.iter_mut().find(|view| view.id == id)
            && let Some(previous) = change(view)
        {
            self.delete_view(&state.segments, previous);
        }
        self.set_metadata(database, state.entry, metadata)
    }

    /// Deletes all data of one view version.
    pub(super) fn delete_view(&mut self, map: &SegmentMap, id: ViewId) {
        for range in map
            .iter()
            .flat_map(|segment| keys::view_ranges(map.database(), segment, id))
        {
            self.pending.delete_range(range);
        }
        if !self.scope.is_shard() {
            EntryLocation::Local
                .ranges(map, id)
                .for_each(|range| self.pending.delete_range(range));
            location::position_keys(map, id).for_each(|key| self.pending.delete_unread(key));
        }
    }
}
