//! The archive's state in each slot.
//!
//! ```text
//! no header ── start ──► recording ── overflow, low disk space ──► gap
//!     ▲                    │   ▲                                    │
//!     └─────── stop ───────┘   └────────────── start ───────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use pliantdb_core::Timestamp;
use serde::{Deserialize, Serialize};

use crate::layout::catalog::DatabaseId;
use crate::layout::keys::{self, Space};
use crate::layout::records;
use crate::machine::Pending;
use crate::sharding::cross_shard::ShardOutcome;
use crate::sharding::extent::Extent;
use crate::store::{OrderedStore, Snapshot, StoreError};

const KIND: &str = "archive header";
/// Another owner can take over this long after the last trim.
const OWNER_TIMEOUT_MS: u64 = 5 * 60 * 1000;

/// Why a timeline ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Gap {
    Overflow,
    LowDiskSpace,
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
    /// The slot has the records of all writes that committed later, and no others.
    horizon: Timestamp,
    gap: Option<Gap>,
    /// The slot's share of the bound.
    max_bytes: u64,
    /// A generation counts until all of it is trimmed. New records join the newer one.
    older: Generation,
    newer: Generation,
    /// When view builds indexed documents that a transaction had locked.
    builds: Vec<Timestamp>,
}

impl Header {
    fn read(snapshot: &impl Snapshot, database: DatabaseId, slot: u16) -> Result<Option<Self>, StoreError> {
        let key = keys::slot_record(database, slot, Space::ArchiveHeader);
        snapshot
            .get(&key, |value| records::decode(KIND, value))?
            .transpose()
    }

    /// The reason why a slot lacks some of a timeline's writes since `after`, if it does.
    pub(crate) fn find_gap(
        snapshot: &impl Snapshot,
        (database, slot): (DatabaseId, u16),
        timeline: u64,
        after: Timestamp,
    ) -> Result<Option<&'static str>, StoreError> {
        let Some(header) = Self::read(snapshot, database, slot)? else {
            return Ok(Some("the recording of writes was stopped"));
        };
        Ok(match header.gap {
            _ if header.timeline != timeline => Some("the recording of writes was restarted"),
            Some(Gap::Overflow) => Some("the backlog of unarchived writes exceeded its limit"),
            Some(Gap::LowDiskSpace) => Some("a node dropped its unarchived writes to free disk space"),
            None => (after < header.horizon).then_some("the nodes no longer have the requested writes"),
        })
    }

    fn bytes(&self) -> u64 {
        self.older.bytes + self.newer.bytes
    }

    fn trim(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        (database, slot): (DatabaseId, u16),
        until: Timestamp,
    ) {
        // RocksDB needs quadratic memory for range deletions that overlap.
        if self.bytes() > 0 {
            pending.delete_range(keys::archived_between(database, slot, self.horizon, until));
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

    fn clear(&mut self, pending: &mut Pending<'_, impl OrderedStore>, slot: (DatabaseId, u16)) {
        self.trim(pending, slot, self.older.last.max(self.newer.last));
    }
}

/// The headers of a shard's slots. Those that change are written once, at the end of the batch.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    headers: BTreeMap<u16, Header>,
    changed: BTreeSet<u16>,
    /// How many more bytes the recording slots may have together. `None` if no slot records.
    capacity: Option<i128>,
}

impl Archive {
    pub(super) fn read(snapshot: &impl Snapshot, extent: Extent) -> Result<Self, StoreError> {
        let mut archive = Self::default();
        for slot in extent.range() {
            if let Some(header) = Header::read(snapshot, extent.database.id, slot)? {
                archive.headers.insert(slot, header);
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
        for slot in mem::take(&mut self.changed) {
            let key = keys::slot_record(database, slot, Space::ArchiveHeader);
            match self.headers.get(&slot) {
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
        extent: Extent,
        (owner, timeline): (u64, u64),
        max_bytes: u64,
        time: Timestamp,
    ) -> ShardOutcome {
        let is_taken = |header: &Header| {
            header.owner != owner && time.millis() < header.active_at.millis() + OWNER_TIMEOUT_MS
        };
        if self.headers.values().any(is_taken) {
            return ShardOutcome::Refused(
                "the database is being archived to another destination; stop that archiver, and then run \
                 `pliant-node archive --stop` or wait five minutes"
                    .to_owned(),
            );
        }
        for slot in extent.range() {
            let is_own = self
                .headers
                .get(&slot)
                .is_some_and(|header| header.owner == owner);
            let header = self.headers.entry(slot).or_default();
            if !is_own || header.timeline != timeline || header.gap.is_some() {
                header.clear(pending, (extent.database.id, slot));
                *header = Header {
                    owner,
                    // Two owners that keep retrying must not hold some of the shards each forever.
                    active_at: if is_own { header.active_at } else { time },
                    timeline,
                    horizon: time,
                    ..Header::default()
                };
            }
            header.max_bytes = max_bytes / u64::from(extent.database.slots.get());
            self.changed.insert(slot);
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
        for (slot, header) in &mut self.headers {
            if header.timeline == timeline {
                header.trim(pending, (database, *slot), until);
                header.active_at = time;
                self.changed.insert(*slot);
            }
        }
        self.update_capacity();
    }

    pub(super) fn stop(&mut self, pending: &mut Pending<'_, impl OrderedStore>, database: DatabaseId) {
        for (slot, mut header) in mem::take(&mut self.headers) {
            header.clear(pending, (database, slot));
            self.changed.insert(slot);
        }
        self.capacity = None;
    }

    pub(super) fn abandon(
        &mut self,
        pending: &mut Pending<'_, impl OrderedStore>,
        database: DatabaseId,
        gap: Gap,
    ) {
        for (slot, header) in &mut self.headers {
            header.clear(pending, (database, *slot));
            header.gap.get_or_insert(gap);
            self.changed.insert(*slot);
        }
        self.capacity = None;
    }

    /// Counts a record, and returns whether the slot needs it.
    pub(super) fn admit(&mut self, slot: u16, at: Timestamp, bytes: u64) -> bool {
        let header = self.headers.get_mut(&slot);
        let Some(header) = header.filter(|header| header.gap.is_none() && header.horizon < at) else {
            return false;
        };
        header.newer.bytes += bytes;
        header.newer.last = header.newer.last.max(at);
        self.changed.insert(slot);
        self.capacity = self.capacity.map(|capacity| capacity - i128::from(bytes));
        true
    }

    pub(super) fn add_build(&mut self, slot: u16, at: Timestamp, oldest_intent: Timestamp) {
        if let Some(header) = self.headers.get_mut(&slot) {
            header
                .builds
                .retain(|build| oldest_intent < *build && *build != at);
            header.builds.push(at);
            self.changed.insert(slot);
        }
    }

    pub(super) fn builds_after(&self, slot: u16, at: Timestamp) -> Vec<Timestamp> {
        let builds = self
            .headers
            .get(&slot)
            .into_iter()
            .flat_map(|header| &header.builds);
        builds.copied().filter(|build| *build > at).collect()
    }
}
