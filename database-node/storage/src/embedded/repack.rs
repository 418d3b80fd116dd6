//! Drives the repack of a standalone database.

use std::ops::ControlFlow;
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::Error;

use crate::embedded::asynchronous::AsyncDatabase;
use crate::embedded::database::Database;
use crate::engine::standalone::Standalone;
use crate::layout::shard::Shard;
use crate::sharding::replica::estimate_size;
use crate::store::OrderedStore;
use crate::store::encrypted::StateStore;

/// The delay of a step while compactions are behind.
const STALL_BACKOFF: Duration = Duration::from_millis(100);

/// The result of [`Database::repack`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepackReport {
    /// The number of segments that the database had. It now has one.
    pub segments_before: usize,
    /// The bytes rewritten, including those of an interrupted repack that this one resumed.
    pub bytes: u64,
}

impl Database {
    /// The number of key ranges that store this database, or this shard. An ordered read seeks once in each.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], and [`Error::Closed`] if the replica was removed.
    pub fn segment_count(&self) -> Result<usize, Error> {
        Ok(self.state()?.segments.active().len())
    }

    /// Rewrites a database from an earlier release or a sharded cluster into one segment, which makes ordered reads and
    /// index lookups faster. It does nothing if the database already has that layout.
    ///
    /// Reads and writes continue, and the repack takes at most half of the writer's time. It needs free space for a second
    /// copy of the database. After a crash, another call resumes it. Once it has begun, earlier releases refuse the directory.
    ///
    /// # Errors
    /// [`Error::DiskFull`], which discards the partial copy, and any write error. [`Error::Invalid`] on a cluster's replica.
    pub fn repack(&self) -> Result<RepackReport, Error> {
        let mut resumed = Instant::now();
        self.repack_with(|_| {
            thread::sleep(resumed.elapsed());
            resumed = Instant::now();
            ControlFlow::Continue(())
        })
    }

    /// Like [`Database::repack`], but paced by `progress`, which gets the bytes rewritten so far between steps. A break pauses
    /// the repack with [`Error::Closed`].
    #[doc(hidden)]
    pub fn repack_with(&self, progress: impl FnMut(u64) -> ControlFlow<()>) -> Result<RepackReport, Error> {
        let storage = self.storage().ok_or_else(|| {
            Error::Invalid(format!(
                "the database {} belongs to a cluster, which repacks it in a rebalancing plan; approve that plan instead",
                self.name()
            ))
        })?;
        let result = self.run_repack(storage.standalone(), progress);
        if let Err(error) = self.engine.store.inner().reclaim() {
            tracing::warn!(%error, "Failed to free disk space after a repack; compactions will free it");
        }
        result
    }

    fn run_repack(
        &self,
        Standalone { writer, disk, .. }: &Standalone<StateStore>,
        mut progress: impl FnMut(u64) -> ControlFlow<()>,
    ) -> Result<RepackReport, Error> {
        let (state, store) = (self.state()?, self.engine.store.as_ref());
        let segments = &state.segments;
        let mut report = RepackReport {
            segments_before: segments.active().len(),
            bytes: 0,
        };
        let is_packed = matches!(segments.active(), [only] if only.is_packed());
        if !is_packed && segments.filling().is_empty() {
            let size = estimate_size(
                store,
                &Shard::new(self.name().clone(), state.entry, segments.extent().range()),
            )?
            .bytes;
            // The quarter is for compactions.
            disk.check(store.unflushed() + size + size / 4)?;
        }
        while let Some(repack) = writer.advance_repack(self.name())? {
            let state = self.state()?;
            if repack.is_copied {
                self.engine.views().refresh_outputs(&state);
            }
            report.bytes = repack.copied_bytes;
            if progress(report.bytes).is_break() {
                return Err(Error::Closed);
            }
            if store.is_near_write_stall() {
                thread::sleep(STALL_BACKOFF);
            }
        }
        Ok(report)
    }
}

impl AsyncDatabase {
    /// Async version of [`Database::repack`]. Dropping the future does not stop the repack.
    ///
    /// # Errors
    /// As [`Database::repack`].
    pub async fn repack(&self) -> Result<RepackReport, Error> {
        self.run(Database::repack).await
    }
}
