//! The encodings of backed-up and archived data. Stored objects depend on every detail of them.
//!
//! ```text
//! block        repeated: kind u8 | key | value, or the end of the range, unless the kind is a deletion
//! write list   repeated: kind u8 | end u16, if it is shared | subslot u16 | commit timestamp u64 | block or database metadata
//! compressed   repeated: plain length u32 | compressed length u32 | LZ4 block
//! ```
//! Numbers are little-endian, and a byte string starts with its length in LEB128. Keys lack the database id and the segment. None of
//! the encodings has a header, so each can be concatenated. An LZ4 block has only whole changes.

pub(crate) mod segment_layout;
pub mod shared_bytes;

use std::iter;
use std::ops::Range;

use pliantdb_core::{Subslot, Timestamp, ViewId};

use crate::layout::catalog::{DatabaseId, DatabaseMetadata};
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Change, KeyRange, StoreError};
use segment_layout::SegmentLayout;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const FRAME_HEADER: usize = 8;
/// Trades size for speed. After a change to these three settings, the next backup uploads the affected blocks again.
const ACCELERATION: i32 = 4;
/// A block counts as incompressible until it has shrunk by one part in this many.
const MIN_SAVING: u64 = 32;
/// For incompressible blocks. It still finds enough matches to notice when that changes.
const SKIMMING_ACCELERATION: i32 = 64;
/// Bounds the memory that a damaged length can claim. The largest record has 64 MiB.
const MAX_PLAIN_BYTES: usize = 256 << 20;

pub fn compress(plain: &[u8]) -> Result<Vec<u8>, StoreError> {
    let mut frame = Vec::new();
    push_frame(&mut frame, 0, plain).map(|()| frame)
}

/// Compresses `plain` and appends it. `earlier_bytes` is the uncompressed size of the frames so far.
pub(crate) fn push_frame(
    compressed: &mut Vec<u8>,
    earlier_bytes: u64,
    plain: &[u8],
) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| StoreError::Engine(format!("cannot compress a block: {error}"));
    if plain.is_empty() {
        return Ok(());
    }
    let start = compressed.len();
    compressed.resize(
        start + FRAME_HEADER + lz4::block::compress_bound(plain.len()).map_err(failed)?,
        0,
    );
    let (header, body) = compressed.split_at_mut(start).1.split_at_mut(FRAME_HEADER);
    let mode =
        lz4::block::CompressionMode::FAST(if start as u64 > earlier_bytes - earlier_bytes / MIN_SAVING {
            SKIMMING_ACCELERATION
        } else {
            ACCELERATION
        });
    let length = lz4::block::compress_to_buffer(plain, Some(mode), false, body).map_err(failed)?;
    // LZ4 refuses lengths beyond 31 bits.
    let lengths = [plain.len() as u32, length as u32].map(u32::to_le_bytes);
    header.copy_from_slice(lengths.as_flattened());
    compressed.truncate(start + FRAME_HEADER + length);
    Ok(())
}

pub fn decompress(compressed: &[u8]) -> Result<Vec<u8>, StoreError> {
    let (mut plain, mut start) = (vec![0; bounded_size(compressed)?], 0);
    for frame in frames(compressed) {
        let (length, body) = frame?;
        decompress_frame(body, plain.get_mut(start..start + length).unwrap_or_default())?;
        start += length;
    }
    Ok(plain)
}

/// [`decompress`] and [`to_batch`], without a buffer for the whole block.
pub(crate) fn decompress_to_batch(
    compressed: &[u8],
    database: DatabaseId,
    segment: Segment,
) -> Result<Batch, StoreError> {
    let (mut batch, mut plain) = (batch_for(bounded_size(compressed)?), Vec::new());
    for frame in frames(compressed) {
        let (length, body) = frame?;
        plain.resize(length, 0);
        decompress_frame(body, &mut plain)?;
        add_to_batch(&mut batch, &plain, database, segment)?;
    }
    Ok(batch)
}

fn decompress_frame(body: &[u8], plain: &mut [u8]) -> Result<(), StoreError> {
    let length = plain.len();
    if lz4::block::decompress_to_buffer(body, Some(length as i32), plain).ok() != Some(length) {
        return Err(corrupt("compressed block", "it is not valid LZ4"));
    }
    Ok(())
}

fn bounded_size(compressed: &[u8]) -> Result<usize, StoreError> {
    let size = plain_size(compressed)?;
    if size > MAX_PLAIN_BYTES {
        let reason = format!("it has {size} bytes, but the limit is {MAX_PLAIN_BYTES}");
        return Err(corrupt("compressed block", reason));
    }
    Ok(size)
}

pub fn plain_size(compressed: &[u8]) -> Result<usize, StoreError> {
    frames(compressed).try_fold(0_usize, |size, frame| Ok(size.saturating_add(frame?.0)))
}

pub(crate) fn frames(compressed: &[u8]) -> impl Iterator<Item = Result<(usize, &[u8]), StoreError>> {
    Decoder(compressed).repeat("compressed block", |decoder| {
        let [plain, length] = [decoder.array()?, decoder.array()?].map(u32::from_le_bytes);
        Some((plain as usize, decoder.take(length as usize)?))
    })
}

/// Appends a change whose keys are relative to their segment.
pub fn push(block: &mut Vec<u8>, change: Change<'_>) {
    let (kind, second) = match change {
        Change::Put(_, value) => (PUT, Some(value)),
        Change::Delete(_) => (DELETE, None),
        Change::DeleteRange(_, end) => (DELETE_RANGE, Some(end.unwrap_or_default())),
    };
    block.push(kind);
    push_bytes(block, change.key());
    if let Some(bytes) = second {
        push_bytes(block, bytes);
    }
}

pub fn changes(block: &[u8]) -> impl Iterator<Item = Result<Change<'_>, StoreError>> {
    Decoder(block).repeat("block", |decoder| match decoder.array::<1>()? {
        [PUT] => Some(Change::Put(decoder.bytes()?, decoder.bytes()?)),
        [DELETE] => Some(Change::Delete(decoder.bytes()?)),
        [DELETE_RANGE] => Some(Change::DeleteRange(decoder.bytes()?, Some(decoder.bytes()?))),
        _ => None,
    })
}

/// Places a block in a segment. Fails if it changes anything but the data that backups contain.
pub(crate) fn to_batch(block: &[u8], database: DatabaseId, segment: Segment) -> Result<Batch, StoreError> {
    let mut batch = batch_for(block.len());
    add_to_batch(&mut batch, block, database, segment).map(|()| batch)
}

fn batch_for(plain_bytes: usize) -> Batch {
    let mut batch = Batch::default();
    batch.reserve(0, plain_bytes + plain_bytes / 8);
    batch
}

fn add_to_batch(
    batch: &mut Batch,
    block: &[u8],
    database: DatabaseId,
    segment: Segment,
) -> Result<(), StoreError> {
    let prefix = keys::segment_prefix(database, segment);
    let mut key = prefix.to_vec();
    for change in changes(block) {
        let change = change?;
        key.truncate(prefix.len());
        key.extend_from_slice(change.key());
        let is_backed_up = keys::is_backed_up(&key);
        match change {
            Change::Put(_, value) if is_backed_up => batch.put(&key, value),
            Change::Delete(_) if is_backed_up => batch.delete(&key),
            // Documents are counted, so they are deleted one by one.
            Change::DeleteRange(start, Some(end))
                if is_backed_up
                    && start.first() == end.first()
                    && !keys::is_in(&key, &[Space::Documents]) =>
            {
                batch.delete_range(KeyRange {
                    start: key.clone(),
                    end: Some([prefix.as_slice(), end].concat()),
                });
            }
            _ => {
                let reason = format!("it must not change the key \"{}\"", change.key().escape_ascii());
                return Err(corrupt("block", reason));
            }
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// Changes anywhere in a slot, from an original segment.
    Block,
    /// The database's metadata after a change of its schema or views.
    Schema,
    /// A shard's metadata after it has trimmed its change log. Its views may be outdated.
    Trim,
    /// Changes in one subslot, from a packed segment.
    SubslotBlock,
    /// Changes that every segment makes, from the packed segment that ends here: schema records and range deletions.
    SharedBlock { end: Subslot },
}

/// A part of a committed write. The parts with the same subslot and timestamp must keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write<'a> {
    /// The first subslot that it changes. A pending write is stored and listed with this subslot.
    pub slot: Subslot,
    pub at: Timestamp,
    pub kind: WriteKind,
    pub bytes: &'a [u8],
}

impl Write<'_> {
    pub fn push(&self, list: &mut Vec<u8>) {
        match self.kind {
            WriteKind::Block => list.push(1),
            WriteKind::Schema => list.push(2),
            WriteKind::Trim => list.push(3),
            WriteKind::SubslotBlock => list.push(4),
            WriteKind::SharedBlock { end } => {
                list.push(5);
                list.extend_from_slice(&end.code().to_le_bytes());
            }
        }
        list.extend_from_slice(&self.slot.code().to_le_bytes());
        list.extend_from_slice(&self.at.bits().to_le_bytes());
        push_bytes(list, self.bytes);
    }

    /// The indexes of the segments of an earlier base that replay it.
    pub fn targets(&self, base: &SegmentLayout) -> Result<Range<usize>, StoreError> {
        let unplaced = || {
            corrupt(
                "write list",
                format!("no segment of the base contains slot {}", self.slot),
            )
        };
        let (index, end) = base.find(self.slot).ok_or_else(unplaced)?;
        match self.kind {
            WriteKind::Schema | WriteKind::Trim => Ok(0..0),
            // A slot that has been divided never becomes an original segment again.
            WriteKind::Block if end.slot() == self.slot.slot() => Err(unplaced()),
            WriteKind::Block | WriteKind::SubslotBlock => Ok(index..index + 1),
            // The other segments have recorded the same, so each segment of the base gets it once.
            WriteKind::SharedBlock { end } => Ok(base.starting_in(&(self.slot..end))),
        }
    }
}

pub fn writes(list: &[u8]) -> impl Iterator<Item = Result<Write<'_>, StoreError>> {
    Decoder(list).repeat("write list", |decoder| {
        Some(Write {
            kind: match decoder.array::<1>()? {
                [1] => WriteKind::Block,
                [2] => WriteKind::Schema,
                [3] => WriteKind::Trim,
                [4] => WriteKind::SubslotBlock,
                [5] => WriteKind::SharedBlock {
                    end: decoder.subslot()?,
                },
                _ => return None,
            },
            slot: decoder.subslot()?,
            at: Timestamp::from_bits(u64::from_le_bytes(decoder.array()?)),
            bytes: decoder.bytes()?,
        })
    })
}

/// Derives a database's metadata from that of a base and from the later writes, in any order.
#[derive(Debug, Clone)]
pub struct MetadataReplay {
    metadata: DatabaseMetadata,
    changed_at: Timestamp,
}

impl MetadataReplay {
    pub fn new(base: DatabaseMetadata) -> Self {
        Self {
            metadata: base,
            changed_at: Timestamp::ZERO,
        }
    }

    pub fn apply(&mut self, write: &Write<'_>) -> Result<(), StoreError> {
        if !matches!(write.kind, WriteKind::Schema | WriteKind::Trim) {
            return Ok(());
        }
        let (written, before) = (records::decode_metadata(write.bytes)?, self.metadata.changes_from);
        if write.kind == WriteKind::Trim {
            self.metadata.changes_from = before.max(written.changes_from);
        } else if write.at > self.changed_at {
            // A shard may have resolved the schema change after a later trim.
            self.metadata = DatabaseMetadata {
                changes_from: before,
                ..written
            };
            self.changed_at = write.at;
        }
        Ok(())
    }

    pub fn finish(self) -> DatabaseMetadata {
        self.metadata
    }
}

/// The ranges that a restore deletes last: trimmed changes, and the entries of views that `metadata` lacks.
///
/// The archive alone can leave such entries. A shard continues a view's build until it resolves the view's removal, and a merge
/// resolves a schema change without a commit timestamp.
pub(crate) fn obsolete_ranges(
    database: DatabaseId,
    segments: &[Segment],
    metadata: &DatabaseMetadata,
) -> Vec<KeyRange> {
    let (mut removed, mut first) = (Vec::new(), ViewId::FIRST);
    let unassigned = metadata.last_view.map(ViewId::next);
    for end in metadata.stored_views().into_iter().chain(unassigned) {
        if first < end {
            removed.push((first, end));
        }
        first = end.next();
    }
    let mut ranges = Vec::new();
    for &segment in segments {
        for space in [Space::Entries, Space::Emitted, Space::Owners] {
            ranges.extend(removed.iter().map(|(first, end)| KeyRange {
                start: keys::view(database, segment, space, *first, 0),
                end: Some(keys::view(database, segment, space, *end, 0)),
            }));
        }
        if metadata.changes_from > Timestamp::ZERO {
            ranges.push(keys::changes_before(database, segment, metadata.changes_from));
        }
    }
    ranges
}

fn push_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    let mut length = bytes.len();
    while length >= 0x80 {
        to.push((length as u8) | 0x80);
        length >>= 7;
    }
    to.push(length as u8);
    to.extend_from_slice(bytes);
}

struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn subslot(&mut self) -> Option<Subslot> {
        self.array().map(u16::from_le_bytes).map(Subslot::from_code)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let (bytes, rest) = postcard::take_from_bytes::<&[u8]>(self.0).ok()?;
        self.0 = rest;
        Some(bytes)
    }

    /// Decodes items up to the end of the input or the first error.
    fn repeat<T>(
        mut self,
        kind: &'static str,
        decode: impl Fn(&mut Self) -> Option<T>,
    ) -> impl Iterator<Item = Result<T, StoreError>> {
        iter::from_fn(move || {
            if self.0.is_empty() {
                return None;
            }
            let item = decode(&mut self);
            if item.is_none() {
                self.0 = &[];
            }
            Some(item.ok_or_else(|| corrupt(kind, "it is truncated, or a later release wrote it")))
        })
    }
}
