//! The `serve` and `check` commands.

use std::env;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use pliantdb_cli::{Failure, Output};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{BootstrapMode, IdentityInputs, IdentitySettings, Inputs, Settings};
use crate::telemetry::logging;
use crate::{Builder, Role, Server, StorageNodes};

/// How long aborted tasks get to release the storage. Must be less than the operator's allowance for closing it.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// YAML configuration file
    #[arg(long, env = "PLIANT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Keep the cluster at this apply version or below, so that a rollback stays possible; at least 11
    /// [default: no limit]
    #[arg(long, env = "PLIANT_MAX_APPLY_VERSION", value_name = "VERSION")]
    max_apply_version: Option<u16>,

    /// On SIGTERM, transfer leadership without loss even with manual failover, and drain keep-alive connections and
    /// forwarded requests [default: false]
    #[arg(
        long,
        env = "PLIANT_TRANSFER_ON_SHUTDOWN",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    transfer_on_shutdown: Option<bool>,

    /// Also serve IPv6 on every listener that is configured as 0.0.0.0, if the host supports it [default: false]
    #[arg(
        long,
        env = "PLIANT_DUAL_STACK",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    dual_stack: Option<bool>,

    /// Join an encrypted cluster without a master key, and store its data in plain text [default: false]
    #[arg(
        long,
        env = "PLIANT_ALLOW_UNENCRYPTED",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    allow_unencrypted: Option<bool>,

    /// Give every local caller full access, although other nodes require authentication [default: false]
    #[arg(
        long,
        env = "PLIANT_ALLOW_UNAUTHENTICATED",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    allow_unauthenticated: Option<bool>,

    /// What this process does [default: all]
    #[arg(long, env = "PLIANT_ROLE", value_name = "ROLE")]
    role: Option<RoleName>,

    /// For a server or worker: the admin listeners of storage nodes, such as http://127.0.0.1:6483
    #[arg(long, env = "PLIANT_STORAGE", value_name = "URL,…", value_delimiter = ',')]
    storage: Vec<String>,

    /// For a server or worker: a PEM file with the CA certificates that verify --storage [default: the system's trust store]
    #[arg(long, env = "PLIANT_STORAGE_CA_FILE", value_name = "FILE")]
    storage_ca_file: Option<PathBuf>,

    /// How many tasks this process runs at once [default: one per 256Mi of memory, or per 128Mi for a worker, up to 32]
    #[arg(long, env = "PLIANT_WORKER_CONCURRENCY", value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1024))]
    worker_concurrency: Option<u16>,

    /// Also serve /metrics on this address, without TLS or authentication [default: only on --admin-listen]
    #[arg(long, env = "PLIANT_METRICS_LISTEN", value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,

    #[command(flatten)]
    inputs: Inputs,

    #[command(flatten)]
    identity: IdentityInputs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum RoleName {
    /// Stores data, serves clients and runs tasks
    All,
    /// Like all, but runs no tasks
    Storage,
    /// Serves clients, and keeps no data
    Server,
    /// Runs tasks, and keeps no data
    Worker,
}

impl ServeArgs {
    fn role(&self) -> Result<Role, Failure> {
        let nodes = StorageNodes {
            addresses: self.storage.clone(),
            ca_file: self.storage_ca_file.clone(),
        };
        match self.role {
            Some(RoleName::Server) => Ok(Role::Server(nodes)),
            Some(RoleName::Worker) => Ok(Role::Worker(nodes)),
            // Otherwise clients would write to a new, empty database.
            _ if !self.storage.is_empty() => Err(Failure::usage(
                "--storage (PLIANT_STORAGE) is set, but this role keeps its own data; add --role server or --role worker, or remove it",
            )),
            Some(RoleName::Storage) => Ok(Role::Storage),
            Some(RoleName::All) | None => Ok(Role::All),
        }
    }

    fn load(&self) -> Result<(Settings, IdentitySettings, Role), Failure> {
        let (settings, identity) =
            Settings::load_with_identity(self.inputs.clone(), self.identity.clone(), self.config.as_deref())
                .map_err(Failure::usage)?;
        // Unknown variables are ignored, but without this one every new node would bootstrap a cluster of its own.
        if env::var_os("PLIANT_AWAIT_FORMATION").is_some() && self.inputs.await_bootstrap.is_none() {
            return Err(Failure::usage(
                "PLIANT_AWAIT_FORMATION is set, but is no longer read; rename it to PLIANT_AWAIT_BOOTSTRAP",
            ));
        }
        let role = self.role()?;
        role.check(&settings).map_err(Failure::usage)?;
        Ok((settings, identity, role))
    }
}

/// Validates the settings and the schemas and APIs that `configure` adds.
pub(crate) fn check(
    args: ServeArgs,
    configure: impl FnOnce(Builder) -> Builder,
    out: Output,
) -> Result<(), Failure> {
    let (settings, ..) = args.load()?;
    // `configure` may need a runtime, as it does in `serve`.
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let checked = {
        let _entered = runtime.enter();
        configure(Server::builder(settings)).check()
    };
    // Do not wait for tasks that `configure` spawned.
    runtime.shutdown_background();
    checked.map_err(anyhow::Error::from)?;
    out.result("the settings are valid", &json!({"valid": true}))
}

/// Runs the server until SIGTERM or SIGINT.
pub(crate) fn serve(args: ServeArgs, configure: impl FnOnce(Builder) -> Builder) -> Result<(), Failure> {
    let (settings, identity, role) = args.load()?;
    let (format, level) = (settings.log_format, settings.log_level);
    // Traces are exported until this guard is dropped.
    let traces = match &settings.otlp_endpoint {
        Some(endpoint) => Some(logging::start_with_traces(format, level, endpoint)?),
        None => {
            logging::start(format, level);
            None
        }
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        // Blocking threads wait for the disk, and each uses memory while it reads.
        .max_blocking_threads(64)
        .build()
        .context("cannot start the runtime")?;
    let may_wait = role.storage_nodes().is_some()
        || settings
            .clustering
            .as_ref()
            .is_some_and(|clustering| clustering.bootstrap_mode != BootstrapMode::NewCluster);
    let server = {
        // `configure` may need the runtime or may block, so it runs outside any task.
        let _entered = runtime.enter();
        let mut builder = Server::builder(settings)
            .identity(identity)
            .role(role)
            .allow_unencrypted(args.allow_unencrypted.unwrap_or_default())
            .allow_unauthenticated(args.allow_unauthenticated.unwrap_or_default())
            .dual_stack(args.dual_stack.unwrap_or_default())
            .transfer_on_shutdown(args.transfer_on_shutdown.unwrap_or_default());
        if let Some(tasks) = args.worker_concurrency {
            builder = builder.worker_concurrency(tasks.into());
        }
        if let Some(address) = args.metrics_listen {
            builder = builder.metrics_listen(address);
        }
        configure(builder.max_apply_version(args.max_apply_version.unwrap_or(u16::MAX)))
    };
    let result = runtime.block_on(run(server, may_wait));
    // Wait for aborted tasks to release the closed storage: if the process exits first, RocksDB's threads use state
    // that is already destroyed. A backup that is still running gets no extra time.
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    drop(traces);
    Ok(result?)
}

/// With `may_wait`, startup can block on other nodes, so a signal aborts it immediately.
async fn run(server: Builder, may_wait: bool) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut any_signal = async move || {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    };
    let starting = server.start();
    // A signal during startup is normally deferred until the server runs. A node that joins a cluster cannot defer it:
    // it may wait indefinitely for a certificate or for the cluster's address.
    let server = if may_wait {
        tokio::select! {
            biased;
            server = starting => server?,
            name = any_signal() => {
                tracing::info!(signal = name, "stopped during startup");
                return Ok(());
            }
        }
    } else {
        starting.await?
    };
    let stop = async move {
        let name = any_signal().await;
        tracing::info!(
            signal = name,
            "shutting down; a second signal forces an immediate exit"
        );
        tokio::spawn(async move {
            let name = any_signal().await;
            tracing::warn!(signal = name, "exiting immediately");
            // Safe at any point, because acknowledged writes are on disk.
            std::process::exit(1);
        });
    };
    Ok(server.run(stop).await?)
}
