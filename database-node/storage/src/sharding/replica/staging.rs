//! Stages an incoming snapshot chunk by chunk, as records in the store. `receiver` stages larger ones as tables.

use pliantdb_core::GroupId;
use serde::{Deserialize, Serialize};

use super::chunk::{self, Chunk};
use super::records::{self, Head};
use crate::error::StorageError;
use crate::layout::keys::{self, GroupRecord};
use crate::layout::records as encoding;
use crate::layout::shard;
use crate::store::{Batch, Durability, KeyRange, OrderedStore, Snapshot, StoreError};

/// The progress of a staged snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staged {
    /// The snapshot id that was passed to [`stage`].
    pub snapshot: u128,
    /// The number of staged chunks, which is also the next chunk's number.
    pub chunks: u32,
    /// The cursor for requesting the next chunk. `None` once the snapshot is complete.
    pub next: Option<Vec<u8>>,
    /// Whether all chunks are staged.
    pub is_complete: bool,
}

/// The stored state of a staged snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StagedRecord {
    pub(super) snapshot: u128,
    pub(super) chunks: u32,
    pub(super) next: Option<Vec<u8>>,
    pub(super) head: Head,
}

impl StagedRecord {
    pub(super) fn read(snapshot: &impl Snapshot, group: GroupId) -> Result<Option<Self>, StoreError> {
        let decode = |value: &[u8]| encoding::decode("staged snapshot", value);
        shard::get(snapshot, group, GroupRecord::Staged, decode)
    }

    pub(super) fn progress(&self) -> Staged {
        Staged {
            snapshot: self.snapshot,
            chunks: self.chunks,
            is_complete: self.next.is_none(),
            next: self.next.clone(),
        }
    }

    pub(super) fn write(&self, group: GroupId, batch: &mut Batch) -> Result<(), StoreError> {
        let key = keys::group_record(group, GroupRecord::Staged);
        batch.put(key, encoding::encode("staged snapshot", self)?);
        Ok(())
    }
}

/// Returns the progress of the group's staged snapshot, if there is one.
///
/// # Errors
/// [`StorageError::Store`].
pub fn staged<S: OrderedStore>(store: &S, group: GroupId) -> Result<Option<Staged>, StorageError> {
    let record = StagedRecord::read(&store.snapshot(), group)?;
    Ok(record.as_ref().map(StagedRecord::progress))
}

/// Stages chunk `number` (starting at 0) of a snapshot. The first chunk of a different snapshot discards the staged
/// one. Staging the same chunk again changes nothing. The write is buffered.
///
/// # Errors
/// [`StorageError::InvalidChunk`] if the chunk is corrupt, out of sequence, or from another group or snapshot.
/// [`StorageError::Installing`] while a snapshot is being installed. Also [`StorageError::InvalidShard`],
/// [`StorageError::Store`] and [`StorageError::Commit`]. Nothing is changed on error.
pub fn stage<S: OrderedStore>(
    store: &S,
    group: GroupId,
    snapshot: u128,
    number: u32,
    chunk: &Chunk,
) -> Result<(), StorageError> {
    let invalid = |reason: String| StorageError::InvalidChunk { group, reason };
    let current = store.snapshot();
    check_not_installing(&current, group)?;
    let staged = StagedRecord::read(&current, group)?.filter(|staged| staged.snapshot == snapshot);
    let expected = staged.as_ref().map_or(0, |staged| staged.chunks);
    if number < expected {
        let same = current.get(&keys::group_chunk(group, number), |bytes| bytes == chunk.bytes)?;
        return match same {
            Some(true) => Ok(()),
            _ => Err(invalid(format!("a different chunk {number} is already staged"))),
        };
    }
    let (record, _) = follow(staged, group, snapshot, number, chunk)?;
    let mut batch = Batch::default();
    if number == 0 {
        delete(group, &mut batch);
    }
    batch.put(keys::group_chunk(group, number), &chunk.bytes);
    record.write(group, &mut batch)?;
    let written = store.write(&batch, Durability::Buffered);
    written.map(|_| ()).map_err(StorageError::Commit)
}

/// Checks that a chunk is the next one. Returns the record after it, and its entries.
pub(super) fn follow(
    staged: Option<StagedRecord>,
    group: GroupId,
    snapshot: u128,
    number: u32,
    chunk: &Chunk,
) -> Result<(StagedRecord, chunk::Entries<'_>), StorageError> {
    let invalid = |reason: String| StorageError::InvalidChunk { group, reason };
    let (header, entries) = chunk::decode(&chunk.bytes).map_err(invalid)?;
    if header.group != group {
        return Err(invalid(format!("it belongs to group {}", header.group)));
    }
    if header.next != chunk.next {
        return Err(invalid(
            "its continuation cursor differs from the one in its header".to_owned(),
        ));
    }
    let expected = staged.as_ref().map_or(0, |staged| staged.chunks);
    if number != expected {
        return Err(invalid(format!("it has number {number}, expected {expected}")));
    }
    let record = match (staged, header.head.clone()) {
        (None, Some(head)) if header.after.is_empty() => StagedRecord {
            snapshot,
            chunks: 1,
            next: header.next.clone(),
            head,
        },
        (Some(staged), None) if staged.next.as_ref() == Some(&header.after) => StagedRecord {
            chunks: number.saturating_add(1),
            next: header.next.clone(),
            ..staged
        },
        _ => return Err(invalid("it does not follow the previous chunk".to_owned())),
    };
    let position = &record.head.position;
    if (header.index, header.term) != (position.index, position.term) {
        return Err(invalid(format!(
            "it belongs to a snapshot at index {} of term {}, but the first chunk belongs to one at index {} \
             of term {}",
            header.index, header.term, position.index, position.term
        )));
    }
    chunk::check(&header, &entries, record.head.shard.extent()?).map_err(invalid)?;
    Ok((record, entries))
}

/// Discards a group's staged snapshot. The write is buffered.
///
/// # Errors
/// [`StorageError::Installing`] if it is being installed; destroy the replica instead. Also [`StorageError::Store`] and
/// [`StorageError::Commit`].
pub fn discard_staged<S: OrderedStore>(store: &S, group: GroupId) -> Result<(), StorageError> {
    check_not_installing(&store.snapshot(), group)?;
    if store
        .get(&keys::group_record(group, GroupRecord::Staged), |_| ())?
        .is_some()
    {
        let mut batch = Batch::default();
        delete(group, &mut batch);
        store
            .write(&batch, Durability::Buffered)
            .map_err(StorageError::Commit)?;
    }
    Ok(super::receiver::remove_tables(store, |table| {
        table.owner == group.get()
    })?)
}

/// Adds the deletion of a group's staged snapshot to `batch`.
pub(super) fn delete(group: GroupId, batch: &mut Batch) {
    batch.delete(keys::group_record(group, GroupRecord::Tables));
    for record in [GroupRecord::Staged, GroupRecord::Chunk] {
        batch.delete_range(KeyRange::prefixed(&keys::group_record(group, record)));
    }
}

pub(super) fn check_not_installing(snapshot: &impl Snapshot, group: GroupId) -> Result<(), StorageError> {
    match shard::get(
        snapshot,
        group,
        GroupRecord::Installing,
        records::decode_installing,
    )? {
        Some(_) => Err(StorageError::Installing(group)),
        None => Ok(()),
    }
}
