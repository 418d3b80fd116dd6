//! Counts the documents that have no counter.

use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::error::StorageError;
use crate::layout::catalog::DatabaseEntry;
use crate::layout::counts::{offset, read};
use crate::layout::keys;
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot, key_prefixes};

/// After this long, counting leaves the next collection or segment to a later call.
const TIME_SLICE: Duration = Duration::from_secs(2);

/// Counts the documents that have no counter, because an older release or a restore wrote them.
pub(crate) fn complete_counts<S: OrderedStore>(
    engine: &Engine<S>,
    database: DatabaseEntry,
    keep_running: &dyn Fn() -> bool,
) -> Result<(), StorageError> {
    if engine.counted.lock().contains(&database.id) {
        return Ok(());
    }
    let Some(map) = engine.segment_map(database.id) else {
        return Ok(());
    };
    let (start, snapshot) = (Instant::now(), engine.store.snapshot());
    for mut rest in map.extent().keys() {
        loop {
            let cursor = snapshot.scan_bulk(rest.clone())?;
            let Some((key, _)) = cursor.entry() else { break };
            if let Some(prefix) = key_prefixes::collection_of(key)
                && read(&snapshot, prefix)?.is_none()
            {
                let Some(batch) = offset(&snapshot, prefix, keep_running)? else {
                    return Ok(());
                };
                match engine.local.write_local(batch, map.generation()) {
                    // A repack began or ended during the scan.
                    Err(StorageError::Busy) => return Ok(()),
                    written => written?,
                }
                if start.elapsed() > TIME_SLICE {
                    return Ok(());
                }
            }
            let Some(end) = KeyRange::prefixed(keys::family(key)).end else {
                break;
            };
            rest.start = end;
        }
    }
    engine.counted.lock().insert(database.id);
    Ok(())
}
