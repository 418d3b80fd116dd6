//! Reads a shard's base blocks and its archived writes, in the encodings of [`block`].

use std::ops::Range;

use pliantdb_core::{Error, Subslot, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Monitor;
use crate::error::StorageError;
use crate::layout::extent::Extent;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{block, keys, records};
use crate::machine::recovery::archive::Header;
use crate::machine::recovery::progress::LoadProgress;
use crate::resources::time_slice;
use crate::store::{Change, Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// From this size on, a block ends with its collection, view or space. Most changes are at their ends.
const MIN_FAMILY_BYTES: usize = 256 << 10;
/// From this size on, any record can end a block.
const MIN_BLOCK_BYTES: usize = 1 << 20;
/// The mean distance between such records.
const BOUNDARY_DISTANCE: u64 = 1 << 20;
/// A block exceeds this by at most one record. Its buffer stays below 4 MiB, from which the allocator returns freed memory to the
/// kernel at once.
const MAX_BLOCK_BYTES: usize = 3 << 20;
/// A block is compressed in parts of this size, which stay in the processor's cache.
const FRAME_BYTES: usize = 256 << 10;
/// A page of the archive exceeds this by at most one record. Its buffer stays below 4 MiB too.
const MAX_PAGE_BYTES: usize = 3584 << 10;

/// A base block or a write list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Compresses and clears `plain`.
    fn append(&mut self, plain: &mut Vec<u8>) -> Result<(), StoreError> {
        block::push_frame(&mut self.compressed, self.bytes, plain)?;
        self.bytes += plain.len() as u64;
        plain.clear();
        Ok(())
    }

    fn finish(mut self, mut rest: Vec<u8>, next: Option<Vec<u8>>) -> Result<Self, StoreError> {
        self.append(&mut rest)?;
        Ok(Self { next, ..self })
    }
}

/// Whether a record ends the block that has reached `size` with it. Within the limits this depends only on the record, so the
/// blocks after a change soon have their old boundaries again.
fn is_boundary(size: usize, key: &[u8], value: &[u8]) -> bool {
    let weight = (key.len() + value.len()) as u64;
    size >= MAX_BLOCK_BYTES || (size >= MIN_BLOCK_BYTES && xxh3_64(key) % BOUNDARY_DISTANCE < weight)
}

/// The base block that starts at the relative key `from`, in the segment that starts at `slot`.
pub(super) fn read_block(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    slot: Subslot,
    from: &[u8],
) -> Result<BlockPage, Error> {
    let segment = segments
        .get(slot)
        .filter(|segment| segment.range().start == slot)
        .ok_or_else(|| {
            Error::Invalid(format!(
                "`slot` is {slot}; choose the start of one of the export's segments"
            ))
        })?;
    let from = [
        keys::segment_prefix(segments.database(), segment).as_slice(),
        from,
    ]
    .concat();
    Ok(cut_block(
        snapshot,
        keys::backed_up_ranges(segments.database(), segment),
        &from,
    )
    .map_err(StorageError::from)?)
}

fn cut_block(snapshot: &impl Snapshot, ranges: [KeyRange; 2], from: &[u8]) -> Result<BlockPage, StoreError> {
    let (mut page, mut plain) = (BlockPage::default(), Vec::with_capacity(2 * FRAME_BYTES));
    page.compressed.reserve(MAX_BLOCK_BYTES + FRAME_BYTES);
    let (mut family, mut size, mut is_full) = (Vec::new(), 0, false);
    for KeyRange { start, end } in ranges {
        let start = start.max(from.to_vec());
        let mut cursor = snapshot.scan_bulk(KeyRange { start, end })?;
        while let Some((full_key, value)) = cursor.entry() {
            if family.is_empty() || !full_key.starts_with(&family) {
                family = keys::family(full_key).to_vec();
                is_full |= size >= MIN_FAMILY_BYTES;
            }
            let key = keys::relative(full_key);
            if is_full {
                return page.finish(plain, Some(key.to_vec()));
            }
            block::push(&mut plain, Change::Put(key, value));
            size = page.bytes as usize + plain.len();
            is_full = is_boundary(size, key, value);
            if plain.len() >= FRAME_BYTES {
                page.append(&mut plain)?;
                time_slice::end();
            }
            cursor.advance()?;
        }
    }
    page.finish(plain, None)
}

/// Selects the writes in `after < timestamp <= until`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRead {
    pub timeline: u64,
    /// They may belong to several shards.
    pub slots: Range<Subslot>,
    pub after: Timestamp,
    pub until: Timestamp,
    /// Empty, or the previous page's `next`.
    pub cursor: Vec<u8>,
}

/// A position in the archive. It names no segment, so it stays valid across repacks.
#[derive(Serialize, Deserialize)]
struct ArchiveCursor {
    /// All earlier subslots have been read.
    start: Subslot,
    /// The end and the next relative key of each partly read range from `start`. Each overrides the wider one before it, which a
    /// repack has divided.
    partial: Vec<(Subslot, Vec<u8>)>,
}

impl ArchiveCursor {
    fn page(&self, page: BlockPage, rest: Vec<u8>) -> Result<BlockPage, StoreError> {
        page.finish(rest, Some(records::encode("archive cursor", self)?))
    }
}

impl ArchiveRead {
    /// The subslot whose shard has the page.
    #[must_use]
    pub fn slot(&self) -> Subslot {
        self.position()
            .map_or(self.slots.start, |position| position.start)
    }

    /// `None` if the cursor is invalid.
    fn position(&self) -> Option<ArchiveCursor> {
        if self.cursor.is_empty() {
            return Some(ArchiveCursor {
                start: self.slots.start,
                partial: Vec::new(),
            });
        }
        let position: ArchiveCursor = records::decode("archive cursor", &self.cursor).ok()?;
        (self.slots.contains(&position.start)
            && position.partial.iter().all(|(end, _)| position.start < *end))
        .then_some(position)
    }

    /// The inner error says why writes are missing. Fails with [`Error::Closed`] if the replica is not resolved up to `until`.
    pub(crate) fn execute(
        &self,
        store: &impl OrderedStore,
        monitor: &Monitor,
        extent: Extent,
    ) -> Result<Result<BlockPage, String>, Error> {
        let all = extent.database.slots.subslots();
        if self.slots.is_empty() || self.slots.end > all.end {
            return Err(Error::Invalid(format!(
                "`slots` is {:?}; choose a range within {all:?}",
                self.slots
            )));
        }
        let position = self.position().ok_or_else(|| {
            Error::Invalid(format!(
                "`cursor` is not a position in the slots {:?}; pass the previous page's `next`",
                self.slots
            ))
        })?;
        extent.check_slot(position.start)?;
        if monitor.status().resolved() < self.until {
            return Err(Error::Closed);
        }
        let page = self.read_page(&current(store, monitor)?, extent, position);
        Ok(page.map_err(StorageError::from)?)
    }

    fn read_page(
        &self,
        snapshot: &impl Snapshot,
        extent: Extent,
        mut position: ArchiveCursor,
    ) -> Result<Result<BlockPage, String>, StoreError> {
        let (segments, database, mut list) = (
            SegmentMap::read(snapshot, extent)?,
            extent.database.id,
            Vec::new(),
        );
        let mut page = BlockPage::default();
        while position.start < self.slots.end {
            let Some(segment) = segments.get(position.start) else {
                return position.page(page, list).map(Ok);
            };
            if let Some(reason) = Header::find_gap(snapshot, (database, segment), self.timeline, self.after)?
            {
                return Ok(Err(reason.to_owned()));
            }
            let mut range = keys::archived_between(database, segment, self.after, self.until);
            let mut slots = position.start..self.slots.end.min(segment.range().end);
            if let Some((end, from)) = position.partial.last() {
                slots.end = slots.end.min(*end);
                range.start = range
                    .start
                    .max([keys::segment_prefix(database, segment).as_slice(), from].concat());
            }
            position.partial.retain(|(end, _)| *end > slots.end);
            let mut cursor = snapshot.scan_bulk(range)?;
            while let Some((key, record)) = cursor.entry() {
                if page.bytes as usize + list.len() >= MAX_PAGE_BYTES {
                    position.partial.push((slots.end, keys::relative(key).to_vec()));
                    return position.page(page, list).map(Ok);
                }
                if block::writes(record)
                    .next()
                    .transpose()?
                    .is_some_and(|write| slots.contains(&write.slot))
                {
                    list.extend_from_slice(record);
                }
                if list.len() >= FRAME_BYTES {
                    if page.compressed.is_empty() {
                        page.compressed.reserve(MAX_PAGE_BYTES + FRAME_BYTES);
                    }
                    page.append(&mut list)?;
                }
                cursor.advance()?;
            }
            position.start = slots.end;
        }
        page.finish(list, None).map(Ok)
    }
}

/// The timestamp up to which the shard's writes are archived. `None` if all are, or if the shard does not record them.
pub(crate) fn archive_backlog(
    store: &impl OrderedStore,
    monitor: &Monitor,
    extent: Extent,
) -> Result<Option<Timestamp>, Error> {
    // A committed transaction is recorded only when it is resolved.
    let has_intents = monitor.status().locks.transactions().next().is_some();
    let snapshot = current(store, monitor)?;
    let mut horizons = Vec::new();
    for segment in SegmentMap::read(&snapshot, extent)
        .map_err(StorageError::from)?
        .iter()
    {
        let backlog = Header::backlog(&snapshot, extent.database.id, segment).map_err(StorageError::from)?;
        if let Some((horizon, has_records)) = backlog
            // A restore to the horizon excludes a write in that very millisecond.
            && (has_records || has_intents || monitor.last_write() == horizon)
        {
            horizons.push(horizon);
        }
    }
    Ok(horizons.into_iter().min())
}

/// Whether the shard has recorded a timeline without a gap since `after`, and has no write that awaits the archiver.
pub(crate) fn is_archive_idle(
    store: &impl OrderedStore,
    monitor: &Monitor,
    extent: Extent,
    timeline: u64,
    after: Timestamp,
) -> Result<bool, Error> {
    if archive_backlog(store, monitor, extent)?.is_some() {
        return Ok(false);
    }
    // Checked last, because a gap or a trim also empties the backlog.
    let snapshot = current(store, monitor)?;
    let segments = SegmentMap::read(&snapshot, extent).map_err(StorageError::from)?;
    for segment in segments.iter() {
        let gap = Header::find_gap(&snapshot, (extent.database.id, segment), timeline, after);
        if gap.map_err(StorageError::from)?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The number of the first block that each segment lacks.
pub(crate) fn loaded_blocks(
    store: &impl OrderedStore,
    monitor: &Monitor,
    extent: Extent,
) -> Result<Vec<u64>, Error> {
    let snapshot = current(store, monitor)?;
    let loaded =
        SegmentMap::read(&snapshot, extent).and_then(|segments| LoadProgress::read_all(&snapshot, &segments));
    Ok(loaded
        .map_err(StorageError::from)?
        .into_iter()
        .map(|progress| progress.unwrap_or_default().blocks)
        .collect())
}

/// A snapshot in which the monitor's replica still has its slots.
fn current<'s, S: OrderedStore>(store: &'s S, monitor: &Monitor) -> Result<S::Snapshot<'s>, Error> {
    let snapshot = store.snapshot();
    if monitor.status().is_closed {
        return Err(Error::Closed);
    }
    Ok(snapshot)
}
