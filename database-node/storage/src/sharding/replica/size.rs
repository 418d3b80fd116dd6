//! Measures the logical size of a shard: the bytes that a snapshot of it transfers, without the archive's backlog and the
//! outputs of a running repack.
//!
//! Documents have exact counters. The store's own figures for the other records are compressed and include garbage, so a sample
//! of each range calibrates them.

use std::ops::AddAssign;

use pliantdb_core::GroupId;

use super::receiver::remove_tables;
use super::{Chunk, GroupSnapshot, chunk};
use crate::error::StorageError;
use crate::layout::extent::Extent;
use crate::layout::segment::Descriptor;
use crate::layout::shard::Shard;
use crate::layout::{counts, keys};
use crate::store::{Batch, Cursor, KeyRange, OrderedStore, Snapshot, StoreError, key_prefixes};

/// The disk space that a sample covers. The store measures in blocks of 16 KiB.
const SAMPLE_BYTES: u64 = 64 << 10;
/// The owner of a rehearsal's table. No group has this id.
const REHEARSAL: u64 = u64::MAX;

/// The logical size of a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardSize {
    /// The bytes of its keys and values.
    pub bytes: u64,
    /// Its documents, index entries, changes and other records.
    pub records: u64,
}

impl AddAssign for ShardSize {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.records += other.records;
    }
}

/// Estimates a shard's size, in a time that does not depend on it.
pub fn estimate_size(store: &impl OrderedStore, shard: &Shard) -> Result<ShardSize, StorageError> {
    let (snapshot, mut size) = (store.snapshot(), ShardSize::default());
    for range in active_ranges(&snapshot, shard.extent()?)? {
        size += estimate_range(store, &snapshot, range)?;
    }
    Ok(size)
}

/// The keys of the active segments, without their descriptors. Unlike a segment map, it accepts an outdated extent.
fn active_ranges(snapshot: &impl Snapshot, extent: Extent) -> Result<Vec<KeyRange>, StoreError> {
    let mut rest = extent.packed_keys();
    let mut ranges: Vec<_> = extent.keys().filter(|range| *range != rest).collect();
    while !rest.is_empty() {
        let cursor = snapshot.scan_bulk(rest.clone())?;
        let Some((key, value)) = cursor.entry() else { break };
        let Some(id) = keys::segment_in(extent.database.id, key) else {
            break;
        };
        rest.start = keys::id_prefix(extent.database.id, id.next()).to_vec();
        if keys::is_descriptor(key) && Descriptor::decode(value)?.filling.is_none() {
            ranges.push(KeyRange {
                start: [key, &[0]].concat(),
                end: Some(rest.start.clone()),
            });
        }
    }
    Ok(ranges)
}

fn estimate_range(
    store: &impl OrderedStore,
    snapshot: &impl Snapshot,
    mut rest: KeyRange,
) -> Result<ShardSize, StorageError> {
    let mut size = ShardSize::default();
    loop {
        let cursor = snapshot.scan_bulk(rest.clone())?;
        let Some((key, _)) = cursor.entry() else {
            return Ok(size);
        };
        let range = KeyRange {
            start: key.to_vec(),
            ..KeyRange::prefixed(keys::family(key))
        };
        let tally = key_prefixes::collection_of(key).map(|prefix| counts::read(snapshot, prefix));
        size += match tally.transpose()?.flatten() {
            Some(tally) => ShardSize {
                bytes: tally.bytes.unsigned_abs(),
                records: tally.documents.unsigned_abs(),
            },
            None if keys::is_shard_data(key) => sample(store, snapshot, &range)?,
            None => ShardSize::default(),
        };
        let Some(end) = range.end else { return Ok(size) };
        rest.start = end;
    }
}

fn sample(
    store: &impl OrderedStore,
    snapshot: &impl Snapshot,
    range: &KeyRange,
) -> Result<ShardSize, StoreError> {
    let stored = |range: &KeyRange| store.tables().map_or(0, |tables| tables.stored_bytes(range));
    let (mut cursor, mut size, mut checked) = (snapshot.scan_bulk(range.clone())?, ShardSize::default(), 0);
    while let Some((key, value)) = cursor.entry() {
        if size.bytes >= checked + SAMPLE_BYTES {
            checked = size.bytes;
            let sampled = stored(&KeyRange {
                start: range.start.clone(),
                end: Some(key.to_vec()),
            });
            if sampled >= SAMPLE_BYTES {
                let factor = (stored(range) as f64 / sampled as f64).max(1.0);
                let [bytes, records] = [size.bytes, size.records].map(|sum| (sum as f64 * factor) as u64);
                return Ok(ShardSize { bytes, records });
            }
        }
        size.bytes += (key.len() + value.len()) as u64;
        size.records += 1;
        cursor.advance()?;
    }
    Ok(size)
}

/// Does the work of both ends of a transfer for the first chunks of a snapshot that is not empty, so that the caller can time it.
/// Returns their size. Only one call may run at a time.
pub fn rehearse_transfer<S: OrderedStore>(
    store: &S,
    snapshot: &GroupSnapshot<S>,
    sample_bytes: usize,
    chunk_bytes: usize,
) -> Result<usize, StorageError> {
    let size = write_sample(store, snapshot, sample_bytes, chunk_bytes);
    remove_tables(store, |table| table.owner == REHEARSAL)?;
    size
}

fn write_sample<S: OrderedStore>(
    store: &S,
    snapshot: &GroupSnapshot<S>,
    sample_bytes: usize,
    chunk_bytes: usize,
) -> Result<usize, StorageError> {
    let Some(files) = store.tables() else { return Ok(0) };
    let invalid = |reason| StorageError::InvalidChunk {
        group: GroupId::new(REHEARSAL),
        reason,
    };
    let (mut writer, mut cursor, mut size) = (files.create(REHEARSAL)?, Some(Vec::new()), 0);
    while let Some(after) = cursor.filter(|_| size < sample_bytes) {
        let sent = snapshot.chunk(&after, chunk_bytes)?.compressed();
        let Chunk { bytes, next } = sent.decompress().map_err(invalid)?.unwrap_or(sent);
        let mut puts = Batch::default();
        for (key, value) in chunk::decode(&bytes).map_err(invalid)?.1 {
            puts.put(key, value);
        }
        writer.append(&store.encrypt(puts)?)?;
        (cursor, size) = (next, size + bytes.len());
    }
    writer.finish(1)?;
    Ok(size)
}
