//! Tunes an embedded store to its disk and its write rate.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use pliantdb_core::sync::Mutex;

use crate::directory::disk_space::DiskSpace;
use crate::error::StorageError;
use crate::store::encrypted::StateStore;
use crate::store::{RocksStore, Workload};

/// Long enough that a pause between two batches of an import does not end its bulk writes.
const INTERVAL: Duration = Duration::from_secs(4);
/// A smaller store's compactions cost too little to matter.
const MIN_TABLE_BYTES: u64 = 16 << 20;

/// The tuning thread. The housekeeper cannot do its work, because a view build may occupy it while the disk fills.
pub(super) struct Tuner(Mutex<Option<(Sender<()>, JoinHandle<()>)>>);

impl Tuner {
    pub(super) fn start(store: Arc<StateStore>, disk: Arc<DiskSpace>) -> io::Result<Self> {
        let (running, stopped) = channel();
        let thread = thread::Builder::new().name("tuner".to_owned()).spawn(move || {
            let mut state = State::default();
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = state.tick(store.inner(), &disk) {
                    tracing::warn!(%error, "Tuning of the table files failed");
                }
            }
        })?;
        Ok(Self(Mutex::new(Some((running, thread)))))
    }

    /// Returns when the thread has released the store.
    pub(super) fn stop(&self) {
        if let Some((running, thread)) = self.0.lock().take() {
            drop(running);
            if thread.join().is_err() {
                tracing::error!("The tuner panicked");
            }
        }
    }
}

impl Drop for Tuner {
    fn drop(&mut self) {
        self.stop();
    }
}

#[derive(Default)]
struct State {
    batch_bytes: u64,
    /// Stays set if the store shrinks, so that the last tuning does not become permanent.
    is_active: bool,
}

impl State {
    fn tick(&mut self, store: &RocksStore, disk: &DiskSpace) -> Result<(), StorageError> {
        store.release_iterators();
        let written = store.batch_bytes() - self.batch_bytes;
        self.batch_bytes += written;
        self.is_active = self.is_active || store.stats().table_bytes >= MIN_TABLE_BYTES;
        if !self.is_active {
            return Ok(());
        }
        let (free, reserve) = disk.measure()?;
        let workload = Workload {
            has_bulk_writes: written / INTERVAL.as_secs() > Workload::BULK_BYTES_PER_SECOND,
            ..Workload::default()
        };
        // The tuning must also suit the disk at the next tick, because bulk compactions need more space.
        let usable = free.saturating_sub(reserve).saturating_sub(2 * written);
        Ok(store.tune(usable, workload)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::embedded::storage::{Options, Storage};
    use crate::resources::memory::MemoryPlan;
    use crate::store::{Batch, Durability, OrderedStore};

    const LZ4: &str = "bottommost_compression=kLZ4Compression";
    const ZSTD: &str = "bottommost_compression=kZSTD";
    const USUAL_TRIGGER: &str = "level0_file_num_compaction_trigger=4";

    fn fill(store: &RocksStore) {
        let (mut rng, mut value, mut puts) = (StdRng::seed_from_u64(1), [0; 16 << 10], Batch::default());
        for number in 0..1100 {
            rng.fill_bytes(&mut value);
            puts.put(format!("key{number}"), value);
        }
        store.write(&puts, Durability::Synced).unwrap();
        store.flush().unwrap();
    }

    fn has_option(store: &RocksStore, option: &str) -> bool {
        let paths = fs::read_dir(store.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let latest = paths
            .filter(|path| path.extension().is_none() && path.to_string_lossy().contains("/OPTIONS-"))
            .max();
        let text = fs::read_to_string(latest.unwrap()).unwrap();
        text.lines().any(|line| line.trim() == option)
    }

    #[test]
    fn tuning_follows_the_size_the_write_rate_and_the_free_space() {
        let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryPlan::for_limit(1 << 30));
        let store = RocksStore::create(directory.path(), memory).unwrap();
        let mut state = State::default();
        let mut tick = |reserve| {
            let disk = DiskSpace::new(directory.path().to_owned(), Some(reserve), memory);
            state.tick(&store, &disk).unwrap();
        };
        tick(0);
        assert!(has_option(&store, ZSTD));

        fill(&store);
        tick(0);
        assert!(has_option(&store, LZ4) && !has_option(&store, USUAL_TRIGGER));
        assert!(has_option(
            &store,
            &format!("target_file_size_base={}", memory.table_file)
        ));
        tick(0);
        assert!(has_option(&store, LZ4) && has_option(&store, USUAL_TRIGGER));
        tick(u64::MAX);
        assert!(has_option(&store, ZSTD));
    }

    #[test]
    fn storage_tunes_itself_and_reopens() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options {
            min_free_space: Some(0),
            ..Options::default()
        };
        let storage = Storage::open_with(directory.path(), options).unwrap();
        let (store, start) = (storage.engine().store.inner(), Instant::now());
        fill(store);
        while !has_option(store, LZ4) {
            assert!(start.elapsed() < 30 * INTERVAL, "the store was never tuned");
            thread::sleep(INTERVAL / 40);
        }
        drop(storage);
        Storage::open(directory.path()).unwrap();
    }
}
