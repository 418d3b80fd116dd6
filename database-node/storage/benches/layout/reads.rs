//! Point reads and ordered scans in each layout, of the latest version or as of a timestamp.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use pliantdb_core::Order;
use pliantdb_storage::store::{Cursor, KeyRange, OrderedStore, RocksStore, Snapshot, StoreError};

use crate::layouts::{History, Layout, revision, split_change};

/// Reads the latest version of a document and returns the length of its record.
pub fn get(store: &RocksStore, layout: Layout, id: &[u8]) -> Result<Option<usize>, StoreError> {
    store.get(&layout.document_key(id), <[u8]>::len)
}

/// Reads a document as it was at `at`.
pub fn get_at(store: &RocksStore, layout: Layout, id: &[u8], at: u64) -> Result<Option<usize>, StoreError> {
    let newest = store.get(&layout.document_key(id), |record| {
        (revision(record), record.len())
    })?;
    match (newest, layout.history) {
        (Some((revision, length)), _) if revision <= at => Ok(Some(length)),
        (Some((newest, _)), history) if history.is_chained() => walk_history(store, layout, id, newest, at),
        _ => {
            let end = layout.history_key(id, u64::MAX);
            let start = layout.history_key(id, at + 1);
            let snapshot = store.snapshot();
            let images = snapshot.scan(
                KeyRange {
                    start,
                    end: Some(end),
                },
                Order::Ascending,
            )?;
            Ok(images
                .entry()
                .and_then(|(_, image)| (revision(image) <= at).then_some(image.len())))
        }
    }
}

/// Walks the chain of before-images. The revision of each is the timestamp of the write that stored the next older one.
fn walk_history(
    store: &RocksStore,
    layout: Layout,
    id: &[u8],
    newest: u64,
    at: u64,
) -> Result<Option<usize>, StoreError> {
    let mut timestamp = newest;
    loop {
        let found = match layout.history {
            History::ByTime => store.get(&layout.history_key_by_time(id, timestamp), |image| {
                Some((revision(image), image.len()))
            }),
            _ => store.get(&layout.change_key(id, timestamp), |entry| {
                let (_, image) = split_change(entry);
                (!image.is_empty()).then(|| (revision(image), image.len()))
            }),
        };
        match found?.flatten() {
            None => return Ok(None),
            Some((revision, length)) if revision <= at => return Ok(Some(length)),
            Some((revision, _)) => timestamp = revision,
        }
    }
}

#[derive(Debug, Default, Clone, Copy)]
pub struct ScanStats {
    pub rows: usize,
    pub bytes: usize,
    /// Number of cursor positions visited.
    pub steps: usize,
}

/// Reads up to `limit` documents from `start` in id order across all slots, as of `at` if given.
pub fn scan(
    store: &RocksStore,
    layout: Layout,
    start: &[u8],
    limit: usize,
    at: Option<u64>,
) -> Result<ScanStats, StoreError> {
    let snapshot = store.snapshot();
    let open = |mut base: Vec<u8>| {
        let mut range = KeyRange::prefixed(&base);
        let length = base.len();
        base.extend_from_slice(start);
        range.start = base;
        Ok::<_, StoreError>((snapshot.scan(range, Order::Ascending)?, length))
    };
    let mut scanned = ScanStats::default();
    let mut slots = Vec::new();
    let mut fronts = BinaryHeap::new();
    for slot in layout.slot_numbers() {
        let (documents, base) = open(layout.documents(slot))?;
        let images = match (layout.history, at) {
            (History::OwnSpace, Some(_)) => Some(open(layout.histories(slot))?.0),
            _ => None,
        };
        let mut merged = SlotScan {
            store,
            layout,
            at,
            base,
            documents,
            images,
        };
        if let Some((id, length)) = merged.next(&mut scanned.steps)? {
            fronts.push(Reverse((id, length, slots.len())));
        }
        slots.push(merged);
    }
    while scanned.rows < limit
        && let Some(Reverse((_, length, slot))) = fronts.pop()
    {
        scanned.rows += 1;
        scanned.bytes += length;
        if let Some((id, length)) = slots[slot].next(&mut scanned.steps)? {
            fronts.push(Reverse((id, length, slot)));
        }
    }
    Ok(scanned)
}

/// The documents of one slot in order.
struct SlotScan<'a, C> {
    store: &'a RocksStore,
    layout: Layout,
    at: Option<u64>,
    /// Length of the key prefix before the id.
    base: usize,
    documents: C,
    images: Option<C>,
}

impl<C: Cursor> SlotScan<'_, C> {
    /// Returns the id and record length of the next visible document.
    fn next(&mut self, steps: &mut usize) -> Result<Option<(Vec<u8>, usize)>, StoreError> {
        match self.at {
            None => self.next_latest(steps),
            Some(at) if self.images.is_some() => self.next_with_two_cursors(at, steps),
            Some(at) => self.next_with_one_cursor(at, steps),
        }
    }

    fn next_latest(&mut self, steps: &mut usize) -> Result<Option<(Vec<u8>, usize)>, StoreError> {
        while let Some((key, record)) = self.documents.entry() {
            *steps += 1;
            let (id, is_image) = split_image(&key[self.base..]);
            let found = (!is_image).then(|| (id.to_vec(), record.len()));
            self.documents.advance()?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Reads as of `at` with one cursor: before-images follow their document, or are found through its revision chain.
    fn next_with_one_cursor(
        &mut self,
        at: u64,
        steps: &mut usize,
    ) -> Result<Option<(Vec<u8>, usize)>, StoreError> {
        while let Some((key, record)) = self.documents.entry() {
            *steps += 1;
            let id = split_image(&key[self.base..]).0.to_vec();
            let newest = revision(record);
            let mut visible = (newest <= at).then_some(record.len());
            let mut is_resolved = visible.is_some();
            self.documents.advance()?;
            if !is_resolved && self.layout.history.is_chained() {
                visible = walk_history(self.store, self.layout, &id, newest, at)?;
            }
            while let Some((key, image)) = self.documents.entry() {
                let (other, is_image) = split_image(&key[self.base..]);
                if !is_image || other != id {
                    break;
                }
                *steps += 1;
                if !is_resolved && replaced_at(key) > at {
                    is_resolved = true;
                    visible = (revision(image) <= at).then_some(image.len());
                }
                self.documents.advance()?;
            }
            if let Some(length) = visible {
                return Ok(Some((id, length)));
            }
        }
        Ok(None)
    }

    /// Reads as of `at` with one cursor for documents and one for before-images. A deleted document has only
    /// before-images.
    fn next_with_two_cursors(
        &mut self,
        at: u64,
        steps: &mut usize,
    ) -> Result<Option<(Vec<u8>, usize)>, StoreError> {
        let Some(images) = &mut self.images else {
            return Ok(None);
        };
        loop {
            let document = self
                .documents
                .entry()
                .map(|(key, record)| (&key[self.base..], record));
            let image = images.entry().map(|(key, _)| split_image(&key[self.base..]).0);
            let Some(id) = document.map(|(id, _)| id).into_iter().chain(image).min() else {
                return Ok(None);
            };
            let id = id.to_vec();
            let (mut visible, mut is_resolved) = (None, false);
            if let Some((_, record)) = document.filter(|(other, _)| *other == id) {
                *steps += 1;
                is_resolved = revision(record) <= at;
                visible = is_resolved.then_some(record.len());
                self.documents.advance()?;
            }
            while let Some((key, image)) = images.entry() {
                if split_image(&key[self.base..]).0 != id {
                    break;
                }
                *steps += 1;
                if !is_resolved && replaced_at(key) > at {
                    is_resolved = true;
                    visible = (revision(image) <= at).then_some(image.len());
                }
                images.advance()?;
            }
            if let Some(length) = visible {
                return Ok(Some((id, length)));
            }
        }
    }
}

/// Returns the id in a key suffix, and whether the key belongs to a before-image.
fn split_image(rest: &[u8]) -> (&[u8], bool) {
    match rest.iter().position(|byte| *byte == 0) {
        Some(end) => (&rest[..end], true),
        None => (rest, false),
    }
}

fn replaced_at(key: &[u8]) -> u64 {
    key.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
