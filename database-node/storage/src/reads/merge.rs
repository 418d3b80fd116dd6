//! An ordered scan across segments.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use pliantdb_core::Order;

use crate::store::{Cursor, KeyRange, Snapshot, StoreError};

/// An idle cursor keeps its value in memory, so one at a larger value than this is closed and reopened later.
const MAX_IDLE_VALUE_BYTES: usize = 64 * 1024;
/// Maximum number of idle open cursors. Each pins a block.
const MAX_OPEN_CURSORS: usize = 64;

/// A key without its base, and the value.
pub(crate) type Entry<'m> = (&'m [u8], &'m [u8]);

/// Scans several key ranges at once. The keys of each range share a prefix, its base, and the scan is ordered by the
/// rest of the key.
///
/// This is a k-way merge with a heap of each range's next key. It holds only one large value in memory at a time.
pub(crate) struct MergedScan<'s, S: Snapshot + 's> {
    snapshot: &'s S,
    sources: Vec<Source<S::Cursor<'s>>>,
    fronts: BinaryHeap<Front>,
    order: Order,
    open_cursors: usize,
}

struct Source<C> {
    base: Vec<u8>,
    /// Bounds the unread keys. A reopened cursor resumes at the front and runs to the far end of this range.
    range: KeyRange,
    /// `None` while the cursor is closed.
    cursor: Option<C>,
}

/// The next key of a source, without its base.
struct Front {
    key: Vec<u8>,
    source: usize,
    order: Order,
}

impl<'s, S: Snapshot> MergedScan<'s, S> {
    /// Scans `range_of(base)` for each base.
    pub(crate) fn scan(
        snapshot: &'s S,
        bases: impl Iterator<Item = Vec<u8>>,
        range_of: impl Fn(&[u8]) -> KeyRange,
        order: Order,
    ) -> Result<Self, StoreError> {
        let mut merged = Self {
            snapshot,
            sources: Vec::new(),
            fronts: BinaryHeap::new(),
            order,
            open_cursors: 0,
        };
        for base in bases {
            let range = range_of(&base);
            let cursor = snapshot.scan(range.clone(), order)?;
            let Some((key, value)) = cursor.entry() else {
                continue;
            };
            merged.fronts.push(Front {
                key: key.get(base.len()..).unwrap_or_default().to_vec(),
                source: merged.sources.len(),
                order,
            });
            let keep_open = value.len() <= MAX_IDLE_VALUE_BYTES && merged.open_cursors < MAX_OPEN_CURSORS;
            merged.open_cursors += usize::from(keep_open);
            merged.sources.push(Source {
                base,
                range,
                cursor: keep_open.then_some(cursor),
            });
        }
        Ok(merged)
    }

    /// The base of the current key. `None` past the end.
    pub(crate) fn base(&self) -> Option<&[u8]> {
        Some(&self.sources.get(self.fronts.peek()?.source)?.base)
    }

    /// Returns the current key without its base, and the value. `None` past the end.
    pub(crate) fn entry(&mut self) -> Result<Option<Entry<'_>>, StoreError> {
        let Some(front) = self.fronts.peek() else {
            return Ok(None);
        };
        let Some(source) = self.sources.get_mut(front.source) else {
            return Ok(None);
        };
        if source.cursor.is_none() {
            let mut rest = source.range.clone();
            match self.order {
                Order::Ascending => rest.start = [source.base.as_slice(), &front.key].concat(),
                // Appending a zero byte gives the key's immediate successor.
                Order::Descending => rest.end = Some([source.base.as_slice(), &front.key, &[0]].concat()),
            }
            source.cursor = Some(self.snapshot.scan(rest, self.order)?);
            self.open_cursors += 1;
        }
        let value = source
            .cursor
            .as_ref()
            .and_then(Cursor::entry)
            .map(|(_, value)| value);
        Ok(value.map(|value| (front.key.as_slice(), value)))
    }

    pub(crate) fn advance(&mut self) -> Result<(), StoreError> {
        // Opens the front cursor if it is closed.
        self.entry()?;
        let Some(mut front) = self.fronts.peek_mut() else {
            return Ok(());
        };
        let Some(Source { base, cursor, .. }) = self.sources.get_mut(front.source) else {
            return Ok(());
        };
        let mut keep_open = false;
        if let Some(open) = cursor {
            open.advance()?;
            match open.entry() {
                Some((key, value)) => {
                    front.key.clear();
                    front
                        .key
                        .extend_from_slice(key.get(base.len()..).unwrap_or_default());
                    keep_open = value.len() <= MAX_IDLE_VALUE_BYTES && self.open_cursors <= MAX_OPEN_CURSORS;
                    drop(front);
                }
                None => {
                    PeekMut::pop(front);
                }
            }
        }
        if !keep_open {
            *cursor = None;
            self.open_cursors -= 1;
        }
        Ok(())
    }
}

impl Ord for Front {
    /// `BinaryHeap` is a max-heap, so the key that comes first in scan order compares greatest.
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = match self.order {
            Order::Ascending => other.key.cmp(&self.key),
            Order::Descending => self.key.cmp(&other.key),
        };
        by_key.then(other.source.cmp(&self.source))
    }
}

impl PartialOrd for Front {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Front {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Front {}
