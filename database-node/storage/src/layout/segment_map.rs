//! The segments of a shard, or of a standalone database.
//!
//! Readers take no lock against a repack. The writer retires a map before it writes the batch that outdates it, and
//! publishes the next map after that batch. So a reader gets the map first, then takes its snapshot or reads its key. If
//! the map is still not retired, the two match. Otherwise the reader loads the map from a snapshot.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use pliantdb_core::{Order, Subslot};

use crate::layout::catalog::DatabaseId;
use crate::layout::extent::Extent;
use crate::layout::keys;
use crate::layout::records::corrupt;
use crate::layout::segment::{Descriptor, Segment};
use crate::store::{Cursor, Snapshot, StoreError};

/// Assigns each subslot of an extent to its active segment. Clones share the map.
#[derive(Debug, Clone)]
pub(crate) struct SegmentMap(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    extent: Extent,
    active: Vec<Segment>,
    filling: Vec<Segment>,
    generation: u64,
    is_retired: AtomicBool,
}

impl PartialEq for SegmentMap {
    fn eq(&self, other: &Self) -> bool {
        (self.extent(), self.active(), self.filling()) == (other.extent(), other.active(), other.filling())
    }
}

impl Eq for SegmentMap {}

impl SegmentMap {
    /// Original segments store the slots that `active` leaves out.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] unless that covers each subslot of the extent exactly once.
    pub(crate) fn new(
        extent: Extent,
        mut active: Vec<Segment>,
        mut filling: Vec<Segment>,
    ) -> Result<Self, StoreError> {
        active.sort_unstable();
        filling.sort_unstable();
        let Range { start, end } = extent.range();
        let gap_starts = [start]
            .into_iter()
            .chain(active.iter().map(|segment| segment.range().end));
        let gap_ends = active.iter().map(|segment| segment.range().start).chain([end]);
        let mut originals = Vec::new();
        for (from, to) in gap_starts.zip(gap_ends).filter(|(from, to)| from != to) {
            if from > to || !from.is_whole() || !to.is_whole() {
                let reason =
                    format!("the segments of the slots {start}..{end} do not meet between {from} and {to}");
                return Err(corrupt(Descriptor::KIND, reason));
            }
            originals.extend((from.slot()..to.slot()).map(Segment::original));
        }
        active.append(&mut originals);
        active.sort_unstable();
        Ok(Self::from_sorted(extent, active, filling))
    }

    /// One packed segment, or none for an empty extent. The caller stores its descriptor.
    pub(crate) fn packed(extent: Extent) -> Self {
        let segment =
            (!extent.range().is_empty()).then(|| Segment::packed(extent.database.slots, extent.range()));
        Self::from_sorted(extent, segment.into_iter().collect(), Vec::new())
    }

    fn from_sorted(extent: Extent, active: Vec<Segment>, filling: Vec<Segment>) -> Self {
        static GENERATIONS: AtomicU64 = AtomicU64::new(1);
        let generation = GENERATIONS.fetch_add(1, Ordering::Relaxed);
        Self(Arc::new(Shared {
            extent,
            active,
            filling,
            generation,
            is_retired: AtomicBool::new(false),
        }))
    }

    /// Loads the map that matches a snapshot, with one seek per packed segment and one more.
    pub(crate) fn read(snapshot: &impl Snapshot, extent: Extent) -> Result<Self, StoreError> {
        let (mut active, mut filling) = (Vec::new(), Vec::new());
        let (database, mut rest) = (extent.database, extent.packed_keys());
        while !rest.is_empty() {
            let cursor = snapshot.scan(rest.clone(), Order::Ascending)?;
            let Some((key, value)) = cursor.entry() else { break };
            let id = keys::segment_in(database.id, key)
                .ok_or_else(|| corrupt(Descriptor::KIND, "its key is too short"))?;
            if keys::is_descriptor(key) {
                let descriptor = Descriptor::decode(value)?;
                let segment = Segment::from_parts(database.slots, id, descriptor.range).ok_or_else(|| {
                    corrupt(Descriptor::KIND, format!("its range does not fit segment {id}"))
                })?;
                match descriptor.filling {
                    Some(_) => filling.push(segment),
                    None => active.push(segment),
                }
            } else if keys::is_replicated(key) {
                return Err(corrupt(
                    Descriptor::KIND,
                    format!("segment {id} has data, but no descriptor"),
                ));
            }
            rest.start = keys::id_prefix(database.id, id.next()).to_vec();
        }
        Self::new(extent, active, filling)
    }

    /// Whether the store may have moved on to another map. Ask after the read that depends on the answer.
    pub(crate) fn is_retired(&self) -> bool {
        fence(Ordering::Acquire);
        self.0.is_retired.load(Ordering::Relaxed)
    }

    /// Retires this map, unless `next` is a clone of it.
    pub(super) fn retire_for(&self, next: &Self) {
        if self.generation() != next.generation() {
            self.0.is_retired.store(true, Ordering::Relaxed);
            fence(Ordering::Release);
        }
    }

    /// Identifies this map and its clones within the process. Equality does not, because repacks reuse segment ids.
    pub(crate) fn generation(&self) -> u64 {
        self.0.generation
    }

    pub(crate) fn extent(&self) -> Extent {
        self.0.extent
    }

    pub(crate) fn database(&self) -> DatabaseId {
        self.0.extent.database.id
    }

    /// The segments that serve reads, in subslot order.
    pub(crate) fn active(&self) -> &[Segment] {
        &self.0.active
    }

    /// The outputs of the running repack, in subslot order.
    pub(crate) fn filling(&self) -> &[Segment] {
        &self.0.filling
    }

    /// Iterates over the active segments.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Segment> + Clone + '_ {
        self.active().iter().copied()
    }

    /// The active segment that stores a subslot, if the subslot is in the extent.
    pub(crate) fn get(&self, subslot: Subslot) -> Option<Segment> {
        find(self.active(), subslot)
    }

    /// The output of the running repack that will store a subslot.
    pub(crate) fn filling_of(&self, subslot: Subslot) -> Option<Segment> {
        find(self.filling(), subslot)
    }

    /// Like [`SegmentMap::get`]. A subslot of another shard gets a pseudo-segment, whose keys `Extent::check` rejects.
    pub(crate) fn segment_of(&self, subslot: Subslot) -> Segment {
        self.get(subslot)
            .unwrap_or_else(|| Segment::foreign(self.0.extent.database.slots, subslot))
    }

    /// The active segment that a key is stored in.
    pub(crate) fn containing(&self, key: &[u8]) -> Option<Segment> {
        let id = keys::segment_in(self.database(), key)?;
        let start = id.start(self.0.extent.database.slots);
        self.get(start).filter(|segment| segment.id() == id)
    }

    /// A packed segment for `range`, with an id that no active segment has.
    pub(crate) fn output(&self, range: Range<Subslot>) -> Segment {
        let input = self.segment_of(range.start);
        let even = Segment::packed(self.0.extent.database.slots, range);
        if input.id() == even.id() {
            even.with_other_parity()
        } else {
            even
        }
    }
}

fn find(segments: &[Segment], subslot: Subslot) -> Option<Segment> {
    let index = segments.partition_point(|segment| segment.range().end <= subslot);
    segments
        .get(index)
        .copied()
        .filter(|segment| segment.range().start <= subslot)
}
