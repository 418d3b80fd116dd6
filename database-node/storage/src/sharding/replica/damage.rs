//! Maps a store's damage to its replicas, and removes the damaged files that no replica needs any more.

use std::collections::{BTreeMap, BTreeSet};

use pliantdb_core::GroupId;

use super::records;
use crate::error::StorageError;
use crate::layout::extent::Extent;
use crate::layout::{keys, location};
use crate::store::{KeyRange, OrderedStore, Snapshot, StoreError, Verified};

/// The replicas that a store's damage concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The first error.
    pub reason: String,
    /// The replicas in which a read has failed.
    pub unreadable: BTreeSet<GroupId>,
    /// The replicas whose key ranges overlap a damaged file. The file is removed once all of them are discarded.
    pub overlapping: BTreeSet<GroupId>,
    /// Whether the whole store must be cleared. Every replica then counts as overlapping.
    pub is_total: bool,
}

/// The keys that a replica occupies in its store, apart from its group's records.
#[derive(Debug, Clone, Default)]
pub struct Footprint(Vec<Extent>);

impl Footprint {
    /// It includes the slots that wait for the group to adopt them.
    pub fn read(snapshot: &impl Snapshot, group: GroupId) -> Result<Self, StorageError> {
        let shards = records::shards(snapshot, group)?.into_iter();
        let shards = shards.chain(records::released(snapshot, group)?);
        Ok(Self(
            shards.map(|shard| shard.extent()).collect::<Result<_, _>>()?,
        ))
    }

    /// The ranges of the replicated data, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<KeyRange> {
        let mut ranges: Vec<KeyRange> = self.0.iter().flat_map(|extent| extent.keys()).collect();
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        ranges
    }

    fn overlaps(&self, range: &KeyRange) -> bool {
        let own = |extent: &Extent| extent.keys().chain(location::possible_local_ranges(*extent));
        self.0.iter().flat_map(own).any(|own| own.overlaps(range))
    }
}

/// Assesses the store's damage, after removing what concerns none of the replicas in `held`. `discarded` has the former
/// footprints of the replicas that wait to be rebuilt. The store is cleared only if `may_clear` is set.
pub fn assess_damage(
    store: &impl OrderedStore,
    held: &BTreeSet<GroupId>,
    discarded: &BTreeMap<GroupId, Footprint>,
    may_clear: bool,
) -> Result<Option<Assessment>, StorageError> {
    let Some((repair, damage)) = store.repair().and_then(|repair| Some((repair, repair.damage()?))) else {
        return Ok(None);
    };
    let snapshot = store.snapshot();
    let read = |group: &GroupId| Some((*group, Footprint::read(&snapshot, *group).ok()?));
    let footprints: BTreeMap<_, _> = held.iter().filter_map(read).collect();
    drop(snapshot);
    let overlapping = |footprints: &BTreeMap<GroupId, Footprint>, range: &KeyRange| {
        let found = footprints
            .iter()
            .filter(|(_, footprint)| footprint.overlaps(range));
        found.map(|(group, _)| *group).collect::<Vec<_>>()
    };
    // Every replica has records in the meta range.
    let mut ranges = damage.unreadable.iter().chain(&damage.files);
    let is_total = damage.is_total
        || footprints.len() < held.len()
        || ranges.any(|range| range.overlaps(&keys::meta_range()));
    let mut assessment = Assessment {
        reason: damage.reason,
        is_total,
        ..Assessment::default()
    };
    for range in &damage.unreadable {
        let groups = overlapping(&footprints, range);
        if groups.is_empty() && !is_total {
            repair.forget_unreadable(range);
        }
        assessment.unreadable.extend(groups);
    }
    if is_total {
        if held.is_empty() && may_clear {
            return store.clear().map(|()| None).map_err(StorageError::Commit);
        }
        assessment.overlapping.extend(held.iter().chain(discarded.keys()));
        return Ok(Some(assessment));
    }
    for range in &damage.files {
        let groups = overlapping(&footprints, range);
        if groups.is_empty() {
            repair.remove_file(range).map_err(StorageError::Commit)?;
        }
        assessment.overlapping.extend(groups);
        assessment.overlapping.extend(overlapping(discarded, range));
    }
    Ok(Some(assessment))
}

/// Records that a replica cannot be read, in case the store itself has not noticed.
pub fn record_unreadable(store: &impl OrderedStore, group: GroupId, reason: &str) {
    let footprint = Footprint::read(&store.snapshot(), group).unwrap_or_default();
    if let Some((repair, range)) = store.repair().zip(footprint.ranges().first()) {
        repair.record_unreadable(&range.start, reason);
    }
}

/// Verifies about `bytes` of a replica's files, starting at the key `from`.
pub fn verify(
    store: &impl OrderedStore,
    group: GroupId,
    from: &[u8],
    bytes: usize,
) -> Result<Verified, StorageError> {
    let unsupported = || StoreError::Engine("the store cannot verify its files".to_owned());
    let (repair, mut total) = (store.repair().ok_or_else(unsupported)?, 0);
    for KeyRange { start, end } in Footprint::read(&store.snapshot(), group)?.ranges() {
        let start = start.max(from.to_vec());
        let rest = KeyRange { start, end };
        if !rest.is_empty() {
            let verified = repair.verify(rest, bytes)?;
            total += verified.bytes;
            if verified.next.is_some() {
                return Ok(Verified {
                    bytes: total,
                    ..verified
                });
            }
        }
    }
    Ok(Verified {
        bytes: total,
        next: None,
    })
}
