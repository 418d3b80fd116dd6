//! Runs `find` on a snapshot of all shards.

use std::sync::Arc;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Consistency, GroupId, Response};
use pliantdb_query::Replay;
use pliantdb_query::admin::FindRequest;

use super::ordering::position;
use super::replay::Computation;
use super::session::Session;
use crate::cluster::router::{Router, now_ms};
use crate::execution::work::{Output, Served};

impl Router {
    pub(super) async fn find_in_shards(
        self: &Arc<Self>,
        first: GroupId,
        request: &FindRequest,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        let _permit = self.executor.permits.find(&self.database_of(first)?).await;
        let declared = Box::pin(self.fetch_declared(first, consistency)).await?;
        let schema = declared.map(|declared| Arc::clone(&declared.schema));
        let snapshot = Box::pin(self.snapshot_for_queries(first, None, consistency)).await?;
        let (request, now) = (request.clone(), now_ms());
        let find = Computation::new(None, move |reads: &Replay| {
            request.run(schema.as_deref(), now, reads)
        });
        let body = Session::Snapshot(&snapshot).replay(&find, None).await??;
        let output = Output::Response(Response::Called(Ok(body)));
        Ok((output, Some(position(&snapshot.map, snapshot.bounds.last_write))))
    }
}
