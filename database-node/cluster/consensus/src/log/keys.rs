//! The key layout of a node's log store. This is an on-disk format and must not change.
//!
//! ```text
//! 1 | group u64 | index u64     a log entry
//! 2 | group u64                 a log record: the replica id, hard state and truncation point
//! 3                             the node identity
//! 4                             the meta group's checkpoint
//! 5 | group u64                 the tombstone of the group's last removed local replica
//! 6 | group u64 | incarnation 4 × u32 | index u64   a write lost in a forced failover
//! 7                             the number of the latest scrub when the node last fetched a shard's snapshot
//! ```
//! Numbers are big-endian, so the entries of a group form one ordered range.

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::KeyRange;

use crate::ids::Incarnation;

const ENTRIES: u8 = 1;
const RECORDS: u8 = 2;

const TOMBSTONES: u8 = 5;

/// The key prefix of lost writes.
pub(crate) const LOST: u8 = 6;

pub(crate) fn lost(group: GroupId, incarnation: Incarnation, index: u64) -> [u8; 33] {
    let mut key = [LOST; 33];
    let parts = incarnation.to_parts().map(u32::to_be_bytes);
    key[1..9].copy_from_slice(&group.get().to_be_bytes());
    key[9..25].copy_from_slice(parts.as_flattened());
    key[25..].copy_from_slice(&index.to_be_bytes());
    key
}

pub(crate) fn tombstone(group: GroupId) -> [u8; 9] {
    let mut key = [TOMBSTONES; 9];
    key[1..].copy_from_slice(&group.get().to_be_bytes());
    key
}

pub(crate) const IDENTITY: [u8; 1] = [3];

pub(crate) const CHECKPOINT: [u8; 1] = [4];

pub(crate) const LAST_COPY: [u8; 1] = [7];

pub(crate) fn entry(group: GroupId, index: u64) -> [u8; 17] {
    let mut key = [ENTRIES; 17];
    key[1..9].copy_from_slice(&group.get().to_be_bytes());
    key[9..].copy_from_slice(&index.to_be_bytes());
    key
}

pub(crate) fn entries(group: GroupId, from: u64, to: u64) -> KeyRange {
    KeyRange {
        start: entry(group, from).to_vec(),
        end: Some(entry(group, to).to_vec()),
    }
}

pub(crate) fn all_entries(group: GroupId) -> KeyRange {
    KeyRange::prefixed(&entry(group, 0)[..9])
}

pub(crate) fn index_of(key: &[u8]) -> Option<u64> {
    let bytes = key.get(9..17)?;
    (key.len() == 17).then_some(u64::from_be_bytes(bytes.try_into().ok()?))
}

pub(crate) fn record(group: GroupId) -> [u8; 9] {
    let mut key = [RECORDS; 9];
    key[1..].copy_from_slice(&group.get().to_be_bytes());
    key
}

pub(crate) fn records() -> KeyRange {
    KeyRange::prefixed(&[RECORDS])
}

pub(crate) fn group_of(key: &[u8]) -> Option<GroupId> {
    let bytes = key.get(1..)?.try_into().ok()?;
    Some(GroupId::new(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_layout_is_stable() {
        let group = GroupId::new(0x0102);
        assert_eq!(
            entry(group, 3),
            [1, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3]
        );
        assert_eq!(record(group), [2, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!((IDENTITY, CHECKPOINT, LAST_COPY), ([3], [4], [7]));
        let lost = lost(group, Incarnation::FIRST, 3);
        assert_eq!(lost[..9], [6, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(lost[9..25], [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]);
        assert_eq!(lost[25..], [0, 0, 0, 0, 0, 0, 0, 3]);
        assert_eq!(index_of(&entry(group, 7)), Some(7));
        assert_eq!(group_of(&record(group)), Some(group));
        let range = entries(group, 2, 5);
        let in_range = |index| {
            let key = entry(group, index).to_vec();
            key >= range.start && range.end.as_ref().is_some_and(|end| key < *end)
        };
        assert!(!in_range(1) && in_range(2) && in_range(4) && !in_range(5));
    }
}
