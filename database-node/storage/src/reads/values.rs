//! Reading the key-value store.

use pliantdb_core::{Body, KeyListing, KeyName, KeyPage, NamespaceName, Order};

use crate::layout::catalog::StoredDatabase;
use crate::layout::keys;
use crate::layout::records::{self, StoredValue, corrupt};
use crate::layout::segment_map::SegmentMap;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{KeyRange, OrderedStore, Snapshot, StoreError};

/// Reads a value, treating it as absent if it has expired at `millis` since the Unix epoch.
pub(crate) fn get(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    namespace: &NamespaceName,
    key: &KeyName,
    millis: u64,
) -> Result<Option<Body>, StoreError> {
    let key = |database: &StoredDatabase| keys::value(database, namespace, key);
    Ok(unexpired(
        database.get(store, key, records::decode_value)?,
        millis,
    ))
}

/// Like [`get`], as of a snapshot.
pub(crate) fn get_at(
    snapshot: &impl Snapshot,
    database: &StoredDatabase,
    namespace: &NamespaceName,
    key: &KeyName,
    millis: u64,
) -> Result<Option<Body>, StoreError> {
    let value = snapshot.get(&keys::value(database, namespace, key), records::decode_value)?;
    Ok(unexpired(value.transpose()?, millis))
}

/// Like [`get`], but returns `None` if the read would need disk I/O.
pub(crate) fn get_cached(
    store: &impl OrderedStore,
    database: &StoredDatabase,
    namespace: &NamespaceName,
    key: &KeyName,
    millis: u64,
) -> Result<Option<Option<Body>>, StoreError> {
    let key = keys::value(database, namespace, key);
    let value = database.get_cached(store, &key, records::decode_value)?;
    Ok(value.map(|value| unexpired(value, millis)))
}

fn unexpired(value: Option<StoredValue>, millis: u64) -> Option<Body> {
    value
        .filter(|value| !value.has_expired(millis))
        .map(|value| value.body)
}

/// Reads one page of the keys and values that have not expired at `millis` since the Unix epoch.
pub(crate) fn list(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    namespace: &NamespaceName,
    listing: &KeyListing,
    millis: u64,
) -> Result<KeyPage, StoreError> {
    let in_namespace = keys::namespaced(namespace, "");
    let bases = segments.iter().map(|segment| {
        let mut base = keys::space(segments.database(), segment, Space::Values, in_namespace.len());
        base.extend_from_slice(&in_namespace);
        base
    });
    let after = listing.after.as_ref().map(KeyName::as_str);
    let range_of = |base: &[u8]| KeyRange::listed(base, &listing.prefix, after, listing.order);
    let mut merged = MergedScan::scan(snapshot, bases, range_of, listing.order)?;
    let mut page = KeyPage::default();
    if listing.limit == 0 {
        return Ok(page);
    }
    let mut bytes = 0;
    while let Some((key, value)) = merged.entry()? {
        let value = records::decode_value(value)?;
        if !value.has_expired(millis) {
            let last = page.keys.last().map(|(last, _)| last);
            let size = key.len() + value.body.as_str().len();
            let is_full = page.keys.len() >= listing.limit || size > listing.max_bytes.saturating_sub(bytes);
            if last.is_some() && is_full {
                page.next = last.cloned();
                break;
            }
            let key = str::from_utf8(key).map_err(|error| corrupt("value", error))?;
            let key = key.parse().map_err(|error| corrupt("value", error))?;
            bytes += size;
            page.keys.push((key, value.body));
        }
        merged.advance()?;
    }
    Ok(page)
}

/// Returns the keys that have expired at `millis` since the Unix epoch, at most `limit` per segment.
pub(crate) fn expired(
    snapshot: &impl Snapshot,
    segments: &SegmentMap,
    millis: u64,
    limit: usize,
) -> Result<Vec<(NamespaceName, KeyName)>, StoreError> {
    use crate::store::Cursor;
    let mut found = Vec::new();
    for segment in segments.iter() {
        let base = keys::space(segments.database(), segment, Space::Expiries, 0);
        let end = [base.as_slice(), &millis.saturating_add(1).to_be_bytes()].concat();
        let mut cursor = snapshot.scan(
            KeyRange {
                start: base.clone(),
                end: Some(end),
            },
            Order::Ascending,
        )?;
        for _ in 0..limit {
            let Some((key, _)) = cursor.entry() else { break };
            let name = key.get(base.len() + 8..).unwrap_or_default();
            let name = str::from_utf8(name).map_err(|error| corrupt("expiry", error))?;
            let (namespace, key) = name
                .split_once('\0')
                .ok_or_else(|| corrupt("expiry", "it has no namespace"))?;
            let namespace = namespace.parse().map_err(|error| corrupt("expiry", error))?;
            found.push((namespace, key.parse().map_err(|error| corrupt("expiry", error))?));
            cursor.advance()?;
        }
    }
    Ok(found)
}
