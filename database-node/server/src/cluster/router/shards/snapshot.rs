//! A snapshot of several shards at one timestamp. Each shard's part is held by a node with a replica.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::Freshness;
use pliantdb_cluster::routing::Failure;
use pliantdb_cluster_transport::Pool;
use pliantdb_core::{Consistency, DatabaseName, Error, GroupId, Query, Timestamp};
use pliantdb_storage::AsyncDatabase;
use pliantdb_storage::internal::shard::{
    Bounds, Monitor, Partitioner, ShardOperation, ShardOutcome, ShardRead, ShardResponse, ShardSnapshot,
};
use pliantdb_storage::internal::{StateStore, workers};
use tokio::time::{Instant, sleep};

use super::ordering::wait_for_status;
use super::work::{shard_of, unexpected};
use super::{Purpose, ShardOutput, ShardWork};
use crate::cluster::router::{Replica, Router, rpc};
use crate::execution::executor::{MAX_PAGE_BYTES, too_large};

/// How long a client's snapshot waits for view builds. Longer than on a single shard, because even an empty view's build
/// ends with a transaction over all shards.
const VIEW_BUILD_TIMEOUT: Duration = Duration::from_secs(5);
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One shard's part, on this node.
pub(crate) struct OpenSnapshot {
    group: GroupId,
    database: DatabaseName,
    pub(crate) snapshot: ShardSnapshot<StateStore>,
}

impl OpenSnapshot {
    pub(super) fn bounds(&self) -> Bounds {
        self.snapshot.bounds()
    }

    /// Seals the part at `at` if it is not sealed yet, and executes `read` if there is one.
    pub(crate) async fn read(
        self: Arc<Self>,
        router: &Arc<Router>,
        at: Timestamp,
        read: Option<ShardRead>,
    ) -> Result<Option<ShardResponse>, Failure> {
        if !self.snapshot.is_sealed() {
            router
                .resolve_until(self.group, self.snapshot.monitor(), at)
                .await?;
        }
        let database = self.database.clone();
        let execute = move || {
            if !self.snapshot.seal(at) {
                return Err(Failure::retryable(
                    "the database's views changed while the snapshot was taken".to_owned(),
                ));
            }
            match read
                .map(|read| self.snapshot.read(read, MAX_PAGE_BYTES))
                .transpose()?
            {
                Some(ShardResponse::TooLarge) => Err(too_large().into()),
                response => Ok(response),
            }
        };
        workers::run(&database, move || Ok(execute())).await?
    }
}

impl Router {
    /// Waits until the local replica has every write that commits at or before `at`.
    pub(crate) async fn resolve_until(
        self: &Arc<Self>,
        group: GroupId,
        monitor: &Monitor,
        at: Timestamp,
    ) -> Result<(), Failure> {
        self.close_until(group, monitor, at).await?;
        wait_for_status(monitor, |status| status.resolved() >= at).await
    }

    /// Waits until the local replica has every entry that will ever have a timestamp up to `at`.
    pub(super) fn close_until<'r>(
        self: &'r Arc<Self>,
        group: GroupId,
        monitor: &'r Monitor,
        at: Timestamp,
    ) -> BoxFuture<'r, Result<(), Failure>> {
        if monitor.status().closed() >= at {
            return Box::pin(async { Ok(()) });
        }
        Box::pin(async move {
            let (position, ShardOutcome::Done(promised)) =
                self.propose_to(group, ShardOperation::Advance { to: at }).await?
            else {
                return Err(unexpected());
            };
            if !self.handle.has_position(group, position) {
                // A follower applies entries promptly only if a read waits for them.
                self.replica(&self.groups.get(group))
                    .wait_for(Freshness::AtLeast(position))
                    .await?
                    .map_err(|refusal| Failure::retryable(refusal.to_string()))?;
            }
            monitor.record_promise(promised);
            Ok(())
        })
    }
}

impl Replica<'_> {
    /// Opens this replica's part. The caller has passed the read barrier.
    pub(crate) async fn open_snapshot(
        self,
        database: &AsyncDatabase,
        purpose: Purpose,
    ) -> Result<Arc<OpenSnapshot>, Failure> {
        self.router.executor.metrics.shard_snapshots.inc();
        let documents = if let Purpose::Documents(collection, ids) = &purpose {
            Some((collection, ids.as_slice()))
        } else {
            None
        };
        Self::wait_for_locks(database, documents).await?;
        let shard = shard_of(database.blocking())?;
        // With `shardBy`, an id stands for all documents with its prefix.
        if documents
            .is_some_and(|(collection, _)| shard.state().is_ok_and(|state| state.has_shard_by(collection)))
        {
            let earlier = shard.monitor().status().locks;
            wait_for_status(shard.monitor(), |status| {
                !earlier
                    .transactions()
                    .any(|(transaction, _)| status.locks.contains(transaction))
            })
            .await?;
        }
        let open = |query: Option<Query>| {
            database.read(move |database| shard_of(database)?.open_snapshot(query.as_ref()))
        };
        let opened = match purpose {
            Purpose::Scan | Purpose::Documents(..) => open(None).await,
            Purpose::View(query) => {
                let mut retry = database.view_retry();
                loop {
                    if let Some(opened) = retry.settle(open(Some(query.clone())).await).await {
                        break opened;
                    }
                }
            }
            Purpose::Anything => {
                let deadline = Instant::now() + VIEW_BUILD_TIMEOUT;
                while database.blocking().has_views_to_build()? && Instant::now() < deadline {
                    sleep(VIEW_POLL_INTERVAL).await;
                }
                database
                    .run(|database| {
                        database.refresh();
                        shard_of(database)?.open_snapshot(None)
                    })
                    .await
            }
        };
        match opened {
            Err(Error::Closed) => Err(Failure::retryable("the local replica was replaced".to_owned())),
            opened => Ok(Arc::new(OpenSnapshot {
                group: self.group.id,
                database: database.blocking().name().clone(),
                snapshot: opened?,
            })),
        }
    }
}

/// A part that another node holds. Dropping it releases the part.
struct RemotePart {
    router: Arc<Router>,
    node: NodeId,
    number: u64,
    runtime: tokio::runtime::Handle,
}

impl Drop for RemotePart {
    fn drop(&mut self) {
        let (router, node, number) = (Arc::clone(&self.router), self.node, self.number);
        // If this fails, the part expires.
        self.runtime.spawn(async move {
            router
                .peers
                .call(node, &rpc::ReleaseShardSnapshot { number })
                .await
        });
    }
}

enum Part {
    Local(Arc<OpenSnapshot>),
    Remote(RemotePart),
}

pub(crate) struct ClusterSnapshot {
    pub(super) router: Arc<Router>,
    pub(super) map: Arc<ShardMap>,
    /// The catalog may no longer have it, because a snapshot outlives its database.
    database: DatabaseName,
    parts: Vec<(GroupId, Part)>,
    pub(super) bounds: Bounds,
}

impl ClusterSnapshot {
    /// Opens the parts of `groups`. The first read of each seals it, at the latest write among all of them.
    pub(super) async fn open(
        router: &Arc<Router>,
        map: &Arc<ShardMap>,
        groups: &[GroupId],
        purpose: &Purpose,
        consistency: Consistency,
    ) -> Result<Self, Failure> {
        let open = |(slots, group)| async move {
            let ShardOutput::Opened { node, number, bounds } = router
                .call_shard(
                    (Some(slots), group),
                    ShardWork::Open(purpose.clone()),
                    consistency,
                )
                .await?
            else {
                return Err(unexpected());
            };
            let part = if node == router.node {
                Part::Local(router.shard_snapshots.remove(number).ok_or(Error::Closed)?)
            } else {
                Part::Remote(RemotePart {
                    router: Arc::clone(router),
                    node,
                    number,
                    runtime: tokio::runtime::Handle::current(),
                })
            };
            Ok(((group, part), bounds))
        };
        let (parts, bounds): (_, Vec<_>) = try_join_all(
            map.ranges()
                .into_iter()
                .filter(|(_, group)| groups.contains(group))
                .map(open),
        )
        .await?
        .into_iter()
        .unzip();
        let bounds = bounds.into_iter().fold(Bounds::default(), Bounds::max);
        Ok(Self {
            router: Arc::clone(router),
            map: Arc::clone(map),
            database: router.database_of(map.first)?,
            parts,
            bounds,
        })
    }

    /// The groups that have a part, in slot order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.parts.iter().map(|(group, _)| *group)
    }

    /// Seals all parts, and has their nodes hold them for at least `lifetime` from now.
    pub(crate) async fn hold(&self, lifetime: Duration) -> Result<(), Failure> {
        try_join_all(self.parts.iter().map(|(_, part)| self.call(part, None, lifetime)))
            .await
            .map(drop)
    }

    pub(crate) async fn read_part(&self, group: GroupId, read: ShardRead) -> Result<ShardResponse, Failure> {
        let (_, part) = self
            .parts
            .iter()
            .find(|(other, _)| *other == group)
            .ok_or_else(unexpected)?;
        self.call(part, Some(read), Duration::ZERO)
            .await?
            .ok_or_else(unexpected)
    }

    async fn call(
        &self,
        part: &Part,
        read: Option<ShardRead>,
        lifetime: Duration,
    ) -> Result<Option<ShardResponse>, Failure> {
        let at = self.bounds.last_write;
        match part {
            Part::Local(open) => Arc::clone(open).read(&self.router, at, read).await,
            Part::Remote(RemotePart { node, number, .. }) => {
                let request = rpc::ReadShardSnapshot {
                    number: *number,
                    at,
                    read,
                    lifetime,
                };
                let _permit = self
                    .router
                    .peers
                    .read_permit(*node, Pool::ShardRead, &self.database)
                    .await;
                // A read changes nothing, whatever became of it.
                self.router
                    .peers
                    .call(*node, &request)
                    .await
                    .map_err(|failure| match failure {
                        Failure::Ambiguous(reason) => Failure::retryable(reason),
                        failure => failure,
                    })
            }
        }
    }
}
