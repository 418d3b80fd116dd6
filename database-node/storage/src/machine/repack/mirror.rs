//! Repeats the changes to a repack's inputs in its outputs.

use std::collections::BTreeSet;

use super::owner::destinations;
use super::{Progress, is_input, outputs_in};
use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::machine::seeded_bugs::{SeededBug, has};
use crate::machine::{Pending, schema_records};
use crate::store::{Change, PointReader, StoreError};

/// Mirrors the changes of one log entry, which start at the index `first`. `state` is from after the entry.
///
/// An output cannot tell its inputs apart. So a range that an entry deletes in one segment must be obsolete in all.
pub(crate) fn mirror(
    pending: &mut Pending<'_, impl PointReader>,
    state: &StoredDatabase,
    first: usize,
) -> Result<(), StoreError> {
    let Some(&output) = state
        .segments
        .filling()
        .first()
        .filter(|_| first < pending.length())
    else {
        return Ok(());
    };
    let mut progress = Progress::read(pending, state.entry.id, output)?;
    if progress.failure.is_none()
        && let Err(reason) = repeat_changes(pending, state, &progress, first)
    {
        // The write itself succeeds. The next step or commit reports the failure.
        progress.failure = Some(reason);
        pending.put(
            keys::descriptor(state.entry.id, output),
            progress.to_descriptor(output)?,
        );
    }
    Ok(())
}

fn repeat_changes(
    pending: &mut Pending<'_, impl PointReader>,
    state: &StoredDatabase,
    progress: &Progress,
    first: usize,
) -> Result<(), String> {
    let segments = &state.segments;
    let prefix = |segment| keys::segment_prefix(state.entry.id, segment);
    // RocksDB needs quadratic memory for range deletions that overlap, so an output gets each only once.
    let mut deleted = BTreeSet::new();
    for index in first..pending.length() {
        let Some(change) = pending.change(index) else {
            break;
        };
        let Some(input) = segments
            .containing(change.key())
            .filter(|segment| is_input(segments, *segment))
        else {
            continue;
        };
        let outputs = match change {
            Change::DeleteRange(start, end) => {
                let end = end.and_then(|end| end.strip_prefix(&prefix(input)));
                let end = end.ok_or("a deletion spanned several segments; retry the repack")?;
                let range = (keys::relative(start).to_vec(), end.to_vec());
                for output in outputs_in(segments, &input.range()) {
                    if deleted.insert((*output, range.clone())) {
                        pending.repeat(index, &prefix(*output));
                    }
                }
                continue;
            }
            _ if !progress.covers(keys::relative(change.key())) => continue,
            Change::Put(..) if has(SeededBug::MirrorSkipsPuts) => continue,
            Change::Delete(_) if has(SeededBug::MirrorSkipsDeletes) => continue,
            Change::Put(key, value) => destinations(state, input, key, value)?,
            Change::Delete(key) => destinations(state, input, key, &[])?,
        };
        deleted.clear();
        if let Change::Put(key, value) = change
            && let Some(pointer) = schema_records::pointer_of(key)
        {
            let (pointer, value) = (pointer.to_owned(), value.to_vec());
            for output in outputs {
                pending.put_unread(schema_records::key(state.entry, *output, &pointer), &value);
            }
        } else {
            for output in outputs {
                pending.repeat(index, &prefix(*output));
            }
        }
    }
    Ok(())
}
