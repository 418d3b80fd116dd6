//! Tunes the stores to the node's workload, and frees the space of removed shards and log entries.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use pliantdb_cluster::Node;
use pliantdb_cluster_driver::{Handle, MetaView};
use pliantdb_storage::internal::StateStore;
use pliantdb_storage::internal::store::Workload;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::changes::inspect;
use crate::resources::disk_space::DiskSpaceMonitor;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long an activity counts after its end. Meanwhile the source of a move drops its files, and the next move starts.
const HOLD: Duration = Duration::from_secs(4);
/// More bytes of batches in one interval are bulk writes.
const BULK_BYTES: u64 = Workload::BULK_BYTES_PER_SECOND * INTERVAL.as_secs();

/// The parts of the [`Workload`] that the server reports.
#[derive(Default)]
pub(crate) struct BackupActivity {
    pub(crate) has_exports: AtomicBool,
    pub(crate) is_archiving: AtomicBool,
}

/// The bytes written to each store.
#[derive(Default)]
struct Written {
    state: u64,
    log: u64,
}

impl Written {
    /// A repack ends with a burst of copies, which are not in the log. They must not start a compaction of the data that it is
    /// about to drop. The repack slows down by itself before a write stall.
    fn is_bulk_since(&self, before: &Self, is_repacking: bool) -> bool {
        self.state > before.state + BULK_BYTES && (!is_repacking || self.log > before.log + BULK_BYTES / 2)
    }
}

/// Runs until the store closes. A separate task, because a compaction of the state can take minutes.
pub(crate) async fn maintain_log(
    handle: Handle<StateStore>,
    log: Weak<StateStore>,
    disk_space: DiskSpaceMonitor,
    backups: Arc<BackupActivity>,
) {
    while let Some(log) = log.upgrade() {
        if handle
            .meta_view()
            .borrow()
            .meta
            .as_ref()
            .is_some_and(|meta| meta.is_upgraded())
        {
            log.inner().enable_value_files();
        }
        let (disk_space, has_exports) = (disk_space.clone(), backups.has_exports.load(Ordering::Relaxed));
        let maintain = move || {
            let tuned = log
                .inner()
                .tune_log(disk_space.usable().unwrap_or(0), has_exports);
            log.inner().reclaim().and(tuned)
        };
        if let Ok(Err(error)) = spawn_blocking(maintain).await {
            tracing::warn!(%error, "Maintenance of the log files failed");
        }
        sleep(INTERVAL).await;
    }
}

/// Runs until the store closes.
pub(crate) async fn maintain_files(
    handle: Handle<StateStore>,
    store: Weak<StateStore>,
    disk_space: DiskSpaceMonitor,
    backups: Arc<BackupActivity>,
) {
    let (mut last_move, mut last_repack, mut last_bulk_write) = (None, None, None);
    let mut written = Written::default();
    let hold = |last: &mut Option<Instant>, is_active: bool| {
        *last = is_active.then(Instant::now).or(*last);
        last.is_some_and(|at| at.elapsed() < HOLD)
    };
    while let Some(store) = store.upgrade() {
        let mut view = handle.meta_view();
        let was_moving = is_moving(&view.borrow());
        let is_repacking = was_moving && inspect(&handle, Node::is_repacking).await.unwrap_or(false);
        let current = Written {
            state: store.inner().batch_bytes(),
            log: handle.log_counters().bytes,
        };
        let is_bulk = current.is_bulk_since(&written, hold(&mut last_repack, is_repacking));
        // A restore ingests tables like a move. One that is abandoned must not defer compaction.
        let is_loading = is_restoring(&view.borrow()) && current.log > written.log + BULK_BYTES / 2;
        written = current;
        let workload = Workload {
            has_moves: hold(&mut last_move, was_moving || is_loading),
            has_bulk_writes: hold(&mut last_bulk_write, is_bulk),
            has_exports: backups.has_exports.load(Ordering::Relaxed),
            is_archiving: backups.is_archiving.load(Ordering::Relaxed),
        };
        let disk_space = disk_space.clone();
        let maintain = move || {
            // Tuning writes a file. On a full disk that fails, and space must still be reclaimed.
            let tuned = store.inner().tune(disk_space.usable().unwrap_or(0), workload);
            store.inner().reclaim().and(tuned)
        };
        if let Ok(Err(error)) = spawn_blocking(maintain).await {
            tracing::warn!(%error, "Maintenance of the table files failed");
        }
        tokio::select! {
            () = sleep(INTERVAL) => {}
            // A split flushes the store, which must not start a compaction.
            Ok(_) = view.wait_for(is_moving), if !was_moving => {}
        }
    }
}

fn is_restoring(view: &MetaView) -> bool {
    view.meta
        .as_ref()
        .is_some_and(|meta| meta.restoring().next().is_some())
}

pub(super) fn is_moving(view: &MetaView) -> bool {
    view.meta
        .as_ref()
        .is_some_and(|meta| !meta.rebalancing().moves.is_empty() || !meta.resharding().transfers.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_through_the_log_are_bulk_writes_during_a_repack() {
        let is_bulk = |state: u64, log: u64, is_repacking| {
            let (state, log) = (state << 20, log << 20);
            Written { state, log }.is_bulk_since(&Written::default(), is_repacking)
        };
        assert!(is_bulk(8, 1, false));
        assert!(!is_bulk(8, 1, true));
        assert!(is_bulk(8, 4, true));
        assert!(!is_bulk(3, 3, true));
    }
}
