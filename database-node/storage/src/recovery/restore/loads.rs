//! Divides a database's blocks and archived writes into loads.
//!
//! The result depends only on the plan, so that a resumed restore gives each load the same number.

use std::collections::BTreeMap;
use std::mem;

use pliantdb_core::Timestamp;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::layout::catalog::DatabaseMetadata;
use crate::layout::records::corrupt;
use crate::recovery::block::{self, MetadataReplay, WriteKind};
use crate::recovery::{DatabasePlan, StoredBlock};
use crate::store::StoreError;

/// Increment it with any change to the division, so that no release resumes a restore that another has numbered.
const VERSION: u64 = 1;
/// Each base load becomes a table and costs several syncs, so small blocks are joined up to these sizes.
const BASE_STORED_BYTES: u64 = 3 << 20;
const BASE_PLAIN_BYTES: u64 = 12 << 20;
/// A load of archived writes is applied as one batch.
const BATCH_BYTES: usize = 1 << 20;
/// The archived writes of all slots that are collected before they are loaded.
const PENDING_BYTES: usize = 16 << 20;

/// Identifies a database's loads.
pub(super) fn fingerprint(cluster: &str, database: &DatabasePlan) -> u64 {
    let (id, from) = (database.base.database.entry.id.get(), database.base.at.bits());
    let source = format!("{cluster} {id} {from} {}", database.until.bits());
    let start = xxh3_64_with_seed(source.as_bytes(), VERSION);
    database.objects().fold(start, |hash, object| {
        xxh3_64_with_seed(object.sha256.as_bytes(), hash)
    })
}

/// Divides items into consecutive runs, in which no sum of `sizes` exceeds its limit unless the run has one item.
pub(super) fn runs<T>(items: &[T], limits: [u64; 2], sizes: impl Fn(&T) -> [u64; 2]) -> Vec<&[T]> {
    let (mut runs, mut rest) = (Vec::new(), items);
    while !rest.is_empty() {
        let fitting = rest.iter().map(&sizes).scan(limits, |left, [first, second]| {
            let [of_first, of_second] = *left;
            *left = [of_first.checked_sub(first)?, of_second.checked_sub(second)?];
            Some(())
        });
        let (run, after) = rest.split_at(fitting.count().max(1));
        runs.push(run);
        rest = after;
    }
    runs
}

/// The blocks of each of a slot's base loads.
pub(super) fn base_loads(blocks: &[StoredBlock]) -> Vec<&[StoredBlock]> {
    runs(blocks, [BASE_STORED_BYTES, BASE_PLAIN_BYTES], |block| {
        [block.content.size, block.plain]
    })
}

/// Consecutive uncompressed loads of one slot.
pub(super) struct SlotLoads {
    pub(super) slot: u16,
    /// The number of the first.
    pub(super) first: u64,
    pub(super) blocks: Vec<Vec<u8>>,
}

/// The result of a database's last load.
pub(super) struct Replayed {
    pub(super) metadata: DatabaseMetadata,
    /// The number of loads of each slot.
    pub(super) loads: Vec<u64>,
}

struct SlotPosition {
    loads: u64,
    last_write: Timestamp,
}

/// Coalesces archived writes by slot.
pub(super) struct Replay<'a> {
    database: &'a DatabasePlan,
    metadata: MetadataReplay,
    positions: Vec<SlotPosition>,
    pending: BTreeMap<u16, SlotLoads>,
    pending_bytes: usize,
}

impl<'a> Replay<'a> {
    pub(super) fn new(database: &'a DatabasePlan, metadata: DatabaseMetadata) -> Self {
        let positions = database.base.slots.iter().map(|blocks| SlotPosition {
            loads: base_loads(blocks).len() as u64,
            last_write: database.base.at,
        });
        Self {
            database,
            metadata: MetadataReplay::new(metadata),
            positions: positions.collect(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
        }
    }

    /// Adds a write list, and returns the loads that are due.
    pub(super) fn add(&mut self, list: &[u8]) -> Result<Vec<SlotLoads>, StoreError> {
        for write in block::writes(list) {
            let write = write?;
            if write.at <= self.database.base.at || write.at > self.database.until {
                continue;
            }
            self.metadata.apply(&write)?;
            if write.kind != WriteKind::Block || write.bytes.is_empty() {
                continue;
            }
            let slot = write.slot;
            let position = self.positions.get_mut(usize::from(slot));
            let position =
                position.ok_or_else(|| corrupt("write list", format!("there is no slot {slot}")))?;
            if write.at < mem::replace(&mut position.last_write, write.at) {
                return Err(corrupt(
                    "write list",
                    format!("the writes of slot {slot} are out of order"),
                ));
            }
            let empty = SlotLoads {
                slot,
                first: position.loads,
                blocks: Vec::new(),
            };
            let blocks = &mut self.pending.entry(slot).or_insert(empty).blocks;
            match blocks.last_mut() {
                Some(last) if last.len() + write.bytes.len() <= BATCH_BYTES => {
                    last.extend_from_slice(write.bytes);
                }
                _ => {
                    blocks.push(write.bytes.to_vec());
                    position.loads += 1;
                }
            }
            self.pending_bytes += write.bytes.len();
        }
        if self.pending_bytes < PENDING_BYTES {
            return Ok(Vec::new());
        }
        self.pending_bytes = 0;
        Ok(mem::take(&mut self.pending).into_values().collect())
    }

    /// Also returns the remaining loads.
    pub(super) fn finish(self) -> (Vec<SlotLoads>, Replayed) {
        let replayed = Replayed {
            metadata: self.metadata.finish(),
            loads: self.positions.iter().map(|position| position.loads).collect(),
        };
        (self.pending.into_values().collect(), replayed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_respect_both_limits_and_keep_oversized_items() {
        let found = runs(&[4, 6, 1, 20, 1, 1, 1, 1], [10, 3], |size| [*size, 1]);
        assert_eq!(found, [vec![4, 6], vec![1], vec![20], vec![1, 1, 1], vec![1]]);
    }
}
