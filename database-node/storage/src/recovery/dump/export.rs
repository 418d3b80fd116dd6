//! Writing a dump.

use std::fmt::Display;
use std::io::{self, Write};
use std::str::FromStr;

use pliantdb_core::{Body, Document, Order};
use pliantdb_query::{Schema, is_guard_collection};

use super::line::{FORMAT, Line, Totals};
use crate::embedded::storage::Storage;
use crate::error::StorageError;
use crate::layout::catalog::StoredDatabase;
use crate::layout::inspect::{self, ParsedKey};
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::machine::{Scope, schema_records};
use crate::sharding::cross_shard::storage_error;
use crate::store::{Cursor, OrderedStore, Snapshot, SnapshotReader};

/// Why a dump failed. The partial output lacks the end line, so it cannot be mistaken for a complete dump.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DumpError {
    /// The dump could not be written.
    #[error("cannot write the dump: {0}")]
    Write(String),
    /// The storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Writes a point-in-time dump of `storage` to `out`, one database at a time, with documents and values in no
/// particular order. Views are omitted: they are rebuilt when the database is opened with its schema. A declared schema
/// is written as one value in a reserved namespace. Reads and writes continue during the dump.
///
/// # Errors
/// [`DumpError`].
pub fn dump(storage: &Storage, mut out: impl Write) -> Result<Totals, DumpError> {
    let mut write = |line: Line| {
        let mut text = line.text().map_err(io::Error::other)?;
        text.push('\n');
        out.write_all(text.as_bytes())
    };
    let mut write = |line| write(line).map_err(|error| DumpError::Write(error.to_string()));
    let (snapshot, mut totals) = (storage.engine().store.snapshot(), Totals::default());
    write(Line::Header { format: FORMAT })?;
    for (name, entry) in inspect::databases(&snapshot)? {
        write(Line::Database {
            name: name.clone(),
            slots: entry.slots,
        })?;
        totals.databases += 1;
        let state = StoredDatabase::new(
            SegmentMap::read(&snapshot, entry.into()).map_err(StorageError::from)?,
            Scope::Storage
                .metadata_at(&snapshot, entry)
                .map_err(StorageError::from)?,
        );
        let declared = storage
            .engine()
            .declared
            .get(&SnapshotReader(&snapshot), &state)
            .map_err(storage_error)?;
        if let Some(schema) = &declared {
            let value =
                Body::of(&schema.settled_record()).map_err(|error| DumpError::Write(error.to_string()))?;
            write(Line::Value {
                namespace: self::name("value", schema_records::NAME.as_bytes())?,
                key: self::name("value", b"current")?,
                value,
                expires: None,
            })?;
            totals.values += 1;
        }
        for segment in state.segments.iter() {
            let mut cursor = snapshot
                .scan(keys::segment_range(entry.id, segment), Order::Ascending)
                .map_err(StorageError::from)?;
            while let Some((key, value)) = cursor.entry() {
                let line = content(key, value, declared.as_deref())?;
                match &line {
                    Some(Line::Document { .. }) => totals.documents += 1,
                    Some(_) => totals.values += 1,
                    None => {}
                }
                line.map(&mut write).transpose()?;
                cursor.advance().map_err(StorageError::from)?;
            }
        }
    }
    write(Line::End(totals))?;
    out.flush().map_err(|error| DumpError::Write(error.to_string()))?;
    Ok(totals)
}

/// Converts a document or value to a line. Returns `None` for other records, which are derived data.
fn content(key: &[u8], value: &[u8], declared: Option<&Schema>) -> Result<Option<Line>, StorageError> {
    let line = match ParsedKey::parse(key) {
        Some((_, ParsedKey::Document { collection, id, .. })) => {
            let (collection, (revision, body)) =
                (name("document", collection)?, records::decode_document(value)?);
            if is_guard_collection(&collection) {
                return Ok(None);
            }
            let mut document = Document {
                id: name("document", id)?,
                revision,
                body,
            };
            // Loading gives it a new revision, which would mark it as converted.
            if let Some(schema) = declared {
                schema.settle(&collection, &mut document);
            }
            Line::Document {
                collection,
                id: document.id,
                body: document.body,
            }
        }
        Some((_, ParsedKey::Value { namespace, .. })) if namespace == schema_records::NAME.as_bytes() => {
            return Ok(None);
        }
        Some((_, ParsedKey::Value { namespace, key, .. })) => {
            let stored = records::decode_value(value)?;
            Line::Value {
                namespace: name("value", namespace)?,
                key: name("value", key)?,
                value: stored.body,
                expires: stored.expires,
            }
        }
        _ => return Ok(None),
    };
    Ok(Some(line))
}

/// Parses a name or id from a key.
fn name<T: FromStr<Err: Display>>(kind: &str, bytes: &[u8]) -> Result<T, StorageError> {
    let text = str::from_utf8(bytes).map_err(|error| corrupt(kind, error))?;
    Ok(text.parse().map_err(|error| corrupt(kind, error))?)
}
