//! The stored metadata of a group.

use pliantdb_core::{GroupId, Order};
use serde::{Deserialize, Serialize};

use crate::error::StorageError;
use crate::layout::catalog::{DatabaseMetadata, StoredDatabase};
use crate::layout::extent::Extent;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::layout::shard::{
    Position, Shard, decode_position, decode_shard, encode_position, encode_shard, get,
};
use crate::store::{Batch, Cursor, KeyRange, Snapshot, StoreError};

/// A replica's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sharding) struct Head {
    pub(in crate::sharding) shard: Shard,
    pub(in crate::sharding) metadata: DatabaseMetadata,
    pub(in crate::sharding) position: Position,
}

impl Head {
    /// Returns `None` if the store has no replica of the group, or a snapshot is being installed.
    pub(in crate::sharding) fn read(
        snapshot: &impl Snapshot,
        group: GroupId,
    ) -> Result<Option<Self>, StoreError> {
        let position = get(snapshot, group, GroupRecord::Position, decode_position)?;
        let Some(position) = position else { return Ok(None) };
        let shard = get(snapshot, group, GroupRecord::Shard, decode_shard)?;
        let shard = shard.ok_or_else(|| corrupt("group shard", format_args!("group {group} has none")))?;
        let metadata = get(snapshot, group, GroupRecord::Metadata, records::decode_metadata)?;
        Ok(Some(Self {
            shard,
            metadata: metadata.unwrap_or_default(),
            position,
        }))
    }

    /// The shard's schema, with the segments that it has in `snapshot`.
    pub(in crate::sharding) fn stored(
        &self,
        snapshot: &impl Snapshot,
    ) -> Result<StoredDatabase, StorageError> {
        let segments = SegmentMap::read(snapshot, self.shard.extent()?)?;
        Ok(StoredDatabase::new(segments, self.metadata.clone()))
    }

    pub(in crate::sharding) fn write(&self, group: GroupId, batch: &mut Batch) -> Result<(), StoreError> {
        let key = |record| keys::group_record(group, record);
        batch.put(key(GroupRecord::Shard), encode_shard(&self.shard)?);
        batch.put(
            key(GroupRecord::Metadata),
            records::encode_metadata(&self.metadata)?,
        );
        batch.put(key(GroupRecord::Position), encode_position(&self.position)?);
        Ok(())
    }
}

/// Marks a snapshot installation in progress, during which the slots' contents are undefined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Installing {
    /// The replica's old and new shards. Both are wiped.
    pub(super) shards: Vec<Shard>,
}

/// Returns the groups that have any stored record, in order.
pub(super) fn groups(snapshot: &impl Snapshot) -> Result<Vec<GroupId>, StoreError> {
    let mut groups = Vec::new();
    let mut rest = KeyRange::prefixed(&keys::GROUPS);
    loop {
        let cursor = snapshot.scan(rest.clone(), Order::Ascending)?;
        let Some((key, _)) = cursor.entry() else {
            return Ok(groups);
        };
        let group = keys::group_of(key).ok_or_else(|| {
            corrupt(
                "group",
                format_args!("invalid group key \"{}\"", key.escape_ascii()),
            )
        })?;
        groups.push(group);
        // Seek past the group's other records, because its chunks can be many and large.
        match KeyRange::prefixed(&keys::group(group)).end {
            Some(end) => rest.start = end,
            None => return Ok(groups),
        }
    }
}

/// Returns the shards that a group owns, or is about to own during a snapshot installation.
pub(super) fn shards(snapshot: &impl Snapshot, group: GroupId) -> Result<Vec<Shard>, StoreError> {
    let mut shards = Vec::from_iter(get(snapshot, group, GroupRecord::Shard, decode_shard)?);
    if let Some(installing) = get(snapshot, group, GroupRecord::Installing, decode_installing)? {
        shards.extend(installing.shards);
    }
    Ok(shards)
}

/// The slots that wait for a group to adopt them.
pub(super) fn released(snapshot: &impl Snapshot, group: GroupId) -> Result<Option<Shard>, StoreError> {
    Ok(crate::sharding::split_merge::read(snapshot, group)?.map(|(released, _)| released.shard))
}

/// Rejects slots that another group in the store owns, because the groups would overwrite each other.
pub(super) fn check_slots_free(
    snapshot: &impl Snapshot,
    group: GroupId,
    extent: Extent,
) -> Result<(), StorageError> {
    for other in groups(snapshot)?.into_iter().filter(|other| *other != group) {
        for shard in shards(snapshot, other)?
            .into_iter()
            .chain(released(snapshot, other)?)
        {
            if extent.overlaps(shard.extent()?) {
                return Err(StorageError::SlotsTaken { group, by: other });
            }
        }
    }
    Ok(())
}

pub(super) fn encode_installing(installing: &Installing) -> Result<Vec<u8>, StoreError> {
    records::encode("group installation", installing)
}

pub(super) fn decode_installing(value: &[u8]) -> Result<Installing, StoreError> {
    records::decode("group installation", value)
}

/// Decodes `bytes` as each kind of record.
#[cfg(test)]
pub(crate) fn decode_all(bytes: &[u8]) -> [Result<(), StoreError>; 3] {
    [
        decode_shard(bytes).map(|_| ()),
        decode_position(bytes).map(|_| ()),
        decode_installing(bytes).map(|_| ()),
    ]
}

#[cfg(test)]
mod tests {
    use pliantdb_core::{SlotCount, Timestamp};

    use super::*;
    use crate::layout::catalog::{DatabaseEntry, DatabaseId};

    #[test]
    fn encoding_is_stable() {
        let shard = Shard {
            database: "shop".parse().unwrap(),
            entry: DatabaseEntry {
                id: DatabaseId::FIRST,
                slots: SlotCount::default(),
            },
            first_slot: 4,
            end_slot: 300,
        };
        assert_eq!(encode_shard(&shard).unwrap(), b"\x01\x04shop\x01\x10\x04\xac\x02");
        let position = Position {
            index: 300,
            term: 2,
            timestamp: Timestamp::from_bits(5),
            config: b"ab".to_vec(),
        };
        let bytes = b"\x01\xac\x02\x02\x05\x02ab";
        let marked = [&bytes[..], &[1]].concat();
        assert_eq!(encode_position(&position).unwrap(), marked);
        assert_eq!(decode_position(&marked).as_ref(), Ok(&position));
        assert_eq!(decode_position(bytes), Ok(position));
        let installing = Installing { shards: vec![shard] };
        let bytes = b"\x01\x01\x04shop\x01\x10\x04\xac\x02";
        assert_eq!(encode_installing(&installing).unwrap(), bytes);
        assert_eq!(decode_installing(bytes), Ok(installing));
    }
}
