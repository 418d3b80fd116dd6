//! Remembers key ranges whose keys were deleted, so that scans can jump over their tombstones.
//!
//! RocksDB steps over each tombstone until a compaction removes it. A queue deletes at its head and then reads there, so each read
//! would visit all recent deletions. Compactions cannot prevent that: they do not reach the memtable, and may be paused.
//!
//! A scan reports each long range in which it found no key. Its snapshot may lack a later put, so the range first becomes an
//! *unconfirmed* gap, which writes watch from then on. A scan whose snapshot is no older than the gap confirms it. Every put removes
//! its key from a gap before it becomes visible. A bulk change does not name its keys, so it invalidates all gaps.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use pliantdb_core::Order;

use super::document_cache::Version;
use crate::store::{Batch, Change, KeyRange};

/// Beyond this size, the less recently used half of the gaps is evicted.
const CAPACITY_BYTES: usize = 1 << 20;
/// The memory of a gap apart from its bounds.
const GAP_OVERHEAD: usize = 128;
/// Puts can halve a gap this often between two scans. Otherwise a bulk insert would leave a gap after each of its keys.
const MAX_SPLITS: u8 = 8;

#[derive(Clone)]
struct Gap {
    end: Vec<u8>,
    /// No later batch has put a key into the range.
    since: u64,
    /// Whether the range has been empty from the batch `since` on.
    is_confirmed: bool,
    /// The lowest `since` of the gaps that were merged into this one.
    oldest: u64,
    splits: u8,
    /// The number of the last report that covered it.
    last_report: u64,
}

impl Gap {
    fn is_empty_at(&self, snapshot: Version) -> bool {
        self.is_confirmed && self.since <= snapshot.batch
    }

    /// A merged gap serves only snapshots that both parts serve, so only gaps of similar age are merged. A range then consists
    /// of logarithmically many gaps, and an old snapshot misses only the recent ones.
    fn can_merge(&self, other: &Self, batch: u64) -> bool {
        let (oldest, newest) = (self.oldest.min(other.oldest), self.since.max(other.since));
        self.is_confirmed && other.is_confirmed && batch - oldest <= 2 * (batch - newest)
    }
}

#[derive(Default)]
pub(super) struct Gaps {
    /// Disjoint ranges, by their first key.
    gaps: BTreeMap<Vec<u8>, Gap>,
    bytes: usize,
    /// The last announced batch. No snapshot has a later one.
    batch: u64,
    /// The gaps are valid only for snapshots with this number of bulk changes.
    bulk_changes: u64,
    reports: u64,
}

impl Gaps {
    /// Must be called for every batch, in order, before it becomes visible.
    pub(super) fn announce(&mut self, batch: &Batch, number: u64) {
        self.batch = number;
        if self.gaps.is_empty() {
            return;
        }
        for change in batch.changes() {
            if let Change::Put(key, _) = change
                && let Some((start, gap)) = self.remove_containing(key)
                && gap.splits < MAX_SPLITS
            {
                let (end, splits) = (key.to_vec(), gap.splits + 1);
                self.insert(start, Gap { end, splits, ..gap });
                self.insert([key, &[0]].concat(), Gap { splits, ..gap });
                self.evict();
            }
        }
    }

    /// Records that `snapshot` has no key in `range`. No bulk change may have overlapped the taking of the snapshot.
    pub(super) fn report(&mut self, range: KeyRange, snapshot: Version) {
        if self.bulk_changes < snapshot.bulk_changes {
            (self.gaps, self.bytes, self.bulk_changes) = (BTreeMap::new(), 0, snapshot.bulk_changes);
        }
        let (false, Some(end)) = (range.is_empty(), range.end) else {
            return;
        };
        if self.bulk_changes != snapshot.bulk_changes {
            return;
        }
        self.reports += 1;
        self.cut(&end);
        self.cut(&range.start);
        let (mut start, mut parts) = (range.start, Vec::<(Vec<u8>, Gap)>::new());
        while start < end {
            let mut gap = self.remove(&start).unwrap_or_else(|| self.new_gap(&start, &end));
            if !gap.is_confirmed && gap.since <= snapshot.batch {
                // The snapshot may have more batches than its version says, and those may have deleted keys.
                (gap.is_confirmed, gap.since, gap.oldest) = (true, self.batch, self.batch);
            }
            (gap.splits, gap.last_report) = (0, self.reports);
            let from = std::mem::replace(&mut start, gap.end.clone());
            match parts.last_mut() {
                Some((_, last)) if last.can_merge(&gap, self.batch) => {
                    (last.since, last.oldest) = (last.since.max(gap.since), last.oldest.min(gap.oldest));
                    last.end = gap.end;
                }
                _ => parts.push((from, gap)),
            }
        }
        for (start, gap) in parts {
            self.insert(start, gap);
        }
        self.evict();
    }

    /// The first part of `range`, in `order`, in which `snapshot` can have keys. It is empty if there is none.
    pub(super) fn first_unknown(&self, range: &KeyRange, order: Order, snapshot: Version) -> KeyRange {
        let mut part = range.clone();
        if self.bulk_changes != snapshot.bulk_changes || range.is_empty() {
            return part;
        }
        let first = self.containing(&range.start).unwrap_or(&range.start);
        let bounds = (Included(first), range.end.as_deref().map_or(Unbounded, Excluded));
        let gaps = self.gaps.range::<[u8], _>(bounds);
        let gaps = gaps.filter(|(_, gap)| gap.is_empty_at(snapshot));
        match order {
            Order::Ascending => {
                for (start, gap) in gaps {
                    if *start > part.start {
                        part.end = Some(start.clone());
                        break;
                    }
                    part.start.clone_from(&gap.end);
                }
            }
            Order::Descending => {
                for (start, gap) in gaps.rev() {
                    let Some(end) = part.end.as_mut().filter(|end| **end <= gap.end) else {
                        part.start.clone_from(&gap.end);
                        break;
                    };
                    end.clone_from(start);
                }
            }
        }
        part
    }

    /// An unconfirmed gap that ends at the next gap, or at `end`.
    fn new_gap(&self, start: &[u8], end: &[u8]) -> Gap {
        let mut later = self.gaps.range::<[u8], _>((Included(start), Excluded(end)));
        Gap {
            end: later.next().map_or(end, |(next, _)| next.as_slice()).to_vec(),
            since: self.batch,
            is_confirmed: false,
            oldest: self.batch,
            splits: 0,
            last_report: self.reports,
        }
    }

    /// The start of the gap that contains `key`.
    fn containing(&self, key: &[u8]) -> Option<&[u8]> {
        let mut earlier = self.gaps.range::<[u8], _>((Unbounded, Included(key)));
        let (start, gap) = earlier.next_back()?;
        (key < gap.end.as_slice()).then_some(start.as_slice())
    }

    fn remove_containing(&mut self, key: &[u8]) -> Option<(Vec<u8>, Gap)> {
        let start = self.containing(key)?.to_vec();
        self.remove(&start).map(|gap| (start, gap))
    }

    /// Divides the gap that contains `key` at that key.
    fn cut(&mut self, key: &[u8]) {
        if let Some((start, gap)) = self.remove_containing(key) {
            let end = key.to_vec();
            self.insert(start, Gap { end, ..gap });
            self.insert(key.to_vec(), gap);
        }
    }

    fn insert(&mut self, start: Vec<u8>, gap: Gap) {
        if start < gap.end {
            self.bytes += size(&start, &gap);
            self.gaps.insert(start, gap);
        }
    }

    fn remove(&mut self, start: &[u8]) -> Option<Gap> {
        let gap = self.gaps.remove(start)?;
        self.bytes -= size(start, &gap);
        Some(gap)
    }

    fn evict(&mut self) {
        if self.bytes <= CAPACITY_BYTES {
            return;
        }
        let mut reports: Vec<_> = self.gaps.values().map(|gap| gap.last_report).collect();
        let median = *reports.select_nth_unstable(self.gaps.len() / 2).1;
        self.gaps.retain(|_, gap| gap.last_report > median);
        self.bytes = self.gaps.iter().map(|(start, gap)| size(start, gap)).sum();
    }
}

fn size(start: &[u8], gap: &Gap) -> usize {
    start.len() + gap.end.len() + GAP_OVERHEAD
}

#[cfg(test)]
mod tests;
