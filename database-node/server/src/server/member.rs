//! Starts a cluster member and the databases on top of it.

use std::sync::Arc;

use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::{Options, StorageError};
use tokio::sync::oneshot;

use crate::backend::Databases;
use crate::backend::queue::Broker;
use crate::cluster::admin::{ClientEndpoints, Cluster, ClusterError, MemberOptions, ReplicaHooks};
use crate::cluster::node::{ClusterNode, ReplicaContext};
use crate::cluster::startup_progress::StartupProgress;
use crate::config::{Clustering, Settings};
use crate::execution::executor::Executor;
use crate::execution::schemas::Schemas;
use crate::limits::memory::MemoryBudget;
use crate::security::login_sessions::Sessions;

/// The dependencies for serving a cluster's databases.
pub(super) struct Dependencies {
    /// The custom API handlers and the change retention.
    pub(super) options: Options,
    pub(super) member_options: MemberOptions,
    pub(super) schemas: Arc<Schemas>,
    pub(super) executor: Arc<Executor>,
    pub(super) sessions: Arc<Sessions>,
    /// The memory budget of the log store and the state store.
    pub(super) memory: MemoryPlan,
    pub(super) budget: MemoryBudget,
    /// Notified if the node fails permanently.
    pub(super) failure: oneshot::Sender<StorageError>,
    /// Reports startup progress and delivers the bootstrap instruction.
    pub(super) startup: Arc<StartupProgress>,
}

/// Opens the data directory as a cluster member. Returns the databases once the node belongs to a cluster.
pub(super) async fn open(
    settings: &Settings,
    clustering: &Clustering,
    endpoints: &ClientEndpoints,
    dependencies: Dependencies,
) -> Result<(Arc<ClusterNode>, Arc<Broker>), ClusterError> {
    let Dependencies {
        options,
        member_options,
        schemas,
        executor,
        sessions,
        memory,
        budget,
        failure,
        startup,
    } = dependencies;
    let context = ReplicaContext::new(options.apis, schemas);
    let hooks = ReplicaHooks {
        schemas_fingerprint: context.schemas.fingerprint(),
        observer: Box::new(context.clone()),
        services: context.services(budget),
    };
    let cluster = Cluster::start(
        settings,
        clustering,
        endpoints,
        memory,
        hooks,
        &startup,
        member_options,
    )
    .await?;
    let cluster = Arc::new(cluster);
    tokio::spawn(Cluster::refresh_placements(Arc::downgrade(&cluster)));
    tokio::spawn(Cluster::keep_default_mode(Arc::downgrade(&cluster)));
    let nodes_address = cluster.member().network().local_address();
    tracing::info!(%nodes_address, name = clustering.name, "Listening for other nodes");
    let retention = options
        .change_retention
        .unwrap_or(pliantdb_storage::CHANGE_RETENTION);
    let broker = Arc::new(Broker::new(executor.metrics.queue.clone()));
    let clustered = ClusterNode::start(
        context,
        cluster,
        executor,
        Databases::queue_handler(Arc::clone(&broker)),
        sessions,
        retention,
        settings.snapshot_lifetime,
    )
    .await?;
    tokio::spawn(clustered.clone().watch_failure(failure));
    Ok((clustered, broker))
}
