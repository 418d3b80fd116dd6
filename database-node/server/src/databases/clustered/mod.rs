//! The databases of a cluster. Every node gives the same response to a request.
//!
//! A read runs on the local replica once that has applied every acknowledged write (`barrier`), or on the leader if the
//! replica lags. A write is forwarded to the group's leader (`forwarding`), which executes it as on an embedded
//! database and appends its operations to the group's log (`proposer`). The meta group, replicated to every node,
//! stores the database catalog and the accounts (`metadata`).
//!
//! - `groups`: per-group state, and the databases of the local replicas
//! - `retry`: the retry policy, and the error that is returned when it gives up
//! - `rpc`: the messages between servers; `rpc_handler`: serving them
//! - `pubsub`: delivers messages to subscribers on every node; `sessions`: shares logins between nodes
//! - `maintenance`: background work on views and expiry; `backup`, `backup_source`: backups
//! - `remote_snapshot`: snapshots for nodes without a replica
//! - `readiness`: tracks whether the local replicas have caught up since startup

mod backup;
mod backup_source;
mod barrier;
mod forwarding;
mod groups;
mod maintenance;
mod metadata;
mod patches;
mod proposer;
mod pubsub;
mod readiness;
mod remote_snapshot;
mod retry;
mod rpc;
mod rpc_handler;
mod sessions;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use pliantdb_cluster::applier::StateObserver;
use pliantdb_cluster::{META, Meta, NodeId};
use pliantdb_cluster_driver::{Failure, Handle};
use pliantdb_cluster_member::{Member, Services};
use pliantdb_core::protocol::{DatabaseHandle, NodeAddress, Nodes};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, Error, GroupId};
use pliantdb_storage::store::StoreError;
use pliantdb_storage::{Apis, SharedAccounts, StateStore, Stats, StorageError};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, FINGERPRINT, HTTP, QUIC};
use crate::executor::Executor;
use crate::login_sessions::Sessions;
use crate::schemas::Schemas;
use backup_source::BackupSnapshots;
use groups::{Groups, ReplicaWatcher};
use metadata::UnreachableNodes;
use proposer::NodeLink;
use pubsub::{Subscribers, Undelivered};
use readiness::LaggingGroups;
use remote_snapshot::HostedSnapshots;
pub(crate) use remote_snapshot::RemoteSnapshot;

/// The databases of a cluster.
pub(crate) struct Clustered {
    node: NodeId,
    cluster: Arc<Cluster>,
    handle: Handle<StateStore>,
    groups: Arc<Groups>,
    schemas: Arc<Schemas>,
    executor: Arc<Executor>,
    accounts: Arc<SharedAccounts>,
    sessions: Arc<Sessions>,
    catalog: Mutex<Option<Arc<Catalog>>>,
    /// Held while updating the state that is derived from the meta group.
    sync_lock: Mutex<()>,
    unreachable: UnreachableNodes,
    subscribers: Subscribers,
    undelivered: Undelivered,
    remote_snapshots: HostedSnapshots,
    backup_snapshots: BackupSnapshots,
    lagging: LaggingGroups,
    runtime: tokio::runtime::Handle,
    /// Cancelled on close.
    stop: CancellationToken,
}

/// State that must exist before the member starts, because the member reports its replicas while it opens.
pub(crate) struct ReplicaContext {
    groups: Arc<Groups>,
    schemas: Arc<Schemas>,
    link: Arc<OnceLock<NodeLink>>,
}

impl ReplicaContext {
    pub(crate) fn new(apis: Apis, schemas: Arc<Schemas>) -> Self {
        let link = Arc::default();
        Self {
            groups: Arc::new(Groups::new(apis, Arc::clone(&schemas), Arc::clone(&link))),
            schemas,
            link,
        }
    }

    /// The fingerprint of the registered schemas. `None` without schemas.
    pub(crate) fn schemas_fingerprint(&self) -> Option<String> {
        self.schemas.fingerprint()
    }

    /// The observer that is notified when replicas open and close.
    pub(crate) fn watch(&self) -> Box<dyn StateObserver<StateStore>> {
        Box::new(ReplicaWatcher(Arc::clone(&self.groups)))
    }

    /// The handler for requests from other nodes.
    pub(crate) fn services(&self) -> Services {
        let link = Arc::clone(&self.link);
        Services::new(move |_, request: Bytes| {
            let cluster = link.get().and_then(|link| link.cluster.upgrade());
            async move {
                match cluster {
                    Some(cluster) => cluster.handle_rpc(&request).await,
                    None => rpc_handler::starting_response(),
                }
            }
        })
    }
}

/// An index of the databases in one version of the meta state.
struct Catalog {
    meta: Arc<Meta>,
    /// Each database's group and number.
    databases: HashMap<DatabaseName, (GroupId, u32)>,
}

impl Catalog {
    fn of(meta: Arc<Meta>) -> Self {
        let groups = meta.groups().iter();
        let databases = groups.filter_map(|(group, record)| {
            let shard = record.shard.as_ref()?;
            Some((shard.database.clone(), (*group, shard.entry.id.get())))
        });
        Self {
            databases: databases.collect(),
            meta,
        }
    }
}

/// Why one attempt at a request failed.
#[derive(Debug, Clone)]
enum AttemptError {
    /// Not executed. The request belongs on the leader, which is given if known.
    NotLeader(Option<NodeId>),
    /// Not executed, but a retry may succeed.
    Retryable(String),
    /// The request may or may not have been executed.
    UnknownOutcome(String),
    /// A retry would not help.
    Fatal(Error),
}

impl Clustered {
    /// Waits until the node has joined its cluster, and starts serving. `retention` is how long changes are kept for
    /// feeds.
    pub(crate) async fn start(
        context: ReplicaContext,
        cluster: Arc<Cluster>,
        executor: Arc<Executor>,
        sessions: Arc<Sessions>,
        retention: Duration,
        snapshot_lifetime: Duration,
    ) -> Result<Arc<Self>, Failure> {
        let member = cluster.member();
        let (node, meta) = member.joined().await?;
        cluster.warn_if_unencrypted(&meta);
        let ReplicaContext {
            groups,
            schemas,
            link,
        } = context;
        let clustered = Arc::new(Self {
            node,
            handle: member.handle().clone(),
            cluster,
            groups,
            schemas,
            executor,
            accounts: Arc::new(SharedAccounts::new(meta.accounts().clone())),
            sessions,
            catalog: Mutex::default(),
            sync_lock: Mutex::default(),
            unreachable: UnreachableNodes::default(),
            subscribers: Subscribers::default(),
            undelivered: Undelivered::default(),
            remote_snapshots: HostedSnapshots::new(snapshot_lifetime),
            backup_snapshots: BackupSnapshots::default(),
            lagging: LaggingGroups::default(),
            runtime: tokio::runtime::Handle::current(),
            stop: CancellationToken::new(),
        });
        // Cannot fail: this is the only place that sets it.
        let _ = link.set(NodeLink {
            handle: clustered.handle.clone(),
            disk: clustered.member().disk_space().clone(),
            cluster: Arc::downgrade(&clustered),
        });
        clustered.sync_from_meta();
        // Apply the account and catalog changes from the node's downtime before accepting clients.
        clustered.catch_up_meta().await;
        tokio::spawn(metadata::watch_meta(
            Arc::downgrade(&clustered),
            clustered.handle.meta_view(),
        ));
        maintenance::start(&clustered, retention);
        clustered.track_catch_up();
        Ok(clustered)
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    fn member(&self) -> &Member {
        self.cluster.member()
    }

    /// Reports a permanent failure of the node on `failure`.
    pub(crate) async fn watch_failure(self: Arc<Self>, failure: oneshot::Sender<StorageError>) {
        let handle = self.handle.clone();
        drop(self);
        let mut known = handle.meta_view();
        // The channel closes when the node stops.
        while known.changed().await.is_ok() {}
        if let Some(reason) = handle.failure() {
            // Fails only if the server is gone.
            let _ = failure.send(StorageError::Failed(StoreError::Engine(reason.to_string())));
        }
    }

    /// Checks that the node has not failed and that its disk is not full.
    pub(crate) fn writable(&self) -> Result<(), StorageError> {
        match self.handle.failure() {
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

    /// The users, roles and API keys.
    pub(crate) fn accounts(&self) -> &Arc<SharedAccounts> {
        &self.accounts
    }

    /// The wall clock, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms() -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// The current catalog, cached per version of the meta state.
    fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        let meta = self.handle.meta_view().borrow().meta.clone();
        let meta =
            meta.ok_or_else(|| Error::Unavailable("this node is not yet part of a cluster".to_owned()))?;
        let mut cached = self.catalog.lock();
        match cached.as_ref() {
            Some(catalog) if Arc::ptr_eq(&catalog.meta, &meta) => Ok(Arc::clone(catalog)),
            _ => Ok(Arc::clone(cached.insert(Arc::new(Catalog::of(meta))))),
        }
    }

    /// Resolves a handle to its group and database number, using the local catalog.
    fn find(&self, handle: &DatabaseHandle) -> Result<(GroupId, u32), Error> {
        match self.catalog()?.databases.get(&handle.name) {
            Some((group, number)) if handle.number.is_none_or(|expected| expected == *number) => {
                Ok((*group, *number))
            }
            _ => Err(Error::UnknownDatabase(handle.name.clone())),
        }
    }

    fn leader_by_meta(&self, group: GroupId) -> Option<NodeId> {
        let catalog = self.catalog().ok()?;
        catalog.meta.group(group).map(|record| record.leader)
    }

    /// The nodes that clients can connect to, and the database's leader.
    pub(crate) fn nodes(&self, database: Option<&DatabaseName>) -> Nodes {
        let Ok(catalog) = self.catalog() else {
            return Nodes::default();
        };
        let group = match database {
            Some(name) => catalog.databases.get(name).map(|(group, _)| *group),
            None => Some(META),
        };
        let leader = group.and_then(|group| {
            let hint = self.groups.get(group).hints.leader();
            hint.or_else(|| self.leader_by_meta(group))
        });
        let known = catalog.meta.nodes();
        let address =
            |attributes: &std::collections::BTreeMap<String, String>, key| attributes.get(key).cloned();
        let mut nodes: Vec<_> = known
            .values()
            .map(|record| NodeAddress {
                name: record.name.clone(),
                http: address(&record.attributes, HTTP),
                quic: address(&record.attributes, QUIC),
                fingerprint: address(&record.attributes, FINGERPRINT),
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
        self.groups.close();
        self.remote_snapshots.close();
        self.backup_snapshots.clear();
        if let Err(failure) = self.cluster.stop().await {
            tracing::error!(%failure, "The node had already failed before the shutdown");
        }
    }
}
