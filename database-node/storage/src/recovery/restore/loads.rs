//! Divides a database's blocks and archived writes into loads.
//!
//! The result depends only on the plan, so that a resumed restore gives each load the same number.

use std::collections::BTreeMap;
use std::mem;

use pliantdb_core::{Subslot, Timestamp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::layout::block::{self, MetadataReplay};
use crate::layout::catalog::DatabaseMetadata;
use crate::layout::records::corrupt;
use crate::layout::segment::Segment;
use crate::recovery::{DatabasePlan, SegmentLayout, StoredBlock};
use crate::store::StoreError;

/// Increment it with any change to the division, so that no release resumes a restore that another has numbered.
const VERSION: u64 = 1;
/// Each base load becomes a table and costs several syncs, so small blocks are joined up to these sizes.
const BASE_STORED_BYTES: u64 = 3 << 20;
const BASE_PLAIN_BYTES: u64 = 12 << 20;
/// A load of archived writes is applied as one batch.
const BATCH_BYTES: usize = 1 << 20;
/// The archived writes of all segments that are collected before they are loaded.
const PENDING_BYTES: usize = 16 << 20;

/// Identifies a database's loads.
pub(super) fn fingerprint(cluster: &str, database: &DatabasePlan) -> u64 {
    let (id, from) = (database.base.database.entry.id.get(), database.base.at.bits());
    let source = format!("{cluster} {id} {from} {}", database.until.bits());
    let start = xxh3_64_with_seed(source.as_bytes(), VERSION);
    database.objects().fold(start, |hash, object| {
        xxh3_64_with_seed(object.checksum.as_bytes(), hash)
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

/// The blocks of each of a segment's base loads.
pub(super) fn base_loads(blocks: &[StoredBlock]) -> Vec<&[StoredBlock]> {
    runs(blocks, [BASE_STORED_BYTES, BASE_PLAIN_BYTES], |block| {
        [block.content.size, block.plain]
    })
}

/// Consecutive uncompressed loads of one segment.
pub(super) struct SegmentLoads {
    pub(super) segment: Segment,
    /// The number of the first.
    pub(super) first: u64,
    pub(super) blocks: Vec<Vec<u8>>,
}

/// The result of a database's last load.
pub(super) struct Replayed {
    pub(super) metadata: DatabaseMetadata,
    /// The number of loads of each segment.
    pub(super) loads: Vec<u64>,
}

/// Coalesces archived writes by the segments of the base, whichever segments have recorded them.
pub(super) struct Replay<'a> {
    database: &'a DatabasePlan,
    layout: SegmentLayout,
    metadata: MetadataReplay,
    /// The loads of each segment that are not due yet.
    pending: Vec<SegmentLoads>,
    pending_bytes: usize,
    last_writes: BTreeMap<Subslot, Timestamp>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(database: &'a DatabasePlan, metadata: DatabaseMetadata) -> Self {
        let pending = database.base.segments().map(|(segment, blocks)| SegmentLoads {
            segment,
            first: base_loads(blocks).len() as u64,
            blocks: Vec::new(),
        });
        Self {
            database,
            layout: database.base.layout(),
            metadata: MetadataReplay::new(metadata),
            pending: pending.collect(),
            pending_bytes: 0,
            last_writes: BTreeMap::new(),
        }
    }

    /// Adds a write list, and returns the loads that are due.
    pub(super) fn add(&mut self, list: &[u8]) -> Result<Vec<SegmentLoads>, StoreError> {
        for write in block::writes(list) {
            let write = write?;
            if write.at <= self.database.base.at || write.at > self.database.until {
                continue;
            }
            self.metadata.apply(&write)?;
            if self.last_writes.insert(write.slot, write.at) > Some(write.at) {
                return Err(corrupt(
                    "write list",
                    format!("the writes of slot {} are out of order", write.slot),
                ));
            }
            for loads in self
                .pending
                .get_mut(write.targets(&self.layout)?)
                .unwrap_or_default()
            {
                match loads.blocks.last_mut() {
                    Some(last) if last.len() + write.bytes.len() <= BATCH_BYTES => {
                        last.extend_from_slice(write.bytes);
                    }
                    _ => loads.blocks.push(write.bytes.to_vec()),
                }
                self.pending_bytes += write.bytes.len();
            }
        }
        Ok(if self.pending_bytes < PENDING_BYTES {
            Vec::new()
        } else {
            self.take_pending()
        })
    }

    fn take_pending(&mut self) -> Vec<SegmentLoads> {
        self.pending_bytes = 0;
        let due = self
            .pending
            .iter_mut()
            .filter(|loads| !loads.blocks.is_empty())
            .map(|loads| {
                let next = SegmentLoads {
                    segment: loads.segment,
                    first: loads.first + loads.blocks.len() as u64,
                    blocks: Vec::new(),
                };
                mem::replace(loads, next)
            });
        due.collect()
    }

    /// Also returns the remaining loads.
    pub(super) fn finish(mut self) -> (Vec<SegmentLoads>, Replayed) {
        let rest = self.take_pending();
        let loads = self.pending.iter().map(|loads| loads.first).collect();
        (
            rest,
            Replayed {
                metadata: self.metadata.finish(),
                loads,
            },
        )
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
