//! A snapshot of a shard, for transfer to another replica.

use std::sync::Arc;

use pliantdb_core::GroupId;

use super::chunk::{self, Chunk, Header};
use super::records::Head;
use crate::error::StorageError;
use crate::layout::keys;
use crate::layout::shard::{Position, Shard};
use crate::store::{Cursor, Holds, KeyRange, OrderedStore, Snapshot};

/// An immutable copy of a shard, read in chunks. While it exists, its store stays open and keeps overwritten and
/// deleted data on disk.
///
/// It contains only replicated data. The receiver rebuilds node-local data.
pub struct GroupSnapshot<S: OrderedStore> {
    group: GroupId,
    head: Head,
    snapshot: S::Kept,
}

impl<S: OrderedStore> GroupSnapshot<S> {
    pub(super) fn take(store: &Arc<S>, group: GroupId, head: Head) -> Self {
        let holder: Arc<dyn Holds<S>> = Arc::clone(store) as _;
        Self::new(group, head, S::keep(holder))
    }

    fn new(group: GroupId, head: Head, mut snapshot: S::Kept) -> Self {
        if let Ok(extent) = head.shard.extent() {
            snapshot.restrict(extent.keys().collect());
        }
        Self {
            group,
            head,
            snapshot,
        }
    }

    /// Takes a snapshot of a replica without access to its [`super::GroupState`]. Returns `None` if the store has no
    /// complete replica of the group.
    pub fn read(store: &Arc<S>, group: GroupId) -> Result<Option<Self>, StorageError> {
        let snapshot = S::keep(Arc::clone(store) as _);
        let Some(head) = Head::read(&snapshot, group)? else {
            return Ok(None);
        };
        Ok(Some(Self::new(group, head, snapshot)))
    }

    /// The group's applied position when the snapshot was taken.
    pub fn position(&self) -> &Position {
        &self.head.position
    }

    /// The shard that the snapshot covers.
    pub fn shard(&self) -> &Shard {
        &self.head.shard
    }

    /// Returns the chunk that follows the cursor `after`: empty for the first chunk, then the previous chunk's `next`.
    /// A chunk holds about `limit` bytes of keys and values, and exceeds that by at most one entry. The first chunk
    /// also holds the group's metadata.
    ///
    /// # Errors
    /// [`StorageError::InvalidChunk`] if `after` is not a valid cursor, and [`StorageError::Store`].
    pub fn chunk(&self, after: &[u8], limit: usize) -> Result<Chunk, StorageError> {
        read_chunk(&self.snapshot, self.group, &self.head, after, limit)
    }
}

fn read_chunk(
    snapshot: &impl Snapshot,
    group: GroupId,
    head: &Head,
    after: &[u8],
    limit: usize,
) -> Result<Chunk, StorageError> {
    let (extent, successor) = (head.shard.extent()?, [after, &[0]].concat());
    let is_within =
        |range: KeyRange| range.start <= successor && range.end.is_some_and(|end| successor <= end);
    if !after.is_empty() && !extent.keys().any(is_within) {
        return Err(StorageError::InvalidChunk {
            group,
            reason: format!(
                "the requested cursor \"{}\" is outside the shard",
                after.escape_ascii()
            ),
        });
    }
    let (mut entries, mut size, mut last, mut next) =
        (Vec::with_capacity(limit.min(1 << 20) * 9 / 8), 0, None, None);
    let rest = extent.keys().map(|range| KeyRange {
        start: range.start.max(successor.clone()),
        end: range.end,
    });
    'ranges: for range in rest.filter(|range| !range.is_empty()) {
        let mut cursor = snapshot.scan_bulk(range)?;
        while let Some((key, value)) = cursor.entry() {
            if keys::is_replicated(key) {
                if size >= limit && last.is_some() {
                    next = last;
                    break 'ranges;
                }
                size += key.len() + value.len();
                chunk::push_entry(&mut entries, key, value)?;
                key.clone_into(last.get_or_insert_with(Vec::new));
            }
            cursor.advance()?;
        }
    }
    let header = Header {
        group,
        index: head.position.index,
        term: head.position.term,
        after: after.to_vec(),
        next: next.clone(),
        head: after.is_empty().then(|| head.clone()),
    };
    let bytes = chunk::encode(&header, &entries)?;
    Ok(Chunk { bytes, next })
}
