//! The wire format of a snapshot chunk.
//!
//! ```text
//! version    u8      1
//! header     postcard: group, index and term of the snapshot's position, the cursors before and after the chunk,
//!            and in the first chunk the shard, its database metadata and the position
//! entries    key length u32 | key | value length u32 | value, in key order
//! checksum   u32     crc32c of all of the above
//! ```
//! Numbers outside the header are little-endian.
//!
//! A compressed chunk is the version 2, the length of the above as a u32, and the above as an LZ4 block.

use lz4::block::CompressionMode;
use pliantdb_core::GroupId;
use serde::{Deserialize, Serialize};

use super::records::Head;
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::store::StoreError;

/// The version that this build writes.
const VERSION: u8 = 1;
const COMPRESSED: u8 = 2;
/// Trades size for speed, because processor time limits the rate of a transfer.
const ACCELERATION: i32 = 4;
/// LZ4 cannot compress better, so a larger stated length is corrupt.
const MAX_RATIO: usize = 255;

/// A piece of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The encoded chunk, including its version and checksum.
    pub bytes: Vec<u8>,
    /// The cursor for requesting the next chunk. `None` in the last chunk.
    pub next: Option<Vec<u8>>,
}

impl Chunk {
    /// Only a [`super::Receiver`] reads the result.
    #[must_use]
    pub fn compressed(self) -> Self {
        let mut bytes = vec![COMPRESSED; 5 + lz4::block::compress_bound(self.bytes.len()).unwrap_or(0)];
        let (_, block) = bytes.split_at_mut(1);
        match lz4::block::compress_to_buffer(
            &self.bytes,
            Some(CompressionMode::FAST(ACCELERATION)),
            true,
            block,
        ) {
            Ok(length) => {
                bytes.truncate(1 + length);
                Self { bytes, ..self }
            }
            Err(_) => self,
        }
    }

    /// The length of `bytes` before compression.
    #[must_use]
    pub fn size(&self) -> usize {
        match self.bytes[..] {
            [COMPRESSED, a, b, c, d, ..] => {
                (u32::from_le_bytes([a, b, c, d]) as usize).min(MAX_RATIO * self.bytes.len())
            }
            _ => self.bytes.len(),
        }
    }

    /// Returns `None` if the chunk is not compressed.
    pub(super) fn decompress(&self) -> Result<Option<Self>, String> {
        let [COMPRESSED, _, _, _, _, block @ ..] = &self.bytes[..] else {
            return Ok(None);
        };
        let bytes = lz4::block::decompress(block, Some(i32::try_from(self.size()).unwrap_or(0)))
            .map_err(|error| format!("it cannot be decompressed: {error}"))?;
        Ok(Some(Self {
            bytes,
            next: self.next.clone(),
        }))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(super) group: GroupId,
    /// The index and term of the snapshot's position, which identify the snapshot.
    pub(super) index: u64,
    pub(super) term: u64,
    /// The last key of the previous chunk. Empty in the first chunk.
    pub(super) after: Vec<u8>,
    /// The last key of this chunk. `None` in the last chunk.
    pub(crate) next: Option<Vec<u8>>,
    /// Present only in the first chunk.
    pub(super) head: Option<Head>,
}

/// Keys and values.
pub(crate) type Entries<'b> = Vec<(&'b [u8], &'b [u8])>;

/// Appends an entry to a chunk's encoded entries.
pub(super) fn push_entry(entries: &mut Vec<u8>, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    for part in [key, value] {
        let length = u32::try_from(part.len())
            .map_err(|_| StoreError::Engine("a value of 4 GiB or more cannot be sent".to_owned()))?;
        entries.extend_from_slice(&length.to_le_bytes());
        entries.extend_from_slice(part);
    }
    Ok(())
}

pub(super) fn encode(header: &Header, entries: &[u8]) -> Result<Vec<u8>, StoreError> {
    let mut bytes = Vec::with_capacity(entries.len() + 128);
    bytes.push(VERSION);
    let mut bytes = postcard::to_extend(header, bytes)
        .map_err(|error| StoreError::Engine(format!("cannot encode a chunk: {error}")))?;
    bytes.extend_from_slice(entries);
    let checksum = crc_fast::crc32_iscsi(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    Ok(bytes)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<(Header, Entries<'_>), String> {
    let (checked, checksum) = bytes.split_last_chunk().ok_or("it is truncated")?;
    // Verify the checksum first: no other field of a corrupt chunk can be trusted.
    if crc_fast::crc32_iscsi(checked) != u32::from_le_bytes(*checksum) {
        return Err("its checksum does not match: it was damaged or truncated in transit".to_owned());
    }
    let (version, rest) = checked.split_first().ok_or("it is empty")?;
    if *version != VERSION {
        return Err(format!(
            "it has version {version}, but this build supports version {VERSION}"
        ));
    }
    let (header, mut rest) =
        postcard::take_from_bytes(rest).map_err(|error| format!("its header cannot be read: {error}"))?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let mut part = || {
            let (length, tail) = rest.split_first_chunk()?;
            let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
            let (part, tail) = tail.split_at_checked(length)?;
            rest = tail;
            Some(part)
        };
        let (Some(key), Some(value)) = (part(), part()) else {
            return Err("its last entry is truncated".to_owned());
        };
        entries.push((key, value));
    }
    Ok((header, entries))
}

/// Checks that a chunk's entries are in order, belong to `extent` and match the header's cursors.
pub(super) fn check(header: &Header, entries: &Entries<'_>, extent: Extent) -> Result<(), String> {
    let mut previous = header.after.as_slice();
    for (key, _) in entries {
        let shown = || key.escape_ascii();
        if *key <= previous {
            return Err(format!("the key \"{}\" is out of order", shown()));
        }
        let is_own = key.starts_with(&extent.database.id.get().to_be_bytes()) && extent.check(key).is_ok();
        if !is_own || !keys::is_replicated(key) {
            return Err(format!("the key \"{}\" does not belong to the shard", shown()));
        }
        previous = key;
    }
    match &header.next {
        Some(next) if entries.is_empty() || next != previous => {
            Err("its last key does not match its continuation cursor".to_owned())
        }
        _ => Ok(()),
    }
}
