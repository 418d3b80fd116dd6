//! State shared by all requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pliantdb_core::DatabaseName;
use pliantdb_core::access::Need;
use pliantdb_core::sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::access::{Access, Caller};
use crate::backend::Databases;
use crate::cluster::admin::Cluster;
use crate::config::Settings;
use crate::dispatch::Dispatcher;
use crate::dispatch::live::LiveResults;
use crate::dispatch::response_cache::ResponseCache;
use crate::execution::schemas::Schemas;
use crate::limits::file_limit::Connections;
use crate::limits::memory::{Account, MemoryBudget};
use crate::protocol::backup_export::Exports;
use crate::protocol::repack_queue::RepackQueue;
use crate::telemetry::metrics::Metrics;

/// The state that all protocols share.
pub(crate) struct App {
    pub(crate) databases: Databases,
    /// `None` on a standalone node.
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) max_body_size: usize,
    pub(crate) max_in_flight: usize,
    pub(crate) request_timeout: Duration,
    pub(crate) snapshot_lifetime: Duration,
    /// How long a client may take to send its headers or its handshake.
    pub(crate) header_timeout: Duration,
    /// Whether the admin listener requires authentication.
    pub(crate) protect_admin: bool,
    pub(crate) websockets: WebSockets,
    /// One permit per stream of a live endpoint.
    pub(crate) subscribers: Arc<Semaphore>,
    pub(crate) max_subscribers: usize,
    pub(crate) backup_exports: Exports,
    pub(crate) repacks: Mutex<RepackQueue>,
    pub(crate) memory: MemoryBudget,
    access: Access,
    dispatcher: Arc<Dispatcher>,
    /// Set when shutdown begins, so that clients move to other nodes.
    is_draining: AtomicBool,
    stopping: CancellationToken,
}

/// What the process's resource limits allow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    /// In bytes.
    pub(crate) memory: u64,
    pub(crate) connections: Connections,
}

/// Tracks WebSocket connections, which the HTTP listener stops tracking after the upgrade.
pub(crate) struct WebSockets {
    open: TaskTracker,
    /// A separate limit, because the upgrade releases the HTTP listener's connection permit.
    permits: Arc<Semaphore>,
    stop: CancellationToken,
}

/// Counts a WebSocket as open until dropped.
pub(crate) struct OpenWebSocket {
    _counted: TaskTrackerToken,
    _permit: OwnedSemaphorePermit,
}

impl WebSockets {
    fn new(limit: usize) -> Self {
        Self {
            open: TaskTracker::new(),
            permits: Arc::new(Semaphore::new(limit)),
            stop: CancellationToken::new(),
        }
    }

    /// Registers a connection. Returns `None` at the connection limit.
    pub(crate) fn open(&self) -> Option<OpenWebSocket> {
        Some(OpenWebSocket {
            _permit: Arc::clone(&self.permits).try_acquire_owned().ok()?,
            _counted: self.open.token(),
        })
    }

    /// Returns a token that is cancelled when the connections must close.
    pub(crate) fn stopped(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Signals all connections to close and waits for them.
    pub(crate) async fn shutdown(&self) {
        self.stop.cancel();
        self.open.close();
        self.open.wait().await;
    }
}

impl App {
    pub(crate) fn new(
        databases: Databases,
        schemas: Arc<Schemas>,
        metrics: Arc<Metrics>,
        access: Access,
        (capacity, memory): (Capacity, MemoryBudget),
        stopping: CancellationToken,
        settings: &Settings,
    ) -> Self {
        Self {
            dispatcher: Arc::new(Dispatcher::new(
                databases.clone(),
                schemas,
                settings.backup_destinations.clone(),
                ResponseCache::new(
                    databases.clone(),
                    capacity.memory,
                    metrics.cache.clone(),
                    stopping.clone(),
                ),
                LiveResults::new(memory.clone(), metrics.live.clone(), stopping.clone()),
                memory.clone(),
                settings.request_timeout,
            )),
            cluster: databases.cluster_node().map(|node| Arc::clone(&node.cluster)),
            databases,
            metrics,
            access,
            max_body_size: settings.max_body_size,
            max_in_flight: settings.max_in_flight,
            request_timeout: settings.request_timeout,
            snapshot_lifetime: settings.snapshot_lifetime,
            header_timeout: settings.header_timeout,
            protect_admin: !settings.admin_listen.ip().is_loopback(),
            websockets: WebSockets::new(capacity.connections.websockets),
            subscribers: Arc::new(Semaphore::new(capacity.connections.subscribers)),
            max_subscribers: capacity.connections.subscribers,
            backup_exports: Exports::default(),
            repacks: Mutex::default(),
            is_draining: AtomicBool::new(false),
            stopping,
            memory,
        }
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    /// Marks the server as not ready. It continues to serve requests.
    pub(crate) fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Stops accepting new work.
    pub(crate) fn stop(&self) {
        self.start_draining();
        self.stopping.cancel();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Resolves when the server stops.
    pub(crate) async fn stopped(&self) {
        self.stopping.cancelled().await;
    }

    /// The time that request ids are compared with, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.databases.now_ms()
    }

    /// The account for a request that is not authorized yet. It must not count against a database in which the caller has no
    /// permission.
    pub(crate) fn request_account(&self, caller: &Caller, database: Option<&DatabaseName>) -> Account {
        let database = database.filter(|name| caller.may(&Need::Any(name)));
        self.memory.requests(database, caller.memory_key())
    }
}
