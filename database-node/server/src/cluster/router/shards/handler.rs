//! The blocking bridge: gives custom API handlers and schema commands a database that reaches all shards.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use pliantdb_cluster::routing::Failure;
use pliantdb_core::{Body, CollectionName, Consistency, Error, GroupId, Request, RequestId, Response};
use pliantdb_query::{Call, Partial, Read, Writes};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::FeedHistory;
use pliantdb_storage::internal::shard::{RoutedSnapshot, ShardRouter};
use tokio::runtime::Handle;

use super::Purpose;
use super::session::Session;
use crate::cluster::router::{Replica, Router};
use crate::execution::work::{DeclaredWork, Output, RequestOptions, Work};

struct BlockingRouter {
    router: Arc<Router>,
    /// The database's first group.
    first: GroupId,
    history: FeedHistory,
    runtime: Handle,
}

impl Replica<'_> {
    pub(in crate::cluster::router) fn whole_database(
        self,
        shard: &AsyncDatabase,
    ) -> Result<AsyncDatabase, Failure> {
        let history = self.router.catalog()?.feed_history(self.group.id);
        let router = BlockingRouter {
            router: Arc::clone(self.router),
            first: self.shard_map()?.first,
            history: history.ok_or(Failure::NotLeader(None))?,
            runtime: Handle::current(),
        };
        Ok(shard.blocking().with_router(Arc::new(router)).into())
    }
}

/// Unlike `block_on`, this also works on a thread that runs the handler's own runtime.
fn wait<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Error> {
    let (done, result) = sync_channel(1);
    runtime.spawn(async move { done.send(work.await).is_ok() });
    Ok(result.recv().map_err(|_| Error::Closed)??)
}

impl BlockingRouter {
    fn run(&self, work: Work, id: Option<RequestId>) -> Result<Output, Error> {
        let (router, first, options) = (
            Arc::clone(&self.router),
            self.first,
            RequestOptions {
                id,
                ..RequestOptions::default()
            },
        );
        wait(&self.runtime, async move {
            Ok(router.execute(first, work, options).await?.0)
        })
    }
}

impl ShardRouter for BlockingRouter {
    fn execute(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        self.run(Work::Request(request), id)?.into_response()
    }

    fn collections(&self) -> Result<Vec<CollectionName>, Error> {
        match self.run(Work::Collections, None)? {
            Output::Collections(names) => Ok(names),
            _ => Err(Error::unexpected_response()),
        }
    }

    fn snapshot(&self) -> Result<RoutedSnapshot, Error> {
        let (router, first, runtime) = (Arc::clone(&self.router), self.first, self.runtime.clone());
        let taking = async move {
            router
                .snapshot_shards(
                    first,
                    Purpose::Anything,
                    Consistency::default(),
                    router.snapshot_lifetime,
                )
                .await
        };
        let (snapshot, history) = (Arc::new(wait(&runtime, taking)?), self.history);
        Ok(Arc::new(move |request| {
            let (snapshot, request) = (Arc::clone(&snapshot), history.import(request)?);
            Ok(history.export(wait(&runtime, async move { snapshot.read(request).await })?))
        }))
    }

    fn feed_history(&self) -> FeedHistory {
        self.history
    }

    fn run_read(&self, call: &Call) -> Result<Body, Error> {
        match self.run(Work::Declared(DeclaredWork::Call(call.clone())), None)? {
            Output::Response(Response::Called(Ok(body))) => Ok(body),
            _ => Err(Error::unexpected_response()),
        }
    }

    fn plan(&self, call: &Call) -> Result<Writes, Error> {
        match self.run(Work::Declared(DeclaredWork::Plan(call.clone())), None)? {
            Output::Planned(writes) => Ok(writes),
            _ => Err(Error::unexpected_response()),
        }
    }

    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        let (router, first, read) = (Arc::clone(&self.router), self.first, read.clone());
        wait(&self.runtime, async move {
            let snapshot = router
                .snapshot_for_queries(first, None, Consistency::default())
                .await?;
            Session::Snapshot(&snapshot).read_all(&read).await
        })
    }
}
