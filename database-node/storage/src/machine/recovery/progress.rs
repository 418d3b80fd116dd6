//! The blocks that a restore has loaded into a segment.
//!
//! Base blocks have disjoint keys, so a packed segment accepts them in any order. That keeps several requests in flight even for
//! a database with one segment. Archived writes follow the whole base, in order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::layout::catalog::DatabaseId;
use crate::layout::counts::Tallies;
use crate::layout::segment::Segment;
use crate::layout::segment_map::SegmentMap;
use crate::layout::{keys, records};
use crate::store::key_prefixes::Space;
use crate::store::{Batch, Change, PointReader, Snapshot, SnapshotReader, StoreError};

const KIND: &str = "restore progress";
/// How many base blocks may overtake a missing one. It bounds the record's size.
const MAX_EARLY_BLOCKS: usize = 256;

/// It stays after the restore, so that delayed entries change nothing.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LoadProgress {
    /// The number of the first missing block.
    pub(crate) blocks: u64,
    pub(super) is_finished: bool,
    has_archived_writes: bool,
    last_base_key: Vec<u8>,
    /// The loaded documents. The replica's own counters may include those of later blocks, if it came from a snapshot.
    pub(super) tallies: Tallies,
    /// The first and last key of each later block that is loaded. Only packed segments store it.
    #[serde(skip)]
    early: BTreeMap<u64, (Vec<u8>, Vec<u8>)>,
}

impl LoadProgress {
    pub(super) fn finished(blocks: u64) -> Self {
        Self {
            blocks,
            is_finished: true,
            ..Self::default()
        }
    }

    pub(super) fn read(
        reader: &impl PointReader,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<Option<Self>, StoreError> {
        let decode = |value: &[u8]| {
            if segment.is_packed() {
                records::decode::<(Self, _)>(KIND, value).map(|(progress, early)| Self { early, ..progress })
            } else {
                records::decode(KIND, value)
            }
        };
        reader
            .read(&keys::segment_record(database, segment, Space::Restore), decode)?
            .transpose()
    }

    pub(crate) fn read_all(
        snapshot: &impl Snapshot,
        segments: &SegmentMap,
    ) -> Result<Vec<Option<Self>>, StoreError> {
        segments
            .iter()
            .map(|segment| Self::read(&SnapshotReader(snapshot), segments.database(), segment))
            .collect()
    }

    /// Its key and value.
    pub(super) fn record(
        &self,
        database: DatabaseId,
        segment: Segment,
    ) -> Result<([u8; 7], Vec<u8>), StoreError> {
        let value = if segment.is_packed() {
            records::encode(KIND, &(self, &self.early))
        } else {
            records::encode(KIND, self)
        };
        Ok((keys::segment_record(database, segment, Space::Restore), value?))
    }

    /// Marks a repack's output as restored if a source is. No repack runs before the restore has finished.
    pub(super) fn repack(
        snapshot: &impl Snapshot,
        database: DatabaseId,
        sources: &[Segment],
        output: Segment,
        batch: &mut Batch,
    ) -> Result<(), StoreError> {
        for &source in sources {
            if Self::read(&SnapshotReader(snapshot), database, source)?.is_some() {
                let (key, value) = Self::finished(0).record(database, output)?;
                batch.put(key, value);
                break;
            }
        }
        Ok(())
    }

    pub(super) fn has(&self, number: u64) -> bool {
        number < self.blocks || self.early.contains_key(&number)
    }

    pub(super) fn count(&self) -> u64 {
        self.blocks + self.early.len() as u64
    }

    /// Whether a missing block can be loaded now.
    pub(super) fn accepts(&self, number: u64, may_overtake: bool) -> bool {
        if may_overtake {
            number == self.blocks || self.early.len() < MAX_EARLY_BLOCKS
        } else {
            number == self.blocks && self.early.is_empty()
        }
    }

    /// Returns `false` unless the batch has only sorted puts that lie between those of the blocks around it.
    pub(super) fn add_base(&mut self, number: u64, puts: &Batch) -> bool {
        let previous = self.early.range(..number).next_back();
        let mut last = previous
            .map_or(&self.last_base_key, |(_, (_, last))| last)
            .as_slice();
        let first = puts.change(0).map_or(last, Change::key).to_vec();
        for change in puts.changes() {
            match change {
                Change::Put(key, value) if last < key => self.tallies.add_record(key, value),
                _ => return false,
            }
            last = change.key();
        }
        let last = last.to_vec();
        if self
            .early
            .range(number..)
            .next()
            .is_some_and(|(_, (next, _))| *next <= last)
        {
            return false;
        }
        self.early.insert(number, (first, last));
        while let Some((_, last)) = self.early.remove(&self.blocks) {
            self.last_base_key = last;
            self.blocks += 1;
        }
        !self.has_archived_writes
    }

    pub(super) fn add_archived(&mut self) {
        self.blocks += 1;
        self.has_archived_writes = true;
    }
}
