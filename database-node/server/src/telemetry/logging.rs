//! Log output and span export.

use std::io;

use anyhow::Context;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt};

use crate::config::{LogFormat, LogLevel};
pub use crate::telemetry::traces::Traces;

/// The target of spans that the log ignores above the debug level, because formatting them would slow down every request.
pub(crate) const HOT_PATH: &str = "pliantdb_server::hot_path";

/// Sends this process's log to standard error.
///
/// Does nothing if a global subscriber is already installed.
pub fn start(format: LogFormat, level: LogLevel) {
    log_if_already_initialized(Registry::default().with(log(format, level)).try_init());
}

/// Like [`start`], and exports spans to a collector until the returned guard is dropped. Dropping it waits briefly to
/// flush the remaining spans.
///
/// # Errors
/// If `endpoint` is not a valid URL.
pub fn start_with_traces(format: LogFormat, level: LogLevel, endpoint: &str) -> anyhow::Result<Traces> {
    let traces = Traces::start(endpoint).with_context(|| format!("cannot send spans to {endpoint}"))?;
    let spans = tracing_opentelemetry::layer()
        .with_tracer(traces.tracer())
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_filter(filter_fn(crate::telemetry::traces::is_exported));
    log_if_already_initialized(
        Registry::default()
            .with(log(format, level))
            .with(spans)
            .try_init(),
    );
    Ok(traces)
}

fn log(format: LogFormat, level: LogLevel) -> Box<dyn Layer<Registry> + Send + Sync> {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    let hot_path = if level >= LevelFilter::DEBUG {
        level
    } else {
        LevelFilter::OFF
    };
    let level = Targets::new().with_default(level).with_target(HOT_PATH, hot_path);
    let log = fmt::layer().with_writer(io::stderr);
    match format {
        LogFormat::Text => log
            .with_ansi(io::IsTerminal::is_terminal(&io::stderr()))
            .with_filter(level)
            .boxed(),
        LogFormat::Json => log.json().flatten_event(true).with_filter(level).boxed(),
    }
}

fn log_if_already_initialized(started: Result<(), tracing_subscriber::util::TryInitError>) {
    if started.is_err() {
        tracing::debug!("Logging is already initialized; keeping the existing subscriber");
    }
}
