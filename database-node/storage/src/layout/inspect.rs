//! Parses raw keys, for code that scans the whole store.

use pliantdb_core::{DatabaseName, DocumentId, Order};

use crate::error::StorageError;
use crate::layout::catalog::DatabaseEntry;
use crate::layout::records::corrupt;
use crate::layout::{keys, records};
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// A key split into its parts, which are not validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParsedKey<'a> {
    /// A record in the meta range.
    Meta {
        kind: u8,
        rest: &'a [u8],
    },
    Document {
        collection: &'a [u8],
        id: &'a [u8],
    },
    /// A value of the key-value store.
    Value {
        namespace: &'a [u8],
        key: &'a [u8],
    },
    /// Any other key of a database.
    Other {
        space: u8,
    },
}

impl<'a> ParsedKey<'a> {
    /// Returns the key's database id (0 for the meta range) and its parts, or `None` if the key is malformed.
    pub(crate) fn parse(key: &'a [u8]) -> Option<(u32, Self)> {
        let (database, rest) = key.split_first_chunk::<4>()?;
        let database = u32::from_be_bytes(*database);
        if database == 0 {
            let (kind, rest) = rest.split_first()?;
            return Some((database, Self::Meta { kind: *kind, rest }));
        }
        let (_segment, rest) = rest.split_first_chunk::<2>()?;
        let (space, rest) = rest.split_first()?;
        let split_name = || {
            let end = rest.iter().position(|byte| *byte == 0)?;
            Some((rest.get(..end)?, rest.get(end + 1..)?))
        };
        let parsed = match *space {
            space if space == Space::Documents as u8 => {
                let (collection, id) = split_name()?;
                Self::Document { collection, id }
            }
            space if space == Space::Values as u8 => {
                let (namespace, key) = split_name()?;
                Self::Value { namespace, key }
            }
            space => Self::Other { space },
        };
        Some((database, parsed))
    }
}

/// Returns the databases in a snapshot, in name order.
pub(crate) fn databases(
    snapshot: &impl Snapshot,
) -> Result<Vec<(DatabaseName, DatabaseEntry)>, StorageError> {
    let mut found = Vec::new();
    let mut cursor = snapshot.scan(KeyRange::prefixed(&keys::DATABASES), Order::Ascending)?;
    while let Some((key, value)) = cursor.entry() {
        found.push(database(
            key.get(keys::DATABASES.len()..).unwrap_or_default(),
            value,
        )?);
        cursor.advance()?;
    }
    Ok(found)
}

/// Decodes a database from the name in its key and its record.
pub(crate) fn database(name: &[u8], record: &[u8]) -> Result<(DatabaseName, DatabaseEntry), StoreError> {
    let name = str::from_utf8(name).map_err(|error| records::corrupt("database", error))?;
    let name = name
        .parse()
        .map_err(|error| records::corrupt("database", error))?;
    Ok((name, records::decode_database(record)?))
}

/// Parses a document id from a key.
pub(crate) fn parse_id(text: &[u8]) -> Result<DocumentId, StoreError> {
    let text = str::from_utf8(text).map_err(|error| corrupt("entry", error))?;
    text.parse().map_err(|error| corrupt("entry", error))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::ParsedKey;

    proptest! {
        #[test]
        fn parsing_any_key_does_not_panic(key in prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(9), any::<u8>()], 0..12)) {
            let _ = ParsedKey::parse(&key);
        }
    }
}
