//! Reads a shard's base blocks and its archived writes, in the encodings of [`block`].

use std::ops::Range;

use pliantdb_core::{Error, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Monitor;
use crate::error::StorageError;
use crate::layout::keys;
use crate::machine::recovery::archive::Header;
use crate::machine::recovery::load::LoadProgress;
use crate::recovery::block;
use crate::sharding::extent::Extent;
use crate::store::{Change, Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// From this size on, a block ends with its collection, view or space. Most changes are at their ends.
const MIN_FAMILY_BYTES: usize = 256 << 10;
/// From this size on, any record can end a block.
const MIN_BLOCK_BYTES: usize = 1 << 20;
/// The mean distance between such records.
const BOUNDARY_DISTANCE: u64 = 1 << 20;
/// A block or a page exceeds this by at most one record.
const MAX_BYTES: usize = 4 << 20;

/// A base block or a write list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPage {
    /// Empty if there is no record.
    #[serde(with = "serde_bytes")]
    pub compressed: Vec<u8>,
    /// The uncompressed size.
    pub bytes: u64,
    /// The cursor of the next page.
    pub next: Option<Vec<u8>>,
}

impl BlockPage {
    fn new(plain: &[u8], next: Option<&[u8]>) -> Result<Self, StoreError> {
        Ok(Self {
            compressed: block::compress(plain)?,
            bytes: plain.len() as u64,
            next: next.map(<[u8]>::to_vec),
        })
    }
}

/// Whether a record ends the block that has reached `size` with it. Within the limits this depends only on the record, so the
/// blocks after a change soon have their old boundaries again.
fn is_boundary(size: usize, key: &[u8], value: &[u8]) -> bool {
    let weight = (key.len() + value.len()) as u64;
    size >= MAX_BYTES || (size >= MIN_BLOCK_BYTES && xxh3_64(key) % BOUNDARY_DISTANCE < weight)
}

/// The base block that starts at the relative key `from`.
pub(super) fn read_block(
    snapshot: &impl Snapshot,
    extent: Extent,
    slot: u16,
    from: &[u8],
) -> Result<BlockPage, StorageError> {
    extent.check_slot(slot)?;
    let from = [keys::slot_prefix(extent.database.id, slot).as_slice(), from].concat();
    let (mut plain, mut family, mut is_full) = (Vec::with_capacity(MAX_BYTES), Vec::new(), false);
    for KeyRange { start, end } in keys::backed_up_ranges(extent.database.id, slot) {
        let start = start.max(from.clone());
        let mut cursor = snapshot.scan_bulk(KeyRange { start, end })?;
        while let Some((full_key, value)) = cursor.entry() {
            if family.is_empty() || !full_key.starts_with(&family) {
                family = keys::family(full_key).to_vec();
                is_full |= plain.len() >= MIN_FAMILY_BYTES;
            }
            let key = keys::relative(full_key);
            if is_full {
                return Ok(BlockPage::new(&plain, Some(key))?);
            }
            block::push(&mut plain, Change::Put(key, value));
            is_full = is_boundary(plain.len(), key, value);
            cursor.advance()?;
        }
    }
    Ok(BlockPage::new(&plain, None)?)
}

/// Selects the writes in `after < timestamp <= until`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRead {
    pub timeline: u64,
    /// They may belong to several shards.
    pub slots: Range<u16>,
    pub after: Timestamp,
    pub until: Timestamp,
    /// Empty, or the next key without its database id.
    pub cursor: Vec<u8>,
}

impl ArchiveRead {
    /// The slot whose shard has the page.
    #[must_use]
    pub fn slot(&self) -> u16 {
        let slot = self.cursor.first_chunk();
        slot.map_or(self.slots.start, |slot| u16::from_be_bytes(*slot))
    }

    /// The inner error says why writes are missing. Fails with [`Error::Closed`] if the replica is not resolved up to `until`.
    pub(crate) fn execute(
        &self,
        store: &impl OrderedStore,
        monitor: &Monitor,
        extent: Extent,
    ) -> Result<Result<BlockPage, String>, Error> {
        let (slot, count) = (self.slot(), extent.database.slots.get());
        if !self.slots.contains(&slot) || self.slots.end > count {
            return Err(Error::Invalid(format!(
                "`slots` is {:?}, but it must be a part of 0..{count} that has the cursor's slot {slot}",
                self.slots
            )));
        }
        extent.check_slot(slot)?;
        if monitor.status().resolved() < self.until {
            return Err(Error::Closed);
        }
        let page = self.read_page(&current(store, monitor)?, extent);
        Ok(page.map_err(StorageError::from)?)
    }

    fn read_page(
        &self,
        snapshot: &impl Snapshot,
        extent: Extent,
    ) -> Result<Result<BlockPage, String>, StoreError> {
        let (database, end_slot) = (extent.database.id, self.slots.end.min(extent.range().end));
        let id = database.get().to_be_bytes();
        let (from, mut list) = ([id.as_slice(), self.cursor.as_slice()].concat(), Vec::new());
        for slot in self.slot()..end_slot {
            if let Some(reason) = Header::find_gap(snapshot, (database, slot), self.timeline, self.after)? {
                return Ok(Err(reason.to_owned()));
            }
            let KeyRange { start, end } = keys::archived_between(database, slot, self.after, self.until);
            let start = start.max(from.clone());
            let mut cursor = snapshot.scan_bulk(KeyRange { start, end })?;
            while let Some((key, write)) = cursor.entry() {
                if list.len() >= MAX_BYTES {
                    return BlockPage::new(&list, key.get(id.len()..)).map(Ok);
                }
                list.extend_from_slice(write);
                cursor.advance()?;
            }
        }
        let next = end_slot.to_be_bytes();
        BlockPage::new(&list, (end_slot < self.slots.end).then_some(next.as_slice())).map(Ok)
    }
}

/// The number of blocks that a restore has loaded into each slot.
pub(crate) fn loaded_blocks(
    store: &impl OrderedStore,
    monitor: &Monitor,
    extent: Extent,
) -> Result<Vec<u64>, Error> {
    let slots = LoadProgress::read_all(&current(store, monitor)?, extent).map_err(StorageError::from)?;
    Ok(slots.iter().map(|progress| progress.blocks).collect())
}

/// A snapshot in which the monitor's replica still has its slots.
fn current<'s, S: OrderedStore>(store: &'s S, monitor: &Monitor) -> Result<S::Snapshot<'s>, Error> {
    let snapshot = store.snapshot();
    if monitor.status().is_closed {
        return Err(Error::Closed);
    }
    Ok(snapshot)
}
