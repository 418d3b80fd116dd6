//! Starting, running and stopping a server.

mod admin;
mod collectors;
mod member;
mod open;
mod shutdown;
mod worker;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use pliantdb_cluster_member::Member;
use pliantdb_cluster_transport::socket;
use pliantdb_core::{Api, InvalidSchema, Schema};
use pliantdb_storage::{Apis, Database, Options, StorageError};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::VERSION;
use crate::access::AccessError;
use crate::backend::local::Local;
use crate::cluster::admin::{ClusterError, MemberOptions, PlacementRule};
use crate::config::role::Role;
use crate::config::{ConfigError, IdentitySettings, Settings};
use crate::execution::schemas::Schemas;
use crate::protocol::app::App;
use crate::protocol::connections::{self, Limits};
use crate::protocol::{http, quic};
use crate::security::certificate::{self, Certificate, CertificateError};
use crate::server::admin::Admin;
use open::{BackgroundTask, Opened, Prepared, spawn_background};
use pliantdb_storage::internal::key_source::KeySourceError;
use worker::Worker;

const MAX_METRICS_CONNECTIONS: usize = 16;

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The token file, the JWKS file or the audit log cannot be used.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// It would serve remote clients without authentication, or the limit of open files is too low.
    #[error(transparent)]
    Unprotected(#[from] ConfigError),
    /// The master key cannot be used.
    #[error(transparent)]
    MasterKey(#[from] KeySourceError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// A schema is inconsistent.
    #[error(transparent)]
    Schema(#[from] InvalidSchema),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A database's schema cannot be loaded.
    #[error("cannot load the databases' schemas: {0}")]
    Schemas(pliantdb_core::Error),
    /// The node cannot start as a cluster member.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A listen address cannot be bound.
    #[error("cannot listen on {address} ({setting}): {reason}")]
    Listen {
        /// The setting's key.
        setting: &'static str,
        /// Its value.
        address: SocketAddr,
        /// The underlying error.
        reason: io::Error,
    },
}

/// Configures a server. Starting it raises the process's soft limit of open files to the hard limit.
pub struct Builder {
    settings: Settings,
    identity: IdentitySettings,
    schemas: Result<Schemas, InvalidSchema>,
    options: Options,
    member_options: MemberOptions,
    dual_stack: bool,
    transfer_on_shutdown: bool,
    role: Role,
    worker_concurrency: Option<usize>,
    metrics_listen: Option<SocketAddr>,
}

impl Builder {
    /// Sets the JWT claim and proxy settings, from [`Settings::load_with_identity`].
    #[must_use]
    pub fn identity(mut self, identity: IdentitySettings) -> Self {
        self.identity = identity;
        self
    }

    /// Sets what the process does. A stateless role waits for a storage node before it starts.
    #[must_use]
    pub fn role(mut self, role: Role) -> Self {
        self.role = role;
        self
    }

    /// Sets how many tasks the process runs at once. The default depends on its memory limit.
    #[must_use]
    pub fn worker_concurrency(mut self, tasks: usize) -> Self {
        self.worker_concurrency = Some(tasks);
        self
    }

    /// Makes [`Builder::start`] also serve `/metrics` on `address`, without TLS or authentication.
    #[must_use]
    pub fn metrics_listen(mut self, address: SocketAddr) -> Self {
        self.metrics_listen = Some(address);
        self
    }

    /// Registers a schema, so that the server can run its views. Schemas with the same name are versions of one schema.
    /// A database is opened with its current version if that is registered, and otherwise with the one added last.
    #[must_use]
    pub fn schema<S: Schema>(mut self) -> Self {
        self.schemas = self.schemas.and_then(|mut schemas| {
            schemas.add::<S>()?;
            Ok(schemas)
        });
        self
    }

    /// Registers `handler` for the custom API `A`, on every database and protocol. The handler may block.
    #[must_use]
    pub fn api<A: Api>(
        mut self,
        handler: impl Fn(&Database, A) -> Result<A::Response, A::Error> + Send + Sync + 'static,
    ) -> Self {
        self.options.apis = std::mem::take(&mut self.options.apis).with(handler);
        if let Ok(schemas) = &mut self.schemas {
            schemas.add_api(A::NAME);
        }
        self
    }

    /// How long changes are kept for feeds: [`Options::change_retention`].
    #[must_use]
    pub fn change_retention(mut self, retention: std::time::Duration) -> Self {
        self.options.change_retention = Some(retention);
        self
    }

    /// Sets the process's memory limit in bytes. The default is [`pliantdb_storage::internal::memory::limit`]. The store and
    /// in-flight requests each get a fixed share of it.
    #[must_use]
    pub fn memory_limit(mut self, bytes: u64) -> Self {
        self.options.memory_limit = Some(bytes);
        self
    }

    /// Restricts where the replicas of every database go in quorum mode.
    #[must_use]
    pub fn placement_rule(mut self, rule: impl PlacementRule) -> Self {
        self.member_options.placement_rule = Some(Arc::new(rule));
        self
    }

    /// Keeps the cluster from rising above an apply version, so that its nodes can return to an earlier release. It has
    /// no effect once the cluster's version is higher. The server refuses to start with a version below
    /// [`pliantdb_core::MIN_APPLY_VERSION`].
    #[must_use]
    pub fn max_apply_version(mut self, version: u16) -> Self {
        self.member_options.max_apply_version = Some(version);
        self
    }

    /// Lets the node join a cluster with encrypted nodes although it has no master key. It stores their data in plain text.
    #[must_use]
    pub fn allow_unencrypted(mut self, allowed: bool) -> Self {
        self.member_options.allows_unencrypted = allowed;
        self
    }

    /// Lets the node run without authentication although other nodes require it. Its local callers get full access.
    #[must_use]
    pub fn allow_unauthenticated(mut self, allowed: bool) -> Self {
        self.member_options.allows_unauthenticated = allowed;
        self
    }

    /// For tests: a new cluster serves at once, without first listening for the members of an existing one.
    #[doc(hidden)]
    #[must_use]
    pub fn skip_bootstrap_wait(mut self) -> Self {
        self.member_options.skips_bootstrap_wait = true;
        self
    }

    /// Makes every listener that is configured as `0.0.0.0` serve IPv6 too, if the host supports it.
    #[must_use]
    pub fn dual_stack(mut self, enabled: bool) -> Self {
        self.dual_stack = enabled;
        self
    }

    /// Makes a shutdown invisible to clients: the leader of one-leader mode transfers leadership even with manual failover,
    /// and the node drains keep-alive connections and forwarded requests. It never forces a failover.
    #[must_use]
    pub fn transfer_on_shutdown(mut self, enabled: bool) -> Self {
        self.transfer_on_shutdown = enabled;
        self
    }

    /// Validates the schemas and APIs without starting the server.
    ///
    /// # Errors
    /// [`StartError::Schema`] and [`StartError::Storage`].
    pub fn check(self) -> Result<(), StartError> {
        self.role.check(&self.settings)?;
        self.schemas?;
        self.options.apis.check()?;
        Ok(())
    }

    /// Opens the storage and serves QUIC, leaving HTTP to the embedding program. A cluster node or one with a
    /// [`Role`] also starts its admin listener. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`StartError`], which names the setting or the file.
    pub async fn embed(self) -> Result<Embedded, StartError> {
        let prepared = Prepared::new(self)?;
        let has_admin = prepared.settings.clustering.is_some() || prepared.role != Role::All;
        let admin = has_admin.then(|| prepared.serve_admin()).transpose()?;
        let opened = prepared.open(None).await?;
        if let Some((admin, _)) = &admin {
            admin.set_routes(http::admin(Arc::clone(&opened.app)));
        }
        Ok(Embedded {
            running: opened.run_quic(),
            admin,
        })
    }

    /// Binds the listeners and opens the storage. The admin listener reports startup progress immediately; other
    /// connections wait for [`Server::run`].
    ///
    /// Port 0 selects a free port. [`Server::addresses`] returns it, and [`Server::run`] logs it in the line
    /// "listening".
    ///
    /// # Errors
    /// [`StartError`], which names the setting or the file.
    pub async fn start(self) -> Result<Server, StartError> {
        let metrics = match self.metrics_listen {
            Some(address) if self.dual_stack => Some(socket::dual_stack(address)),
            address => address,
        };
        let prepared = Prepared::new(self)?;
        let metrics = metrics
            .map(|address| bind("--metrics-listen", address))
            .transpose()?;
        let (listener, http) = bind("listen", prepared.settings.listen)?;
        let (admin, admin_address) = prepared.serve_admin()?;
        tracing::info!(%admin_address, version = VERSION, "starting");
        let opened = prepared.open(Some(http)).await?;
        let tls = match &opened.settings.certificate {
            // The self-signed certificate is only used for QUIC, whose clients can pin its fingerprint.
            None => None,
            Some(_) => Some(certificate::https(&opened.certificate)?),
        };
        let addresses = Addresses {
            http,
            quic: opened.address,
            admin: admin_address,
        };
        Ok(Server {
            opened,
            listener,
            admin,
            metrics,
            tls,
            addresses,
        })
    }
}

impl Prepared {
    /// Starts the admin listener with the routes that report startup progress.
    fn serve_admin(&self) -> Result<(Admin, SocketAddr), StartError> {
        let (listener, address) = bind("adminListen", self.settings.admin_listen)?;
        let routes = http::startup(
            Arc::clone(&self.startup),
            self.access.clone(),
            Arc::clone(&self.metrics),
            address.ip().is_loopback(),
        );
        Ok((Admin::serve(listener, &self.settings, routes)?, address))
    }
}

impl Opened {
    /// Serves QUIC and watches the certificate files.
    fn run_quic(mut self) -> Running {
        let stop = CancellationToken::new();
        let limits = quic::Limits {
            connections: self.settings.max_connections,
            stream_window: quic::stream_window(self.capacity.memory),
            large_streams: quic::large_streams(self.capacity.memory),
            hello_timeout: self.settings.header_timeout,
            send_timeout: self.settings.request_timeout,
        };
        let quic = tokio::spawn(quic::serve(
            self.endpoint,
            Arc::clone(&self.app),
            limits,
            stop.clone(),
        ));
        self.watchers
            .push(spawn_background(self.certificate.clone().watch()));
        // Only a self-signed certificate needs its fingerprint published. Clients verify others by name.
        if let (Some(cluster), None) = (&self.app.cluster, &self.settings.certificate) {
            let publisher = Arc::clone(cluster).publish_fingerprint(self.certificate.clone());
            self.watchers.push(spawn_background(publisher));
        }
        if let Some(broker) = self.app.databases.broker() {
            self.watchers.push(spawn_background(
                Arc::clone(broker).maintain(self.app.databases.clone()),
            ));
        }
        Running {
            worker: self
                .concurrency
                .map(|concurrency| Worker::start(Arc::clone(&self.app), concurrency)),
            app: self.app,
            certificate: self.certificate,
            address: self.address,
            settings: self.settings,
            transfer_on_shutdown: self.transfer_on_shutdown,
            failed: self.failed,
            stop,
            quic,
            watchers: self.watchers,
        }
    }
}

/// A server whose storage is open and whose QUIC listener is running.
struct Running {
    app: Arc<App>,
    certificate: Certificate,
    address: SocketAddr,
    settings: Settings,
    transfer_on_shutdown: bool,
    failed: oneshot::Receiver<StorageError>,
    stop: CancellationToken,
    quic: JoinHandle<()>,
    worker: Option<Worker>,
    watchers: Vec<BackgroundTask>,
}

/// The addresses that a server listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// HTTP and WebSocket.
    pub http: SocketAddr,
    /// QUIC (UDP).
    pub quic: SocketAddr,
    /// Metrics and health.
    pub admin: SocketAddr,
}

/// A server with its listeners bound and its storage open.
pub struct Server {
    opened: Opened,
    listener: TcpListener,
    admin: Admin,
    metrics: Option<(TcpListener, SocketAddr)>,
    tls: Option<TlsAcceptor>,
    addresses: Addresses,
}

impl Server {
    /// Creates a builder with these settings.
    #[must_use]
    pub fn builder(settings: Settings) -> Builder {
        Builder {
            settings,
            identity: IdentitySettings::default(),
            schemas: Ok(Schemas::default()),
            member_options: MemberOptions::default(),
            dual_stack: false,
            transfer_on_shutdown: false,
            role: Role::All,
            worker_concurrency: None,
            metrics_listen: None,
            options: Options {
                apis: Apis::default(),
                ..Options::default()
            },
        }
    }

    /// The bound addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The SHA-256 of the server's certificate in hex, which clients can pin.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.opened.certificate.fingerprint()
    }

    /// The handle for inspecting and changing the cluster. `None` on a standalone node.
    #[must_use]
    pub fn member(&self) -> Option<Arc<Member>> {
        self.opened
            .app
            .cluster
            .as_ref()
            .map(|cluster| cluster.shared_member())
    }

    /// In-process access to the databases.
    #[must_use]
    pub fn databases(&self) -> Local {
        Local(self.opened.app.databases.clone())
    }

    /// Serves until `stop` resolves or the storage fails permanently. Within the shutdown timeout, the server then
    /// becomes unready, transfers leadership, stops accepting connections and finishes the requests in flight. Finally
    /// it closes the storage. A failed storage recovers on restart.
    ///
    /// # Errors
    /// [`StorageError::Failed`] if a storage failure stopped the server.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), StorageError> {
        let Self {
            opened,
            listener,
            admin,
            metrics,
            tls,
            addresses,
        } = self;
        let connections = opened.capacity.connections.http;
        let mut running = opened.run_quic();
        let (app, settings) = (Arc::clone(&running.app), &running.settings);
        let limits = Limits {
            connections,
            header_timeout: settings.header_timeout,
            idle_timeout: connections::IDLE_TIMEOUT,
            send_timeout: settings.request_timeout,
            linger: running.linger(),
            max_age: connections::MAX_AGE,
        };
        let _metrics = metrics.map(|(listener, metrics_address)| {
            tracing::info!(%metrics_address, "Serving metrics without authentication");
            let routes = http::metrics(Arc::clone(&app), metrics_address.ip().is_loopback());
            let limits = Limits {
                connections: MAX_METRICS_CONNECTIONS,
                idle_timeout: limits.header_timeout,
                ..limits
            };
            spawn_background(connections::serve(
                listener,
                routes,
                None,
                limits,
                None,
                None,
                CancellationToken::new(),
            ))
        });
        let mut api = tokio::spawn(connections::serve(
            listener,
            http::api(Arc::clone(&app)),
            Some(http::shortcut(Arc::clone(&app))),
            limits,
            tls,
            Some(Arc::clone(&app.metrics)),
            running.stop.clone(),
        ));
        admin.set_routes(http::admin(app));
        let data = settings.data.display();
        tracing::info!(
            address = %addresses.http,
            quic_address = %addresses.quic,
            admin_address = %addresses.admin,
            fingerprint = running.certificate.fingerprint(),
            %data,
            version = VERSION,
            "listening"
        );

        let failure = tokio::select! {
            () = stop => None,
            Ok(failure) = &mut running.failed => Some(failure),
        };
        let start = Instant::now();
        running
            .shutdown(async {
                let _ = (&mut api).await;
            })
            .await;
        api.abort();
        // Stop the admin listener last, so that probes get "stopping" instead of a connection error.
        admin.shutdown().await;
        tracing::info!(seconds = start.elapsed().as_secs_f64(), "stopped");
        failure.map_or(Ok(()), Err)
    }
}

/// A server embedded in a program that serves HTTP itself. QUIC has its own listener.
pub struct Embedded {
    running: Running,
    admin: Option<(Admin, SocketAddr)>,
}

impl Embedded {
    /// The HTTP and WebSocket routes, to merge into the program's router. They do not include the dashboard.
    pub fn routes(&self) -> Router {
        http::embedded_api(Arc::clone(&self.running.app))
    }

    /// The address of the QUIC listener.
    #[must_use]
    pub fn quic_address(&self) -> SocketAddr {
        self.running.address
    }

    /// The address for metrics, health checks and `pliant-node cluster`. `None` on a standalone node.
    #[must_use]
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(|(_, address)| *address)
    }

    /// As [`Server::fingerprint`].
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.running.certificate.fingerprint()
    }

    /// As [`Server::member`].
    #[must_use]
    pub fn member(&self) -> Option<Arc<Member>> {
        let cluster = self.running.app.cluster.as_ref();
        cluster.map(|cluster| cluster.shared_member())
    }

    /// In-process access to the databases.
    #[must_use]
    pub fn databases(&self) -> Local {
        Local(self.running.app.databases.clone())
    }

    /// Resolves when the storage fails permanently. It then rejects writes until it is reopened.
    pub async fn failed(&mut self) -> StorageError {
        match (&mut self.running.failed).await {
            Ok(error) => error,
            Err(_) => std::future::pending().await,
        }
    }

    /// Finishes the QUIC and WebSocket requests in flight, within the shutdown timeout, and closes the storage. Call it
    /// after the program has stopped serving HTTP.
    pub async fn stop(self) {
        self.running.shutdown(async {}).await;
        if let Some((admin, _)) = self.admin {
            admin.shutdown().await;
        }
    }
}

fn bind(setting: &'static str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let failed = |reason| StartError::Listen {
        setting,
        address,
        reason,
    };
    let listener = socket::bind_tcp(address).and_then(TcpListener::from_std);
    let listener = listener.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}
