//! The parts of the key layout that the stores rely on for caches, filters and encryption. `layout::keys` has the whole layout.

/// The kind of data stored under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Space {
    Descriptor = 0,
    Documents = 1,
    Changes = 2,
    Entries = 4,
    Emitted = 5,
    Owners = 6,
    Partials = 7,
    Stale = 8,
    Values = 9,
    Expiries = 10,
    Requests = 11,
    Intents = 12,
    Decisions = 13,
    Position = 14,
    Archived = 15,
    ArchiveHeader = 16,
    Restore = 17,
}

/// Prefix of wrapped data keys.
pub(crate) const DATA_KEYS: [u8; 5] = [0, 0, 0, 0, 4];

/// The length of the prefix that `keys::view` returns.
pub(crate) const VIEW_PREFIX_BYTES: usize = 11;

/// The `keys::collection` prefix of a document's key. `None` for keys of other spaces.
pub(crate) fn collection_of(key: &[u8]) -> Option<&[u8]> {
    let name = key.get(6..)?.strip_prefix(&[Space::Documents as u8])?;
    key.get(..8 + name.iter().position(|byte| *byte == 0)?)
}

/// The part of an entry's full key that precedes the document id. `None` for keys of other spaces.
///
/// Table files have bloom filters of these prefixes, so a change needs a new `ENTRY_PREFIXES` name in the RocksDB options.
pub(crate) fn entry_prefix(key: &[u8]) -> Option<&[u8]> {
    let ([_, _, _, _, _, _, space, _, _, _, _], entry) = key.split_first_chunk()?;
    if *space != Space::Entries as u8 {
        return None;
    }
    key.get(..key.len() - entry.len() + pliantdb_core::key::encoded_length(entry)?)
}
