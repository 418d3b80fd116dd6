//! Decides how many flushed files a log store collects before it compacts them.
//!
//! Each file has entries of all active groups, so a compaction rewrites the retained entries of all of them. Waiting longer
//! divides that cost, but keeps truncated entries on disk, and adds files to each read for a lagging replica.

use std::sync::atomic::Ordering;

use rocksdb::Options;

use super::options::LOG_BUFFER;
use super::tuning::LEVEL0_TRIGGER;
use super::{RocksStore, store_error};
use crate::store::StoreError;

const USUAL_FILES: u64 = 16;
/// Leaves the disk to a backup. With many more, level 0 would exceed the base level, which also starts a compaction.
const MAX_FILES: u64 = 28;
/// The collected files may take this fraction of the free space.
const SPACE_DIVISOR: u64 = 16;
/// RocksDB's default distance from the compaction to the write slowdown, and from there to the write stop.
const STALL_MARGIN: u64 = 16;

/// The collected files must not stall writes, even if the store opens with them.
pub(super) fn set_stall_limits(options: &mut Options) {
    options.set_level_zero_slowdown_writes_trigger((MAX_FILES + STALL_MARGIN) as i32);
    options.set_level_zero_stop_writes_trigger((MAX_FILES + 2 * STALL_MARGIN) as i32);
}

fn files_per_compaction(free_bytes: u64, has_exports: bool) -> u64 {
    let desired = if has_exports { MAX_FILES } else { USUAL_FILES };
    let affordable = free_bytes / SPACE_DIVISOR / LOG_BUFFER as u64;
    // Each change writes a file, so the result moves in steps.
    (affordable - affordable % LEVEL0_TRIGGER).clamp(LEVEL0_TRIGGER, desired)
}

impl RocksStore {
    /// The counterpart of [`Self::tune`] for a log store.
    pub fn tune_log(&self, free_bytes: u64, has_exports: bool) -> Result<(), StoreError> {
        let files = files_per_compaction(free_bytes, has_exports);
        // RocksDB applies valid options even if it cannot save them.
        if self.log_trigger.swap(files, Ordering::Relaxed) == files {
            return Ok(());
        }
        self.db()
            .set_options(&[("level0_file_num_compaction_trigger", &files.to_string())])
            .map_err(store_error)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rocksdb::WaitForCompactOptions;

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability, OrderedStore};

    #[test]
    fn free_space_bounds_the_collected_files() {
        let files = |free_mib: u64, has_exports| files_per_compaction(free_mib << 20, has_exports);
        let free = [0, 1000, 1024, 2048, 1 << 20];
        assert_eq!(free.map(|mib| files(mib, false)), [4, 4, 8, 16, 16]);
        assert_eq!(free.map(|mib| files(mib, true)), [4, 4, 8, 16, 28]);
    }

    fn settled_files(store: &RocksStore) -> u64 {
        store
            .db()
            .wait_for_compact(&WaitForCompactOptions::default())
            .unwrap();
        store.level0_files()
    }

    fn store_with_25_files(path: &Path) -> RocksStore {
        let store = RocksStore::create_log(path, MemoryPlan::for_limit(1 << 30)).unwrap();
        store.tune_log(u64::MAX, true).unwrap();
        for index in 0..25 {
            let mut batch = Batch::default();
            for group in 0..2 {
                batch.put([group, index], "entry");
            }
            store.write(&batch, Durability::Buffered).unwrap();
            store.flush().unwrap();
        }
        assert_eq!(settled_files(&store), 25);
        store
    }

    #[test]
    fn collected_files_are_compacted_when_space_becomes_short() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_with_25_files(directory.path());
        store.tune_log(0, true).unwrap();
        assert_eq!(settled_files(&store), 0);
    }

    #[test]
    fn collected_files_do_not_stall_writes_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let memory = store_with_25_files(directory.path()).memory;
        drop(RocksStore::open_log(directory.path(), memory).unwrap());
        let messages = std::fs::read_to_string(directory.path().join("LOG")).unwrap();
        assert!(!messages.contains("Stalling writes"), "{messages}");
    }
}
