//! Carries lazy views through a repack, without running their map functions.
//!
//! A step copies the entries of the documents that it copies, and every update of a view also writes to the outputs. So an output
//! has either the same entries for a document as its input, or none yet. At the commit it lacks only those of documents that
//! changed after the view's position, which the next update replaces anyway.

use pliantdb_core::{DocumentId, ViewId, ViewPolicy};

use crate::layout::catalog::{DatabaseId, StoredDatabase, ViewRecord};
use crate::layout::inspect::{ParsedKey, parse_id};
use crate::layout::location::EntryLocation::Local;
use crate::layout::partitioner::Partitioner;
use crate::layout::segment::Segment;
use crate::layout::{keys, location, records};
use crate::machine::views::numbered;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Change, Cursor, Snapshot, StoreError};

/// Adds the changes of lazy views to the batch of a repack entry. Local writes must be blocked from before the snapshot until
/// the batch is written and the catalog has `after`. `staged` has the copies that are not in the batch.
pub(crate) fn follow_repack(
    snapshot: &impl Snapshot,
    before: &StoredDatabase,
    after: &StoredDatabase,
    staged: &Batch,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    let (old, new) = (&before.segments, &after.segments);
    if old == new {
        let copies = copy_entries(snapshot, before, batch)?;
        batch.append(&copies);
        batch.append(&copy_entries(snapshot, before, staged)?);
        return Ok(());
    }
    let [had, has] = [old, new].map(|map| Local.active(map).chain(Local.filling(map)).collect::<Vec<_>>());
    // Ids are reused, so new segments are cleared too.
    for local in had
        .iter()
        .chain(&has)
        .filter(|local| had.contains(local) != has.contains(local))
    {
        for range in location::local_ranges(old.database(), *local) {
            if !snapshot
                .scan_bulk(range.clone())
                .is_ok_and(|cursor| cursor.entry().is_none())
            {
                batch.delete_range(range);
            }
        }
    }
    if old.active() == new.active() {
        return Ok(());
    }
    for view in before.metadata.views.iter().flat_map(lazy_versions) {
        let Some(up_to) = location::position(snapshot, old, view)? else {
            continue;
        };
        let position = records::encode_lazy_view(up_to)?;
        for output in Local.filling(old) {
            batch.put(keys::lazy_view(old.database(), output, view), &position);
        }
    }
    Ok(())
}

/// The versions that can have local entries. The policy of the previous one is not recorded.
fn lazy_versions(view: &ViewRecord) -> impl Iterator<Item = ViewId> {
    let current = (view.definition.policy == ViewPolicy::Lazy).then_some(view.id);
    current.into_iter().chain(view.previous)
}

/// Copies the entries of the documents that a step puts.
fn copy_entries(snapshot: &impl Snapshot, state: &StoredDatabase, step: &Batch) -> Result<Batch, StoreError> {
    let (map, mut copies) = (&state.segments, Batch::default());
    let views = state.metadata.rust_views();
    for (name, view) in views.flat_map(|view| lazy_versions(view).map(|id| (&view.definition.collection, id)))
    {
        for change in step.changes() {
            if let Change::Put(key, _) = change
                && let Some((_, ParsedKey::Document { collection, id, .. })) = ParsedKey::parse(key)
                && collection == name.as_str().as_bytes()
            {
                let id = parse_id(id)?;
                let subslot = state.slot_of(name, &id);
                if let Some((input, output)) = map.get(subslot).zip(map.filling_of(subslot)) {
                    let locals = [input, output].map(|segment| Local.of(map, segment));
                    copy_document(snapshot, map.database(), view, &id, locals, &mut copies)?;
                }
            }
        }
    }
    Ok(copies)
}

fn copy_document(
    snapshot: &impl Snapshot,
    database: DatabaseId,
    view: ViewId,
    id: &DocumentId,
    [from, to]: [Segment; 2],
    batch: &mut Batch,
) -> Result<(), StoreError> {
    let key =
        |local, space, rest: &[u8]| [keys::view(database, local, space, view, 0).as_slice(), rest].concat();
    let emitted_key = |local| key(local, Space::Emitted, id.as_str().as_bytes());
    let Some(emitted) = snapshot.get(&emitted_key(from), <[u8]>::to_vec)? else {
        return Ok(());
    };
    for entry in numbered(records::decode_emitted(&emitted)?.iter().map(Vec::as_slice), id) {
        snapshot.get(&key(from, Space::Entries, &entry), |value| {
            batch.put(key(to, Space::Entries, &entry), value);
        })?;
    }
    batch.put(emitted_key(to), emitted);
    Ok(())
}
