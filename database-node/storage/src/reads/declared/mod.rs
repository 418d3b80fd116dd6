//! Reads documents from a snapshot for declared queries.

pub(crate) mod limit;
pub(crate) mod part;

use std::collections::BTreeSet;
use std::ops::Range;

use pliantdb_core::{CollectionName, DocumentId, Error, Order, Subslot, ViewId, ViewName};
use pliantdb_query::{RawDocument, Scan, Schema, Store, id_prefix};

use crate::error::StorageError;
use crate::layout::catalog::{StoredDatabase, ViewState};
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::layout::records::{self, corrupt};
use crate::layout::segment::Segment;
use crate::reads::merge::MergedScan;
use crate::store::key_prefixes::Space;
use crate::store::{Cursor, KeyRange, Snapshot, StoreError};
use limit::Limit;
use part::Part;

type Visit<'v> = &'v mut dyn FnMut(RawDocument<'_>) -> Result<bool, Error>;

fn failed(error: StoreError) -> Error {
    StorageError::from(error).into()
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    simdutf8::basic::from_utf8(bytes).map_err(|error| failed(corrupt("document", error)))
}

pub(crate) struct SnapshotStore<'a, S> {
    snapshot: &'a S,
    state: &'a StoredDatabase,
    extent: Extent,
    part: Part,
    limit: &'a Limit,
}

impl<'a, S: Snapshot> SnapshotStore<'a, S> {
    pub(crate) fn new(snapshot: &'a S, state: &'a StoredDatabase, extent: Extent, limit: &'a Limit) -> Self {
        Self {
            snapshot,
            state,
            extent,
            part: Part::WHOLE,
            limit,
        }
    }

    /// Restricts the store to one part of the documents.
    pub(crate) fn only(self, part: Part) -> Self {
        Self { part, ..self }
    }

    fn view(&self, collection: &CollectionName, name: &ViewName) -> Option<ViewId> {
        self.state
            .metadata
            .view(collection, name)
            .filter(|view| view.state == ViewState::Ready)
            .map(|view| view.id)
    }

    fn segment_of(&self, shard_key: &str) -> Option<Segment> {
        let state = self.state;
        state
            .segments
            .get(state.entry.slots.subslot_of(shard_key.as_bytes()))
    }

    /// This shard's segments, or those among them that have one of the keys.
    fn segments(&self, shard_keys: Option<&[String]>) -> Vec<Segment> {
        let state = self.state;
        let Some(keys) = shard_keys else {
            return state.segments.active().to_vec();
        };
        let mut segments: Vec<_> = keys.iter().filter_map(|key| self.segment_of(key)).collect();
        segments.sort_unstable();
        segments.dedup();
        segments
    }

    fn visit(&self, id: &str, value: &[u8], visit: Visit<'_>) -> Result<bool, Error> {
        self.limit.charge(value.len())?;
        let (revision, body) = records::split_document(value).map_err(failed)?;
        visit(RawDocument {
            id,
            revision,
            body: text(body)?,
        })
    }

    fn document(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        visit: Visit<'_>,
    ) -> Result<bool, Error> {
        if !self.part.has(id.as_str()) {
            return Ok(true);
        }
        let key = keys::document(self.state, collection, id);
        // The node's other shards share the store.
        if self.extent.check(&key).is_err() {
            return Ok(true);
        }
        self.snapshot
            .get(&key, |value| self.visit(id.as_str(), value, visit))
            .map_err(failed)?
            .unwrap_or(Ok(true))
    }

    /// Reads the documents of some shard keys. Their ids start with the key and a colon, so each key has one range.
    fn documents_of(
        &self,
        (collection, shard_keys): (&CollectionName, &[String]),
        order: Order,
        after: Option<&str>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let mut prefixes: Vec<_> = shard_keys
            .iter()
            .filter_map(|key| Some((format!("{key}:"), self.segment_of(key)?)))
            .collect();
        prefixes.sort_unstable();
        prefixes.dedup();
        if order == Order::Descending {
            prefixes.reverse();
        }
        for (prefix, segment) in prefixes {
            self.limit.charge(0)?;
            if !self.documents_in((collection, segment), (&prefix, after), order, visit)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether `visit` wants more.
    fn documents_in(
        &self,
        (collection, segment): (&CollectionName, Segment),
        (prefix, after): (&str, Option<&str>),
        order: Order,
        visit: Visit<'_>,
    ) -> Result<bool, Error> {
        let base = keys::collection(self.state.entry.id, segment, collection, 0);
        let range = KeyRange::listed(&base, prefix, after, order);
        for stripe in self.part.stripes(self.snapshot, range).map_err(failed)? {
            let mut cursor = self.snapshot.scan(stripe, order).map_err(failed)?;
            while let Some((key, value)) = cursor.entry() {
                if !self.visit(text(key.get(base.len()..).unwrap_or_default())?, value, visit)? {
                    return Ok(false);
                }
                cursor.advance().map_err(failed)?;
            }
        }
        Ok(true)
    }

    fn documents(
        &self,
        (collection, shard_keys): (&CollectionName, Option<&[String]>),
        order: Option<Order>,
        after: Option<&str>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let segments = &self.state.segments;
        // Only aggregates are divided, and they need no order.
        let needs_merge = self.part == Part::WHOLE && order.is_some() && segments.active().len() > 1;
        let (after, order) = (order.and(after), order.unwrap_or_default());
        if let Some(shard_keys) = shard_keys {
            return self.documents_of((collection, shard_keys), order, after, visit);
        }
        if !needs_merge {
            for segment in segments.iter() {
                if !self.documents_in((collection, segment), ("", after), order, visit)? {
                    break;
                }
            }
            return Ok(());
        }
        let bases = segments
            .iter()
            .map(|segment| keys::collection(segments.database(), segment, collection, 0));
        let range = |base: &[u8]| KeyRange::listed(base, "", after, order);
        let mut scan = MergedScan::scan(self.snapshot, bases, range, order).map_err(failed)?;
        while let Some((id, value)) = scan.entry().map_err(failed)? {
            if !self.visit(text(id)?, value, visit)? {
                break;
            }
            scan.advance().map_err(failed)?;
        }
        Ok(())
    }

    fn entries(
        &self,
        (collection, shard_keys): (&CollectionName, Option<&[String]>),
        view: ViewId,
        (range, key): (KeyRange, Option<&[u8]>),
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let extent = self.extent;
        let suffix = key.unwrap_or_default();
        let prefix = |segment| {
            let mut prefix = keys::view(extent.database.id, segment, Space::Entries, view, suffix.len());
            prefix.extend_from_slice(suffix);
            prefix
        };
        let prefixes: Vec<_> = self.segments(shard_keys).into_iter().map(prefix).collect();
        let wanted: Option<BTreeSet<_>> = shard_keys.map(|keys| keys.iter().map(String::as_str).collect());
        let mut visit_entry = |entry: &[u8]| {
            let id = keys::split_entry(entry).and_then(|(_, id)| str::from_utf8(id).ok()?.parse().ok());
            let id: DocumentId = id.ok_or_else(|| failed(corrupt("entry", "it has no id")))?;
            // The documents of other shard keys cannot match, so they must not count as examined.
            if wanted
                .as_ref()
                .is_some_and(|wanted| !wanted.contains(id_prefix(id.as_str())))
            {
                return self.limit.charge(0).map(|()| true);
            }
            self.document(collection, &id, visit)
        };
        if let Some(first) = key.and(prefixes.first())
            && let Some(found) = self.snapshot.few_keys(&prefixes).map_err(failed)?
        {
            let entries = found
                .iter()
                .filter_map(|key| key.get(first.len() - suffix.len()..));
            let mut entries: Vec<_> = entries
                .filter(|entry| {
                    *range.start <= **entry && range.end.as_deref().is_none_or(|end| *entry < end)
                })
                .collect();
            entries.sort_unstable();
            if order == Order::Descending {
                entries.reverse();
            }
            for entry in entries {
                if !visit_entry(entry)? {
                    break;
                }
            }
            return Ok(());
        }
        let bases = prefixes.into_iter().map(|mut prefix| {
            prefix.truncate(prefix.len() - suffix.len());
            prefix
        });
        let within = |base: &[u8]| KeyRange {
            start: [base, &range.start].concat(),
            end: range.end.as_ref().map(|end| [base, end].concat()),
        };
        let mut scan = MergedScan::scan(self.snapshot, bases, within, order).map_err(failed)?;
        while let Some((entry, _)) = scan.entry().map_err(failed)? {
            if !visit_entry(entry)? {
                break;
            }
            scan.advance().map_err(failed)?;
        }
        Ok(())
    }
}

impl<S: Snapshot> Store for SnapshotStore<'_, S> {
    fn is_ready(&self, collection: &CollectionName, view: &ViewName) -> bool {
        self.view(collection, view).is_some()
    }

    fn slots(&self, shard_keys: Option<&[String]>) -> Option<Range<Subslot>> {
        let (own, slots) = (self.extent.range(), self.state.entry.slots);
        let Some(keys) = shard_keys else {
            return Some(own);
        };
        let subslots = keys.iter().map(|key| slots.subslot_of(key.as_bytes()));
        let subslots = subslots.filter(|subslot| own.contains(subslot));
        Some(subslots.clone().min()?..slots.subslot(subslots.max()?.index(slots) + 1))
    }

    fn scan(&self, collection: &CollectionName, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), Error> {
        self.scan_slots(collection, None, scan, visit)
    }

    fn scan_slots(
        &self,
        collection: &CollectionName,
        shard_keys: Option<&[String]>,
        scan: Scan<'_>,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        self.limit.charge(0)?;
        let id_of = |view| self.view(collection, view).ok_or_else(Schema::moved);
        match scan {
            Scan::Id(id) => self.document(collection, id, visit).map(drop),
            Scan::All { order, after } => self.documents((collection, shard_keys), order, after, visit),
            Scan::Entries {
                view,
                start,
                end,
                key,
                order,
            } => {
                let range = KeyRange {
                    start: start.to_vec(),
                    end: Some(end.to_vec()),
                };
                self.entries(
                    (collection, shard_keys),
                    id_of(view)?,
                    (range, key),
                    order.unwrap_or_default(),
                    visit,
                )
            }
            // The record of a key's owner is in the key's slot, which may be in another shard than the document.
            Scan::Owner { view, key } if !self.extent.is_whole() => self.entries(
                (collection, shard_keys),
                id_of(view)?,
                (KeyRange::prefixed(key), Some(key)),
                Order::Ascending,
                visit,
            ),
            Scan::Owner { view, key } => {
                let owner = self
                    .snapshot
                    .get(&keys::owner(self.state, id_of(view)?, key), records::decode_owner);
                owner
                    .and_then(Option::transpose)
                    .map_err(failed)?
                    .map_or(Ok(()), |id| self.document(collection, &id, visit).map(drop))
            }
        }
    }
}
