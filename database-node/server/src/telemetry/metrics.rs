//! Metrics, in the OpenMetrics text format.

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use pliantdb_core::protocol::ServerRequest;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{ChangeOutcome, Error, KeyStatus, Outcome, Request};
use pliantdb_storage::Commit;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use super::live_metrics::LiveMetrics;
use super::queue_metrics::QueueMetrics;
use crate::{STORAGE_API, VERSION};

/// The content type of [`Metrics::text`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: Cow<'static, str>,
    method: &'static str,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    route: Cow<'static, str>,
    method: &'static str,
}

/// The protocol that a request arrived on. The variant names are the values of the `door` label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Protocol {
    Quic,
    WebSocket,
    Http,
}

impl Protocol {
    /// The name used in spans.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::WebSocket => "websocket",
            Self::Http => "http",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProtocolLabels {
    door: Protocol,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OperationLabels {
    door: Protocol,
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    door: Protocol,
    operation: &'static str,
    error: &'static str,
}

type OperationHistograms = Family<OperationLabels, Histogram, fn() -> Histogram>;

type Histograms = Family<RouteLabels, Histogram, fn() -> Histogram>;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheLabels {
    result: &'static str,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct CacheMetrics {
    requests: Family<CacheLabels, Counter>,
    bytes: Gauge<u64, AtomicU64>,
}

impl CacheMetrics {
    fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        // A series that starts at zero has a rate from its first call on.
        for result in ["hit", "collapsed", "miss", "stale", "bypass"] {
            metrics.requests.get_or_create(&CacheLabels { result }).inc_by(0);
        }
        let help = "Calls of endpoints that declare cache, by result: hit, collapsed, miss, stale or bypass";
        registry.register("response_cache_requests", help, metrics.requests.clone());
        let help = "Size of the cached responses, including those that can no longer be reused";
        registry.register_with_unit("response_cache", help, Unit::Bytes, metrics.bytes.clone());
        metrics
    }

    pub(crate) fn count(&self, result: &'static str) {
        self.requests.get_or_create(&CacheLabels { result }).inc();
    }

    pub(crate) fn set_bytes(&self, bytes: u64) {
        self.bytes.set(bytes);
    }
}

#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) cache: CacheMetrics,
    pub(crate) live: LiveMetrics,
    pub(crate) queue: QueueMetrics,
    pub(crate) shard_reads: Counter,
    pub(crate) shard_snapshots: Counter,
    registry: Mutex<Registry>,
    requests: Family<RequestLabels, Counter>,
    request_seconds: Histograms,
    in_flight: Gauge,
    operation_seconds: OperationHistograms,
    operation_errors: Family<ErrorLabels, Counter>,
    operations_in_flight: Family<ProtocolLabels, Gauge>,
    connections: Family<ProtocolLabels, Gauge>,
    connections_refused: Family<ProtocolLabels, Counter>,
    logins_refused: Counter,
    writes_waiting: Gauge,
    documents_written: Counter,
    batch_size: Histogram,
    commit_seconds: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("pliantdb");
        let requests = Family::<RequestLabels, Counter>::default();
        let help = "Completed HTTP requests, by route template, method and status";
        registry.register("http_requests", help, requests.clone());
        // 0.1 ms to 26 s. Without the status, which would multiply the series.
        let request_seconds =
            Histograms::new_with_constructor(|| Histogram::new(exponential_buckets(1e-4, 4.0, 10)));
        registry.register_with_unit(
            "http_request_duration",
            "Time from receiving an HTTP request's headers to its response, by route template and method",
            Unit::Seconds,
            request_seconds.clone(),
        );
        let in_flight = Gauge::default();
        registry.register(
            "http_requests_in_flight",
            "HTTP requests in progress",
            in_flight.clone(),
        );
        let operation_seconds =
            OperationHistograms::new_with_constructor(|| Histogram::new(exponential_buckets(1e-5, 4.0, 12)));
        registry.register_with_unit(
            "operation_duration",
            "Time from receiving a request to its response, by protocol (label door) and operation",
            Unit::Seconds,
            operation_seconds.clone(),
        );
        let operation_errors = Family::<ErrorLabels, Counter>::default();
        let help =
            "Requests that failed or were cancelled, by protocol (label door), operation and error kind";
        registry.register("operation_errors", help, operation_errors.clone());
        let operations_in_flight = Family::<ProtocolLabels, Gauge>::default();
        let help = "Requests in progress, by protocol (label door)";
        registry.register("operations_in_flight", help, operations_in_flight.clone());
        let connections = Family::<ProtocolLabels, Gauge>::default();
        registry.register(
            "connections",
            "Open connections, by protocol (label door)",
            connections.clone(),
        );
        let connections_refused = Family::<ProtocolLabels, Counter>::default();
        let help = "Connections refused at the connection limit, by protocol (label door)";
        registry.register("connections_refused", help, connections_refused.clone());
        let logins_refused: Counter<u64, AtomicU64> = Counter::default();
        let help = "Failed authentication attempts";
        registry.register("logins_refused", help, logins_refused.clone());
        let writes_waiting = Gauge::default();
        let help = "Writes that are queued or being committed";
        registry.register("writes_waiting", help, writes_waiting.clone());
        let documents_written: Counter<u64, AtomicU64> = Counter::default();
        registry.register(
            "documents_written",
            "Documents written or deleted",
            documents_written.clone(),
        );
        let (shard_reads, shard_snapshots) = (Counter::default(), Counter::default());
        let help =
            "Reads of a local shard for queries, listings and multi-gets across shards, without a snapshot";
        registry.register("shard_reads", help, shard_reads.clone());
        let help = "Snapshots of a local shard that were opened for reads across shards";
        registry.register("shard_snapshots", help, shard_snapshots.clone());
        let batch_size = Histogram::new(exponential_buckets(1.0, 2.0, 11));
        registry.register(
            "commit_batch_size",
            "Commands committed per batch, with one disk sync; always 1 in a cluster",
            batch_size.clone(),
        );
        let commit_seconds = Histogram::new(exponential_buckets(1e-4, 4.0, 10));
        let help = "Time to apply and sync a batch; in a cluster, to replicate and apply a command";
        registry.register_with_unit("commit_duration", help, Unit::Seconds, commit_seconds.clone());
        registry.register(
            "build",
            "Build information",
            Info::new(vec![("version", VERSION)]),
        );
        Self {
            cache: CacheMetrics::new(&mut registry),
            live: LiveMetrics::new(&mut registry),
            queue: QueueMetrics::new(&mut registry),
            shard_reads,
            shard_snapshots,
            registry: Mutex::new(registry),
            requests,
            request_seconds,
            in_flight,
            operation_seconds,
            operation_errors,
            operations_in_flight,
            connections,
            connections_refused,
            logins_refused,
            writes_waiting,
            documents_written,
            batch_size,
            commit_seconds,
        }
    }
}

impl Metrics {
    /// Adds metrics that are sampled on each scrape.
    pub(crate) fn register(&self, collector: impl Collector) {
        let mut registry = self.registry.lock();
        registry.register_collector(Box::new(collector));
    }

    pub(crate) fn commit(&self, commit: Commit) {
        self.documents_written.inc_by(commit.changes as u64);
        self.batch_size.observe(commit.commands as f64);
        self.commit_seconds.observe(commit.duration.as_secs_f64());
    }

    /// Counts a command that this node has committed as a leader. A rejected command has no outcome.
    pub(crate) fn replicated_commit(&self, outcome: Option<&Outcome>, duration: Duration) {
        let changes = match outcome {
            Some(Outcome::Transacted(changes)) => changes
                .iter()
                .filter(|change| **change != ChangeOutcome::Checked)
                .count(),
            Some(Outcome::Key(key)) => usize::from(key.status != KeyStatus::Unchanged),
            Some(Outcome::Done) | None => 0,
        };
        self.commit(Commit {
            commands: 1,
            changes,
            duration,
        });
    }

    /// Counts an HTTP request as in flight until the guard is dropped.
    pub(crate) fn track_request(&self) -> InFlight {
        InFlight::count(&self.in_flight)
    }

    /// Records a completed HTTP request.
    pub(crate) fn request(
        &self,
        route: Cow<'static, str>,
        method: &'static str,
        status: u16,
        duration: Duration,
    ) {
        let labels = RouteLabels { route, method };
        self.request_seconds
            .get_or_create(&labels)
            .observe(duration.as_secs_f64());
        self.requests
            .get_or_create(&RequestLabels {
                route: labels.route,
                method,
                status,
            })
            .inc();
    }

    /// Tracks an operation until the tracker is finished or dropped.
    pub(crate) fn track_operation(
        &self,
        protocol: Protocol,
        operation: &'static str,
    ) -> OperationTracker<'_> {
        OperationTracker {
            metrics: self,
            protocol,
            operation,
            start: Instant::now(),
            _in_flight: InFlight::count(
                &self
                    .operations_in_flight
                    .get_or_create(&ProtocolLabels { door: protocol }),
            ),
            is_finished: false,
        }
    }

    fn failed(&self, protocol: Protocol, operation: &'static str, error: &'static str) {
        let labels = ErrorLabels {
            door: protocol,
            operation,
            error,
        };
        self.operation_errors.get_or_create(&labels).inc();
    }

    /// Counts a write as pending until the guard is dropped.
    pub(crate) fn track_write(&self) -> InFlight {
        InFlight::count(&self.writes_waiting)
    }

    pub(crate) fn login_refused(&self) {
        self.logins_refused.inc();
    }

    /// Counts a connection as open until the guard is dropped.
    pub(crate) fn track_connection(&self, protocol: Protocol) -> InFlight {
        InFlight::count(&self.connections.get_or_create(&ProtocolLabels { door: protocol }))
    }

    pub(crate) fn connection_refused(&self, protocol: Protocol) {
        self.connections_refused
            .get_or_create(&ProtocolLabels { door: protocol })
            .inc();
    }

    /// Encodes all metrics. It queries the storage for sizes, so it may block on disk I/O.
    pub(crate) fn text(&self) -> Result<String, fmt::Error> {
        let mut output = String::new();
        text::encode(&mut output, &self.registry.lock())?;
        Ok(output)
    }
}

/// An operation in progress. Dropping it before it finishes counts as the error `abandoned`.
pub(crate) struct OperationTracker<'a> {
    metrics: &'a Metrics,
    protocol: Protocol,
    operation: &'static str,
    start: Instant,
    _in_flight: InFlight,
    is_finished: bool,
}

impl OperationTracker<'_> {
    /// Records the duration and any error.
    pub(crate) fn finish(mut self, error: Option<&Error>) {
        self.is_finished = true;
        let (protocol, operation) = (self.protocol, self.operation);
        let labels = OperationLabels {
            door: protocol,
            operation,
        };
        let histogram = self.metrics.operation_seconds.get_or_create(&labels);
        histogram.observe(self.start.elapsed().as_secs_f64());
        if let Some(error) = error {
            self.metrics.failed(protocol, operation, error_kind(error));
        }
    }

    /// Records the result of `future`. Not an `async fn`, whose state would hold the future twice.
    pub(crate) fn observe<T>(
        self,
        future: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        futures::FutureExt::inspect(future, move |result| self.finish(result.as_ref().err()))
    }
}

impl Drop for OperationTracker<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.metrics.failed(self.protocol, self.operation, "abandoned");
        }
    }
}

/// Decrements a gauge when dropped.
pub(crate) struct InFlight(Gauge);

impl InFlight {
    pub(crate) fn count(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The value of the `operation` label. Its cardinality must stay low.
pub(crate) fn operation(command: &ServerRequest) -> &'static str {
    match command {
        ServerRequest::Databases => "databases",
        ServerRequest::CreateDatabase { .. } => "create_database",
        ServerRequest::OpenDatabase { .. } => "open_database",
        ServerRequest::DeleteDatabase { .. } => "delete_database",
        ServerRequest::Subscribe { .. } => "subscribe",
        ServerRequest::Snapshot { .. } => "snapshot",
        ServerRequest::Backup { .. } => "backup",
        ServerRequest::Nodes { .. } => "nodes",
        ServerRequest::Accounts(_) => "accounts",
        ServerRequest::Request { request, .. } | ServerRequest::RequestAt { request, .. } => match request {
            Request::Get { .. } => "get",
            Request::List { .. } => "list",
            Request::Count { .. } => "count",
            Request::Transact(_) => "transact",
            Request::Query { .. } => "query",
            Request::Reduce(_) => "reduce",
            Request::ReduceGrouped(_) => "reduce_grouped",
            Request::DeleteMatching(_) => "delete_matching",
            Request::ViewStatus { .. } => "view_status",
            Request::GetKey { .. } => "get_key",
            Request::ListKeys { .. } => "list_keys",
            Request::ChangeKey { .. } => "change_key",
            Request::Publish(_) => "publish",
            Request::Changes { .. } => "changes",
            // A server or worker has already counted the client's request, and its heartbeats are long polls.
            Request::Call { api, .. } if api.as_str() == STORAGE_API => "internal",
            Request::Call { .. } => "call",
        },
    }
}

/// The value of the `error` label.
pub(crate) fn error_kind(error: &Error) -> &'static str {
    match error {
        Error::Rejected(_) => "rejected",
        Error::UnknownDatabase(_) => "unknown_database",
        Error::UnknownView { .. } => "unknown_view",
        Error::UnknownApi(_) => "unknown_api",
        Error::Invalid(_)
        | Error::Refused(..)
        | Error::DocumentsTooLarge { .. }
        | Error::KeyReused
        | Error::RateLimited { .. } => "invalid",
        Error::OtherType { .. } | Error::OtherNaturalId { .. } => "other_type",
        Error::View { .. } => "view",
        Error::CursorExpired => "cursor_expired",
        Error::Lagged(_) => "lagged",
        Error::Api { .. } => "api",
        Error::ReadOnlySnapshot(_) => "read_only_snapshot",
        Error::SnapshotExpired { .. } => "snapshot_expired",
        Error::Busy => "busy",
        Error::Unauthenticated(_) => "unauthenticated",
        Error::Denied(_) => "denied",
        Error::UnknownOutcome(_) => "unknown_outcome",
        Error::Corrupt(_) => "corrupt",
        Error::TimedOut => "timed_out",
        Error::Unreachable(_) | Error::Disconnected(_) => "disconnected",
        Error::Unavailable(_) => "unavailable",
        Error::Closed => "closed",
        Error::DiskFull(_) => "disk_full",
        Error::Storage(_) => "storage",
        Error::AnswerTooLarge { .. } => "answer_too_large",
    }
}
