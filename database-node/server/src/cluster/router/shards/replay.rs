//! Runs synchronous code of the query crate on several shards, without a thread that waits for them.
//!
//! The code stops at its first read that has no result yet. The loop fetches that read, and runs the code again from its start.
//! A cascading delete resumes instead, as [`Replay::run`] describes.

use std::ops::ControlFlow;
use std::sync::Arc;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::GroupId;
use pliantdb_query::{Partial, Read, Replay, Schema};
use pliantdb_storage::internal::shard::{INLINE_BYTES, ShardRead, ShardResponse};
use pliantdb_storage::internal::workers;

use super::declared::Declared;
use super::session::Session;
use super::work::unexpected;

type Run<T> = dyn Fn(&mut Replay) -> ControlFlow<T, Read> + Send + Sync;

/// Computes a result from the reads so far. It must request the same reads whenever it is given the same results.
pub(super) struct Computation<T> {
    run: Arc<Run<T>>,
    /// Whether it needs no blocking thread while the results of its reads are small.
    pub(super) is_cheap: bool,
}

impl<T: 'static> Computation<T> {
    /// `schema` is the one that `compute` uses, if it can delete documents.
    pub(super) fn new(
        schema: Option<Arc<Schema>>,
        compute: impl Fn(&Replay) -> T + Send + Sync + 'static,
    ) -> Self {
        Self {
            run: Arc::new(move |replay: &mut Replay| replay.run(schema.as_deref(), &compute)),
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
        let (mut replay, database) = (Replay::default(), self.router().database_of(self.map().first)?);
        loop {
            let is_cheap = computation.is_cheap && replay.bytes() <= INLINE_BYTES;
            let inline = is_cheap
                .then(|| workers::try_query_inline(&database, || Some((computation.run)(&mut replay))));
            let progress;
            (progress, replay) = match inline.flatten() {
                Some(progress) => (progress, replay),
                None => {
                    let run = Arc::clone(&computation.run);
                    workers::run(&database, move || Ok((run(&mut replay), replay))).await?
                }
            };
            let read = match progress {
                ControlFlow::Break(result) => return Ok(result),
                ControlFlow::Continue(read) => read,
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
