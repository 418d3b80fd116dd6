//! Start, run and stop.

mod opening;
mod shutdown;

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
use crate::admin::Admin;
use crate::app::App;
use crate::certificate::{self, Certificate, CertificateError};
use crate::cluster::ClusterError;
use crate::cluster::{MemberOptions, PlacementRule};
use crate::config::{ConfigError, Settings};
use crate::connections::{self, Limits};
use crate::encryption::KeyError;
use crate::http;
use crate::local::Local;
use crate::quic;
use crate::schemas::Schemas;
use opening::{Following, Opened, Prepared, follow};

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The token file, the file of keys or the audit log cannot be used.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// It would serve other machines without authentication, or the limit of open files is too low.
    #[error(transparent)]
    Unprotected(#[from] ConfigError),
    /// The master key cannot be used.
    #[error(transparent)]
    MasterKey(#[from] KeyError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// A schema contradicts itself.
    #[error(transparent)]
    Schema(#[from] InvalidSchema),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A database cannot be given the schema that it has.
    #[error("the schemas of the databases cannot be used: {0}")]
    Schemas(pliantdb_core::Error),
    /// The node cannot be a member of a cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// An address cannot be listened on.
    #[error("cannot listen on {address} ({setting}): {reason}")]
    Listen {
        /// The setting's key.
        setting: &'static str,
        /// Its value.
        address: SocketAddr,
        /// Why.
        reason: io::Error,
    },
}

/// What a server is to serve. Starting it raises the process's soft limit of open files to the hard limit.
pub struct Builder {
    settings: Settings,
    schemas: Result<Schemas, InvalidSchema>,
    options: Options,
    member_options: MemberOptions,
    dual_stack: bool,
    transfer_on_shutdown: bool,
}

impl Builder {
    /// Serves databases of this schema: the server runs its views. Several of one name are its versions; a database is
    /// opened with the one that it has, and with the one added last when it has none of them.
    #[must_use]
    pub fn schema<S: Schema>(mut self) -> Self {
        self.schemas = self.schemas.and_then(|mut schemas| {
            schemas.add::<S>()?;
            Ok(schemas)
        });
        self
    }

    /// Answers calls of the custom API `A`, of every database and by every door, with `handler`. It may block.
    #[must_use]
    pub fn api<A: Api>(
        mut self,
        handler: impl Fn(&Database, A) -> Result<A::Response, A::Error> + Send + Sync + 'static,
    ) -> Self {
        self.options.apis = std::mem::take(&mut self.options.apis).with(handler);
        self
    }

    /// How long changes are kept for feeds: [`Options::change_retention`].
    #[must_use]
    pub fn change_retention(mut self, retention: std::time::Duration) -> Self {
        self.options.change_retention = Some(retention);
        self
    }

    /// How many bytes of memory the process may use; by default what [`pliantdb_storage::memory::limit`] finds. The store
    /// takes a part of it, and what requests may take together is bounded by another.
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
    /// no effect once the cluster's version is higher. Versions start at 1.
    #[must_use]
    pub fn max_apply_version(mut self, version: u16) -> Self {
        self.member_options.max_apply_version = Some(version.max(1));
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

    /// Whether the schemas and APIs can be served; starting finds the same.
    ///
    /// # Errors
    /// [`StartError::Schema`] and [`StartError::Storage`].
    pub fn check(self) -> Result<(), StartError> {
        self.schemas?;
        self.options.apis.check()?;
        Ok(())
    }

    /// Opens the storage and serves QUIC, and leaves HTTP to the program that this is part of: to be called within a tokio
    /// runtime. A node of a cluster has its admin listener too, by which the cluster is looked after.
    ///
    /// # Errors
    /// [`StartError`], which names the setting or the file.
    pub async fn embed(self) -> Result<Embedded, StartError> {
        let prepared = Prepared::new(self)?;
        let admin = match prepared.settings.clustering {
            Some(_) => Some(prepared.serve_admin()?),
            None => None,
        };
        let opened = prepared.open(None).await?;
        if let Some((admin, _)) = &admin {
            admin.set_routes(http::admin(Arc::clone(&opened.app)));
        }
        Ok(Embedded {
            running: opened.run_quic(),
            admin,
        })
    }

    /// Binds the listeners and opens the storage; connections wait until [`Server::run`], but for those of the admin listener,
    /// which are told how far it is.
    ///
    /// Port 0 takes any free port; [`Server::addresses`] has it, and the line "listening" in the log of [`Server::run`].
    ///
    /// # Errors
    /// [`StartError`], which names the setting or the file.
    pub async fn start(self) -> Result<Server, StartError> {
        let prepared = Prepared::new(self)?;
        let (listener, http) = bind("listen", prepared.settings.listen)?;
        let (admin, admin_address) = prepared.serve_admin()?;
        tracing::info!(%admin_address, version = VERSION, "starting");
        let opened = prepared.open(Some(http)).await?;
        let tls = match &opened.settings.certificate {
            // A certificate that the node has made is for QUIC, whose clients can be told its fingerprint.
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
            tls,
            addresses,
        })
    }
}

impl Prepared {
    /// Serves the admin listener, where the start can be followed from now on.
    fn serve_admin(&self) -> Result<(Admin, SocketAddr), StartError> {
        let (listener, address) = bind("adminListen", self.settings.admin_listen)?;
        let routes = http::starting(
            Arc::clone(&self.starting),
            self.access.clone(),
            Arc::clone(&self.metrics),
            address.ip().is_loopback(),
        );
        Ok((Admin::serve(listener, &self.settings, routes)?, address))
    }
}

impl Opened {
    /// Serves QUIC, and follows the files that may change.
    fn run_quic(mut self) -> Running {
        let stop = CancellationToken::new();
        let limits = quic::Limits {
            connections: self.settings.max_connections,
            hello_timeout: self.settings.header_timeout,
            send_timeout: self.settings.request_timeout,
        };
        let quic = tokio::spawn(quic::serve(
            self.endpoint,
            Arc::clone(&self.app),
            limits,
            stop.clone(),
        ));
        self.following.push(follow(self.certificate.clone().follow()));
        // One of an authority is known by its name.
        if let (Some(cluster), None) = (&self.app.cluster, &self.settings.certificate) {
            let telling = Arc::clone(cluster).follow_certificate(self.certificate.clone());
            self.following.push(follow(telling));
        }
        Running {
            app: self.app,
            certificate: self.certificate,
            address: self.address,
            settings: self.settings,
            transfer_on_shutdown: self.transfer_on_shutdown,
            failed: self.failed,
            stop,
            quic,
            following: self.following,
        }
    }
}

/// A storage that is served by QUIC.
struct Running {
    app: Arc<App>,
    certificate: Certificate,
    address: SocketAddr,
    settings: Settings,
    transfer_on_shutdown: bool,
    failed: oneshot::Receiver<StorageError>,
    stop: CancellationToken,
    quic: JoinHandle<()>,
    following: Vec<Following>,
}

/// Where a server can be reached.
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
    tls: Option<TlsAcceptor>,
    addresses: Addresses,
}

impl Server {
    /// A server with these settings, to be told what it is to serve.
    #[must_use]
    pub fn builder(settings: Settings) -> Builder {
        Builder {
            settings,
            schemas: Ok(Schemas::default()),
            member_options: MemberOptions::default(),
            dual_stack: false,
            transfer_on_shutdown: false,
            options: Options {
                apis: Apis::default(),
                ..Options::default()
            },
        }
    }

    /// Where it can be reached.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The SHA-256 of its certificate, in hexadecimal digits: clients can know it by that.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.opened.certificate.fingerprint()
    }

    /// The member of a cluster that it is, by which that can be looked at and changed; `None` for a node that is alone.
    #[must_use]
    pub fn member(&self) -> Option<Arc<Member>> {
        self.opened
            .app
            .cluster
            .as_ref()
            .map(|cluster| cluster.shared_member())
    }

    /// Its databases, for the program that the server is part of.
    #[must_use]
    pub fn databases(&self) -> Local {
        Local(self.opened.app.databases.clone())
    }

    /// Serves until `stop` resolves. Then the server is no longer ready, lets other nodes of its cluster lead what it leads,
    /// accepts no connections, lets the requests in flight finish, all that within the shutdown timeout, and closes the storage. The same when the
    /// storage fails for good: whoever starts the server again lets it recover.
    ///
    /// # Errors
    /// [`StorageError::Failed`] when that is why it stopped.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), StorageError> {
        let Self {
            opened,
            listener,
            admin,
            tls,
            addresses,
        } = self;
        let connections = opened.capacity.connections;
        let mut running = opened.run_quic();
        let (app, settings) = (Arc::clone(&running.app), &running.settings);
        let limits = Limits {
            connections,
            header_timeout: settings.header_timeout,
            send_timeout: settings.request_timeout,
            linger: running.linger(),
        };
        let mut api = tokio::spawn(connections::serve(
            listener,
            http::api(Arc::clone(&app)),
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
            .end(async {
                let _ = (&mut api).await;
            })
            .await;
        api.abort();
        // The admin listener goes last, so that probes hear "stopping" and not silence.
        admin.end().await;
        tracing::info!(seconds = start.elapsed().as_secs_f64(), "stopped");
        failure.map_or(Ok(()), Err)
    }
}

/// A server inside another program, which serves HTTP itself: QUIC is served at its own address.
pub struct Embedded {
    running: Running,
    /// With its address.
    admin: Option<(Admin, SocketAddr)>,
}

impl Embedded {
    /// Everything that is served over HTTP and WebSocket, to be merged into a program's own routes.
    pub fn routes(&self) -> Router {
        http::api(Arc::clone(&self.running.app))
    }

    /// Where QUIC is served.
    #[must_use]
    pub fn quic_address(&self) -> SocketAddr {
        self.running.address
    }

    /// Where a node of a cluster has its metrics and health, and `pliant-node cluster` reaches it; `None` for a node that is
    /// alone.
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

    /// Its databases.
    #[must_use]
    pub fn databases(&self) -> Local {
        Local(self.running.app.databases.clone())
    }

    /// Resolves when the storage fails for good: no write is taken any more until it is opened again.
    pub async fn failed(&mut self) -> StorageError {
        match (&mut self.running.failed).await {
            Ok(error) => error,
            Err(_) => std::future::pending().await,
        }
    }

    /// Answers what was asked by QUIC and WebSocket, for as long as the shutdown timeout, and closes the storage. To be
    /// called when HTTP is no longer served.
    pub async fn stop(self) {
        self.running.end(async {}).await;
        if let Some((admin, _)) = self.admin {
            admin.end().await;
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
