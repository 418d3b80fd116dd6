//! The `archive` command, and its status listener.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use axum::{Json, Router};
use pliantdb_core::{shorten, units};
use pliantdb_storage::internal::recovery::archive::{Archiver, Monitor, Settings, Status, Time};
use pliantdb_storage::internal::recovery::protocol::{CallError, Describe, StopArchive};
use pliantdb_storage::internal::recovery::{Client, protocol};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::failed;
use super::transport::HttpTransport;
use super::writer::WriterArgs;
use crate::cluster::connection::AccessArgs;
use crate::failure::{Failure, Kind};
use crate::output::Output;

const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without a request, the nodes accept an archiver with another destination.
const MAX_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub struct ArchiveArgs {
    /// Admin listeners of the cluster's nodes, such as http://db-1:6483; needs the permission to administer
    #[arg(long, value_name = "URL,…", value_delimiter = ',', required = true)]
    pull: Vec<String>,

    /// Backup location to write to; its backups of this cluster speed up restores, and determine what prune keeps
    #[arg(long, value_name = "LOCATION", required_unless_present = "stop")]
    to: Option<String>,

    /// Time between uploads, from 100ms to 5m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_interval)]
    interval: Duration,

    /// Size of a database's unarchived writes at which the nodes discard them, which leaves a gap in the archive
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_backlog)]
    max_backlog: u64,

    /// Serve GET /status and GET /metrics on this address, without authentication
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<SocketAddr>,

    /// Make the nodes stop recording and discard their unarchived writes; end the archiver first
    #[arg(long, conflicts_with_all = ["to", "interval", "max_backlog", "listen"])]
    stop: bool,

    #[command(flatten)]
    writer: WriterArgs,

    #[command(flatten)]
    access: AccessArgs,
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    let interval = units::parse_duration(text).ok();
    interval
        .filter(|interval| (MIN_INTERVAL..=MAX_INTERVAL).contains(interval))
        .ok_or("expected a duration from 100ms to 5m, such as 10s")
}

fn parse_backlog(text: &str) -> Result<u64, String> {
    let milli = units::parse_quantity_milli(text.strip_suffix('B').unwrap_or(text));
    match milli.and_then(|milli| u64::try_from(milli / 1_000).ok()) {
        Some(0) => Err("the backlog must be positive, such as 1GiB".to_owned()),
        size => size.ok_or_else(|| units::size_error(&shorten(text))),
    }
}

pub(crate) fn archive(args: &ArchiveArgs, out: Output) -> Result<(), Failure> {
    let transport = Arc::new(HttpTransport::new(&args.pull, "--pull", args.access.load()?)?);
    let Some(to) = args.to.as_ref().filter(|_| !args.stop) else {
        transport.connect(out)?;
        Client::new(&*transport)
            .call(None, &StopArchive {}, &[])
            .map_err(failed)?;
        return out.result("the nodes have stopped recording", &json!({"stopped": true}));
    };
    let target = Arc::new(args.writer.open(to)?);
    // With a listener, the status reports this instead, and the archiver starts once the nodes are upgraded.
    if args.listen.is_none()
        && let Err(error @ (CallError::Unsupported(_) | CallError::Refused(_))) =
            protocol::call(&*transport, None, &Describe::default(), &[])
    {
        return Err(failed(error));
    }
    let archiver = Archiver::new(
        transport,
        target,
        Settings {
            interval: args.interval,
            max_backlog: args.max_backlog,
        },
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(supervise(archiver, args.listen, out))
}

/// Returns on a signal without waiting for the archiver, whose successor resumes from the store.
async fn supervise(archiver: Archiver, listen: Option<SocketAddr>, out: Output) -> Result<(), Failure> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    if let Some(address) = listen {
        let listener = bind(address).await?;
        out.note(&format!(
            "listening on {}",
            listener.local_addr().unwrap_or(address)
        ));
        let routes = routes(archiver.monitor());
        tokio::spawn(async move { axum::serve(listener, routes).await });
    }
    out.note("archiving; `pliant-node backups` shows the recoverable times");
    let (running, ended) = oneshot::channel::<()>();
    thread::spawn(move || {
        let _running = running;
        archiver.run();
    });
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = ended => return Err(Failure::new(Kind::Failed, "the archiver crashed; start it again")),
    }
    out.note("the nodes keep recording for the next archiver; to end that, run `pliant-node archive --stop`");
    Ok(())
}

async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    if address.ip().is_unspecified()
        && std::env::var_os("PLIANT_DUAL_STACK").is_some_and(|value| value == "true")
        && let Ok(listener) = TcpListener::bind((Ipv6Addr::UNSPECIFIED, address.port())).await
    {
        return Ok(listener);
    }
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| {
        Failure::usage(format!(
            "--listen: cannot listen on {address}: {error}; choose another address"
        ))
    })
}

fn routes(monitor: Arc<Monitor>) -> Router {
    let get_status = |State(monitor): State<Arc<Monitor>>| async move { Json(monitor.status()) };
    let get_metrics = |State(monitor): State<Arc<Monitor>>| async move {
        (
            [(CONTENT_TYPE, "text/plain; version=0.0.4")],
            metrics(&monitor.status()),
        )
    };
    Router::new()
        .route("/status", get(get_status))
        .route("/metrics", get(get_metrics))
        .with_state(monitor)
}

/// The ends of the range have no samples while there is no range.
fn metrics(status: &Status) -> String {
    let seconds = |time: Time| time.0 as f64 / 1_000.0;
    let families = [
        (
            "lag_seconds",
            "gauge",
            "Age of the latest time to which the whole cluster can be restored.",
            Some(status.lag_seconds as f64),
        ),
        (
            "recoverable_from_timestamp_seconds",
            "gauge",
            "Start of the cluster's newest recoverable range.",
            status.recoverable.map(|span| seconds(span.from)),
        ),
        (
            "recoverable_until_timestamp_seconds",
            "gauge",
            "End of the cluster's newest recoverable range.",
            status.recoverable.map(|span| seconds(span.until)),
        ),
        (
            "gaps_total",
            "counter",
            "Number of gaps in the archive, across all databases.",
            status.gaps.map(|gaps| gaps as f64),
        ),
    ];
    let texts = families.map(|(name, kind, help, value)| {
        let name = format!("pliantdb_archive_{name}");
        let sample = value.map(|value| format!("{name} {value}\n")).unwrap_or_default();
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{sample}")
    });
    texts.concat()
}

#[cfg(test)]
mod tests {
    use pliantdb_storage::internal::recovery::archive::Span;

    use super::*;

    #[test]
    fn validates_the_interval_and_the_backlog() {
        assert_eq!(
            ["99ms", "100ms", "5m", "6m", "ten"].map(|text| parse_interval(text).is_ok()),
            [false, true, true, false, false]
        );
        assert_eq!(
            ["1GiB", "1Gi", "0", "B"].map(|text| parse_backlog(text).ok()),
            [Some(1 << 30), Some(1 << 30), None, None]
        );
    }

    #[test]
    fn reports_a_range_only_if_there_is_one() {
        let mut status = Status {
            lag_seconds: 7,
            ..Status::default()
        };
        let text = metrics(&status);
        assert_eq!(
            Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))),
            ["pliantdb_archive_lag_seconds 7"]
        );
        status.recoverable = Some(Span {
            from: Time(1_500),
            until: Time(3_000),
        });
        assert!(metrics(&status).contains("\npliantdb_archive_recoverable_from_timestamp_seconds 1.5\n"));
        let range = json!({"from": "1970-01-01T00:00:01.500Z", "until": "1970-01-01T00:00:03.000Z"});
        assert_eq!(
            json!(status),
            json!({"recoverable": range, "lagSeconds": 7, "lastGap": null, "error": null})
        );
    }
}
