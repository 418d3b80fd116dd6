//! The records that name a consensus group's shard and its applied log position.

use std::ops::Range;

use pliantdb_core::{DatabaseName, GroupId, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseEntry, DatabaseId};
use crate::layout::extent::Extent;
use crate::layout::keys::GroupRecord;
use crate::layout::{keys, records};
use crate::store::{Snapshot, StoreError};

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
    #[must_use]
    pub fn new(database: DatabaseName, entry: DatabaseEntry, range: Range<Subslot>) -> Self {
        Self {
            database,
            entry,
            first_slot: range.start.code(),
            end_slot: range.end.code(),
        }
    }

    #[must_use]
    pub fn range(&self) -> Range<Subslot> {
        Subslot::from_code(self.first_slot)..Subslot::from_code(self.end_slot)
    }

    /// Another shard of the same database.
    #[must_use]
    pub fn with_range(&self, range: Range<Subslot>) -> Self {
        Self::new(self.database.clone(), self.entry, range)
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
    pub(crate) fn extent(&self) -> Result<Extent, StorageError> {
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

/// The timestamp of the group's last applied command in the snapshot.
pub(crate) fn applied_at(snapshot: &impl Snapshot, group: GroupId) -> Result<Timestamp, StoreError> {
    let position = get(snapshot, group, GroupRecord::Position, decode_position)?;
    Ok(position.unwrap_or_default().timestamp)
}

/// Returns the database `name` if the group has a shard of it in the snapshot.
pub(crate) fn database_at(
    snapshot: &impl Snapshot,
    group: GroupId,
    name: &DatabaseName,
) -> Result<Option<DatabaseEntry>, StoreError> {
    let shard = get(snapshot, group, GroupRecord::Shard, decode_shard)?;
    Ok(shard
        .filter(|shard| shard.database == *name)
        .map(|shard| shard.entry))
}

pub(crate) fn get<T>(
    snapshot: &impl Snapshot,
    group: GroupId,
    record: GroupRecord,
    decode: impl FnOnce(&[u8]) -> Result<T, StoreError>,
) -> Result<Option<T>, StoreError> {
    snapshot
        .get(&keys::group_record(group, record), decode)?
        .transpose()
}

pub(crate) fn encode_shard(shard: &Shard) -> Result<Vec<u8>, StoreError> {
    records::encode("group shard", shard)
}

pub(crate) fn decode_shard(value: &[u8]) -> Result<Shard, StoreError> {
    records::decode("group shard", value)
}

pub(crate) fn encode_position(position: &Position) -> Result<Vec<u8>, StoreError> {
    records::encode("group position", position).map(crate::layout::counts::mark_maintained)
}

pub(crate) fn decode_position(value: &[u8]) -> Result<Position, StoreError> {
    records::decode("group position", value)
}
