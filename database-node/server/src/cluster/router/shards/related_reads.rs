//! Prepares a write that must read other documents first, such as a delete that cascades.

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_core::{Consistency, Error, GroupId, Operation, Request, RequestId};
use pliantdb_query::{Additions, Replay};
use pliantdb_storage::AsyncDatabase;

use super::replay::Computation;
use super::session::Session;
use crate::cluster::router::Router;

impl Router {
    /// Like [`AsyncDatabase::prepare`] on `shard`, with the reads from a snapshot of all shards. Boxed, because those reads
    /// go through the replica that is preparing the write.
    pub(in crate::cluster::router) fn prepare_across_shards<'r>(
        self: &'r Arc<Self>,
        first: GroupId,
        shard: &AsyncDatabase,
        request: Request,
        id: Option<RequestId>,
    ) -> BoxFuture<'r, Result<(Operation, Additions), Error>> {
        let shard = shard.blocking().clone();
        // A read can name an inserted document, so every run must generate the same ids.
        let id_seed = RequestId::new(shard.now_ms(), rand::random());
        Box::pin(async move {
            let _permit = self.executor.permits.related_reads(shard.name()).await;
            let prepare = Computation::new(shard.declared_schema()?, move |reads: &Replay| {
                shard.prepare_with(request.clone(), id, reads, id_seed)
            });
            let snapshot = self
                .snapshot_for_queries(first, None, Consistency::default())
                .await?;
            Session::Snapshot(&snapshot).replay(&prepare, None).await?
        })
    }
}
