//! Free space monitoring.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use pliantdb_cluster::node::FreeSpaceLevel;
use pliantdb_cluster_driver::Handle;
use pliantdb_core::admin::capacity::Disk;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::node::NodeDirectory;
use pliantdb_storage::internal::store::{BatchNumber, OrderedStore, RocksStats};
use pliantdb_storage::internal::{DiskSpace, StateStore};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How often free space is reported to the node. Writers also check it on each write.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Monitors free space in a member's data directory, by the same rule as embedded storage
/// ([`pliantdb_storage::Options::min_free_space`]). Clones share state.
#[derive(Clone)]
pub struct DiskSpaceMonitor(Arc<Inner>);

struct Inner {
    disk: DiskSpace,
    /// Weak, so that the monitor does not keep the stores open.
    stores: [Weak<StateStore>; 2],
    /// The size of the deleted files that [`super::file_release`] has yet to free.
    releasing: AtomicU64,
}

impl DiskSpaceMonitor {
    pub(crate) fn new(directory: &NodeDirectory, reserve: Option<u64>) -> Self {
        Self(Arc::new(Inner {
            disk: directory.disk_space(reserve),
            stores: [Arc::downgrade(directory.log()), Arc::downgrade(directory.state())],
            releasing: AtomicU64::new(0),
        }))
    }

    /// Checks that there is space for a write of `bytes`, querying the file system on each call. With `frees`, the
    /// write may use three quarters of the reserve. Set it for deletes, and for rebuildable data that reads depend on.
    ///
    /// # Errors
    /// [`StorageError::DiskFull`], or [`StorageError::Io`] if the query fails.
    pub fn check(&self, bytes: usize, frees: bool) -> Result<(), StorageError> {
        self.0.disk.check_write(self.unflushed(), bytes, frees)
    }

    /// The bytes that the stores have yet to flush.
    #[must_use]
    pub fn unflushed(&self) -> u64 {
        let stores = self.0.stores.iter().filter_map(Weak::upgrade);
        stores.map(|store| store.unflushed()).sum()
    }

    /// Whether writes are rejected for lack of space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self.check(0, false), Err(StorageError::DiskFull { .. }))
    }

    /// Returns the free bytes, and the reserve below which writes are rejected. Deleted files that are still being freed count as
    /// free, because they give way as the disk fills.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the query fails.
    pub fn measure(&self) -> Result<(u64, u64), StorageError> {
        let (free, reserve) = self.0.disk.measure()?;
        Ok((
            free.saturating_add(self.0.releasing.load(Ordering::Relaxed)),
            reserve,
        ))
    }

    /// The size and the use of the file system.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the query fails.
    pub fn disk(&self) -> Result<Disk, StorageError> {
        let (size_bytes, (free, reserve)) = (self.0.disk.size()?, self.measure()?);
        Ok(Disk {
            size_bytes,
            usable_bytes: size_bytes.saturating_sub(reserve),
            used_bytes: size_bytes.saturating_sub(free),
        })
    }

    /// The free bytes beyond the reserve.
    pub(crate) fn usable(&self) -> Option<u64> {
        let (free, reserve) = self.measure().ok()?;
        Some(free.saturating_sub(reserve))
    }

    /// The current directories of the stores.
    pub(super) fn directories(&self) -> Vec<PathBuf> {
        let stores = self.0.stores.iter().filter_map(Weak::upgrade);
        stores.map(|store| store.inner().path().to_owned()).collect()
    }

    pub(crate) fn set_releasing(&self, bytes: u64) {
        self.0.releasing.store(bytes, Ordering::Relaxed);
    }

    /// Returns the combined statistics of the log and state stores; `None` once stopped.
    #[must_use]
    pub fn stats(&self) -> Option<RocksStats> {
        let [log, state] = self.0.stores.each_ref().map(Weak::upgrade);
        Some(pliantdb_storage::internal::node::stats([&*log?, &*state?]))
    }

    /// The free space level, and the error that writes would get.
    fn level(&self) -> (FreeSpaceLevel, Option<StorageError>) {
        match (self.check(0, false), self.check(0, true)) {
            (Ok(()), _) => (FreeSpaceLevel::Sufficient, None),
            (Err(error), Ok(())) => (FreeSpaceLevel::Low, Some(error)),
            (Err(error), Err(_)) => (FreeSpaceLevel::Exhausted, Some(error)),
        }
    }

    /// Reclaims space in each store that was written since the last time. Returns the stores' current batch numbers.
    fn reclaim(&self, reclaimed_at: [BatchNumber; 2]) -> [BatchNumber; 2] {
        let stores = self.0.stores.each_ref().map(Weak::upgrade);
        let written = stores
            .each_ref()
            .map(|store| store.as_ref().map_or(0, |store| store.written()));
        for ((store, written), reclaimed_at) in stores.iter().flatten().zip(written).zip(reclaimed_at) {
            if written != reclaimed_at
                && let Err(error) = store.make_room()
            {
                tracing::debug!(%error, "failed to reclaim disk space");
            }
        }
        written
    }
}

/// Reports free space to the node until it stops.
pub(crate) async fn watch_disk_space(handle: Handle<StateStore>, disk_space: DiskSpaceMonitor) {
    let (mut before, mut reclaimed_at) = (FreeSpaceLevel::Sufficient, [0; 2]);
    loop {
        let monitor = disk_space.clone();
        let check = spawn_blocking(move || {
            // Not only in the maintenance of the table files, which can wait minutes for a compaction.
            for store in monitor.0.stores.iter().filter_map(Weak::upgrade) {
                store.inner().release_iterators();
            }
            let (level, reason) = monitor.level();
            let reclaimed_at = match level {
                FreeSpaceLevel::Sufficient => reclaimed_at,
                FreeSpaceLevel::Low | FreeSpaceLevel::Exhausted => monitor.reclaim(reclaimed_at),
            };
            (level, reason, reclaimed_at)
        });
        let Ok((current, reason, reclaimed_now)) = check.await else {
            return;
        };
        reclaimed_at = reclaimed_now;
        match (before, &reason) {
            (FreeSpaceLevel::Sufficient, Some(error)) => {
                tracing::error!(%error, "low disk space; rejecting writes");
            }
            (FreeSpaceLevel::Low | FreeSpaceLevel::Exhausted, None) => {
                tracing::info!("disk space recovered; accepting writes");
            }
            _ => {}
        }
        // Repeat while space is short: the node frees space as its writes become durable.
        if (current != before || current != FreeSpaceLevel::Sufficient)
            && handle.set_disk_space(current).is_err()
        {
            return;
        }
        before = current;
        sleep(CHECK_INTERVAL).await;
    }
}
