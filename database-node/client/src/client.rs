//! The async client: connection management for a server or a cluster.

mod discovery;
mod retry;
mod subscriptions;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pliantdb_core::backoff::Backoff;
use pliantdb_core::protocol::{Reply, SchemaOffer, Secret, ServerRequest};
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Consistency, DatabaseName, Error, Schema, Schematic, StorageConnection};
use tokio::sync::mpsc;
use web_time::Instant;

use crate::Future;
use crate::address::Address;
use crate::database::AsyncRemoteDatabase;
use crate::link::FlushGuard;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::route_hints::RouteHints;
use crate::runtime;
use crate::session::Session;
use subscriptions::Subscription;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), MAX_BACKOFF);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An async client for a server or cluster. Clones share connections, which are reopened when lost and closed when the
/// last clone is dropped. It requires a Tokio runtime or a browser.
///
/// The client discovers the nodes of a cluster. It sends writes to the database's leader and other requests to any
/// node, and fails over to another node if that one is unreachable or temporarily unavailable. In a database with several
/// shards, it sends writes, and reads of one document or key, to the leader of their shard.
#[derive(Clone)]
pub struct AsyncClient(Arc<Shared>);

pub(crate) struct Shared {
    /// The first configured address.
    address: Address,
    options: Options,
    /// Set by [`AsyncClient::close`].
    is_closed: AtomicBool,
    /// Held while opening the main connection, so that concurrent callers share one attempt.
    connecting: tokio::sync::Mutex<()>,
    /// Like `connecting`, for connections to a specific node.
    connecting_to_node: tokio::sync::Mutex<()>,
    sessions: Mutex<Sessions>,
    nodes: Mutex<Nodes>,
    hints: Mutex<RouteHints>,
    /// The session token obtained with the password.
    token: Mutex<Option<Secret>>,
    /// Cloned for each connection, which holds it until its send queue is flushed.
    flush_guard: FlushGuard,
    next_subscription: AtomicU64,
    subscriptions: Mutex<HashMap<u64, Subscription>>,
}

/// The open connections, at most one per node.
#[derive(Default)]
struct Sessions {
    /// Carries all requests that do not need a specific node.
    main: Option<Arc<Session>>,
    others: Vec<Arc<Session>>,
}

impl Sessions {
    fn get(&self, address: &Address) -> Option<Arc<Session>> {
        let mut all = self.main.iter().chain(&self.others);
        let found = all.find(|session| session.address() == address && session.is_open());
        found.cloned()
    }

    fn set_main(&mut self, session: &Arc<Session>) {
        self.others
            .retain(|other| other.is_open() && other.address() != session.address());
        self.main = Some(Arc::clone(session));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl AsyncClient {
    /// Connects to an [`Address`] such as `pliant://db.example.com`. For a cluster, pass one or more addresses
    /// separated by commas. One reachable node is enough: the client discovers the others through it.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an invalid address or options, [`Error::Unreachable`], or [`Error::Unauthenticated`].
    pub async fn connect(address: &str, options: Options) -> Result<Self, Error> {
        let (flush_guard, _) = mpsc::channel(1);
        Self::connect_with(address, options, flush_guard).await
    }

    /// Like [`AsyncClient::connect`]. Drops `flush_guard` once the client is dropped and all messages are sent.
    pub(crate) async fn connect_with(
        address: &str,
        options: Options,
        flush_guard: FlushGuard,
    ) -> Result<Self, Error> {
        let nodes = Nodes::parse(address)?;
        let Some(address) = nodes.candidates().into_iter().next() else {
            return Err(Error::invalid("no server address given"));
        };
        let client = Self(Arc::new(Shared {
            address,
            nodes: Mutex::new(nodes),
            hints: Mutex::default(),
            options,
            is_closed: AtomicBool::new(false),
            connecting: tokio::sync::Mutex::new(()),
            connecting_to_node: tokio::sync::Mutex::new(()),
            sessions: Mutex::default(),
            token: Mutex::new(None),
            flush_guard,
            next_subscription: AtomicU64::new(0),
            subscriptions: Mutex::default(),
        }));
        client.0.session().await?;
        Ok(client)
    }

    /// Closes the connections of this client and all its clones, and waits until the server is notified or a timeout
    /// expires. Subscriptions end. Pending and later requests fail with [`Error::Closed`], or with
    /// [`Error::Disconnected`] if they may have been executed. Dropping the last clone also closes the connections,
    /// without waiting.
    pub async fn close(&self) {
        self.0.close().await;
    }

    /// Returns the first address passed to [`AsyncClient::connect`].
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.0.address
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.0
    }

    /// Sends a raw protocol request, for operations that have no dedicated method.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn request(&self, request: ServerRequest) -> Result<Reply, Error> {
        self.0.request(request, Consistency::default()).await?.result
    }

    fn open<S: Schema>(
        &self,
        name: &str,
        build_call: impl FnOnce(DatabaseName, Option<SchemaOffer>) -> ServerRequest + Send + 'static,
    ) -> Future<AsyncRemoteDatabase> {
        let client = self.clone();
        let call = (|| -> Result<ServerRequest, Error> {
            let name: DatabaseName = name.parse()?;
            let schematic = Schematic::of::<S>().map_err(Error::invalid)?;
            Ok(build_call(name, SchemaOffer::of(&schematic)))
        })();
        Box::pin(async move {
            match client.request(call?).await? {
                Reply::Database(handle) => Ok(AsyncRemoteDatabase::new(client, handle)),
                _ => Err(Error::unexpected_response()),
            }
        })
    }
}

impl StorageConnection for AsyncClient {
    type Database = AsyncRemoteDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Future<AsyncRemoteDatabase> {
        self.open::<S>(name, |name, schema| ServerRequest::CreateDatabase {
            name,
            schema,
        })
    }

    fn database<S: Schema>(&self, name: &str) -> Future<AsyncRemoteDatabase> {
        self.open::<S>(name, |name, schema| ServerRequest::OpenDatabase { name, schema })
    }

    fn delete_database(&self, name: &str) -> Future<()> {
        let (client, name) = (self.clone(), name.parse::<DatabaseName>());
        Box::pin(async move {
            match client
                .request(ServerRequest::DeleteDatabase { name: name? })
                .await?
            {
                Reply::Done => Ok(()),
                _ => Err(Error::unexpected_response()),
            }
        })
    }

    fn databases(&self) -> Future<Vec<DatabaseName>> {
        let client = self.clone();
        Box::pin(async move {
            match client.request(ServerRequest::Databases).await? {
                Reply::Databases(names) => Ok(names),
                _ => Err(Error::unexpected_response()),
            }
        })
    }
}

impl Shared {
    /// Returns the main connection, reconnecting if necessary.
    pub(crate) async fn session(self: &Arc<Self>) -> Result<Arc<Session>, Error> {
        if self.is_closed() {
            return Err(Error::Closed);
        }
        if let Some(session) = self.open_session() {
            return Ok(session);
        }
        let _connecting = self.connecting.lock().await;
        if let Some(session) = self.open_session() {
            return Ok(session);
        }
        let ended = lock(&self.sessions).main.take();
        if let Some(ended) = ended {
            self.record_disconnect(&ended);
        }
        let other = {
            let sessions = lock(&self.sessions);
            sessions.others.iter().find(|other| other.is_open()).cloned()
        };
        let session = match other {
            Some(other) => other,
            None => self.connect_any().await?,
        };
        lock(&self.sessions).set_main(&session);
        if self.is_closed() {
            // The client was closed while connecting. Dropping both references closes the connection.
            *lock(&self.sessions) = Sessions::default();
            return Err(Error::Closed);
        }
        self.resubscribe(&session);
        self.discover_nodes(&session);
        Ok(session)
    }

    /// Tries each node once, recently failed nodes last. If all fail, returns the first error.
    async fn connect_any(self: &Arc<Self>) -> Result<Arc<Session>, Error> {
        let (start, nodes) = (Instant::now(), lock(&self.nodes).candidates());
        let (mut remaining, mut failed) = (nodes.len(), None);
        for address in nodes {
            // Split the timeout so that an unresponsive node leaves time for the others.
            let left = self.options.connect_timeout.saturating_sub(start.elapsed());
            let timeout = left / u32::try_from(remaining).unwrap_or(u32::MAX);
            remaining -= 1;
            match self.connect_node(&address, timeout).await {
                Ok(session) => return Ok(session),
                // Every node would return the same error.
                Err(error @ (Error::Unauthenticated(_) | Error::Denied(_))) => return Err(error),
                Err(error) => {
                    tracing::debug!(%address, %error, "node is unreachable");
                    failed.get_or_insert(error);
                }
            }
        }
        Err(failed.unwrap_or(Error::Closed))
    }

    /// Connects to a node and records whether it was reachable.
    async fn connect_node(
        self: &Arc<Self>,
        address: &Address,
        timeout: Duration,
    ) -> Result<Arc<Session>, Error> {
        let token = lock(&self.token).clone();
        let session = match self.connect(address, token.clone(), timeout).await {
            // The session token has expired; retry with the password.
            Err(Error::Unauthenticated(_)) if token.is_some() => self.connect(address, None, timeout).await,
            session => session,
        };
        match session {
            Ok(session) => {
                if let Some(token) = session.token() {
                    *lock(&self.token) = Some(token);
                }
                lock(&self.nodes).mark_reachable(address);
                Ok(session)
            }
            Err(error) => {
                lock(&self.nodes).mark_failed(address);
                Err(error)
            }
        }
    }

    /// Returns the connection to a specific node, connecting if necessary.
    async fn session_to(self: &Arc<Self>, address: &Address) -> Result<Arc<Session>, Error> {
        if let Some(session) = lock(&self.sessions).get(address) {
            return Ok(session);
        }
        let _connecting = self.connecting_to_node.lock().await;
        if let Some(session) = lock(&self.sessions).get(address) {
            return Ok(session);
        }
        let nodes = u32::try_from(lock(&self.nodes).count()).unwrap_or(u32::MAX);
        let session = self
            .connect_node(address, self.options.connect_timeout / nodes.max(1))
            .await?;
        let mut sessions = lock(&self.sessions);
        if self.is_closed() {
            return Err(Error::Closed);
        }
        if let Some(existing) = sessions.get(address) {
            return Ok(existing);
        }
        sessions.others.retain(|other| other.is_open());
        sessions.others.push(Arc::clone(&session));
        Ok(session)
    }

    /// Marks the node as failed, once, if its connection has closed or it is shutting down.
    fn record_disconnect(&self, session: &Session) {
        if session.take_disconnect() {
            lock(&self.nodes).mark_failed(session.address());
        }
    }

    async fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        for (_, subscribed) in lock(&self.subscriptions).drain() {
            subscribed.inbox.close();
        }
        let Sessions { main, others } = std::mem::take(&mut *lock(&self.sessions));
        let closing = main.iter().chain(&others).map(|session| session.close());
        runtime::with_timeout(CLOSE_TIMEOUT, futures::future::join_all(closing)).await;
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn open_session(&self) -> Option<Arc<Session>> {
        let main = lock(&self.sessions).main.clone();
        main.filter(|session| session.is_open())
    }

    async fn connect(
        self: &Arc<Self>,
        address: &Address,
        token: Option<Secret>,
        timeout: Duration,
    ) -> Result<Arc<Session>, Error> {
        let client = Arc::downgrade(self);
        let on_close = move || {
            if let Some(client) = client.upgrade() {
                client.on_disconnect();
            }
        };
        let opening = Session::open(address, &self.options, token, self.flush_guard.clone(), on_close);
        runtime::with_timeout(timeout, opening).await.unwrap_or_else(|| {
            Err(Error::Unreachable(format!(
                "timed out connecting to {address} after {timeout:?}"
            )))
        })
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(
        error,
        Error::Unreachable(_) | Error::Closed | Error::Unavailable(_)
    )
}
