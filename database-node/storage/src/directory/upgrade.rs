//! The steps that bring data of an earlier release up to date when it is opened. They change only local records. Old log
//! entries keep their meaning through `machine::replay_rules` instead.

use crate::directory::DataDirectory;
use crate::error::StorageError;
use crate::layout::catalog::DatabaseEntry;
use crate::layout::counts;
use crate::store::{Batch, Snapshot, StoreError};

/// Gives a directory of format 1 the current format. Call it before the first write: releases up to 0.1.1 would open the
/// directory, and overlook its packed segments.
pub(crate) fn raise_format(directory: &mut DataDirectory) -> Result<(), StorageError> {
    if directory.raise_format()? {
        let path = directory.path().display();
        tracing::info!(%path, "Raised the data directory to format 2; releases up to 0.1.1 cannot open it");
    }
    Ok(())
}

/// Deletes the document counters of `databases` if a release that does not maintain them was the last to write.
///
/// Such a release stores the applied position at `key` without [its mark](counts::mark_maintained). `marked` is that position
/// with the mark.
pub(crate) fn discard_stale_counts(
    snapshot: &impl Snapshot,
    key: &[u8],
    marked: &[u8],
    databases: &[DatabaseEntry],
    batch: &mut Batch,
) -> Result<(), StoreError> {
    if snapshot.get(key, |stored| stored != marked)? == Some(true) {
        for database in databases {
            counts::discard(snapshot, *database, batch);
        }
        batch.put(key, marked);
    }
    Ok(())
}
