//! Where views store their entries.
//!
//! Eager and unique views use the segment of each document. Lazy views use node-local pseudo-segments: each packed segment has
//! its own, which follows it through a handover, and the original segments of a shard share one.

use std::ops::Range;

use pliantdb_core::{Timestamp, ViewId, ViewPolicy};

use crate::layout::catalog::DatabaseId;
use crate::layout::extent::Extent;
use crate::layout::segment::Segment;
use crate::layout::segment_id::SegmentId;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{keys, records};
use crate::store::{KeyRange, Snapshot, StoreError};

/// Where a view version stores its entries and related records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryLocation {
    /// In local segments, as lazy views do.
    Local,
    /// In the segments of their documents.
    WithDocuments,
}

impl From<ViewPolicy> for EntryLocation {
    fn from(policy: ViewPolicy) -> Self {
        match policy {
            ViewPolicy::Lazy => Self::Local,
            ViewPolicy::Eager | ViewPolicy::Unique => Self::WithDocuments,
        }
    }
}

impl EntryLocation {
    /// The segment with the entries of the documents in `segment`, which must be in the map.
    pub(crate) fn of(self, map: &SegmentMap, segment: Segment) -> Segment {
        match self {
            Self::WithDocuments => segment,
            Self::Local if segment.is_packed() => Segment::pseudo(SegmentId::local_of_packed(segment.id())),
            Self::Local => {
                let first = originals(map).next().unwrap_or(segment);
                Segment::pseudo(SegmentId::local_of_originals(first.range().start.slot()))
            }
        }
    }

    /// The segments that queries read, each once.
    pub(crate) fn active(self, map: &SegmentMap) -> impl Iterator<Item = Segment> {
        let first = originals(map).next();
        map.iter()
            .filter(move |segment| {
                self == Self::WithDocuments || segment.is_packed() || Some(*segment) == first
            })
            .map(move |segment| self.of(map, segment))
    }

    /// The segments that queries will read once the running repack commits.
    pub(crate) fn filling(self, map: &SegmentMap) -> impl Iterator<Item = Segment> {
        map.filling().iter().map(move |output| self.of(map, *output))
    }

    /// All keys of a view version, except its positions.
    pub(crate) fn ranges(self, map: &SegmentMap, view: ViewId) -> impl Iterator<Item = KeyRange> {
        let segments = self.active(map).chain(self.filling(map));
        segments.flat_map(move |segment| keys::view_ranges(map.database(), segment, view))
    }
}

pub(crate) fn originals(map: &SegmentMap) -> impl Iterator<Item = Segment> {
    map.iter().filter(|segment| !segment.is_packed())
}

/// All keys of a local segment.
pub(crate) fn local_ranges(database: DatabaseId, local: Segment) -> impl Iterator<Item = KeyRange> {
    let positions = (local == Segment::LOCAL).then(|| keys::lazy_views(database));
    positions
        .into_iter()
        .chain([keys::segment_range(database, local)])
}

/// All keys of the local segments that an extent can have, in any layout.
pub(crate) fn possible_local_ranges(extent: Extent) -> Vec<KeyRange> {
    let (Range { start, end }, database) = (extent.range(), extent.database);
    let prefix = |id| keys::id_prefix(database.id, id);
    let of_packed = |boundary| SegmentId::local_of_packed(SegmentId::packed(database.slots, boundary));
    let (slots, mut ranges) = (start.next_slot()..end.slot(), Vec::new());
    if start < end {
        ranges.push(KeyRange {
            start: prefix(of_packed(start)).to_vec(),
            end: Some(prefix(of_packed(end)).to_vec()),
        });
    }
    if !slots.is_empty() {
        ranges.push(KeyRange {
            start: prefix(SegmentId::local_of_originals(slots.end - 1)).to_vec(),
            ..KeyRange::prefixed(&prefix(SegmentId::local_of_originals(slots.start)))
        });
    }
    ranges.extend(slots.contains(&0).then(|| keys::lazy_views(database.id)));
    ranges
}

/// Each local segment has its own copy of a lazy view's position.
pub(crate) fn position_keys(map: &SegmentMap, view: ViewId) -> impl Iterator<Item = Vec<u8>> {
    EntryLocation::Local
        .active(map)
        .map(move |local| keys::lazy_view(map.database(), local, view))
}

/// A lazy view's position: the earliest of its local segments, which differ after a merge. `None` unless all have one.
pub(crate) fn position(
    snapshot: &impl Snapshot,
    map: &SegmentMap,
    view: ViewId,
) -> Result<Option<Timestamp>, StoreError> {
    let mut earliest: Option<Timestamp> = None;
    for key in position_keys(map, view) {
        let Some(up_to) = snapshot
            .get(&key, records::decode_lazy_view)?
            .transpose()?
            .flatten()
        else {
            return Ok(None);
        };
        earliest = Some(earliest.map_or(up_to, |other| other.min(up_to)));
    }
    Ok(earliest)
}

#[cfg(test)]
mod tests {
    use pliantdb_core::SlotCount;

    use super::*;
    use crate::layout::catalog::DatabaseEntry;

    #[test]
    fn shards_delete_only_their_own_local_segments() {
        let slots = SlotCount::default();
        let database = DatabaseEntry {
            id: DatabaseId::FIRST,
            slots,
        };
        let extents = [0..32, 32..33, 33..33, 33..48, 48..64, 64..256]
            .map(|range| Extent::new(database, slots.subslot(range.start)..slots.subslot(range.end)));
        for owner in extents {
            let original = SegmentMap::new(owner, Vec::new(), Vec::new()).ok();
            for map in original.into_iter().chain([SegmentMap::packed(owner)]) {
                for range in EntryLocation::Local
                    .active(&map)
                    .flat_map(|local| local_ranges(database.id, local))
                {
                    for extent in extents {
                        let is_deleted = possible_local_ranges(extent)
                            .iter()
                            .any(|other| other.overlaps(&range));
                        assert_eq!(is_deleted, extent == owner, "{map:?} {extent:?}");
                    }
                }
            }
        }
    }
}
