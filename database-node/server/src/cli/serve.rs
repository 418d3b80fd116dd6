//! Serving, and checking what is to be served.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::{Forming, Inputs, Settings};
use crate::{Builder, Server, logging};
use anyhow::Context;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;
use super::output::Output;

/// How long what was cut off may take to let go of the storage: less than the operator allows for closing.
const LETTING_GO: Duration = Duration::from_secs(3);

/// The settings of `serve`.
#[derive(Debug, clap::Args)]
pub(crate) struct ServeArgs {
    /// A YAML file with settings
    #[arg(long, env = "PLIANT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Keep the cluster at this apply version or below, so that a rollback stays possible; rebalancing needs 2
    /// [default: no limit]
    #[arg(long, env = "PLIANT_MAX_APPLY_VERSION", value_name = "VERSION", value_parser = clap::value_parser!(u16).range(1..))]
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

    /// The settings given as flags and variables.
    #[command(flatten)]
    inputs: Inputs,
}

/// Checks settings and what `configure` adds, and does nothing else.
///
/// # Errors
/// Which setting, schema or API is wrong.
pub(crate) fn check(
    args: ServeArgs,
    configure: impl FnOnce(Builder) -> Builder,
    out: Output,
) -> Result<(), Failure> {
    let settings = Settings::load(args.inputs, args.config.as_deref())?;
    // What it makes may need the runtime, as when it serves.
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let checked = {
        let _entered = runtime.enter();
        configure(Server::builder(settings)).check()
    };
    // What it may have begun is waited for by nobody.
    runtime.shutdown_background();
    checked.map_err(anyhow::Error::from)?;
    out.result("the settings are valid", &json!({"valid": true}))
}

/// Serves, with what `configure` adds, until a signal says to stop.
///
/// # Errors
/// Why it cannot start, or had to stop.
pub(crate) fn serve(args: ServeArgs, configure: impl FnOnce(Builder) -> Builder) -> Result<(), Failure> {
    let settings = Settings::load(args.inputs, args.config.as_deref())?;
    let (format, level) = (settings.log_format, settings.log_level);
    // They are sent until the last of them is.
    let traces = match &settings.otlp_endpoint {
        Some(endpoint) => Some(logging::start_with_traces(format, level, endpoint)?),
        None => {
            logging::start(format, level);
            None
        }
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        // They wait for the disk; each costs memory while it reads.
        .max_blocking_threads(64)
        .build()
        .context("cannot start the runtime")?;
    let may_wait = settings
        .clustering
        .as_ref()
        .is_some_and(|clustering| clustering.forming != Forming::Found);
    let server = {
        // What it makes may need the runtime, or may block: it is not within a task.
        let _entered = runtime.enter();
        let builder = Server::builder(settings)
            .dual_stack(args.dual_stack.unwrap_or_default())
            .transfer_on_shutdown(args.transfer_on_shutdown.unwrap_or_default());
        configure(builder.max_apply_version(args.max_apply_version.unwrap_or(u16::MAX)))
    };
    let done = runtime.block_on(run(server, may_wait));
    // The storage is closed, and what was cut off lets go of it: when the process ends before, RocksDB's threads find what
    // they stand on gone. A backup that still goes on is not waited for longer.
    runtime.shutdown_timeout(LETTING_GO);
    drop(traces);
    Ok(done?)
}

/// One that may wait for others ends at once when it is told to.
async fn run(server: Builder, may_wait: bool) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut any_signal = async move || {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    };
    let starting = server.start();
    // A signal while the server starts waits here and stops it as soon as it runs. One that joins a cluster may wait for ever
    // until somebody gives it a certificate, or says where the cluster is.
    let server = match may_wait {
        false => starting.await?,
        true => tokio::select! {
            biased;
            server = starting => server?,
            name = any_signal() => {
                tracing::info!(signal = name, "stopped before it had started");
                return Ok(());
            }
        },
    };
    let stop = async move {
        let name = any_signal().await;
        tracing::info!(signal = name, "stopping; another signal exits at once");
        tokio::spawn(async move {
            let name = any_signal().await;
            tracing::warn!(signal = name, "exiting at once");
            // Safe at any moment: what was acknowledged is on disk.
            std::process::exit(1);
        });
    };
    Ok(server.run(stop).await?)
}
