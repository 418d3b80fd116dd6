//! The segments of a base, which a restore recreates.

use std::ops::Range;

use pliantdb_core::{SlotCount, Subslot};
use serde::{Deserialize, Serialize};

use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;

/// How a database or a shard is divided into segments. Backups store it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentLayout {
    /// Ascending, with both ends.
    pub boundaries: Vec<Subslot>,
    /// Whether any segment is packed. A restore then packs each of them.
    pub is_packed: bool,
}

impl SegmentLayout {
    /// One original segment per slot.
    #[must_use]
    pub fn original(slots: SlotCount) -> Self {
        Self {
            boundaries: (0..=slots.get()).map(Subslot::from_code).collect(),
            is_packed: false,
        }
    }

    pub(crate) fn of(map: &SegmentMap) -> Self {
        let starts = map.iter().map(|segment| segment.range().start);
        Self {
            boundaries: starts.chain([map.extent().range().end]).collect(),
            is_packed: map.iter().any(Segment::is_packed),
        }
    }

    /// Appends the segments of the next shard.
    #[must_use]
    pub fn followed_by(mut self, next: &Self) -> Self {
        self.boundaries.pop();
        self.boundaries.extend(&next.boundaries);
        self.is_packed |= next.is_packed;
        self
    }

    /// Whether it divides a whole database with this many slots.
    #[must_use]
    pub fn is_valid(&self, slots: SlotCount) -> bool {
        if self.is_packed {
            divides(&self.boundaries, &slots.subslots(), slots)
        } else {
            *self == Self::original(slots)
        }
    }

    /// The first subslot of each segment.
    #[must_use]
    pub fn starts(&self) -> &[Subslot] {
        self.boundaries.split_last().map_or(&[], |(_, starts)| starts)
    }

    /// The indexes of the segments that start in `range`.
    #[must_use]
    pub fn starting_in(&self, range: &Range<Subslot>) -> Range<usize> {
        let index = |boundary| self.starts().partition_point(|start| *start < boundary);
        index(range.start)..index(range.end)
    }

    /// The index and the end of the segment that contains a subslot.
    pub(crate) fn find(&self, subslot: Subslot) -> Option<(usize, Subslot)> {
        let next = self.boundaries.partition_point(|boundary| *boundary <= subslot);
        Some((next.checked_sub(1)?, *self.boundaries.get(next)?))
    }

    /// The segments that a restore creates.
    pub(crate) fn segments(&self, slots: SlotCount) -> Vec<Segment> {
        let ranges = self.boundaries.iter().zip(self.boundaries.iter().skip(1));
        let segment = |(&start, &end): (&Subslot, &Subslot)| {
            if self.is_packed {
                Segment::packed(slots, start..end)
            } else {
                Segment::original(start.slot())
            }
        };
        ranges.map(segment).collect()
    }
}

/// Whether `boundaries` are subslots that ascend from one end of `range` to the other.
#[must_use]
pub fn divides(boundaries: &[Subslot], range: &Range<Subslot>, slots: SlotCount) -> bool {
    (boundaries.first(), boundaries.last()) == (Some(&range.start), Some(&range.end))
        && boundaries.is_sorted_by(|one, next| one < next)
        && boundaries.iter().all(|boundary| slots.has_boundary(*boundary))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable_and_validated() {
        let parse = |boundaries: &str, is_packed: bool| {
            serde_json::from_str::<SegmentLayout>(&format!(
                r#"{{"boundaries":[{boundaries}],"is_packed":{is_packed}}}"#
            ))
            .unwrap()
        };
        let (layout, slots) = (parse("0,40977,16", true), SlotCount::default());
        assert_eq!(format!("{:?}", layout.starts()), "[0, 2.125]");
        assert!(layout.is_valid(slots) && SegmentLayout::original(slots).is_valid(slots));
        assert!(!parse("0,16", false).is_valid(slots));
        for invalid in ["", "0", "0,8", "1,16", "0,8,8,16", "0,3,40977,16", "0,61441,16"] {
            assert!(!parse(invalid, true).is_valid(slots), "{invalid}");
        }
    }
}
