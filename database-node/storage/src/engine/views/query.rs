//! View queries.

use std::collections::BTreeSet;

use pliantdb_core::{
    DatabaseName, Document, DocumentId, Error, Freshness, Group, KeySelection, Order, Query, RowCursor, Rows,
    ViewPolicy,
};

use super::entries::Entries;
use super::partials::{MarkedFrom, Reducer, SegmentPartials};
use super::{ResolvedView, Views, store_error, store_result};
use crate::layout::inspect::parse_id;
use crate::layout::keys;
use crate::layout::location::EntryLocation;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::machine::Scope;
use crate::store::{KeyRange, OrderedStore, Snapshot, StoreError};

/// A response takes no more rows once it reaches this size.
pub(crate) const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// A query with more bytes or keys than these limits is not served inline on an async thread.
const INLINE_MAX_BYTES: usize = 32 << 10;
/// Each key needs its own seek.
const INLINE_MAX_KEYS: usize = 16;

/// A group with more entries than this is reduced from its partials.
const LARGE_GROUP: usize = 128;

/// The half-open range of entries `start..end`.
type EntryRange = (Vec<u8>, Option<Vec<u8>>);

impl<S: OrderedStore> Views<'_, S> {
    /// Reads entries of a view.
    pub(crate) fn query(
        &self,
        name: &DatabaseName,
        query: &Query,
        with_documents: bool,
    ) -> Result<Rows, Error> {
        loop {
            let view = self.resolve_view(name, query)?;
            let snapshot = self.engine.store.snapshot();
            // If the version is gone, a newer one has replaced it or the replica was removed.
            if store_result(version_exists(self.engine.scope, &snapshot, &view))? {
                return rows(
                    &snapshot,
                    &view.at(&snapshot)?,
                    query,
                    with_documents,
                    MAX_RESPONSE_BYTES,
                    |_| {},
                );
            }
            self.engine.check_open()?;
        }
    }

    /// A fast path for [`Views::query`] without documents, for small queries that need no disk I/O. Returns `None`
    /// otherwise, and on any error, so that the caller falls back to the blocking path.
    pub(crate) fn query_cached(&self, name: &DatabaseName, query: &Query) -> Option<Rows> {
        let view = self.resolve_if_current(name, query)?;
        let is_short = match &query.keys {
            KeySelection::These(keys) => keys.len() <= INLINE_MAX_KEYS,
            KeySelection::All | KeySelection::Range(..) => true,
        };
        if !is_short {
            return None;
        }
        let snapshot = self.engine.store.snapshot_cached();
        if !version_exists(self.engine.scope, &snapshot, &view).ok()? {
            return None;
        }
        let rows = rows(
            &snapshot,
            &view.at(&snapshot).ok()?,
            query,
            false,
            INLINE_MAX_BYTES,
            |_| {},
        )
        .ok()?;
        // The size limit cut the result short, so it is not a full page.
        let is_truncated = rows.next.is_some() && query.limit.is_none_or(|limit| rows.len() < limit);
        (!is_truncated && self.engine.check_open().is_ok()).then_some(rows)
    }

    /// Reduces entries of a view to one value.
    pub(crate) fn reduce(&self, name: &DatabaseName, query: &Query) -> Result<Group, Error> {
        let (view, marked_from, snapshot) = self.resolve_for_reduce(name, query)?;
        reduce_at(&snapshot, &view, &marked_from, query)
    }

    /// Reduces the entries of each key.
    pub(crate) fn reduce_grouped(&self, name: &DatabaseName, query: &Query) -> Result<Vec<Group>, Error> {
        let (view, marked_from, snapshot) = self.resolve_for_reduce(name, query)?;
        reduce_grouped_at(&snapshot, &view, &marked_from, query)
    }

    /// Resolves a view for a reduce. Also returns where its stale markers start, and a snapshot that contains it.
    fn resolve_for_reduce(
        &self,
        name: &DatabaseName,
        query: &Query,
    ) -> Result<(ResolvedView, MarkedFrom, S::Snapshot<'_>), Error> {
        loop {
            let view = self.resolve_view(name, query)?;
            check_reducible(&view, query)?;
            if view.id == view.record.id {
                let runtime = self.runtimes.get(view.state.entry.id, view.id);
                let refreshed = self.refresh_partials(&view, &runtime);
                self.unless_replaced(name, &view, refreshed)?;
            }
            let marked_from = self.marked_from(&view);
            let snapshot = self.engine.store.snapshot();
            if store_result(version_exists(self.engine.scope, &snapshot, &view))? {
                return Ok((view.at(&snapshot)?, marked_from, snapshot));
            }
            self.engine.check_open()?;
        }
    }
}

/// Reduces entries of a view to one value. `marked_from` must be older than the snapshot.
pub(super) fn reduce_at(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    marked_from: &MarkedFrom,
    query: &Query,
) -> Result<Group, Error> {
    let mut values = Vec::new();
    let location = store_result(entry_location(snapshot, view, query))?;
    let segments = store_result(open_segments(snapshot, view, location, marked_from))?;
    for (start, end) in ranges(query) {
        for segment in &segments {
            store_result(segment.values(&start, end.as_deref(), &mut values))?;
        }
    }
    let reducer = Reducer::new(view)?;
    // The reduction of no values need not be neutral, so a shard without entries returns no JSON at all.
    let value = if values.is_empty() && !view.state.segments.extent().is_whole() {
        Vec::new()
    } else {
        reducer.reduce(values)?
    };
    Ok(Group {
        key: Vec::new(),
        value,
    })
}

/// Reduces the entries of each key. `marked_from` must be older than the snapshot.
pub(super) fn reduce_grouped_at(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    marked_from: &MarkedFrom,
    query: &Query,
) -> Result<Vec<Group>, Error> {
    let reducer = Reducer::new(view)?;
    let location = store_result(entry_location(snapshot, view, query))?;
    let segments = store_result(open_segments(snapshot, view, location, marked_from))?;
    let mut groups = Vec::new();
    for (start, end) in ranges(query) {
        let mut position = Some(start);
        while let Some(start) = position.take() {
            let mut entries = store_result(Entries::scan(
                snapshot,
                view,
                location.active(&view.state.segments),
                &start,
                end.as_deref(),
                Order::Ascending,
            ))?;
            let mut group: Option<(Vec<u8>, Vec<Vec<u8>>)> = None;
            while let Some((entry, value)) = store_result(entries.entry())? {
                let key = store_result(key_of(entry))?;
                match &mut group {
                    Some((group_key, values)) if group_key == key => values.push(value.to_vec()),
                    other => {
                        if let Some((key, values)) = other.replace((key.to_vec(), vec![value.to_vec()])) {
                            groups.push(Group {
                                key,
                                value: reducer.reduce(values)?,
                            });
                        }
                    }
                }
                if let Some((key, values)) = &mut group
                    && values.len() == LARGE_GROUP
                {
                    // Take the whole group from the partials, and skip to the next key.
                    values.clear();
                    let after_key = KeyRange::prefixed(key).end;
                    let until = after_key.as_deref().map_or(end.as_deref(), |after_key| {
                        Some(end.as_deref().map_or(after_key, |end| end.min(after_key)))
                    });
                    let from = start.as_slice().max(key.as_slice());
                    for segment in &segments {
                        store_result(segment.values(from, until, values))?;
                    }
                    position = after_key.filter(|after_key| end.as_ref().is_none_or(|end| after_key < end));
                    break;
                }
                store_result(entries.advance())?;
            }
            if let Some((key, values)) = group {
                groups.push(Group {
                    key,
                    value: reducer.reduce(values)?,
                });
            }
        }
    }
    if query.order == Order::Descending {
        groups.reverse();
    }
    Ok(groups)
}

/// Checks that a view and query support a reduce.
pub(super) fn check_reducible(view: &ResolvedView, query: &Query) -> Result<(), Error> {
    if query.limit.is_some() || query.after.is_some() {
        return Err(Error::invalid(
            "a reduce covers all entries of its keys; omit the limit and the cursor",
        ));
    }
    if view.record.definition.reduces {
        Ok(())
    } else {
        Err(view.failed("it has no reduce"))
    }
}

/// Opens a view's partials in each segment. `marked_from` must be older than the snapshot.
fn open_segments<'s, S: Snapshot>(
    snapshot: &'s S,
    view: &ResolvedView,
    location: EntryLocation,
    marked_from: &MarkedFrom,
) -> Result<Vec<SegmentPartials<'s, S>>, StoreError> {
    location
        .active(&view.state.segments)
        .map(|segment| SegmentPartials::open(snapshot, view, segment, marked_from.get(&segment).copied()))
        .collect()
}

/// Where the entries that a query reads are stored.
fn entry_location(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    query: &Query,
) -> Result<EntryLocation, StoreError> {
    match query.freshness {
        Freshness::Stale => view.location_in(snapshot),
        // The view was just updated, in the store or in an overlay.
        _ => Ok(view.location()),
    }
}

/// Reads entries of a view, up to about `max_bytes`. `on_row` receives the cursor of each row.
pub(super) fn rows(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    query: &Query,
    with_documents: bool,
    max_bytes: usize,
    mut on_row: impl FnMut(&[u8]),
) -> Result<Rows, Error> {
    let mut rows = Rows::default();
    if query.limit == Some(0) {
        return Ok(rows);
    }
    let location = store_result(entry_location(snapshot, view, query))?;
    let mut bytes = 0;
    // The entry that filled the page. It becomes the cursor only if another entry follows.
    let mut last = None;
    let mut ranges = ranges(query);
    if query.order == Order::Descending {
        ranges.reverse();
    }
    for (mut start, mut end) in ranges {
        match (&query.after, query.order) {
            (Some(RowCursor(after)), Order::Ascending) => {
                start = start.max([after.as_slice(), &[0]].concat());
            }
            (Some(RowCursor(after)), Order::Descending) => {
                end = Some(end.map_or(after.clone(), |end| end.min(after.clone())));
            }
            (None, _) => {}
        }
        let segment = match &query.keys {
            KeySelection::These(_) if view.record.definition.policy == ViewPolicy::Unique => {
                store_result(segment_of_owner(snapshot, view, &start))?
            }
            _ => None,
        };
        let scan = |segments: &mut dyn Iterator<Item = Segment>| {
            Entries::scan(snapshot, view, segments, &start, end.as_deref(), query.order)
        };
        let mut entries = store_result(match segment {
            Some(segment) => scan(&mut segment.into_iter()),
            None => scan(&mut location.active(&view.state.segments)),
        })?;
        loop {
            // A conversion of the whole result would copy each row through the stack, which stalls the processor.
            let (entry, value) = match entries.entry() {
                Ok(Some(entry)) => entry,
                Ok(None) => break,
                Err(error) => return Err(store_error(error)),
            };
            if last.is_some() {
                rows.next = last;
                return Ok(rows);
            }
            let Some((key, id)) = keys::split_entry(entry) else {
                return Err(store_error(corrupt("entry", "it is truncated")));
            };
            let document = if with_documents {
                match store_result(parse_id(id).and_then(|id| document(snapshot, view, &id)))? {
                    // A lazy view was updated before this snapshot, so the document may have changed since.
                    Some(document) if emits(view, &document, key)? => Some(document),
                    _ => None,
                }
            } else {
                None
            };
            // Skip a document that was deleted, or stopped emitting this key, since the view's last update.
            if document.is_some() || !with_documents {
                let size = document
                    .as_ref()
                    .map_or(0, |document| document.body.as_str().len());
                bytes += entry.len() + value.len() + size;
                on_row(entry);
                rows.push(key, id, value);
                rows.documents.extend(document);
                if bytes >= max_bytes || query.limit.is_some_and(|limit| rows.len() >= limit) {
                    last = Some(RowCursor(entry.to_vec()));
                }
            }
            store_result(entries.advance())?;
        }
    }
    Ok(rows)
}

/// Whether the snapshot contains the view version being read.
fn version_exists(scope: Scope, snapshot: &impl Snapshot, view: &ResolvedView) -> Result<bool, StoreError> {
    let views = scope.metadata_at(snapshot, view.state.entry)?.views;
    Ok(views
        .iter()
        .any(|record| record.id == view.id || record.previous == Some(view.id)))
}

/// Whether a document currently emits `key`. For a previous view version, only the stored entries are known, because
/// its map function is no longer available.
fn emits(view: &ResolvedView, document: &Document, key: &[u8]) -> Result<bool, Error> {
    let is_eager = view.record.definition.policy != ViewPolicy::Lazy;
    if is_eager || view.id != view.record.id {
        return Ok(true);
    }
    Ok(view.entries_of(document)?.iter().any(|entry| entry.key == key))
}

/// Finds the segment of a unique key's entry. `Some(None)` means that it has no entry, and `None` that this is unknown.
fn segment_of_owner(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    key: &[u8],
) -> Result<Option<Option<Segment>>, StoreError> {
    if view.id != view.record.id
        || !view.state.segments.extent().is_whole()
        || pliantdb_core::key::encoded_length(key) != Some(key.len())
    {
        return Ok(None);
    }
    let key = keys::owner(&view.state, view.id, key);
    let owner = snapshot.get(&key, records::decode_owner)?.transpose()?;
    Ok(Some(owner.map(|id| {
        view.state.segment_of(&view.record.definition.collection, &id)
    })))
}

fn document(
    snapshot: &impl Snapshot,
    view: &ResolvedView,
    id: &DocumentId,
) -> Result<Option<Document>, StoreError> {
    let key = keys::document(&view.state, &view.record.definition.collection, id);
    let found = snapshot.get(&key, records::decode_document)?.transpose()?;
    Ok(found.map(|(revision, body)| Document {
        id: id.clone(),
        revision,
        body,
    }))
}

fn key_of(entry: &[u8]) -> Result<&[u8], StoreError> {
    keys::split_entry(entry)
        .map(|(key, _)| key)
        .ok_or_else(|| corrupt("entry", "it is truncated"))
}

/// The entry ranges that a query selects, in ascending order.
fn ranges(query: &Query) -> Vec<EntryRange> {
    match &query.keys {
        KeySelection::All => vec![(Vec::new(), None)],
        KeySelection::Range(start, end) => vec![(start.clone(), end.clone())],
        KeySelection::These(keys) => {
            let keys: BTreeSet<&Vec<u8>> = keys.iter().collect();
            keys.into_iter()
                .map(|key| (key.clone(), KeyRange::prefixed(key).end))
                .collect()
        }
    }
}
