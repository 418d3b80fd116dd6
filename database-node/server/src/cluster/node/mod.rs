//! A cluster node: the [`Router`] for requests, and the services around it. Every node gives the same response to a
//! request.
//!
//! - `metadata`: changes to the database catalog and the accounts, which the meta group replicates to every node
//! - `accounts`: renews the lease on this node's copy of the accounts
//! - `replicas`: opens each local replica as a database
//! - `rpc_handler`: serves requests from other nodes
//! - `write_calls`: queues, plans and commits the calls of endpoints that write
//! - `pubsub`: delivers messages to subscribers on every node; `sessions`: shares logins between nodes
//! - `feed`: keeps change feed cursors within one history
//! - `maintenance`: background work on views and expiry
//! - `load`: reports requests and processor time to the planner
//! - `recovery`: backups, the archive and restores
//! - `readiness`: tracks whether the local replicas have caught up since startup
//! - `shard_leaders`: the shard map for clients; `queue`: the route to the task queue's broker

mod accounts;
mod feed;
mod load;
mod maintenance;
mod metadata;
mod pubsub;
mod queue;
mod readiness;
mod recovery;
mod replicas;
mod rpc_handler;
mod sessions;
mod shard_leaders;
mod write_calls;

use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_cluster::meta::ShardMap;
use pliantdb_cluster::{META, routing};
use pliantdb_cluster_driver::Failure;
use pliantdb_cluster_member::Member;
use pliantdb_core::protocol::{DatabaseHandle, NodeAddress, Nodes};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    CollectionName, Consistency, DatabaseName, DocumentId, Error, GroupId, Position, Request, Response,
};
use pliantdb_storage::internal::Found;
use pliantdb_storage::internal::store::StoreError;
use pliantdb_storage::{Stats, StorageError};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::cluster::admin::{Cluster, FINGERPRINT, HTTP, QUIC};
use crate::cluster::router::{Catalog, Router, SnapshotRegistry};
use crate::execution::boxing::boxed;
use crate::execution::executor::Executor;
use crate::execution::schemas::Schemas;
use crate::execution::work::{DeclaredWork, Output, RequestOptions, Served, Work};
use crate::execution::write_calls::WriteCalls;
use crate::security::accounts_lease::GrantedLeases;
use crate::security::login_sessions::Sessions;

use pubsub::{Subscribers, Undelivered};
pub(crate) use queue::QueueHandler;
use readiness::CatchUp;
use recovery::{Deletions, ExportPart, IdleOwner};
pub(crate) use replicas::ReplicaContext;

/// How many pages of archived writes a node builds at once, which bounds their memory.
const MAX_ARCHIVE_READS: usize = 4;

pub(crate) struct ClusterNode {
    pub(crate) router: Arc<Router>,
    pub(crate) cluster: Arc<Cluster>,
    write_calls: Arc<WriteCalls>,
    broker: QueueHandler,
    schemas: Arc<Schemas>,
    pub(crate) granted_leases: GrantedLeases,
    sessions: Arc<Sessions>,
    /// Held while updating the state that is derived from the meta group.
    sync_lock: Mutex<()>,
    subscribers: Subscribers,
    undelivered: Undelivered,
    exports: SnapshotRegistry<Arc<ExportPart>>,
    /// Held while the node writes a backup itself, to bound the memory for blocks.
    backup_lock: tokio::sync::Mutex<()>,
    archive_reads: Semaphore,
    idle_owner: IdleOwner,
    deletions: Deletions,
    catch_up: CatchUp,
    runtime: tokio::runtime::Handle,
    /// Cancelled on close.
    stop: CancellationToken,
}

impl ClusterNode {
    /// Waits until the node has joined its cluster, and starts serving. `retention` is how long changes are kept for
    /// feeds.
    pub(crate) async fn start(
        context: ReplicaContext,
        cluster: Arc<Cluster>,
        executor: Arc<Executor>,
        broker: QueueHandler,
        sessions: Arc<Sessions>,
        retention: Duration,
        snapshot_lifetime: Duration,
    ) -> Result<Arc<Self>, Failure> {
        let member = cluster.member();
        let (node, meta) = member.joined().await?;
        let router = Router::new(
            node,
            Arc::clone(&cluster),
            Arc::clone(&context.groups),
            executor,
            meta.accounts().clone(),
            snapshot_lifetime,
        );
        let clustered = Arc::new(Self {
            router: Arc::new(router),
            cluster,
            write_calls: Arc::default(),
            broker,
            schemas: Arc::clone(&context.schemas),
            granted_leases: GrantedLeases::default(),
            sessions,
            sync_lock: Mutex::default(),
            subscribers: Subscribers::default(),
            undelivered: Undelivered::default(),
            exports: SnapshotRegistry::new(),
            backup_lock: tokio::sync::Mutex::default(),
            archive_reads: Semaphore::new(MAX_ARCHIVE_READS),
            idle_owner: IdleOwner::default(),
            deletions: Deletions::default(),
            catch_up: CatchUp::default(),
            runtime: tokio::runtime::Handle::current(),
            stop: CancellationToken::new(),
        });
        context.connect(&clustered);
        for (group, database) in clustered.router.groups.local() {
            clustered.start_recovery(group, database.blocking());
        }
        clustered.sync_from_meta();
        // Apply the account and catalog changes from the node's downtime before accepting clients.
        clustered.catch_up_meta().await;
        if let Err(error) = clustered.check_upgraded() {
            tracing::warn!(%error, "Serving no clients until all nodes are upgraded");
        }
        tokio::spawn(metadata::watch_meta(
            Arc::downgrade(&clustered),
            clustered.router.handle.meta_view(),
        ));
        clustered.renew_accounts_lease();
        maintenance::start(&clustered, retention);
        clustered.track_catch_up();
        clustered.guard_archive_space();
        clustered.report_load();
        Ok(clustered)
    }

    fn member(&self) -> &Member {
        self.cluster.member()
    }

    /// Reports a permanent failure of the node on `failure`.
    pub(crate) async fn watch_failure(self: Arc<Self>, failure: oneshot::Sender<StorageError>) {
        let (handle, guard) = (self.router.handle.clone(), self.cluster.bootstrap_guard.clone());
        drop(self);
        let mut known = handle.meta_view();
        // The channel closes when the node stops.
        let stopped = async { while known.changed().await.is_ok() {} };
        let second_cluster = async { Some(guard?.failure().await) };
        let error = tokio::select! {
            () = stopped => handle.failure().map(|reason| StorageError::Failed(StoreError::Engine(reason.to_string()))),
            Some(error) = second_cluster => Some(error),
        };
        if let Some(error) = error {
            // Fails only if the server is gone.
            let _ = failure.send(error);
        }
    }

    /// Checks that the node has not failed and that its disk is not full.
    pub(crate) fn writable(&self) -> Result<(), StorageError> {
        match self.router.handle.failure() {
            Some(reason) => Err(StorageError::Failed(StoreError::Engine(reason.to_string()))),
            None => self.member().check_disk_space(0),
        }
    }

    /// The stores' sizes and counters, and the free disk space.
    pub(crate) fn stats(&self) -> Result<Stats, StorageError> {
        let disk = self.member().disk_space();
        let (disk_free, disk_reserve) = disk.measure()?;
        Ok(Stats {
            store: disk.stats().ok_or(StorageError::Closed)?,
            disk_free,
            disk_reserve,
            subscriptions: self.subscribers.count(),
        })
    }

    fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        self.router.catalog()
    }

    /// Fails with [`Error::Unavailable`] while the cluster waits for the upgrade of its nodes.
    pub(crate) fn check_upgraded(&self) -> Result<(), Error> {
        self.served_catalog().map(drop)
    }

    /// The catalog for a client's request.
    fn served_catalog(&self) -> Result<Arc<Catalog>, Error> {
        let catalog = self.catalog()?;
        let upgraded = catalog.meta.check_upgraded();
        upgraded.map_err(|pending| Error::Unavailable(pending.to_string()))?;
        Ok(catalog)
    }

    /// Resolves a handle to its shards. An unknown database may be new, so the node catches up with
    /// the meta group and tries again.
    pub(crate) async fn find(&self, database: &DatabaseHandle) -> Result<Arc<ShardMap>, Error> {
        let mut found = self.served_catalog()?.find(database);
        if found.is_err() {
            let admission = self.router.admission();
            Box::pin(self.catch_up_meta()).await;
            self.router.check_accounts(&admission)?;
            found = self.catalog()?.find(database);
        }
        found
    }

    pub(crate) async fn execute(
        self: &Arc<Self>,
        database: &DatabaseHandle,
        work: Work,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        let map = self.find(database).await?;
        match work {
            Work::Request(Request::Publish(message)) => {
                let receivers = Box::pin(self.publish(map.first, message)).await;
                Ok((Output::Response(Response::Count(receivers)), None))
            }
            Work::Request(request @ Request::Changes { .. }) => {
                Box::pin(self.read_feed((database, map.first), request, options)).await
            }
            work => self.route((database, map.first), work, options).await,
        }
    }

    async fn route(
        &self,
        (database, first): (&DatabaseHandle, GroupId),
        work: Work,
        options: RequestOptions,
    ) -> Result<Served, Error> {
        let access = work.access(options.id);
        let _running = self.deletions.admit(first, &database.name, access)?;
        self.router.count_request(first, &work);
        let served = match work {
            Work::Declared(DeclaredWork::Call(call)) if call.is_write() => {
                boxed(|| self.write_call(first, call, options.consistency)).await
            }
            _ => self.router.execute(first, work, options).await,
        };
        served.or_else(|failure| match failure {
            routing::Failure::Rejected(error) => Err(error),
            _ if self.catalog()?.shard(first).is_none() => Err(Error::UnknownDatabase(database.name.clone())),
            failure => Err(failure.into()),
        })
    }

    /// Reads one document unless its body exceeds `max_bytes`.
    pub(crate) async fn look_up(
        &self,
        database: &DatabaseHandle,
        key: (CollectionName, DocumentId),
        max_bytes: usize,
        consistency: Consistency,
    ) -> Result<(Found, Option<Position>), Error> {
        let map = self.find(database).await?;
        self.router.count_lookup(map.first);
        Ok(self.router.look_up(&map, key, max_bytes, consistency).await?)
    }

    /// The nodes that clients can connect to, and the database's leader.
    pub(crate) fn nodes(&self, database: Option<&DatabaseName>) -> Nodes {
        let Ok(catalog) = self.catalog() else {
            return Nodes::default();
        };
        let group = match database {
            Some(name) => catalog.databases.get(name).map(|map| map.first),
            None => Some(META),
        };
        let leader = group.and_then(|group| {
            let hint = self.router.leaders(&self.router.groups.get(group)).leader();
            hint.or_else(|| catalog.assigned_leader(group))
        });
        let known = catalog.meta.nodes();

        let mut nodes: Vec<_> = known
            .values()
            .map(|record| NodeAddress {
                name: record.name.clone(),
                http: record.attributes.get(HTTP).cloned(),
                quic: record.attributes.get(QUIC).cloned(),
                fingerprint: record.attributes.get(FINGERPRINT).cloned(),
            })
            .collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Nodes {
            nodes,
            leader: leader.and_then(|leader| Some(known.get(&leader)?.name.clone())),
        }
    }

    /// Transfers leadership of this node's groups, waiting at most `time_limit`.
    pub(crate) async fn transfer_leadership(&self, time_limit: Duration) {
        let start = Instant::now();
        match timeout(time_limit, self.member().transfer_leadership(time_limit)).await {
            Ok(Ok(kept)) => {
                let seconds = start.elapsed().as_secs_f64();
                tracing::info!(
                    kept,
                    seconds,
                    "leadership transfer finished; groups without another eligible voter were kept"
                );
            }
            // The node has failed, which `close` logs.
            Ok(Err(_)) => {}
            Err(_) => {
                tracing::warn!("Leadership transfer timed out; shutting down anyway");
            }
        }
    }

    /// Stops background work and announces the shutdown to the other nodes.
    pub(crate) async fn close(&self) {
        self.stop.cancel();
        self.subscribers.close();
        self.router.groups.close();
        self.router.snapshots.close();
        self.router.shard_snapshots.close();
        self.exports.close();
        if let Err(failure) = self.cluster.stop().await {
            tracing::error!(%failure, "The node had already failed before the shutdown");
        }
    }
}
