//! Cleans up what a crash or an older release has left in a store.

use super::receiver::reconcile_tables;
use super::records::{self, Head};
use crate::directory::upgrade;
use crate::error::StorageError;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::shard;
use crate::store::{Batch, Durability, OrderedStore};

/// Must be called before any replica is opened.
pub fn clean_up(store: &impl OrderedStore) -> Result<(), StorageError> {
    reconcile_tables(store)?;
    let (snapshot, mut batch) = (store.snapshot(), Batch::default());
    for group in records::groups(&snapshot)? {
        // Opening the group reports a damaged record.
        let Ok(Some(head)) = Head::read(&snapshot, group) else {
            continue;
        };
        let (key, marked) = (
            keys::group_record(group, GroupRecord::Position),
            shard::encode_position(&head.position)?,
        );
        upgrade::discard_stale_counts(&snapshot, &key, &marked, &[head.shard.entry], &mut batch)?;
    }
    if !batch.is_empty() {
        store
            .write(&batch, Durability::Buffered)
            .map_err(StorageError::Commit)?;
    }
    Ok(())
}
