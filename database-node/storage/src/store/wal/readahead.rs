//! Keeps the next pages of a recycled WAL file in the page cache.
//!
//! A record overwrites part of a page, so the kernel must first read that page unless it is cached. Once a node's data exceeds its
//! memory, or a scan has displaced the file, nearly every commit would wait for such a read.

use std::fs::File;
use std::num::NonZeroU64;
use std::path::Path;

/// Linux may shorten a larger request.
const STEP_BYTES: u64 = 128 << 10;
/// Each record starts with a header of this size. The few at block boundaries are negligible.
const HEADER_BYTES: u64 = 11;

/// Follows the writes to one file. A failure or a wrong position costs only time.
#[derive(Default)]
pub(crate) struct Readahead {
    file: Option<File>,
    written: u64,
    requested: u64,
}

impl Readahead {
    /// Starts at the beginning of the store's newest WAL file.
    pub(crate) fn open(store: &Path) -> Self {
        let newest = super::logs(store).ok().and_then(|mut logs| logs.pop());
        Self {
            file: newest.and_then(|(_, path)| File::open(path).ok()),
            ..Self::default()
        }
    }

    /// Counts a written record, and requests the following pages without waiting for them.
    pub(crate) fn advance(&mut self, record_bytes: u64) {
        let Some(file) = &self.file else { return };
        self.written += HEADER_BYTES + record_bytes;
        self.requested = self.requested.max(self.written);
        if self.requested < self.written + STEP_BYTES {
            let length = NonZeroU64::new(STEP_BYTES);
            #[cfg(target_os = "linux")]
            let _ = rustix::fs::fadvise(file, self.requested, length, rustix::fs::Advice::WillNeed);
            #[cfg(not(target_os = "linux"))]
            let _ = (file, length);
            self.requested += STEP_BYTES;
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::fs::{Advice, fadvise};

    use super::*;
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability, OrderedStore, RocksStore};

    fn bytes_read_from_disk() -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = counters
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: "));
        bytes.unwrap().parse().unwrap()
    }

    #[test]
    fn few_writes_to_an_uncached_recycled_file_read_from_disk() {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::create_log(directory.path(), MemoryPlan::for_limit(1 << 30)).unwrap();
        let mut batch = Batch::default();
        batch.put("key", [7; 5000]);
        let reads = |_: &u32| {
            let before = bytes_read_from_disk();
            store.write(&batch, Durability::Buffered).unwrap();
            bytes_read_from_disk() > before
        };
        // Files are recycled from the third round on.
        for round in 0..5 {
            let count = (0..500).filter(reads).count();
            assert!(
                count < 50,
                "{count} of 500 writes read from disk in round {round}"
            );
            store.sync().unwrap();
            store.flush().unwrap();
            for (_, path) in super::super::logs(directory.path()).unwrap() {
                fadvise(File::open(path).unwrap(), 0, None, Advice::DontNeed).unwrap();
            }
        }
    }
}
