//! Hands slots from one group to another without copying data, for splits and merges. Both groups have a replica in the store.
//!
//! The donor's log releases the slots. Their keys stay in place, and a record under the recipient keeps them from being reused.
//! The recipient's log then adopts them. Every replica of the donor releases the same data, so every replica of the recipient
//! adopts the same.

use std::ops::Range;

use pliantdb_core::{GroupId, Timestamp};
use serde::{Deserialize, Serialize};

use super::replica::local_data::delete_local_data;
use super::replica::records::{self, Head};
use super::replica::{GroupState, LogEntry, Position, Shard};
use crate::error::StorageError;
use crate::layout::catalog::DatabaseMetadata;
use crate::layout::keys::{self, GroupRecord, Space};
use crate::sharding::cross_shard::Locks;
use crate::store::{Batch, Durability, OrderedStore, Snapshot, StoreError};

/// Slots that have been released and not yet adopted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Released {
    /// The group that released them.
    pub donor: GroupId,
    /// The slots.
    pub shard: Shard,
    /// The index and term of the donor's entry.
    pub entry: (u64, u64),
    /// That entry's timestamp. The adoption must be later.
    pub timestamp: Timestamp,
}

/// The order of variants and fields is the encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handover {
    /// Gives up the shard's last slots, or all of them.
    Release {
        /// The group that will adopt them.
        recipient: GroupId,
        /// The slots.
        slots: Range<u16>,
    },
    /// Appends slots to the shard.
    Adopt(Released),
}

/// Like [`pliantdb_core::Command`], for a [`Handover`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverCommand {
    /// First in the encoding, so that any version can read it.
    pub version: u16,
    /// Later than that of every earlier entry.
    pub timestamp: Timestamp,
    /// The change.
    pub handover: Handover,
}

impl<S: OrderedStore> GroupState<S> {
    /// Whether a handover takes effect. If not, its entry is applied as an empty one.
    #[doc(hidden)]
    pub fn accepts(&self, handover: &Handover) -> bool {
        let own = self.shard().slots();
        match handover {
            Handover::Release { slots, .. } => {
                let fits = !slots.is_empty() && own.start <= slots.start && own.end == slots.end;
                // A schema change that is prepared applies to the slots that the shard has now.
                fits && self.monitor.status().locks.holders(None).is_empty()
            }
            Handover::Adopt(released) => own.end == released.shard.first_slot,
        }
    }
}

/// Resolves the recipient's prepared schema change, whose decision may be in the released slots and so out of reach.
///
/// The donor had no such intent when it released them. So it has applied the change, or the change can never commit. Either
/// way the donor's views are the right ones, and the archive has them in the donor's slots.
fn adopt_views(
    snapshot: &impl Snapshot,
    head: &Head,
    adopted: &DatabaseMetadata,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    let extent = head.shard.extent()?;
    let database = extent.database.id;
    let schema_changes = Locks::load(snapshot, extent, &head.metadata)?.holders(None);
    let removed = &head.metadata.stored_views() - &adopted.stored_views();
    for slot in extent.slots() {
        for transaction in &schema_changes {
            batch.delete(keys::dated(database, slot, Space::Intents, transaction.id));
        }
        for view in &removed {
            for range in keys::view_ranges(database, slot, *view) {
                batch.delete_range(range);
            }
        }
    }
    Ok(())
}

/// Applies a handover that the replica [accepts](GroupState::accepts). The replica must be closed before, and opened again
/// afterwards. The write is buffered.
///
/// # Errors
/// [`StorageError::InvalidShard`] if this store lacks the slots to adopt, so that the replica needs a snapshot. Also
/// [`StorageError::EntryOrder`], [`StorageError::Store`] and [`StorageError::Commit`].
pub fn hand_over(
    store: &impl OrderedStore,
    group: GroupId,
    entry: &LogEntry,
    command: &HandoverCommand,
) -> Result<(), StorageError> {
    let (snapshot, mut batch) = (store.snapshot(), Batch::default());
    let mut head = Head::read(&snapshot, group)?.ok_or(StorageError::Closed)?;
    if entry.index != head.position.index + 1 {
        return Err(StorageError::EntryOrder {
            found: entry.index,
            expected: head.position.index + 1,
        });
    }
    // Lazy views cover all slots of a shard together.
    delete_local_data(&mut batch, head.shard.extent()?);
    match &command.handover {
        Handover::Release { recipient, slots } => {
            let shard = Shard {
                first_slot: slots.start,
                ..head.shard.clone()
            };
            let released = Released {
                donor: group,
                shard,
                entry: (entry.index, entry.term),
                timestamp: command.timestamp,
            };
            let record = crate::layout::records::encode("released slots", &(released, &head.metadata))?;
            batch.put(keys::group_record(*recipient, GroupRecord::Released), record);
            head.shard.end_slot = slots.start;
        }
        Handover::Adopt(wanted) => {
            let (_, metadata) = read(&snapshot, group)?
                .filter(|(released, _)| released == wanted)
                .ok_or_else(|| {
                    StorageError::InvalidShard(format!(
                        "this node lacks the slots {:?} that group {group} adopts from group {}",
                        wanted.shard.slots(),
                        wanted.donor
                    ))
                })?;
            batch.delete(keys::group_record(group, GroupRecord::Released));
            adopt_views(&snapshot, &head, &metadata, &mut batch)?;
            head.metadata = DatabaseMetadata {
                changes_from: metadata.changes_from.max(head.metadata.changes_from),
                ..metadata
            };
            head.shard.end_slot = wanted.shard.end_slot;
        }
    }
    let config = entry.config.clone().unwrap_or(head.position.config);
    head.position = Position {
        index: entry.index,
        term: entry.term,
        timestamp: command.timestamp,
        config,
    };
    head.write(group, &mut batch)?;
    store
        .write(&batch, Durability::Buffered)
        .map(drop)
        .map_err(StorageError::Commit)
}

/// The slots in a store that wait for a group to adopt them.
///
/// # Errors
/// [`StorageError::Store`].
pub fn released_to(store: &impl OrderedStore, group: GroupId) -> Result<Option<Released>, StorageError> {
    Ok(read(&store.snapshot(), group)?.map(|(released, _)| released))
}

pub(super) fn read(
    snapshot: &impl Snapshot,
    group: GroupId,
) -> Result<Option<(Released, DatabaseMetadata)>, StoreError> {
    records::get(snapshot, group, GroupRecord::Released, |value| {
        crate::layout::records::decode("released slots", value)
    })
}
