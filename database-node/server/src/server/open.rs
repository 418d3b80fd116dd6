//! Opens the databases according to the settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use pliantdb_cluster_transport::socket;
use pliantdb_storage::internal::key_source;
use pliantdb_storage::internal::memory::MemoryPlan;
use pliantdb_storage::{Options, Storage, StorageError};
use quinn::Endpoint;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::member::{self, Dependencies};
use super::{Builder, StartError};
use crate::access::{Access, AccessFiles};
use crate::backend::{Databases, Remote, Standalone};
use crate::cluster::admin::{ClientEndpoints, MemberOptions};
use crate::cluster::startup_progress::StartupProgress;
use crate::config::role::Role;
use crate::config::{Clustering, ConfigError, Settings, check_provider};
use crate::execution::executor::Executor;
use crate::execution::schemas::Schemas;
use crate::limits::file_limit;
use crate::limits::memory::MemoryBudget;
use crate::protocol::app::{App, Capacity};
use crate::protocol::quic;
use crate::security::certificate::Certificate;
use crate::security::login_sessions::Sessions;
use crate::server::collectors;
use crate::telemetry::metrics::Metrics;

/// A background task that is aborted when its handle is dropped.
pub(super) type BackgroundTask = AbortOnDropHandle<()>;

pub(super) fn spawn_background(task: impl Future<Output = ()> + Send + 'static) -> BackgroundTask {
    AbortOnDropHandle::new(tokio::spawn(task))
}

/// A server that has not touched its data directory yet.
pub(super) struct Prepared {
    pub(super) settings: Settings,
    schemas: Arc<Schemas>,
    options: Options,
    member_options: MemberOptions,
    capacity: Capacity,
    transfer_on_shutdown: bool,
    pub(super) role: Role,
    concurrency: Option<usize>,
    /// The configured certificate, if any.
    certificate: Option<Certificate>,
    pub(super) metrics: Arc<Metrics>,
    sessions: Arc<Sessions>,
    pub(super) access: Access,
    pub(super) startup: Arc<StartupProgress>,
    watchers: Vec<BackgroundTask>,
}

impl Prepared {
    /// Reads the configured files before anything is modified, and starts watching them.
    pub(super) fn new(builder: Builder) -> Result<Self, StartError> {
        let Builder {
            mut settings,
            identity,
            schemas,
            options,
            member_options,
            dual_stack,
            transfer_on_shutdown,
            role,
            worker_concurrency,
            metrics_listen: _,
        } = builder;
        role.check(&settings)?;
        check_max_apply_version(member_options.max_apply_version)?;
        // An embedding program can change the settings after loading them.
        check_provider(&settings)?;
        if let Role::Worker(_) = role {
            // A worker has no clients, so it takes no port that a server on the same host needs.
            settings.listen = (Ipv4Addr::LOCALHOST, 0).into();
            settings.quic_listen = settings.listen;
        }
        if dual_stack {
            listen_dual_stack(&mut settings);
        }
        let capacity = Capacity {
            memory: options
                .memory_limit
                .unwrap_or_else(pliantdb_storage::internal::memory::limit),
            connections: file_limit::reserve(settings.max_connections)?,
        };
        let schemas = Arc::new(schemas?);
        let (metrics, sessions) = (Arc::new(Metrics::default()), Arc::<Sessions>::default());
        let files = AccessFiles::open(&settings, identity)?;
        let access = Access::new(files, Arc::clone(&sessions), Arc::clone(&metrics));
        Ok(Self {
            certificate: settings.certificate.clone().map(Certificate::open).transpose()?,
            watchers: vec![spawn_background(access.clone().watch())],
            startup: Arc::default(),
            concurrency: role.concurrency(worker_concurrency, capacity.memory),
            role,
            settings,
            schemas,
            options,
            member_options,
            capacity,
            transfer_on_shutdown,
            metrics,
            sessions,
            access,
        })
    }

    /// Opens the databases and the QUIC socket. `http` is the address to advertise to other nodes.
    pub(super) async fn open(self, http: Option<SocketAddr>) -> Result<Opened, StartError> {
        let Self {
            settings,
            schemas,
            options,
            member_options,
            capacity,
            transfer_on_shutdown,
            role,
            concurrency,
            certificate: configured,
            metrics,
            sessions,
            access,
            startup,
            mut watchers,
        } = self;
        let (failure, failed) = oneshot::channel();
        let stopping = CancellationToken::new();
        let budget = MemoryBudget::new(capacity.memory, settings.request_timeout);
        collectors::register_memory(&metrics, &budget);
        let executor = Arc::new(Executor::new(
            Arc::clone(&metrics),
            Arc::clone(&schemas),
            stopping.clone(),
        ));
        let backend = match (
            role.storage_nodes().zip(access.token_file()),
            settings.clustering.clone(),
        ) {
            (Some((nodes, token)), _) => Backend::Remote(Arc::new(Remote::new(
                nodes.clone(),
                token.clone(),
                settings.request_timeout * 4 / 5,
                Arc::clone(&sessions),
                Arc::clone(&schemas),
            ))),
            (None, None) => Backend::Storage(open_storage(&settings, options, &metrics, failure).await?),
            (None, Some(clustering)) => Backend::Member(clustering, options, failure),
        };
        let certificate = match configured {
            Some(certificate) => certificate,
            None => Certificate::self_signed(&settings.data)?,
        };
        let listen_failed = |reason| StartError::Listen {
            setting: "quicListen",
            address: settings.quic_listen,
            reason,
        };
        let endpoint = quic::bind(
            settings.quic_listen,
            &certificate,
            &instance_name(&settings),
            quic::stream_window(capacity.memory),
        )
        .map_err(listen_failed)?;
        let address = endpoint.local_addr().map_err(listen_failed)?;
        let allows_unauthenticated = member_options.allows_unauthenticated;
        let databases = match backend {
            Backend::Remote(remote) => {
                watchers.push(spawn_background(Arc::clone(&remote).maintain()));
                remote.connected().await;
                Databases::Remote(remote)
            }
            Backend::Storage(storage) => {
                if member_options
                    .max_apply_version
                    .is_some_and(|version| version < pliantdb_core::APPLY_VERSION)
                {
                    tracing::warn!("A standalone node ignores --max-apply-version");
                }
                schemas.define_all(&storage).map_err(StartError::Schemas)?;
                collectors::register_standalone(&metrics, &storage);
                Databases::Standalone(Arc::new(Standalone::new(storage, executor)))
            }
            Backend::Member(clustering, options, failure) => {
                let endpoints = ClientEndpoints {
                    http: http.map(|address| (address, settings.certificate.is_some())),
                    quic: address,
                    // Only a self-signed certificate needs its fingerprint published. Clients verify others by name.
                    fingerprint: match settings.certificate {
                        None => Some(certificate.fingerprint()),
                        Some(_) => None,
                    },
                };
                let dependencies = Dependencies {
                    options,
                    member_options,
                    schemas: Arc::clone(&schemas),
                    executor,
                    sessions,
                    memory: MemoryPlan::for_limit(capacity.memory),
                    budget: budget.clone(),
                    failure,
                    startup,
                };
                let (clustered, broker) =
                    member::open(&settings, &clustering, &endpoints, dependencies).await?;
                collectors::register_clustered(&metrics, &clustered);
                Databases::Clustered(clustered, broker)
            }
        };
        access.attach(databases.clone());
        if access.is_open() {
            settings.check_loopback()?;
            if !allows_unauthenticated {
                check_no_peer_authenticates(&databases)?;
            }
        }
        let app = Arc::new(App::new(
            databases,
            schemas,
            metrics,
            access,
            (capacity, budget),
            stopping,
            &settings,
        ));
        Ok(Opened {
            app,
            concurrency,
            endpoint,
            address,
            certificate,
            settings,
            capacity,
            transfer_on_shutdown,
            failed,
            watchers,
        })
    }
}

/// A lower limit would keep the cluster from ever serving.
fn check_max_apply_version(limit: Option<u16>) -> Result<(), ConfigError> {
    match limit {
        Some(version) if version < pliantdb_core::MIN_APPLY_VERSION => Err(ConfigError::Impossible {
            setting: "--max-apply-version (PLIANT_MAX_APPLY_VERSION)",
            value: version.to_string(),
            right: "unset it, or choose at least 11, which keeps a rollback to 0.1.2 possible. If the cluster is below \
                    version 11, stop all its nodes before you start them with this release",
        }),
        _ => Ok(()),
    }
}

/// A member that restarts without its token file would give local callers the data that the other nodes protect.
fn check_no_peer_authenticates(databases: &Databases) -> Result<(), ConfigError> {
    let is_exposing = databases.cluster_node().is_some_and(|node| {
        let catalog = node.router.catalog();
        catalog.is_ok_and(|catalog| catalog.meta.needs_node_credentials(Some(node.router.node)))
    });
    if is_exposing {
        return Err(ConfigError::Impossible {
            setting: "tokenFile",
            value: "unset".to_owned(),
            right: "other nodes require authentication, so start this one with their --token-file or JWT settings. To \
                    give every local caller full access, pass --allow-unauthenticated",
        });
    }
    Ok(())
}

fn listen_dual_stack(settings: &mut Settings) {
    let nodes = settings
        .clustering
        .as_mut()
        .map(|clustering| &mut clustering.listen);
    let listeners = [
        &mut settings.listen,
        &mut settings.quic_listen,
        &mut settings.admin_listen,
    ];
    for address in listeners.into_iter().chain(nodes) {
        *address = socket::dual_stack(*address);
    }
}

/// Distinguishes this node from others that may share its certificate, and stays the same across restarts.
fn instance_name(settings: &Settings) -> String {
    match (&settings.clustering, &settings.certificate) {
        (Some(clustering), _) => clustering.name.clone(),
        (None, Some(_)) => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        // A self-signed certificate is unique, and a container's host name may change.
        (None, None) => String::new(),
    }
}

#[allow(clippy::large_enum_variant, reason = "there is only one instance")]
enum Backend {
    /// A standalone node.
    Storage(Storage),
    /// A stateless server or worker.
    Remote(Arc<Remote>),
    /// A cluster member, with the channel that reports its failure.
    Member(Clustering, Options, oneshot::Sender<StorageError>),
}

/// The open databases and the QUIC socket.
pub(super) struct Opened {
    pub(super) app: Arc<App>,
    /// How many tasks the process runs at once, if any.
    pub(super) concurrency: Option<usize>,
    pub(super) endpoint: Endpoint,
    pub(super) address: SocketAddr,
    pub(super) certificate: Certificate,
    pub(super) settings: Settings,
    pub(super) capacity: Capacity,
    pub(super) transfer_on_shutdown: bool,
    /// Resolves when the storage fails permanently.
    pub(super) failed: oneshot::Receiver<StorageError>,
    pub(super) watchers: Vec<BackgroundTask>,
}

async fn open_storage(
    settings: &Settings,
    options: Options,
    metrics: &Arc<Metrics>,
    failure: oneshot::Sender<StorageError>,
) -> Result<Storage, StartError> {
    let observed = Arc::clone(metrics);
    let options = Options {
        min_free_space: settings.min_free_space,
        encryption: key_source::master_key(settings.master_key_file.as_deref())?,
        observer: Some(Box::new(move |commit| observed.commit(commit))),
        on_failure: Some(Box::new(move |error| {
            // Fails only if the server is gone.
            let _ = failure.send(error);
        })),
        ..options
    };
    let path = settings.data.clone();
    match tokio::task::spawn_blocking(move || Storage::open_with(path, options)).await {
        Ok(storage) => Ok(storage?),
        Err(_) => Err(StorageError::Closed.into()),
    }
}
