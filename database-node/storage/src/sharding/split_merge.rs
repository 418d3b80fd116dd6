//! Hands slots from one group to another without copying data, for splits and merges. Both groups have a replica in the store.
//!
//! The donor's log releases the slots. Their keys stay in place, and a record under the recipient keeps them from being reused.
//! The recipient's log then adopts them. Every replica of the donor releases the same data, so every replica of the recipient
//! adopts the same.

use std::ops::Range;

use pliantdb_core::{GroupId, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use super::replica::records::Head;
use super::replica::{GroupState, local_data};
use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, StoredDatabase};
use crate::layout::keys::{self, GroupRecord};
use crate::layout::shard::{self, Shard};
use crate::machine::repack::{RepackOperation, Transition};
use crate::machine::transactions::intent::Intent;
use crate::machine::transactions::operation::LogEntry;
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
        slots: Range<Subslot>,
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
    pub fn accepts(&self, handover: &Handover) -> bool {
        let own = self.shard().range();
        match handover {
            Handover::Release { slots, .. } => {
                let fits = !slots.is_empty()
                    && own.start <= slots.start
                    && own.end == slots.end
                    && self.segments().can_release(slots.start);
                // A schema change that is prepared applies to the slots that the shard has now.
                fits && self.monitor.status().locks.holders(None).is_empty()
            }
            Handover::Adopt(released) => own.end == released.shard.range().start,
        }
    }
}

/// Resolves the recipient's prepared schema change, whose decision may be in the released slots and so out of reach.
///
/// The donor had no such intent when it released them. So it has applied the change, or the change can never commit. Either
/// way the donor's views are the right ones, and the archive has them in the donor's slots.
fn adopt_views(
    snapshot: &impl Snapshot,
    state: &StoredDatabase,
    adopted: &DatabaseMetadata,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    let locks = Locks::load(snapshot, state)?;
    for transaction in locks.holders(None) {
        for slot in locks.intents(transaction) {
            batch.delete(Intent::key(&state.segments, transaction, slot)?);
        }
    }
    let removed = &state.metadata.stored_views() - &adopted.stored_views();
    for segment in state.segments.iter() {
        for view in &removed {
            for range in keys::view_ranges(state.entry.id, segment, *view) {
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
    let old = Head::read(&snapshot, group)?.ok_or(StorageError::Closed)?;
    let (mut head, state, own) = (old.clone(), old.stored(&snapshot)?, old.shard.range());
    head.position.advance(entry)?;
    head.position.timestamp = command.timestamp;
    // Released slots serve no requests, so an adoption must not wait for the recipient's repack.
    let abort = Transition::new(store, &state, &RepackOperation::Abort, command.timestamp)?;
    batch.append(&abort.batch);
    match &command.handover {
        Handover::Release { recipient, slots } => {
            let shard = head.shard.with_range(slots.start..own.end);
            let released = Released {
                donor: group,
                shard,
                entry: (entry.index, entry.term),
                timestamp: command.timestamp,
            };
            let record = crate::layout::records::encode("released slots", &(released, &head.metadata))?;
            batch.put(keys::group_record(*recipient, GroupRecord::Released), record);
            head.shard = head.shard.with_range(own.start..slots.start);
        }
        Handover::Adopt(wanted) => {
            let (_, metadata) = read(&snapshot, group)?
                .filter(|(released, _)| released == wanted)
                .ok_or_else(|| {
                    StorageError::InvalidShard(format!(
                        "this node lacks the slots {:?} that group {group} adopts from group {}",
                        wanted.shard.range(),
                        wanted.donor
                    ))
                })?;
            batch.delete(keys::group_record(group, GroupRecord::Released));
            adopt_views(&snapshot, &state, &metadata, &mut batch)?;
            head.metadata = DatabaseMetadata {
                changes_from: metadata.changes_from.max(head.metadata.changes_from),
                ..metadata
            };
            head.shard = head.shard.with_range(own.start..wanted.shard.range().end);
        }
    }
    local_data::hand_over(&snapshot, &old, &head, &mut batch)?;
    head.write(group, &mut batch)?;
    store
        .write(&batch, Durability::Buffered)
        .map_err(StorageError::Commit)?;
    abort.reclaim(store);
    Ok(())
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
    shard::get(snapshot, group, GroupRecord::Released, |value| {
        crate::layout::records::decode("released slots", value)
    })
}
