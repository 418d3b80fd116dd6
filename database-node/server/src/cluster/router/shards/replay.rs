//! Runs synchronous code of the query crate on several shards, without a thread that waits for them.
//!
//! The code stops at its first read that has no result yet. The loop fetches that read, and runs the code again from its start.

use std::sync::Arc;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Error, GroupId};
use pliantdb_query::{Partial, Read, Replay};
use pliantdb_storage::internal::shard::{INLINE_BYTES, ShardRead, ShardResponse};
use tokio::task::spawn_blocking;

use super::declared::Declared;
use super::session::Session;
use super::work::unexpected;

/// Computes a result from the reads so far. It must request the same reads whenever it is given the same results.
pub(super) struct Computation<T> {
    run: Arc<dyn Fn(&Replay) -> T + Send + Sync>,
    /// Whether it needs no blocking thread while the results of its reads are small.
    pub(super) is_cheap: bool,
}

impl<T> Computation<T> {
    pub(super) fn new(run: impl Fn(&Replay) -> T + Send + Sync + 'static) -> Self {
        Self {
            run: Arc::new(run),
            is_cheap: false,
        }
    }
}

impl Session<'_> {
    /// Runs a computation until it has all its reads. With `declared`, a read goes only to the shards that can have its
    /// documents.
    pub(super) async fn replay<T: Send + 'static>(
        &mut self,
        computation: &Computation<T>,
        declared: Option<&Arc<Declared>>,
    ) -> Result<T, Failure> {
        let mut replay = Replay::default();
        loop {
            let result;
            (result, replay) = if computation.is_cheap && replay.bytes() <= INLINE_BYTES {
                ((computation.run)(&replay), replay)
            } else {
                let run = Arc::clone(&computation.run);
                spawn_blocking(move || (run(&replay), replay))
                    .await
                    .map_err(|_| Error::Closed)?
            };
            let Some(read) = replay.take_missing() else {
                return Ok(result);
            };
            let partials = match declared {
                Some(declared) => self.select(declared, read.clone()).await?,
                None => self.read_all(&read).await?,
            };
            replay.insert(&read, partials);
        }
    }

    pub(super) async fn read_all(&mut self, read: &Read) -> Result<Vec<Partial>, Failure> {
        let groups = self.map().groups().collect();
        self.read_groups(groups, read).await
    }

    pub(super) async fn read_groups(
        &mut self,
        groups: Vec<GroupId>,
        read: &Read,
    ) -> Result<Vec<Partial>, Failure> {
        let reads = groups
            .into_iter()
            .map(|group| (group, ShardRead::Declared(read.clone())))
            .collect();
        let responses = self.read(reads).await?;
        let partial = |response| match response {
            ShardResponse::Declared(partial) => Ok(partial),
            _ => Err(unexpected()),
        };
        responses.into_iter().map(partial).collect()
    }
}
