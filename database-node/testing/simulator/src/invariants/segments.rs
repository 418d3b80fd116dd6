//! A replica's keys match its segments, and the outputs of a repack match its inputs.
//!
//! This decodes the documented key layout rather than asking the code under test.

use std::collections::BTreeMap;
use std::ops::Range;

use pliantdb_core::{Listing, Order, Outcome, Request, Response, SlotCount, Subslot};
use pliantdb_storage::internal::DatabaseEntry;
use pliantdb_storage::internal::group::GroupState;
use pliantdb_storage::internal::store::{Cursor, KeyRange, MemoryStore, OrderedStore, Snapshot, StoreError};

use crate::bank::name;

const PACKED_IDS: Range<u16> = 8_192..16_384;
const DESCRIPTOR: u8 = 0;
const DOCUMENTS: u8 = 1;
const CHANGES: u8 = 2;
const EMITTED: u8 = 5;
const OWNERS: u8 = 6;
const VALUES: u8 = 9;
/// The spaces whose records belong to one subslot. 4 has view entries, and 10 has expiries.
const OWNED: [u8; 7] = [DOCUMENTS, CHANGES, 4, EMITTED, OWNERS, VALUES, 10];
const REQUESTS: u8 = 11;
/// Request outcomes and decisions. Every output needs them, unless an outcome names its subslot.
const SHARED: [u8; 2] = [REQUESTS, 13];

/// By key, without the database and the segment.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

struct Segment {
    id: u16,
    range: Range<Subslot>,
    is_filling: bool,
    records: Records,
}

impl Segment {
    fn decode(id: u16, records: Records) -> Option<Self> {
        if !PACKED_IDS.contains(&id) {
            return Some(Self {
                id,
                range: id.into()..(id + 1).into(),
                is_filling: false,
                records,
            });
        }
        // Postcard varints: the record's version, the range, and the tag of the repack's progress.
        let varints = records
            .get(&[DESCRIPTOR][..])?
            .split_inclusive(|byte| *byte < 0x80);
        let mut fields = varints
            .map(|bytes| {
                bytes
                    .iter()
                    .rfold(0, |number: u16, byte| (number << 7) | u16::from(byte & 0x7f))
            })
            .skip(1);
        let range = fields.next()?.into()..fields.next()?.into();
        let is_filling = fields.next()? == 1;
        Some(Self {
            id,
            range,
            is_filling,
            records,
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.range.start < other.range.end && other.range.start < self.range.end
    }

    fn records_in(&self, spaces: &'static [u8]) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        self.records
            .iter()
            .filter(move |(key, _)| spaces.contains(&key[0]))
    }
}

/// The records of the segments that start in `range`, by segment id.
pub(super) fn scan(
    store: &MemoryStore,
    database: DatabaseEntry,
    range: &Range<Subslot>,
) -> Result<BTreeMap<u16, Records>, StoreError> {
    let prefix = |id: u16| [&database.id.get().to_be_bytes()[..], &id.to_be_bytes()].concat();
    let bounds = [range.start, range.end];
    let packed = bounds.map(|at| PACKED_IDS.start + 2 * at.index(database.slots));
    let (snapshot, mut segments) = (store.snapshot(), BTreeMap::<u16, Records>::new());
    for [start, end] in [bounds.map(Subslot::next_slot), packed] {
        let mut cursor = snapshot.scan(
            KeyRange {
                start: prefix(start),
                end: Some(prefix(end)),
            },
            Order::Ascending,
        )?;
        while let Some((key, value)) = cursor.entry() {
            let records = segments.entry(u16::from_be_bytes([key[4], key[5]])).or_default();
            records.insert(key[6..].to_vec(), value.to_vec());
            cursor.advance()?;
        }
    }
    Ok(segments)
}

/// Returns the ids of the replica's segments that have any key.
pub(crate) fn check_replica(
    store: &MemoryStore,
    state: &GroupState<MemoryStore>,
) -> Result<Vec<u16>, String> {
    let (shard, status) = (state.shard(), state.segments());
    let mut segments = Vec::new();
    for (id, records) in scan(store, shard.entry, &shard.range()).map_err(|error| error.to_string())? {
        let segment = Segment::decode(id, records)
            .ok_or_else(|| format!("segment {id} has keys, but no descriptor"))?;
        let boundaries = match (&status.repack, segment.is_filling) {
            (_, false) => &status.boundaries[..],
            (Some(repack), true) => &repack.boundaries,
            (None, true) => &[],
        };
        let is_listed = boundaries
            .windows(2)
            .any(|pair| (pair[0]..pair[1]) == segment.range);
        let is_duplicate =
            |other: &Segment| other.is_filling == segment.is_filling && other.overlaps(&segment);
        if !is_listed || segments.iter().any(is_duplicate) {
            return Err(format!(
                "segment {id} with {:?} is left over in {status:?}",
                segment.range
            ));
        }
        check_owners(&segment, shard.entry.slots)?;
        segments.push(segment);
    }
    if status.repack.as_ref().is_some_and(|repack| repack.is_copied) {
        check_copy(&segments)?;
    }
    check_counts(&segments, state)?;
    Ok(segments.iter().map(|segment| segment.id).collect())
}

fn check_owners(segment: &Segment, slots: SlotCount) -> Result<(), String> {
    for (key, value) in &segment.records {
        // No simulated collection has `shardBy`.
        let shard_key = match key[0] {
            DOCUMENTS => key.rsplit(|byte| *byte == 0).next(),
            CHANGES => value.rsplit(|byte| *byte == 0).next(),
            EMITTED => key.get(5..),
            OWNERS | VALUES => key.get(1..),
            _ => None,
        };
        if let Some(owner) = shard_key.map(|shard_key| slots.subslot_of(shard_key))
            && !segment.range.contains(&owner)
        {
            return Err(format!(
                "\"{}\" belongs to {owner}, but is in {:?}",
                key.escape_ascii(),
                segment.range
            ));
        }
    }
    Ok(())
}

fn subslot_of_outcome(key: &[u8], value: &[u8]) -> Option<Subslot> {
    let fields = value.get(1..).filter(|_| key[0] == REQUESTS)?;
    let (_, subslot): (Outcome, _) = postcard::from_bytes(fields).ok()?;
    Some(subslot)
}

fn check_copy(segments: &[Segment]) -> Result<(), String> {
    for segment in segments {
        let counterparts = || {
            segments
                .iter()
                .filter(|other| other.id != segment.id && other.overlaps(segment))
        };
        if !segment.is_filling && counterparts().next().is_none() {
            continue;
        }
        let owned = segment.records_in(&OWNED).filter(|(key, value)| {
            counterparts()
                .filter(|other| other.records.get(*key) == Some(value))
                .count()
                != 1
        });
        let shared = segment.records_in(&SHARED).filter(|(key, value)| {
            let subslot = subslot_of_outcome(key, value);
            counterparts()
                .filter(|other| other.is_filling && subslot.is_none_or(|at| other.range.contains(&at)))
                .any(|output| !output.records.contains_key(*key))
        });
        if let Some((key, _)) = owned.chain(shared).next() {
            return Err(format!(
                "a repack is ready to commit, but its inputs and outputs differ at \"{}\" of segment {}",
                key.escape_ascii(),
                segment.id
            ));
        }
    }
    Ok(())
}

fn check_counts(segments: &[Segment], state: &GroupState<MemoryStore>) -> Result<(), String> {
    let mut counts = BTreeMap::<_, u64>::new();
    for segment in segments.iter().filter(|segment| !segment.is_filling) {
        for (key, _) in segment.records_in(&[DOCUMENTS]) {
            let collection = key[1..].split(|byte| *byte == 0).next().unwrap_or_default();
            *counts.entry(String::from_utf8_lossy(collection)).or_default() += 1;
        }
    }
    for (collection, stored) in counts {
        let response = state.handle_read(&Request::Count {
            collection: name(&collection),
            listing: Listing::default(),
        });
        if !matches!(response, Ok(Response::Count(counted)) if counted == stored) {
            return Err(format!(
                "{collection} has {stored} documents, but its count is {response:?}"
            ));
        }
    }
    Ok(())
}
