//! Runs the calls of endpoints that write. A call queues on the leader of its *home*, the shard that its first change
//! belongs to. Calls on one document then meet in one queue, and that document is never locked across a round trip.
//!
//! The queue is above the router. It plans a call with the router's reads, and commits it as an ordinary transaction.

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Change, Consistency, Error, GroupId, Position, Request};
use pliantdb_query::{Call, CombinedWrites};
use pliantdb_storage::AsyncDatabase;

use super::ClusterNode;
use crate::cluster::router::{Group, Router};
use crate::execution::work::{RequestOptions, Served, Work};
use crate::execution::write_calls::CallTarget;

impl ClusterNode {
    /// Runs a client's call on the leader of its home, which may be this node. `first` is the database's first group.
    pub(super) async fn write_call(
        &self,
        first: GroupId,
        call: Call,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        let queue_here = |home: Arc<Group>| self.queue_call(home, call.clone(), consistency);
        self.router
            .route_call(first, &call, consistency, queue_here)
            .await
    }

    /// Queues a call on this node, and waits until it is committed. Fails with [`Failure::NotLeader`] unless this node
    /// leads `home`.
    pub(super) async fn queue_call(
        &self,
        home: Arc<Group>,
        call: Call,
        consistency: Consistency,
    ) -> Result<Served, Failure> {
        let replica = self.router.replica(&home);
        let shard = replica.database_for_calls(consistency).await?;
        let target = RoutedTarget {
            router: Arc::clone(&self.router),
            first: replica.shard_map()?.first,
            shard: shard.clone(),
        };
        match self.write_calls.run(&shard, Arc::new(target), call).await {
            Ok((output, position)) => Ok((output, position.or_else(|| replica.position()))),
            // Nothing was written.
            Err(Error::Closed) => Err(Failure::NotLeader(None)),
            // Nothing was written either, and a healthier replica takes over the leadership.
            Err(Error::Corrupt(_)) => Err(Failure::retryable("the leader's replica is damaged".to_owned())),
            Err(error) => Err(error.into()),
        }
    }
}

struct RoutedTarget {
    router: Arc<Router>,
    /// The database's first group.
    first: GroupId,
    /// This node's replica of the home.
    shard: AsyncDatabase,
}

impl CallTarget for RoutedTarget {
    fn plan(&self, calls: Vec<Call>) -> BoxFuture<'_, Result<CombinedWrites, Error>> {
        Box::pin(self.router.plan_calls(self.first, &self.shard, calls))
    }

    fn commit(&self, changes: Vec<Change>) -> BoxFuture<'_, Result<Option<Position>, Error>> {
        Box::pin(async move {
            let work = Work::Request(Request::Transact(changes));
            match self
                .router
                .execute(self.first, work, RequestOptions::default())
                .await
            {
                Ok((_, position)) => Ok(position),
                // `Error::Closed` would tell the caller that nothing was written.
                Err(Failure::Rejected(error @ Error::Closed)) => {
                    Err(Failure::Ambiguous(error.to_string()).into())
                }
                Err(failure) => Err(failure.into()),
            }
        })
    }
}
