//! The number and size of each collection's documents in each segment.
//!
//! Counters are node-local, and change in the same batch as their documents. A counter that began after its collection's first
//! document holds only the changes since. A background scan then stores the rest as an offset, so it never races with writes.
//!
//! Counters are stored as the stale entries of a view that cannot exist. Every release keeps those out of snapshots and deletes
//! them with their segment. Releases up to 0.1.1 do not maintain them, and give themselves away by writing the applied position
//! without the mark of [`mark_maintained`].

use std::collections::BTreeMap;
use std::ops::AddAssign;

use pliantdb_core::ViewId;
use serde::{Deserialize, Serialize};

use crate::layout::catalog::DatabaseEntry;
use crate::layout::segment::Segment;
use crate::layout::segment_id::SegmentId;
use crate::layout::{keys, records};
use crate::store::key_prefixes::{self, Space};
use crate::store::{
    Batch, Cursor, KeyRange, OrderedStore, PointReader, Snapshot, SnapshotReader, StoreError,
};

/// View ids start at 1.
pub(crate) const VIEW: u32 = 0;
const COUNTER: u8 = 0;
const OFFSET: u8 = 1;
/// The kind of the records of [`super::checkpoints`].
pub(super) const CHECKPOINT: u8 = 2;

/// Documents, and the bytes of their keys and values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) documents: i64,
    pub(crate) bytes: i64,
}

impl Tally {
    /// The effect of replacing a document's value. The arguments are the lengths of the values that exist.
    pub(crate) fn of_change(key: &[u8], old: Option<usize>, new: Option<usize>) -> Self {
        let bytes = |value: Option<usize>| value.map_or(0, |length| (key.len() + length) as i64);
        Self {
            documents: i64::from(new.is_some()) - i64::from(old.is_some()),
            bytes: bytes(new) - bytes(old),
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.documents = self.documents.saturating_add(other.documents);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    tally: Tally,
    /// Whether it needs no offset.
    is_total: bool,
}

/// `prefix` is from [`keys::collection`].
pub(crate) fn key(kind: u8, prefix: &[u8]) -> Vec<u8> {
    let (segment, name) = (
        prefix.get(..6).unwrap_or_default(),
        prefix.get(7..).unwrap_or_default(),
    );
    [segment, &[Space::Stale as u8], &VIEW.to_be_bytes(), &[kind], name].concat()
}

impl Counter {
    fn get(reader: &impl PointReader, kind: u8, prefix: &[u8]) -> Result<Option<Self>, StoreError> {
        reader
            .read(&key(kind, prefix), |value| records::decode("counter", value))?
            .transpose()
    }

    fn put(&self, kind: u8, prefix: &[u8], batch: &mut Batch) -> Result<(), StoreError> {
        batch.put(key(kind, prefix), records::encode("counter", self)?);
        Ok(())
    }
}

/// The tally of a collection in one segment, if it is known.
pub(crate) fn read(snapshot: &impl Snapshot, prefix: &[u8]) -> Result<Option<Tally>, StoreError> {
    let Counter { mut tally, is_total } =
        Counter::get(&SnapshotReader(snapshot), COUNTER, prefix)?.unwrap_or_default();
    if !is_total {
        let Some(offset) = Counter::get(&SnapshotReader(snapshot), OFFSET, prefix)? else {
            return Ok(None);
        };
        tally += offset.tally;
    }
    Ok(Some(tally))
}

/// Tallies by [`keys::collection`] prefix.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tallies(BTreeMap<Vec<u8>, Tally>);

impl Tallies {
    /// Ignores keys that are not those of documents.
    pub(crate) fn add(&mut self, key: &[u8], tally: Tally) {
        let Some(prefix) = key_prefixes::collection_of(key) else {
            return;
        };
        match self.0.get_mut(prefix) {
            Some(sum) => *sum += tally,
            None => drop(self.0.insert(prefix.to_vec(), tally)),
        }
    }

    pub(crate) fn add_record(&mut self, key: &[u8], value: &[u8]) {
        self.add(key, Tally::of_change(key, None, Some(value.len())));
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (prefix, tally) in other.0 {
            self.add(&prefix, tally);
        }
    }

    /// Sets the counters of segments whose documents were all tallied.
    pub(crate) fn write_totals(&self, batch: &mut Batch) -> Result<(), StoreError> {
        self.0.iter().try_for_each(|(prefix, &tally)| {
            Counter {
                tally,
                is_total: true,
            }
            .put(COUNTER, prefix, batch)
        })
    }

    /// Adds the tallies to the `counters`. The store must not have the tallied changes yet.
    pub(crate) fn write_changes(
        &self,
        counters: &impl PointReader,
        store: &impl OrderedStore,
        batch: &mut Batch,
    ) -> Result<(), StoreError> {
        for (prefix, tally) in &self.0 {
            let mut counter = Counter::get(counters, COUNTER, prefix)?.unwrap_or_else(|| Counter {
                tally: Tally::default(),
                is_total: is_known_empty(&store.snapshot(), KeyRange::prefixed(prefix)),
            });
            counter.tally += *tally;
            counter.put(COUNTER, prefix, batch)?;
        }
        Ok(())
    }
}

fn is_known_empty(snapshot: &impl Snapshot, range: KeyRange) -> bool {
    snapshot
        .scan_bulk(range)
        .is_ok_and(|cursor| cursor.entry().is_none())
}

/// Appends a byte to an encoded position. Decoders ignore it.
pub(crate) fn mark_maintained(mut position: Vec<u8>) -> Vec<u8> {
    position.push(1);
    position
}

/// Deletes a database's counters.
pub(crate) fn discard(snapshot: &impl Snapshot, database: DatabaseEntry, batch: &mut Batch) {
    let packed = |boundary| SegmentId::packed(database.slots, boundary);
    let subslots = database.slots.subslots();
    let originals = (0..database.slots.get()).map(SegmentId::original);
    // A node may have only some of the shards, so there is no segment map of the database.
    for id in originals.chain(packed(subslots.start).until(packed(subslots.end))) {
        let range = KeyRange::prefixed(&keys::view(
            database.id,
            Segment::pseudo(id),
            Space::Stale,
            ViewId::from(VIEW),
            0,
        ));
        if !is_known_empty(snapshot, range.clone()) {
            batch.delete_range(range);
        }
    }
}

/// The batch that stores a counter's offset. `None` if the scan was stopped.
pub(crate) fn offset(
    snapshot: &impl Snapshot,
    prefix: &[u8],
    keep_running: &dyn Fn() -> bool,
) -> Result<Option<Batch>, StoreError> {
    let counted = Counter::get(&SnapshotReader(snapshot), COUNTER, prefix)?
        .unwrap_or_default()
        .tally;
    let mut tally = Tally {
        documents: -counted.documents,
        bytes: -counted.bytes,
    };
    let mut cursor = snapshot.scan_bulk(KeyRange::prefixed(prefix))?;
    while let Some((key, value)) = cursor.entry() {
        if !keep_running() {
            return Ok(None);
        }
        tally += Tally::of_change(key, None, Some(value.len()));
        cursor.advance()?;
    }
    let mut batch = Batch::default();
    Counter {
        tally,
        is_total: false,
    }
    .put(OFFSET, prefix, &mut batch)?;
    Ok(Some(batch))
}
