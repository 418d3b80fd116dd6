//! Assigns a stored record to a subslot, and so to the outputs of a repack.

use std::ops::Range;
use std::str::FromStr;

use pliantdb_core::{CollectionName, DocumentId, Subslot, ViewId, ViewPolicy};
use pliantdb_query::id_prefix;

use super::outputs_in;
use crate::layout::catalog::{DatabaseState, StoredDatabase, ViewState};
use crate::layout::partitioner::Partitioner;
use crate::layout::segment::Segment;
use crate::layout::{keys, records};
use crate::machine::recovery::archived_owner;
use crate::machine::schema_records;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::store::key_prefixes::Space;

/// Bounds the memory for the copies of one record, which are written in one batch.
const MAX_COPIES_BYTES: usize = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    Subslot(Subslot),
    /// Any subslot of the segment may need the record.
    All,
    /// The record describes its segment. The commit derives those of the outputs.
    Segment,
    /// The record is not replicated.
    Local,
}

/// The owner of a record in the segment with these subslots. `None` if the record is malformed or belongs elsewhere.
///
/// Only changes, outcomes and archived writes need their `value`. They are never deleted one by one.
pub(crate) fn owner(
    state: &DatabaseState,
    segment: &Range<Subslot>,
    key: &[u8],
    value: &[u8],
) -> Option<Owner> {
    let (is_in, rest) = (|spaces: &[Space]| keys::is_in(key, spaces), key.get(7..)?);
    let owner = if is_in(&[Space::Documents]) {
        let (collection, id) = str::from_utf8(rest).ok()?.split_once('\0')?;
        Owner::Subslot(state.slot_of(&collection.parse().ok()?, &id.parse().ok()?))
    } else if is_in(&[Space::Changes]) {
        let change = records::decode_change(value).ok()?;
        Owner::Subslot(former_subslot(state, segment, &change.collection, &change.id))
    } else if is_in(&[Space::Entries, Space::Emitted, Space::Owners]) {
        view_owner(state, segment, key)?
    } else if is_in(&[Space::Requests]) {
        records::outcome_slot(value)
            .filter(|slot| segment.contains(slot))
            .map_or(Owner::All, Owner::Subslot)
    } else if is_in(&[Space::Decisions]) || schema_records::is_record(key) {
        Owner::All
    } else if is_in(&[Space::Values]) {
        Owner::Subslot(state.entry.slots.subslot_of(rest))
    } else if is_in(&[Space::Expiries]) {
        Owner::Subslot(state.entry.slots.subslot_of(rest.get(size_of::<u64>()..)?))
    } else if is_in(&[Space::Archived]) {
        archived_owner(value)?
    } else if is_in(&[
        Space::Descriptor,
        Space::Intents,
        Space::ArchiveHeader,
        Space::Restore,
    ]) {
        Owner::Segment
    } else if is_in(&[Space::Partials, Space::Stale]) {
        Owner::Local
    } else {
        return None;
    };
    match owner {
        Owner::Subslot(subslot) if !segment.contains(&subslot) => None,
        owner => Some(owner),
    }
}

fn view_owner(state: &DatabaseState, segment: &Range<Subslot>, key: &[u8]) -> Option<Owner> {
    let (id, rest) = key.get(7..)?.split_first_chunk()?;
    let id = ViewId::from(u32::from_be_bytes(*id));
    let mut views = state.metadata.views.iter();
    let Some(view) = views.find(|view| view.id == id || view.previous == Some(id)) else {
        // No request reads or changes a leftover of a removed view.
        return Some(Owner::Subslot(segment.start));
    };
    if view.id == id && view.definition.policy == ViewPolicy::Lazy {
        // An old release stored these here, and each replica deletes them in its own time.
        return Some(Owner::Local);
    }
    let is_maintained = view.id == id && !matches!(view.state, ViewState::Failed(_));
    if keys::is_in(key, &[Space::Owners]) {
        let subslot = keys::slot_of_owner(state, id, rest);
        return Some(Owner::Subslot(if is_maintained || segment.contains(&subslot) {
            subslot
        } else {
            segment.start
        }));
    }
    let document = parse(if keys::is_in(key, &[Space::Entries]) {
        keys::split_entry(rest)?.1
    } else {
        rest
    })?;
    let collection = &view.definition.collection;
    Some(Owner::Subslot(if is_maintained {
        state.slot_of(collection, &document)
    } else {
        former_subslot(state, segment, collection, &document)
    }))
}

/// The subslot for a record that may predate a change of `shardBy`. If it does, its document was deleted before that
/// change. Only scans find such a record, so any one subslot of its segment will do.
fn former_subslot(
    state: &DatabaseState,
    segment: &Range<Subslot>,
    collection: &CollectionName,
    id: &DocumentId,
) -> Subslot {
    let former = [id.as_str(), id_prefix(id.as_str())]
        .into_iter()
        .map(|key| state.entry.slots.subslot_of(key.as_bytes()));
    let mut candidates = [state.slot_of(collection, id)].into_iter().chain(former);
    candidates
        .find(|subslot| segment.contains(subslot))
        .unwrap_or(segment.start)
}

fn parse<T: FromStr>(bytes: &[u8]) -> Option<T> {
    str::from_utf8(bytes).ok()?.parse().ok()
}

/// The outputs that get a copy of an input's record.
///
/// The error becomes replicated state, so all versions must format it identically.
pub(super) fn destinations<'s>(
    state: &'s StoredDatabase,
    input: Segment,
    key: &[u8],
    value: &[u8],
) -> Result<&'s [Segment], String> {
    let outputs = outputs_in(&state.segments, &input.range());
    let chosen = match owner(state, &input.range(), key, value) {
        Some(_) if has(SeededBug::OutcomesToFirstOutput) && keys::is_in(key, &[Space::Requests]) => {
            outputs.get(..1)
        }
        Some(Owner::Subslot(subslot)) => {
            let index = outputs.partition_point(|output| output.range().end <= subslot);
            outputs.get(index..=index)
        }
        Some(Owner::All) if outputs.len() > 2 && outputs.len() * value.len() > MAX_COPIES_BYTES => {
            return Err(format!(
                "a request outcome or schema of {} bytes is too large to copy to {} segments; retry later, or split into fewer \
                 shards at a time",
                value.len(),
                outputs.len()
            ));
        }
        Some(Owner::All) => Some(outputs),
        Some(Owner::Segment | Owner::Local) => Some(&[][..]),
        None => None,
    };
    chosen.ok_or_else(|| {
        format!(
            "the record \"{}\" is malformed or in the wrong segment",
            key.escape_ascii()
        )
    })
}
