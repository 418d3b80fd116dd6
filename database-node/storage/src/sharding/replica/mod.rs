//! The shards of consensus groups, which share one store.
//!
//! A group owns a shard: a range of a database's slots. Each node with a replica applies the group's log to its own
//! store ([`GroupState`]). The data uses the same keys as in an embedded database, and the group's metadata has its own
//! (`keys`). Nothing that the log can restore is fsynced here. The applied position is written in the same batch as the
//! changes, and a crash preserves a prefix of the batches, so replay resumes from the right entry.
//!
//! A replica that is new or too far behind receives a snapshot. The sender reads a [`GroupSnapshot`] in chunks. The
//! receiver stages them as they arrive ([`stage`]) and installs them once all are present ([`install`]).
//!
//! - `state`, `apply`: the replica, and applying its log
//! - `requests`: shard reads, and the conversion of writes into operations
//! - `database`: the full database interface on top of a replica
//! - `local_data`: node-local data derived from a replica
//! - `records`: a group's metadata
//! - `snapshot`, `chunk`: sending a snapshot
//! - `receiver`, `staging`, `installation`: receiving a snapshot
//! - `recovery`: clean-up after a restart
//! - `size`: the bytes that a snapshot would transfer

mod apply;
mod chunk;
mod database;
mod installation;
pub(super) mod local_data;
mod receiver;
pub(super) mod records;
mod recovery;
mod requests;
mod size;
mod snapshot;
mod staging;
mod state;

use std::ops::Range;

use pliantdb_core::{Command, DatabaseName, GroupId, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId, DatabaseMetadata};
use crate::layout::keys::GroupRecord;
use crate::sharding::extent::Extent;
#[doc(hidden)]
pub use crate::sharding::split_merge::{Handover, HandoverCommand, Released, hand_over, released_to};
use crate::store::{Batch, Snapshot, StoreError};
pub use chunk::Chunk;
#[cfg(test)]
pub(crate) use chunk::decode as decode_chunk;
#[cfg(feature = "mistakes")]
pub use installation::install_unmarked;
pub use installation::{Installation, install, is_installing};
#[cfg(test)]
pub(crate) use records::decode_all as decode_records;
pub use size::SizeScan;
pub use snapshot::GroupSnapshot;
pub use staging::{Staged, discard_staged, stage, staged};
pub use state::GroupState;
#[doc(hidden)]
pub use {
    receiver::Receiver,
    recovery::recover,
    size::{ShardSize, estimate_size, rehearse_transfer},
};

/// The range of a database's slots that a group owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The database's name.
    pub database: DatabaseName,
    /// The database's id and slot count.
    pub entry: DatabaseEntry,
    /// The first slot of the shard. Here and in `end_slot`, a value from 32,768 on encodes a fraction of a slot.
    pub first_slot: u16,
    /// The end of the slot range, exclusive.
    pub end_slot: u16,
}

impl Shard {
    #[doc(hidden)]
    #[must_use]
    pub fn new(database: DatabaseName, entry: DatabaseEntry, range: Range<Subslot>) -> Self {
        Self {
            database,
            entry,
            first_slot: range.start.code(),
            end_slot: range.end.code(),
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn range(&self) -> Range<Subslot> {
        Subslot::from_code(self.first_slot)..Subslot::from_code(self.end_slot)
    }

    /// Another shard of the same database.
    #[doc(hidden)]
    #[must_use]
    pub fn with_range(&self, range: Range<Subslot>) -> Self {
        Self::new(self.database.clone(), self.entry, range)
    }

    /// The slots that the shard has wholly or in part. A group that is about to receive its first slots, or has given up its
    /// last, has none.
    #[must_use]
    pub fn slots(&self) -> Range<u16> {
        let Range { start, end } = self.range();
        start.slot()..if start < end { end.next_slot() } else { end.slot() }
    }

    /// Whether the shard has all slots of its database.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.range() == self.entry.slots.subslots()
    }

    /// Returns the validated slot range.
    ///
    /// # Errors
    /// [`StorageError::InvalidShard`] if the range is out of bounds, or the database id is 0.
    pub(super) fn extent(&self) -> Result<Extent, StorageError> {
        let (Self { database, entry, .. }, Range { start, end }) = (self, self.range());
        let count = entry.slots.get();
        if entry.id < DatabaseId::FIRST {
            return Err(StorageError::InvalidShard(format!(
                "a shard of the database {database:?} has the reserved database id 0"
            )));
        }
        if start > end || !entry.slots.has_boundary(start) || !entry.slots.has_boundary(end) {
            return Err(StorageError::InvalidShard(format!(
                "a shard of the database {database:?} has the invalid slot range {start}..{end}; \
                 it must be a part of 0..{count}"
            )));
        }
        Ok(Extent::new(*entry, start..end))
    }
}

/// A group's applied log position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The index of the last entry applied; 0 for none.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The timestamp of the last command applied.
    pub timestamp: Timestamp,
    /// Opaque data of the consensus layer, such as the membership.
    pub config: Vec<u8>,
}

/// Adds a replica's metadata to `batch`, for a shard whose data is already in the store.
pub(crate) fn put_head(
    group: GroupId,
    shard: &Shard,
    metadata: &DatabaseMetadata,
    position: &Position,
    batch: &mut Batch,
) -> Result<(), StorageError> {
    shard.extent()?;
    let head = records::Head {
        shard: shard.clone(),
        metadata: metadata.clone(),
        position: position.clone(),
    };
    Ok(head.write(group, batch)?)
}

/// The timestamp of the group's last applied command in the snapshot.
pub(crate) fn applied_at(snapshot: &impl Snapshot, group: GroupId) -> Result<Timestamp, StoreError> {
    let position = records::get(snapshot, group, GroupRecord::Position, records::decode_position)?;
    Ok(position.unwrap_or_default().timestamp)
}

/// Returns the database `name` if the group has a shard of it in the snapshot.
pub(crate) fn database_at(
    snapshot: &impl Snapshot,
    group: GroupId,
    name: &DatabaseName,
) -> Result<Option<DatabaseEntry>, StoreError> {
    let shard = records::get(snapshot, group, GroupRecord::Shard, records::decode_shard)?;
    Ok(shard
        .filter(|shard| shard.database == *name)
        .map(|shard| shard.entry))
}

/// An entry of a group's log, to be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The log index, starting at 1.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The command, or `None` for an entry that changes no data, such as a leader's initial no-op.
    pub command: Option<Command>,
    /// The new [`Position::config`], if this entry changes it.
    pub config: Option<Vec<u8>>,
}
