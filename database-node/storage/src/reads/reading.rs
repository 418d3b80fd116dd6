//! Document reads: by id, and in id order across all segments.

use std::collections::BTreeSet;

use pliantdb_core::{CollectionName, Document, DocumentId, Listing, Order, Page};

use crate::error::StorageError;
use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, OrderedStore, Snapshot, StoreError};

/// Reads one document.
pub(crate) fn get(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    collection: &CollectionName,
    id: &DocumentId,
) -> Result<Option<Document>, StorageError> {
    let key = |database: &StoredDatabase| keys::document(database, collection, id);
    let found = database.get(store, key, records::decode_document)?;
    Ok(found.map(|(revision, body)| Document {
        id: id.clone(),
        revision,
        body,
    }))
}

/// Reads one document as of a snapshot.
pub(crate) fn get_at(
    snapshot: &impl Snapshot,
    database: &StoredDatabase,
    collection: &CollectionName,
    id: &DocumentId,
) -> Result<Option<Document>, StoreError> {
    let key = keys::document(database, collection, id);
    let found = snapshot.get(&key, records::decode_document)?.transpose()?;
    Ok(found.map(|(revision, body)| Document {
        id: id.clone(),
        revision,
        body,
    }))
}

/// Reads the existing documents among `ids`, in that order, from a snapshot. Returns `None` if their bodies exceed
/// `max_bytes` in total. Holds at most `max_bytes` plus one document in memory.
pub(crate) fn get_all_at(
    snapshot: &impl Snapshot,
    database: &StoredDatabase,
    collection: &CollectionName,
    ids: &[DocumentId],
    max_bytes: usize,
) -> Result<Option<Vec<Document>>, StoreError> {
    let (mut found, mut bytes) = (Vec::new(), 0_usize);
    for id in ids {
        let Some(document) = get_at(snapshot, database, collection, id)? else {
            continue;
        };
        bytes = bytes.saturating_add(document.body.as_str().len());
        if bytes > max_bytes {
            return Ok(None);
        }
        found.push(document);
    }
    Ok(Some(found))
}

/// Like [`get`], but returns `None` if the read would need disk I/O.
pub(crate) fn get_cached(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    collection: &CollectionName,
    id: &DocumentId,
) -> Result<Option<Option<Document>>, StorageError> {
    let key = keys::document(database, collection, id);
    let Some(found) = database.get_cached(store, &key, records::decode_document)? else {
        return Ok(None);
    };
    Ok(Some(found.map(|(revision, body)| Document {
        id: id.clone(),
        revision,
        body,
    })))
}

/// The result of a document read with a size limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The document does not exist.
    Nothing,
    /// The document.
    Document(Document),
    /// The body exceeds the limit, and has this size in bytes.
    Larger(usize),
}

impl Found {
    /// Applies a size limit to a document that has already been read.
    #[must_use]
    pub fn within(document: Option<Document>, max_bytes: usize) -> Self {
        match document {
            None => Self::Nothing,
            Some(document) if document.body.as_str().len() > max_bytes => {
                Self::Larger(document.body.as_str().len())
            }
            Some(document) => Self::Document(document),
        }
    }
}

/// Reads a document if its body has at most `max_bytes` bytes.
pub(crate) fn get_within(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    collection: &CollectionName,
    id: &DocumentId,
    max_bytes: usize,
) -> Result<Found, StorageError> {
    let key = |database: &StoredDatabase| keys::document(database, collection, id);
    let found = database.get(store, key, |value| decode_within(value, id, max_bytes))?;
    Ok(found.unwrap_or(Found::Nothing))
}

/// Like [`get_within`], but returns `None` if the read would need disk I/O.
pub(crate) fn get_within_cached(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    collection: &CollectionName,
    id: &DocumentId,
    max_bytes: usize,
) -> Result<Option<Found>, StorageError> {
    let key = keys::document(database, collection, id);
    let Some(found) = database.get_cached(store, &key, |value| decode_within(value, id, max_bytes))? else {
        return Ok(None);
    };
    Ok(Some(found.unwrap_or(Found::Nothing)))
}

fn decode_within(value: &[u8], id: &DocumentId, max_bytes: usize) -> Result<Found, StoreError> {
    let (_, body) = records::split_document(value)?;
    if body.len() > max_bytes {
        return Ok(Found::Larger(body.len()));
    }
    let (revision, body) = records::decode_document(value)?;
    let id = id.clone();
    Ok(Found::Document(Document { id, revision, body }))
}

/// Reads one page.
pub(crate) fn list(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    collection: &CollectionName,
    listing: &Listing,
) -> Result<Page, StorageError> {
    let base = |segment| keys::collection(segments.database(), segment, collection, 0);
    let bases = segments.iter().map(base);
    let mut merged = MergedScan::scan(snapshot, bases, |base| range(base, listing), listing.order)?;
    let mut page = Page::default();
    if listing.limit == 0 {
        return Ok(page);
    }
    let mut bytes = 0;
    while let Some((id, value)) = merged.entry()? {
        let last = page.documents.last().map(|last: &Document| &last.id);
        let size = id.len() + records::split_document(value)?.1.len();
        let is_full = page.documents.len() >= listing.limit || size > listing.max_bytes.saturating_sub(bytes);
        if last.is_some() && is_full {
            page.next = last.cloned();
            break;
        }
        if last.is_none() && size > listing.max_first {
            page.too_large = Some(size);
            break;
        }
        let (revision, body) = records::decode_document(value)?;
        let id = String::from_utf8(id.to_vec()).map_err(|error| corrupt("document", error))?;
        let id = DocumentId::try_from(id).map_err(|error| corrupt("document", error))?;
        bytes += size;
        page.documents.push(Document { id, revision, body });
        merged.advance()?;
    }
    Ok(page)
}

/// Counts the documents of a listing, ignoring its count and size limits.
pub(crate) fn count(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    collection: &CollectionName,
    listing: &Listing,
) -> Result<u64, StoreError> {
    let mut count = 0;
    for segment in segments.iter() {
        let base = keys::collection(segments.database(), segment, collection, 0);
        let range = range(&base, listing);
        if range == KeyRange::prefixed(&base)
            && let Some(tally) = crate::layout::counts::read(snapshot, &base)?
        {
            let documents = tally.documents.saturating_add(snapshot.uncounted_keys(&range)?);
            count += u64::try_from(documents).map_err(|_| corrupt("counter", "it is negative"))?;
            continue;
        }
        let mut cursor = snapshot.scan(range, listing.order)?;
        while cursor.entry().is_some() {
            count += 1;
            cursor.advance()?;
        }
    }
    Ok(count)
}

/// The collections that hold at least one document. It costs one seek per segment and collection, whatever their size.
pub(crate) fn collections(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
) -> Result<BTreeSet<CollectionName>, StoreError> {
    let mut names = BTreeSet::new();
    for segment in segments.iter() {
        let base = keys::space(segments.database(), segment, Space::Documents, 0);
        let mut remaining = KeyRange::prefixed(&base);
        loop {
            let cursor = snapshot.scan(remaining.clone(), Order::Ascending)?;
            let Some((key, _)) = cursor.entry() else { break };
            let rest = key.get(base.len()..).unwrap_or_default();
            let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
            // A zero byte terminates the name, so this key sorts after all documents of the collection.
            remaining.start = [base.as_slice(), name, &[1]].concat();
            let name = String::from_utf8_lossy(name).parse::<CollectionName>();
            names.insert(name.map_err(|error| corrupt("document", error))?);
        }
    }
    names.retain(|name| !pliantdb_query::is_system_collection(name));
    Ok(names)
}

/// The key range of a listing within the segment and collection whose prefix is `base`.
fn range(base: &[u8], listing: &Listing) -> KeyRange {
    let after = listing.after.as_ref().map(DocumentId::as_str);
    KeyRange::listed(base, &listing.prefix, after, listing.order)
}

impl Found {
    pub(crate) fn document_mut(&mut self) -> Option<&mut Document> {
        match self {
            Self::Document(document) => Some(document),
            Self::Nothing | Self::Larger(_) => None,
        }
    }
}
