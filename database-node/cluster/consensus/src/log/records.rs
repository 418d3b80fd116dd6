//! Metadata records in a node's log store. Each record starts with a version byte.

use pliantdb_storage::internal::store::{Batch, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::membership::GroupConfig;
use crate::wire::encode_exact;
use crate::wire::raft::WireEntry;

/// A node's identity. It is written once, when the node joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: u128,
    pub node: NodeId,
}

/// The persistent metadata of a replica: its Raft hard state and the start of its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    /// The replica that owns the log.
    pub(crate) replica: ReplicaId,
    pub(crate) incarnation: Incarnation,
    pub(crate) term: u64,
    /// The Raft id of the replica voted for in `term`; 0 for none.
    pub(crate) vote: u64,
    pub(crate) commit: u64,
    /// The entry before the first one in the log.
    pub(crate) truncated: EntryId,
    /// The group's epoch when this replica was created. Decisions of earlier epochs do not apply to it.
    pub(crate) created: Epoch,
    /// The configuration set when this replica was forced. It applies until the state has one of the same incarnation.
    pub(crate) forced: Option<GroupConfig>,
    /// The last log entry when the replica was forced.
    pub(crate) fork: Option<EntryId>,
}

/// Records the last replica of a group that was removed from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    pub(crate) incarnation: Incarnation,
    pub(crate) replica: ReplicaId,
}

/// The version of every record but the checkpoint.
const VERSION: u8 = 1;

pub(crate) fn encode<T: Serialize>(record: &T) -> Result<Vec<u8>, StoreError> {
    encode_as(VERSION, record)
}

/// Encodes a record that has several versions.
pub(crate) fn encode_as<T: Serialize>(version: u8, record: &T) -> Result<Vec<u8>, StoreError> {
    encode_exact(&(version, record)).map_err(|error| StoreError::Engine(error.to_string()))
}

/// Stores an entry in the encoding of [`encode`], and copies its payload only once.
pub(super) fn put_entry(batch: &mut Batch, key: &[u8], entry: &WireEntry) -> Result<(), StoreError> {
    let WireEntry {
        term,
        is_membership,
        payload,
    } = entry;
    let mut buffer = [0; 32];
    let header = postcard::to_slice(&(VERSION, term, is_membership, payload.len()), &mut buffer)
        .map_err(|error| StoreError::Engine(error.to_string()))?;
    batch.put_joined(key, header, payload);
    Ok(())
}

/// Decodes a record. `kind` names it in errors.
pub(crate) fn decode<T: DeserializeOwned>(kind: &'static str, bytes: &[u8]) -> Result<T, StoreError> {
    decode_up_to(VERSION, kind, bytes)
}

/// Decodes a record whose type reads every version up to `supported`.
pub(crate) fn decode_up_to<T: DeserializeOwned>(
    supported: u8,
    kind: &'static str,
    bytes: &[u8],
) -> Result<T, StoreError> {
    match bytes.split_first() {
        Some((found, rest)) if (VERSION..=supported).contains(found) => postcard::from_bytes(rest)
            .map_err(|error| StoreError::Corrupt(format!("cannot decode {kind}: {error}"))),
        Some((&found, _)) if found > supported => Err(StoreError::NewerRecord {
            kind,
            found,
            supported,
        }),
        _ => Err(StoreError::Corrupt(format!("{kind} has no valid version byte"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_entry_has_the_record_encoding() {
        for (term, is_membership, length) in [(0, false, 0), (128, true, 128), (u64::MAX, false, 70_000)] {
            let entry = WireEntry {
                term,
                is_membership,
                payload: vec![7; length].into(),
            };
            let (mut found, mut expected) = (Batch::default(), Batch::default());
            put_entry(&mut found, b"key", &entry).unwrap();
            expected.put(b"key", encode(&entry).unwrap());
            assert_eq!(found, expected);
        }
    }
}
