//! The request router of a cluster node. It finds the replica that can execute a request, and retries until one has.
//!
//! A write takes this path:
//!
//! 1. [`Router::execute`] asks [`Route`] for a target, and calls that [`Shard`].
//! 2. A `peer` forwards the write to the leader. There it continues with step 3.
//! 3. The local `replica` has the storage prepare an operation, and proposes it to the consensus driver. The driver
//!    responds once the entry is synced on a quorum and applied.
//!
//! A read runs on the local replica after a `barrier`, or on another one if that replica is missing, lags or is damaged. Every
//! step fails with a [`Failure`]. For a database with several `shards`, that module chooses the groups.

mod barrier;
mod catalog;
mod demand;
mod groups;
mod peer;
mod peers;
mod read_queue;
mod remote_snapshot;
mod repeats;
mod replica;
mod request;
mod revocation;
pub(crate) mod rpc;
mod shards;
mod snapshot_registry;

use std::convert::identity;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::BoxFuture;
use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::node::{Freshness, LogPosition};
use pliantdb_cluster::routing::{Access, Attempt, Failure, LeaderCache, RETRY_TIMEOUT, Route};
use pliantdb_cluster_driver::Handle;
use pliantdb_core::access::Accounts;
use pliantdb_core::{
    CollectionName, Consistency, DocumentId, Error, GroupId, LatestPosition, Operation, Outcome, Position,
    Rejection, Request, RequestId, Response, Subslot,
};
use pliantdb_storage::internal::shard::{Partitioner, operation_slot};
use pliantdb_storage::internal::{Found, SharedAccounts, StateStore};
use pliantdb_storage::{AsyncDatabase, AsyncDatabaseSnapshot};

use crate::cluster::admin::Cluster;
use crate::execution::detach;
use crate::execution::executor::Executor;
use crate::execution::patch::Patch;
use crate::execution::work::{Output, RequestOptions, Served, Work};
use crate::security::accounts_lease::AccountsLease;
pub(crate) use catalog::Catalog;
use catalog::CatalogCache;
pub(crate) use groups::{Group, Groups};
use peer::Peer;
pub(crate) use peers::Peers;
pub(crate) use remote_snapshot::RemoteSnapshot;
use replica::Replica;
use request::RoutedRequest;
pub(crate) use revocation::Admission;
pub(crate) use shards::target::moved;
pub(crate) use shards::{ClusterSnapshot, OpenSnapshot, Purpose, ShardWork, shard_of};
use shards::{Coordinating, SchemaChange, target};
pub(crate) use snapshot_registry::SnapshotRegistry;

/// Every read across shards holds one per shard while it runs.
const MAX_SHARD_SNAPSHOTS: usize = 1 << 16;

pub(crate) struct Router {
    pub(crate) node: NodeId,
    pub(crate) handle: Handle<StateStore>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) peers: Peers,
    pub(crate) snapshots: SnapshotRegistry<AsyncDatabaseSnapshot>,
    pub(crate) shard_snapshots: SnapshotRegistry<Arc<OpenSnapshot>>,
    pub(crate) snapshot_lifetime: Duration,
    /// The copy that requests are authorized with. It follows the catalog.
    pub(crate) accounts: Arc<SharedAccounts>,
    pub(crate) accounts_lease: AccountsLease,
    coordinating: Coordinating,
    catalog: CatalogCache,
    executor: Arc<Executor>,
}

/// A replica of one group, on this node or another.
enum Shard<'r> {
    Local(Replica<'r>),
    Remote(Peer<'r>),
}

impl Shard<'_> {
    async fn execute(self, work: Work, options: RequestOptions) -> Result<Served, Failure> {
        match self {
            Self::Local(replica) => replica.execute(work, options).await,
            Self::Remote(peer) => Box::pin(peer.execute(work, options)).await,
        }
    }

    async fn propose(self, operation: Operation) -> Result<Result<Outcome, Rejection>, Failure> {
        match self {
            Self::Local(replica) => replica.propose(operation).await,
            Self::Remote(peer) => peer.propose(operation).await,
        }
    }

    async fn read_index(self, freshness: Freshness) -> Result<LogPosition, Failure> {
        match self {
            Self::Local(replica) => replica.read_index(freshness).await,
            Self::Remote(peer) => peer.read_index(freshness).await,
        }
    }
}

impl Router {
    pub(crate) fn new(
        node: NodeId,
        cluster: Arc<Cluster>,
        groups: Arc<Groups>,
        executor: Arc<Executor>,
        accounts: Accounts,
        snapshot_lifetime: Duration,
    ) -> Self {
        let handle = cluster.member().handle().clone();
        Self {
            node,
            catalog: CatalogCache::new(handle.meta_view()),
            handle,
            groups,
            peers: Peers::new(node, cluster),
            snapshots: SnapshotRegistry::new(),
            shard_snapshots: SnapshotRegistry::with_limit(MAX_SHARD_SNAPSHOTS),
            accounts: Arc::new(SharedAccounts::new(accounts)),
            accounts_lease: AccountsLease::new(RETRY_TIMEOUT),
            coordinating: Coordinating::default(),
            snapshot_lifetime,
            executor,
        }
    }

    pub(crate) fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        self.catalog.current()
    }

    /// This node's replica of a group, which may not exist.
    pub(crate) fn replica<'r>(self: &'r Arc<Self>, group: &'r Arc<Group>) -> Replica<'r> {
        Replica { router: self, group }
    }

    fn shard<'r>(self: &'r Arc<Self>, group: &'r Arc<Group>, attempt: Attempt) -> Shard<'r> {
        if attempt.target == self.node {
            Shard::Local(self.replica(group))
        } else {
            Shard::Remote(Peer {
                router: self,
                group,
                attempt,
            })
        }
    }

    /// Makes the attempts that `route` calls for, until one succeeds or the route gives up. `choose` picks the group for each
    /// attempt, or ends the retries. `new_id` returns the id for a write that needs one.
    async fn run_anywhere<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        access: Access,
        adjust: fn(Route) -> Route,
        new_id: impl Fn() -> RequestId,
        choose: impl Fn(&Catalog) -> Option<GroupId>,
        attempt: impl Fn(Arc<Group>, Attempt, &Catalog) -> F,
    ) -> Result<T, Failure> {
        let (started, mut catalog) = (Instant::now(), self.catalog()?);
        let mut group = self.groups.get(choose(&catalog).ok_or_else(target::moved)?);
        let mut route = adjust(Route::new(self.node, group.id, access));
        loop {
            let leaders = self.leaders(&group);
            // The leader is the healthiest voter.
            let avoids_damage = access == Access::Read
                && leaders.leader().is_some_and(|leader| leader != self.node)
                && self.handle.is_unreadable(group.id);
            let has_replica = group.has_replica() && !avoids_damage;
            if !has_replica {
                route.spread(&leaders, &catalog.meta, |node| {
                    self.peers.requests_in_flight(node)
                });
            }
            let next = route.next(&leaders, &catalog.meta, has_replica, &new_id);
            let failure = match attempt(Arc::clone(&group), next, &catalog).await {
                Ok(output) => {
                    route.succeeded(&mut group.hints().leaders);
                    return Ok(output);
                }
                Err(failure) => failure,
            };
            let delay = route.failed(failure.clone(), &mut group.hints().leaders, started.elapsed())?;
            // Detached tasks, such as a transaction's coordinator, would keep the data directory open while they retry.
            if self.groups.is_closed() {
                return Err(route.give_up(&Failure::retryable("the node is shutting down".to_owned())));
            }
            if !delay.is_zero() {
                Box::pin(self.catalog.wait_for_change(&catalog, delay)).await;
            }
            // The client may have repeated the write on another node, and had it rejected. The log does not remember
            // rejections, so a late attempt would take effect after that response.
            if matches!(access, Access::Write(_)) && detach::is_detached() {
                return Err(route.give_up(&failure));
            }
            catalog = self.catalog()?;
            group = self
                .groups
                .get(choose(&catalog).ok_or_else(|| route.give_up(&failure))?);
            route.retarget(group.id);
        }
    }

    /// Like [`Router::run_anywhere`], for a read from one group.
    async fn run<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        group: &Group,
        access: Access,
        adjust: fn(Route) -> Route,
        attempt: impl Fn(Attempt) -> F,
    ) -> Result<T, Failure> {
        let choose = |catalog: &Catalog| catalog.meta.group(group.id).map(|_| group.id);
        self.run_anywhere(
            access,
            adjust,
            || new_request_id(group),
            choose,
            |_, next, _| attempt(next),
        )
        .await
    }

    /// Like [`Router::run_anywhere`], for a read that the caller sends to the given group and node itself.
    pub(crate) async fn read_anywhere<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        choose: impl Fn(&Catalog) -> Option<GroupId>,
        attempt: impl Fn(GroupId, NodeId) -> F,
    ) -> Result<T, Failure> {
        let new_id = || RequestId::new(now_ms(), rand::random());
        self.run_anywhere(Access::Read, identity, new_id, choose, |group, next, _| {
            attempt(group.id, next.target)
        })
        .await
    }

    /// A group's leader cache, updated from the local replica.
    pub(crate) fn leaders(&self, group: &Group) -> LeaderCache {
        let mut hints = group.hints();
        hints.leaders.observe(self.handle.leader(group.id));
        hints.leaders
    }

    /// Executes work on a replica that can serve it. `first` is the database's first group. A call that writes takes
    /// [`Router::route_call`] instead.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        first: GroupId,
        work: Work,
        options: RequestOptions,
    ) -> Result<Served, Failure> {
        let request = &RoutedRequest::new(self, first, &work, options);
        let choose = |catalog: &Catalog| request.choose_group(catalog);
        let attempt = |group: Arc<Group>, attempt: Attempt, catalog: &Catalog| {
            request.attempt(group, attempt, request.partitioner(catalog))
        };
        let served = match self
            .run_anywhere(request.access, identity, || request.id(), choose, attempt)
            .await
        {
            Ok(served) => served,
            Err(failure) => {
                let group = request.local_fallback(&failure).ok_or(failure)?;
                Box::pin(self.replica(&group).read_when_caught_up(work.clone())).await?
            }
        };
        if request.access == Access::Read {
            self.check_accounts_after_read(&request.admission, options.consistency, choose)
                .await?;
        }
        Ok(served)
    }

    /// Appends a prepared operation to a group's log, or to that of its first document or key. A schema change goes to the
    /// first shard. Returns once the local replica has applied it.
    pub(crate) async fn propose(
        self: &Arc<Self>,
        group: &Arc<Group>,
        operation: Operation,
    ) -> Result<Result<Outcome, Rejection>, Failure> {
        let is_about_local_history = match operation {
            Operation::CheckpointView { .. } => true,
            Operation::BuildView { is_last, .. } => is_last && !self.replica(group).has_timestamp_positions(),
            _ => false,
        };
        // Another leader may lack the entries that it refers to, after a forced failover.
        if is_about_local_history {
            return self.replica(group).propose(operation).await;
        }
        let choose = |catalog: &Catalog| {
            let map = catalog.map_of(group.id)?;
            let own = if SchemaChange::of(&operation).is_some() {
                map.first
            } else {
                group.id
            };
            let slot = match group.state() {
                Some(state) => operation_slot(&state, &operation),
                None => operation_slot(&self.partitioner(map), &operation),
            };
            Some(slot.map_or(own, |slot| map.group_of(slot)))
        };
        let attempt = |home: Arc<Group>, attempt, _: &Catalog| {
            let operation = operation.clone();
            async move { self.shard(&home, attempt).propose(operation).await }
        };
        self.run_anywhere(
            Access::NonIdempotent,
            identity,
            || new_request_id(group),
            choose,
            attempt,
        )
        .await
    }

    /// Gets a log position from the leader that covers every acknowledged write.
    async fn read_index(
        self: &Arc<Self>,
        group: &Arc<Group>,
        freshness: Freshness,
        adjust: fn(Route) -> Route,
    ) -> Result<LogPosition, Failure> {
        self.run(group, Access::LeaderRead, adjust, |attempt| {
            self.shard(group, attempt).read_index(freshness)
        })
        .await
    }

    /// The local database, once it satisfies `consistency`. `None` if there is no local replica or it lags too far.
    pub(crate) async fn readable(
        self: &Arc<Self>,
        group: &Arc<Group>,
        consistency: Consistency,
    ) -> Result<Option<AsyncDatabase>, Failure> {
        if !group.has_replica() {
            return Ok(None);
        }
        let attempt = |attempt: Attempt| async move {
            if attempt.target != self.node {
                return Ok(None);
            }
            self.replica(group).barrier(consistency).await?;
            Ok(group.database())
        };
        match self.run(group, Access::Read, identity, attempt).await {
            // The group has been merged into another.
            Err(_) if self.catalog()?.meta.group(group.id).is_none() => Ok(None),
            result => result,
        }
    }

    /// Reads one document unless its body exceeds `max_bytes`.
    pub(crate) async fn look_up(
        self: &Arc<Self>,
        map: &ShardMap,
        (collection, id): (CollectionName, DocumentId),
        max_bytes: usize,
        consistency: Consistency,
    ) -> Result<(Found, Option<Position>), Failure> {
        let (admission, slot) = (self.admission(), self.partitioner(map).slot_of(&collection, &id));
        let found = self
            .look_up_in((map, slot), (collection, id), max_bytes, consistency)
            .await?;
        let choose = |catalog: &Catalog| Some(catalog.map_of(map.first)?.group_of(slot));
        self.check_accounts_after_read(&admission, consistency, choose)
            .await?;
        Ok(found)
    }

    async fn look_up_in(
        self: &Arc<Self>,
        (map, slot): (&ShardMap, Subslot),
        (collection, id): (CollectionName, DocumentId),
        max_bytes: usize,
        consistency: Consistency,
    ) -> Result<(Found, Option<Position>), Failure> {
        let group = &self.groups.get(map.group_of(slot));
        if let Some(local) = self.readable(group, consistency).await?
            && Replica::wait_for_locks(&local, Some((&collection, std::slice::from_ref(&id))))
                .await
                .is_ok()
            && shard_of(local.blocking())?.has_document_slot(&collection, &id)
        {
            match local.get_within(&collection, &id, max_bytes).await {
                Err(Error::Closed) if !self.executor.is_stopping() => {}
                Err(Error::Corrupt(_)) => {}
                found => return Ok((found?, self.replica(group).position())),
            }
        }
        let work = Work::Request(Request::Get {
            collection,
            ids: vec![id],
        });
        let (output, position) =
            Box::pin(self.execute(map.first, work, RequestOptions::read(consistency))).await?;
        Ok((output.into_found()?, position))
    }

    /// Runs a patch's compare-and-swap loop on this node. Its reads and writes are routed like any other.
    fn patch<'r>(
        self: &'r Arc<Self>,
        group: GroupId,
        patch: Patch,
        id: Option<RequestId>,
    ) -> BoxFuture<'r, Result<Served, Failure>> {
        let patching = async move {
            let catalog = self.catalog()?;
            let (shard, map) = catalog
                .shard(group)
                .zip(catalog.map_of(group))
                .ok_or(Failure::NotLeader(None))?;
            let (document, latest) = (
                &(patch.collection.clone(), patch.id.clone()),
                &LatestPosition::default(),
            );
            let read = |max_bytes| async move {
                let reading = self.look_up(map, document.clone(), max_bytes, Consistency::default());
                Ok(match reading.await?.0 {
                    Found::Document(remote) => Found::within(Some(remote), max_bytes),
                    found => found,
                })
            };
            let write = |request| async move {
                let options = RequestOptions {
                    id,
                    ..RequestOptions::default()
                };
                let (output, position) = self.execute(map.first, Work::Request(request), options).await?;
                latest.note(position);
                output.into_response()
            };
            let response: Response = self
                .executor
                .patcher
                .apply(&shard.database, patch, read, write)
                .await?;
            Ok((Output::Response(response), latest.get()))
        };
        patching.boxed()
    }
}

/// The wall clock, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn new_request_id(group: &Group) -> RequestId {
    // Prefer the log's clock, which request ids are compared with.
    let now = group
        .database()
        .map_or_else(now_ms, |local| local.blocking().now_ms());
    RequestId::new(now, rand::random())
}
