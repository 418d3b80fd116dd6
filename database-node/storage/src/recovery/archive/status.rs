//! Reports on an archive and on its archiver.

use std::time::{Duration, Instant};

use pliantdb_core::DatabaseName;
use pliantdb_core::sync::Mutex;
use serde::Serialize;

use super::Gap;
use super::inventory::{Archive, Inventory};
use super::planning::ranges::Coverage;
use super::time::{Span, Time};

/// A request that takes longer is reported as an error while it lasts.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The newest unbroken range of the whole cluster.
    pub recoverable: Option<Span>,
    /// The age of that range's end, or of the archive if it has no range.
    pub lag_seconds: u64,
    pub last_gap: Option<Gap>,
    pub error: Option<String>,
    /// `None` until the archive has been read, so that a restart does not look like new gaps.
    #[serde(skip)]
    pub gaps: Option<u64>,
}

/// An archiver's status. It reflects only stored manifests, and reading it never waits for I/O.
pub struct Monitor(Mutex<State>);

struct State {
    status: Status,
    lags_since: Time,
    waiting: Option<(&'static str, Instant)>,
}

fn lags_since(coverage: Coverage<'_>, spans: &[Span]) -> Time {
    spans
        .last()
        .map_or(Time::of(coverage.index.from), |span| span.until)
}

impl Monitor {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            status: Status::default(),
            lags_since: Time::now(),
            waiting: None,
        }))
    }

    pub fn status(&self) -> Status {
        self.status_at(Time::now(), Instant::now())
    }

    pub(super) fn status_at(&self, now: Time, monotonic: Instant) -> Status {
        let state = self.0.lock();
        let mut status = state.status.clone();
        status.lag_seconds = now.millis_since(state.lags_since) / 1_000;
        if let Some((peer, since)) = state.waiting
            && monotonic.saturating_duration_since(since) >= STALL_THRESHOLD
        {
            status
                .error
                .get_or_insert_with(|| format!("{peer} is not responding"));
        }
        status
    }

    pub(super) fn publish(&self, stored: Option<Coverage<'_>>) {
        let spans = stored.map(|coverage| coverage.spans(None)).unwrap_or_default();
        let mut state = self.0.lock();
        state.status.recoverable = spans.last().copied();
        if let Some(coverage) = stored {
            state.lags_since = lags_since(coverage, &spans);
            state.status.gaps = Some(coverage.index.gaps);
            state.status.last_gap.clone_from(&coverage.index.last_gap);
        }
    }

    pub(super) fn set_error(&self, error: Option<String>) {
        let previous = std::mem::replace(&mut self.0.lock().status.error, error.clone());
        if let Some(error) = error.filter(|error| Some(error) != previous.as_ref()) {
            tracing::warn!(%error, "Archiving failed; retrying");
        }
    }

    pub(super) fn waiting_for<T>(&self, peer: &'static str, request: impl FnOnce() -> T) -> T {
        self.0.lock().waiting = Some((peer, Instant::now()));
        let response = request();
        self.0.lock().waiting = None;
        response
    }
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    pub cluster: String,
    pub recoverable: Vec<Span>,
    pub lag_seconds: u64,
    pub last_gap: Option<Gap>,
    pub databases: Vec<DatabaseSummary>,
}

#[derive(Debug, Clone, Serialize)]
pub struct DatabaseSummary {
    pub database: DatabaseName,
    pub deleted: bool,
    pub recoverable: Vec<Span>,
}

impl Inventory {
    pub fn summary(&self, archive: &Archive, now: Time) -> Summary {
        let coverage = archive.coverage(&self.backups);
        let recoverable = coverage.spans(None);
        let databases = coverage.index.databases.iter().map(|database| DatabaseSummary {
            database: database.name.clone(),
            deleted: database.deleted.is_some(),
            recoverable: coverage.of_database(database),
        });
        Summary {
            cluster: archive.cluster.clone(),
            lag_seconds: now.millis_since(lags_since(coverage, &recoverable)) / 1_000,
            recoverable,
            last_gap: coverage.index.last_gap.clone(),
            databases: databases.collect(),
        }
    }
}
