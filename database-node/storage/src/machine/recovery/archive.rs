//! The archive's state in each segment.
//!
//! ```text
//! no header ── start ──► recording ── overflow, low disk space ──► gap
//!     ▲                    │   ▲                                    │
//!     └─────── stop ───────┘   └────────────── start ───────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

use pliantdb_core::{SlotCount, Subslot, Timestamp};
use serde::{Deserialize, Serialize};

use crate::layout::catalog::{DatabaseEntry, DatabaseId};
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{keys, records};
use crate::machine::Pending;
use crate::machine::transactions::operation::ShardOutcome;
use crate::store::key_prefixes::Space;
use crate::store::{Batch, OrderedStore, Snapshot, StoreError};

const KIND: &str = "archive header";
/// Another owner can take over this long after the last trim.
pub const OWNER_TIMEOUT_MS: u64 = 5 * 60 * 1000;
/// Why another owner cannot take over earlier.
pub const OWNED_ELSEWHERE: &str = "the database is being archived to another destination; stop that archiver, and then run \
     `pliant-node archive --stop` or wait five minutes";

/// The part of the `bytes` of a range that falls to an overlapping segment.
fn share(bytes: u64, of: &Range<Subslot>, to: Segment, slots: SlotCount) -> u64 {
    let width = |start: Subslot, end: Subslot| u128::from(end.index(slots) - start.index(slots));
    let common = width(of.start.max(to.range().start), of.end.min(to.range().end));
    (u128::from(bytes) * common / width(of.start, of.end)) as u64
}

/// Why a timeline ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Gap {
    Overflow,
    LowDiskSpace,
    UnknownSubslot,
}

/// Records that are counted together, so that a trim need not read them.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Generation {
    bytes: u64,
    last: Timestamp,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    owner: u64,
    /// When the owner took over, or last trimmed.
    active_at: Timestamp,
    timeline: u64,
    /// The segment has the records of all writes that committed later, and no others.
    horizon: Timestamp,
    gap: Option<Gap>,
    /// The segment's share of the bound.
    max_bytes: u64,
    /// A generation counts until all of it is trimmed. New records join the newer one.
    older: Generation,
    newer: Generation,
    /// When view builds indexed documents that a transaction had locked.
    builds: Vec<Timestamp>,
}

impl Header {
    fn read(
        snapshot: &impl Snapshot,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<Option<Self>, StoreError> {
        let key = keys::segment_record(database, segment, Space::ArchiveHeader);
        snapshot
            .get(&key, |value| records::decode(KIND, value))?
            .transpose()
    }

    /// The reason why a segment lacks some of a timeline's writes since `after`, if it does.
    pub(crate) fn find_gap(
        snapshot: &impl Snapshot,
        (database, segment): (DatabaseId, Segment),
        timeline: u64,
        after: Timestamp,
    ) -> Result<Option<&'static str>, StoreError> {
        let Some(header) = Self::read(snapshot, database, segment)? else {
            return Ok(Some("the recording of writes was stopped"));
        };
        Ok(match header.gap {
            _ if header.timeline != timeline => Some("the recording of writes was restarted"),
            Some(Gap::Overflow) => Some("the backlog of unarchived writes exceeded its limit"),
            Some(Gap::LowDiskSpace) => Some("a node dropped its unarchived writes to free disk space"),
            Some(Gap::UnknownSubslot) => Some("a write changed a record whose subslot is unknown"),
            None => (after < header.horizon).then_some("the nodes no longer have the requested writes"),
        })
    }

    /// The timestamp up to which a recording segment is trimmed, and whether it has later records.
    pub(crate) fn backlog(
        snapshot: &impl Snapshot,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<Option<(Timestamp, bool)>, StoreError> {
        let header = Self::read(snapshot, database, segment)?.filter(|header| header.gap.is_none());
        Ok(header.map(|header| (header.horizon, header.bytes() > 0)))
    }

    /// Writes the header of a repack's output, and deletes the records that it does not cover.
    ///
    /// The trims of each source have also deleted the other sources' records from the output, so it gets the latest horizon.
    pub(super) fn repack(
        snapshot: &impl Snapshot,
        database: DatabaseEntry,
        sources: &[Segment],
        output: Segment,
        batch: &mut Batch,
    ) -> Result<(), StoreError> {
        let (mut joined, mut timelines) = (Self::default(), BTreeSet::new());
        for &source in sources {
            let header = Self::read(snapshot, database.id, source)?;
            timelines.insert(header.as_ref().map(|header| (header.owner, header.timeline)));
            if let Some(header) = header {
                joined.add(header, |bytes| {
                    share(bytes, &source.range(), output, database.slots)
                });
            }
        }
        // Sources differ if a start or a stop has reached only some of them. No timeline is then complete.
        let timeline = timelines.pop_first().flatten().filter(|_| timelines.is_empty());
        let (has_records, mut unneeded) = (joined.bytes() > 0, joined.horizon);
        if timeline.is_none() || joined.gap.is_some() {
            unneeded = mem::take(&mut joined.older)
                .last
                .max(mem::take(&mut joined.newer).last);
        }
        if has_records {
            batch.delete_range(keys::archived_between(
                database.id,
                output,
                Timestamp::ZERO,
                unneeded,
            ));
        }
        if let Some(timeline) = timeline {
            (joined.owner, joined.timeline) = timeline;
            batch.put(
                keys::segment_record(database.id, output, Space::ArchiveHeader),
                records::encode(KIND, &joined)?,
            );
        }
        Ok(())
    }

    fn add(&mut self, source: Self, share: impl Fn(u64) -> u64) {
        self.active_at = self.active_at.max(source.active_at);
        self.horizon = self.horizon.max(source.horizon);
        self.gap = self.gap.or(source.gap);
        self.max_bytes = self.max_bytes.saturating_add(share(source.max_bytes));
        for (sum, part) in [(&mut self.older, source.older), (&mut self.newer, source.newer)] {
            // The sizes are estimates until the next trims, which skip a segment whose size is zero.
            sum.bytes += share(part.bytes).max(part.bytes.min(1));
            sum.last = sum.last.max(part.last);
        }
        self.builds.extend(source.builds);
        self.builds.sort_unstable();
        self.builds.dedup();
    }

    fn bytes(&self) -> u64 {
        self.older.bytes + self.newer.bytes
    }

    fn trim(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        (database, segment): (DatabaseId, Segment),
        until: Timestamp,
    ) {
        // RocksDB needs quadratic memory for range deletions that overlap.
        if self.bytes() > 0 {
            pending.delete_range(keys::archived_between(database, segment, self.horizon, until));
        }
        self.horizon = self.horizon.max(until);
        self.builds.retain(|build| *build > until);
        if self.newer.last <= until {
            self.newer = Generation::default();
        }
        if self.older.last <= until {
            self.older = mem::take(&mut self.newer);
        }
    }

    fn clear(&mut self, pending: &mut Pending<'_, impl OrderedStore>, segment: (DatabaseId, Segment)) {
        self.trim(pending, segment, self.older.last.max(self.newer.last));
    }
}

/// The headers of a shard's segments. Those that change are written once, at the end of the batch.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    headers: BTreeMap<Segment, Header>,
    changed: BTreeSet<Segment>,
    /// How many more bytes the recording segments may have together. `None` if no segment records.
    capacity: Option<i128>,
}

impl Archive {
    pub(super) fn read(snapshot: &impl Snapshot, segments: &SegmentMap) -> Result<Self, StoreError> {
        let mut archive = Self::default();
        for segment in segments.iter() {
            if let Some(header) = Header::read(snapshot, segments.database(), segment)? {
                archive.headers.insert(segment, header);
            }
        }
        archive.update_capacity();
        Ok(archive)
    }

    pub(crate) fn write_headers(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        database: DatabaseId,
    ) -> Result<(), StoreError> {
        for segment in mem::take(&mut self.changed) {
            let key = keys::segment_record(database, segment, Space::ArchiveHeader);
            match self.headers.get(&segment) {
                Some(header) => pending.put_unread(key, records::encode(KIND, header)?),
                None => pending.delete_unread(key),
            }
        }
        Ok(())
    }

    pub(crate) fn is_recording(&self) -> bool {
        self.capacity.is_some()
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.capacity.is_some_and(|capacity| capacity < 0)
    }

    fn update_capacity(&mut self) {
        let recording = self.headers.values().filter(|header| header.gap.is_none());
        self.capacity = recording
            .map(|header| i128::from(header.max_bytes) - i128::from(header.bytes()))
            .reduce(|sum, capacity| sum + capacity);
    }

    pub(super) fn start(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        segments: &SegmentMap,
        (owner, timeline): (u64, u64),
        max_bytes: u64,
        time: Timestamp,
    ) -> ShardOutcome {
        let is_taken = |header: &Header| {
            header.owner != owner && time.millis() < header.active_at.millis() + OWNER_TIMEOUT_MS
        };
        if self.headers.values().any(is_taken) {
            return ShardOutcome::Refused(OWNED_ELSEWHERE.to_owned());
        }
        for segment in segments.iter() {
            let is_own = self
                .headers
                .get(&segment)
                .is_some_and(|header| header.owner == owner);
            let header = self.headers.entry(segment).or_default();
            if !is_own || header.timeline != timeline || header.gap.is_some() {
                header.clear(pending, (segments.database(), segment));
                *header = Header {
                    owner,
                    // Two owners that keep retrying must not hold some of the shards each forever.
                    active_at: if is_own { header.active_at } else { time },
                    timeline,
                    horizon: time,
                    ..Header::default()
                };
            }
            let slots = segments.extent().database.slots;
            header.max_bytes = share(max_bytes, &slots.subslots(), segment, slots);
            self.changed.insert(segment);
        }
        self.update_capacity();
        ShardOutcome::Done(time)
    }

    pub(super) fn trim(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        database: DatabaseId,
        timeline: u64,
        until: Timestamp,
        time: Timestamp,
    ) {
        for (segment, header) in &mut self.headers {
            if header.timeline == timeline {
                header.trim(pending, (database, *segment), until);
                header.active_at = time;
                self.changed.insert(*segment);
            }
        }
        self.update_capacity();
    }

    pub(super) fn stop(&mut self, pending: &mut Pending<'_, impl OrderedStore>, database: DatabaseId) {
        for (segment, mut header) in mem::take(&mut self.headers) {
            header.clear(pending, (database, segment));
            self.changed.insert(segment);
        }
        self.capacity = None;
    }

    pub(super) fn abandon(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        database: DatabaseId,
        gap: Gap,
    ) {
        for (segment, header) in &mut self.headers {
            header.clear(pending, (database, *segment));
            header.gap.get_or_insert(gap);
            self.changed.insert(*segment);
        }
        self.capacity = None;
    }

    /// Counts a record, and returns whether the segment needs it.
    pub(super) fn admit(&mut self, segment: Segment, at: Timestamp, bytes: u64) -> bool {
        let header = self.headers.get_mut(&segment);
        let Some(header) = header.filter(|header| header.gap.is_none() && header.horizon < at) else {
            return false;
        };
        header.newer.bytes += bytes;
        header.newer.last = header.newer.last.max(at);
        self.changed.insert(segment);
        self.capacity = self.capacity.map(|capacity| capacity - i128::from(bytes));
        true
    }

    pub(super) fn add_build(&mut self, segment: Segment, at: Timestamp, oldest_intent: Timestamp) {
        if let Some(header) = self.headers.get_mut(&segment) {
            header
                .builds
                .retain(|build| oldest_intent < *build && *build != at);
            header.builds.push(at);
            self.changed.insert(segment);
        }
    }

    pub(super) fn builds_after(&self, segment: Segment, at: Timestamp) -> Vec<Timestamp> {
        let builds = self
            .headers
            .get(&segment)
            .into_iter()
            .flat_map(|header| &header.builds);
        builds.copied().filter(|build| *build > at).collect()
    }
}
