//! The transport-independent part of a QUIC or WebSocket connection.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pliantdb_core::protocol::{
    DatabaseHandle, FromClient, FromServer, Greeting, Hello, MAX_HELLO, MAX_SERVER_MESSAGE, Malformed,
    PROTOCOL_VERSION, Reply, RequestEnvelope, ServerRequest, Welcome, decode,
};
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{DatabaseName, Error, Request, TopicPattern};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{Instrument, Span};

use crate::VERSION;
use crate::access::Caller;
use crate::backend;
use crate::dispatch::{self, Outcome, Subscription};
use crate::execution::work::RequestOptions;
use crate::limits::memory::{Account, Reservation, SMALL};
use crate::protocol::app::App;
use crate::protocol::incoming::{COPIES, MessageReceiver, Received};
use crate::protocol::outgoing::{Outbox, Sender};
use crate::telemetry::metrics::{self, Protocol};
use crate::telemetry::traces;

/// The limit on subscriptions plus snapshots per connection.
const MAX_HANDLES: usize = 1000;

/// Which clients a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Clients,
    /// Stateless servers and workers. One connection carries the requests of all their clients, so its limits are higher.
    Peers,
}

impl Audience {
    fn of(caller: &Caller) -> Self {
        if caller.is_peer() {
            Self::Peers
        } else {
            Self::Clients
        }
    }

    pub(crate) fn max_message(self, app: &App) -> usize {
        match self {
            Self::Clients => app.max_body_size,
            Self::Peers => 2 * MAX_SERVER_MESSAGE,
        }
    }

    fn max_in_flight(self, app: &App) -> usize {
        match self {
            Self::Clients => app.max_in_flight,
            Self::Peers => 1 << 20,
        }
    }

    fn max_handles(self) -> usize {
        match self {
            Self::Clients => MAX_HANDLES,
            Self::Peers => 100 * MAX_HANDLES,
        }
    }
}

/// The memory of a request apart from its message: its task, and a tiny response.
const REQUEST_OVERHEAD: usize = 4 << 10;

/// An authenticated connection.
pub(crate) struct Session {
    app: Arc<App>,
    caller: Caller,
    protocol: Protocol,
    out: Outbox,
    /// What the transport buffers while a request waits for memory, in bytes.
    backlog: usize,
    /// A message names its database only once it has arrived. Until then, it counts against that of the previous request.
    last_database: Mutex<Option<DatabaseName>>,
    permits: Arc<Semaphore>,
    operations: Arc<Mutex<Operations>>,
}

/// The operations that the client can cancel, by request number.
#[derive(Default)]
struct Operations {
    /// Requests in flight.
    requests: HashMap<u64, AbortHandle>,
    /// Subscriptions and snapshots that are being created and have not been cancelled.
    creating: HashSet<u64>,
    subscriptions: HashMap<u64, Arc<Subscription>>,
    snapshots: HashMap<u64, HeldSnapshot>,
}

struct HeldSnapshot {
    database: DatabaseHandle,
    /// `None` after expiry, so that reads fail with [`Error::SnapshotExpired`].
    snapshot: Option<backend::HeldSnapshot>,
    /// The task that releases the snapshot on expiry.
    expiry: AbortHandle,
}

impl Drop for HeldSnapshot {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl Operations {
    fn has(&self, number: u64) -> bool {
        self.requests.contains_key(&number)
            || self.subscriptions.contains_key(&number)
            || self.snapshots.contains_key(&number)
    }

    fn snapshot(
        &self,
        number: u64,
        lifetime: Duration,
    ) -> Result<(DatabaseHandle, backend::HeldSnapshot), Error> {
        match self.snapshots.get(&number) {
            None => Err(Error::Invalid(format!(
                "snapshot {number} does not exist on this connection; take a new one"
            ))),
            Some(held) => match &held.snapshot {
                None => Err(Error::SnapshotExpired {
                    seconds: lifetime.as_secs(),
                }),
                Some(snapshot) => Ok((held.database.clone(), snapshot.clone())),
            },
        }
    }

    /// Registers a subscription or snapshot that is being created, unless the connection is at its limit.
    fn begin(&mut self, number: u64, audience: Audience) -> Result<(), Error> {
        let limit = audience.max_handles();
        if self.creating.len() + self.subscriptions.len() + self.snapshots.len() < limit {
            self.creating.insert(number);
            Ok(())
        } else {
            Err(Error::Invalid(format!(
                "the connection has reached its limit of {limit} subscriptions and snapshots; close some, \
             or use another connection"
            )))
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut operations = self.operations();
        operations.creating.clear();
        operations.requests.values().for_each(AbortHandle::abort);
        operations
            .subscriptions
            .values()
            .for_each(|subscription| subscription.close());
    }
}

/// Handles a client's first message. Returns the response, and the caller if the client is accepted.
pub(crate) async fn handshake(
    app: &App,
    peer: SocketAddr,
    audience: Audience,
    hello: &[u8],
) -> (Greeting, Option<Caller>) {
    match accept_hello(app, peer, audience, hello).await {
        Ok((welcome, caller)) => (Greeting::Welcome(welcome), Some(caller)),
        Err(error) => {
            tracing::debug!(%peer, %error, "Rejected a client");
            (Greeting::Refused(error), None)
        }
    }
}

async fn accept_hello(
    app: &App,
    peer: SocketAddr,
    audience: Audience,
    hello: &[u8],
) -> Result<(Welcome, Caller), Error> {
    if hello.len() > MAX_HELLO {
        return Err(Error::Invalid(format!(
            "the handshake message has {} bytes; the limit is {MAX_HELLO}",
            hello.len()
        )));
    }
    let hello: Hello = decode(hello)?;
    if hello.oldest > PROTOCOL_VERSION || hello.newest < PROTOCOL_VERSION {
        return Err(Error::Invalid(format!(
            "the server supports protocol version {PROTOCOL_VERSION}, but the client supports versions {} to \
             {}: use a client that matches the server's version, {VERSION}",
            hello.oldest, hello.newest
        )));
    }
    if app.is_stopping() {
        return Err(Error::Closed);
    }
    let (caller, session) = app.access().log_in(hello.credentials.as_ref(), peer).await?;
    let caller = match audience {
        Audience::Clients => caller,
        Audience::Peers => caller.into_peer()?,
    };
    tracing::debug!(%peer, caller = caller.name(), agent = %pliantdb_core::shorten(&hello.agent), "Client connected");
    let welcome = Welcome {
        version: PROTOCOL_VERSION,
        now_ms: app.now_ms(),
        max_message: audience.max_message(app) as u64,
        max_in_flight: u32::try_from(audience.max_in_flight(app)).unwrap_or(u32::MAX),
        session,
        agent: format!("pliantdb/{VERSION}"),
    };
    Ok((welcome, caller))
}

impl Session {
    pub(crate) fn new(
        app: Arc<App>,
        caller: Caller,
        protocol: Protocol,
        out: Sender,
        backlog: usize,
    ) -> Self {
        Self {
            out: Outbox::new(out, caller.is_peer()),
            backlog,
            last_database: Mutex::default(),
            permits: Arc::new(Semaphore::new(Audience::of(&caller).max_in_flight(&app))),
            app,
            caller,
            protocol,
            operations: Arc::default(),
        }
    }

    /// Notifies the client that the server is shutting down.
    pub(crate) async fn notify_shutdown(&self) {
        self.out.send_ordered(FromServer::Leaving, None).await;
    }

    /// Resolves when the connection must close at once, because it is slow and others need its memory. It can
    /// outlive the session, as queued responses do.
    pub(crate) fn evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        self.out.evicted()
    }

    pub(super) fn receiver(&self) -> MessageReceiver {
        let database = self.last_database.lock().clone();
        let account = self.app.request_account(&self.caller, database.as_ref());
        MessageReceiver {
            memory: account.reservation().with_backlog(self.backlog),
            disconnect: self.out.disconnect().cloned(),
            max_length: Audience::of(&self.caller).max_message(&self.app),
        }
    }

    /// Handles a small message, waiting while the connection is at its limit of in-flight requests. An error means that the
    /// connection must be closed.
    pub(crate) async fn handle_message(&self, message: &[u8]) -> Result<(), Error> {
        self.handle(decode(message), message.len(), None).await
    }

    /// Like [`Session::handle_message`], for a message of any size.
    pub(super) async fn handle_received(&self, message: Received) -> Result<(), Error> {
        match message {
            Received::Complete(bytes, memory) => {
                let (message, length) = (decode(&bytes), bytes.len());
                drop(bytes);
                self.handle(message, length, memory).await
            }
            Received::Refused(number) => {
                let (number, account) = (number.ok_or(Error::Busy)?, self.account(None));
                self.out.respond(&account, number, Err(Error::Busy), None).await;
                Ok(())
            }
        }
    }

    async fn handle(
        &self,
        message: Result<FromClient, Malformed>,
        length: usize,
        memory: Option<Reservation>,
    ) -> Result<(), Error> {
        match message {
            Ok(FromClient::Ask(envelope)) => {
                let account = self.account(database(&envelope.ask));
                let memory = match memory {
                    Some(memory) => Ok(memory),
                    None => self.reserve_small(&account, length).await,
                };
                match memory {
                    Ok(memory) => self.start_request(envelope, account, memory).await,
                    // Fail only this request, not the connection.
                    Err(error) => {
                        let tracker = self
                            .app
                            .metrics
                            .track_operation(self.protocol, metrics::operation(&envelope.ask));
                        tracker.finish(Some(&error));
                        self.out
                            .respond(&account, envelope.number, Err(error), None)
                            .await;
                        Ok(())
                    }
                }
            }
            Ok(FromClient::Stop(number)) => {
                self.cancel(number);
                Ok(())
            }
            Err(error @ Malformed::Body { number, .. }) => {
                self.out
                    .respond(&self.account(None), number, Err(error.into()), None)
                    .await;
                Ok(())
            }
            Err(error @ Malformed::Form { .. }) => Err(error.into()),
        }
    }

    /// The account for a request. That of a stateless server names its database only inside its body.
    fn account(&self, database: Option<&DatabaseName>) -> Account {
        let database = database.filter(|_| !self.caller.is_peer());
        let mut last = self.last_database.lock();
        if database.is_some() && database != last.as_ref() {
            *last = database.cloned();
        }
        drop(last);
        self.app.request_account(&self.caller, database)
    }

    async fn reserve_small(&self, account: &Account, length: usize) -> Result<Reservation, Error> {
        let mut memory = account.reservation().with_backlog(self.backlog);
        memory
            .resize((length + REQUEST_OVERHEAD / COPIES).min(SMALL), COPIES)
            .await?;
        Ok(memory)
    }

    /// Waits until all in-flight requests have completed.
    pub(crate) async fn drain(&self) {
        // All permits are available when no request is in flight.
        let all = u32::try_from(Audience::of(&self.caller).max_in_flight(&self.app)).unwrap_or(u32::MAX);
        let _ = self.permits.acquire_many(all).await;
    }

    fn operations(&self) -> MutexGuard<'_, Operations> {
        lock(&self.operations)
    }

    async fn start_request(
        &self,
        envelope: RequestEnvelope,
        account: Account,
        memory: Reservation,
    ) -> Result<(), Error> {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            return Err(Error::Closed);
        };
        let number = envelope.number;
        if self.operations().has(number) {
            return Err(Error::Invalid(format!(
                "request number {number} is already in use on this connection"
            )));
        }
        let mut response = Box::pin(self.execute(envelope, memory));
        // Most requests complete immediately from memory and need no task.
        if let Some(result) = poll_once(response.as_mut()) {
            self.out.respond(&account, number, result, Some(permit)).await;
            return Ok(());
        }
        let (out, operations) = (self.out.clone(), Arc::clone(&self.operations));
        // Hold the lock while spawning, so that the task cannot finish before it is registered.
        let mut held = self.operations();
        let task = tokio::spawn(async move {
            let result = response.await;
            lock(&operations).requests.remove(&number);
            out.respond(&account, number, result, Some(permit)).await;
        });
        held.requests.insert(number, task.abort_handle());
        Ok(())
    }

    fn execute(
        &self,
        envelope: RequestEnvelope,
        memory: Reservation,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send + 'static {
        let context = RequestContext {
            app: Arc::clone(&self.app),
            caller: self.caller.clone(),
            protocol: self.protocol,
            operations: Arc::clone(&self.operations),
            out: self.out.clone(),
            number: envelope.number,
            options: RequestOptions {
                id: envelope.request_id,
                consistency: envelope.consistency,
            },
        };
        let RequestEnvelope {
            deadline,
            ask: command,
            ..
        } = envelope;
        async move {
            let mut memory = Some(memory);
            let tracker = context
                .app
                .metrics
                .track_operation(context.protocol, metrics::operation(&command));
            let (span, creates_handle) = (context.span(&command), creates_handle(&command));
            let execution = context.run(command, &mut memory).instrument(span.clone());
            let result = match deadline {
                None => execution.await,
                Some(deadline) => timeout(deadline, execution).await.unwrap_or(Err(Error::TimedOut)),
            };
            if creates_handle {
                // Also after a failure or a timeout.
                lock(&context.operations).creating.remove(&context.number);
            }
            let result = span.in_scope(|| result.map_err(dispatch::sanitize_error));
            drop(memory);
            record_result(&span, result.as_ref().err());
            tracker.finish(result.as_ref().err());
            result
        }
    }

    fn cancel(&self, number: u64) {
        let mut operations = self.operations();
        if let Some(task) = operations.requests.remove(&number) {
            task.abort();
        }
        operations.creating.remove(&number);
        if let Some(subscription) = operations.subscriptions.remove(&number) {
            subscription.close();
        }
        operations.snapshots.remove(&number);
    }
}

/// What one request needs of its session. The request's task owns it.
struct RequestContext {
    app: Arc<App>,
    caller: Caller,
    protocol: Protocol,
    operations: Arc<Mutex<Operations>>,
    out: Outbox,
    number: u64,
    options: RequestOptions,
}

impl RequestContext {
    /// The span is free when neither the log nor a collector enables it.
    fn span(&self, command: &ServerRequest) -> Span {
        tracing::debug_span!(
            "question",
            id = %self.options.id.map_or_else(|| uuid::Uuid::now_v7().to_string(), |id| id.to_string()),
            door = self.protocol.name(),
            operation = metrics::operation(command),
            database = database(command).map(DatabaseName::as_str),
            caller = self.caller.name(),
            result = tracing::field::Empty,
        )
    }

    /// Subscriptions and snapshots belong to the connection. Any other request goes to the dispatcher, which takes `memory`.
    async fn run(&self, command: ServerRequest, memory: &mut Option<Reservation>) -> Result<Outcome, Error> {
        self.caller.await_accounts().await?;
        match command {
            ServerRequest::Subscribe { database, patterns } => self.subscribe(database, patterns).await,
            ServerRequest::Snapshot { database } => self.take_snapshot(database).await,
            ServerRequest::RequestAt { snapshot, request } => self.read_snapshot(snapshot, request).await,
            command => {
                let dispatcher = self.app.dispatcher();
                dispatcher
                    .dispatch_with_memory(&self.caller, command, self.options, memory.take())
                    .await
            }
        }
    }

    async fn subscribe(
        &self,
        database: DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Outcome, Error> {
        let (number, dispatcher) = (self.number, self.app.dispatcher());
        lock(&self.operations).begin(number, Audience::of(&self.caller))?;
        let subscription = Arc::new(dispatcher.subscribe(&self.caller, database, patterns).await?);
        let mut held = lock(&self.operations);
        if held.creating.remove(&number) {
            held.subscriptions.insert(number, Arc::clone(&subscription));
            tokio::spawn(forward(
                number,
                subscription,
                self.out.clone(),
                Arc::clone(&self.operations),
            ));
        }
        Ok(Reply::Done.into())
    }

    async fn take_snapshot(&self, database: DatabaseHandle) -> Result<Outcome, Error> {
        let (number, dispatcher) = (self.number, self.app.dispatcher());
        lock(&self.operations).begin(number, Audience::of(&self.caller))?;
        let snapshot = dispatcher
            .snapshot(&self.caller, database.clone(), self.options.consistency)
            .await?;
        let mut held = lock(&self.operations);
        if held.creating.remove(&number) {
            let expiry = expire(
                Arc::downgrade(&self.operations),
                number,
                self.app.snapshot_lifetime,
            );
            let snapshot = HeldSnapshot {
                database,
                snapshot: Some(snapshot),
                expiry: tokio::spawn(expiry).abort_handle(),
            };
            held.snapshots.insert(number, snapshot);
        }
        Ok(Reply::Done.into())
    }

    async fn read_snapshot(&self, snapshot: u64, request: Request) -> Result<Outcome, Error> {
        let (database, snapshot) = lock(&self.operations).snapshot(snapshot, self.app.snapshot_lifetime)?;
        let dispatcher = self.app.dispatcher();
        dispatcher
            .read_snapshot(&self.caller, database, &snapshot, request)
            .await
    }
}

fn creates_handle(command: &ServerRequest) -> bool {
    matches!(
        command,
        ServerRequest::Subscribe { .. } | ServerRequest::Snapshot { .. }
    )
}

fn record_result(span: &Span, error: Option<&Error>) {
    if span.is_disabled() {
        return;
    }
    let kind = error.map_or("ok", metrics::error_kind);
    span.record("result", kind);
    if error.is_some_and(is_server_error) {
        traces::mark_failed(span, kind);
    }
}

/// The database that a request names, if any.
fn database(command: &ServerRequest) -> Option<&DatabaseName> {
    match command {
        ServerRequest::CreateDatabase { name, .. }
        | ServerRequest::OpenDatabase { name, .. }
        | ServerRequest::DeleteDatabase { name } => Some(name),
        ServerRequest::Request { database, .. }
        | ServerRequest::Subscribe { database, .. }
        | ServerRequest::Snapshot { database } => Some(&database.name),
        ServerRequest::Nodes { database } => database.as_ref(),
        ServerRequest::Databases
        | ServerRequest::RequestAt { .. }
        | ServerRequest::Accounts(_)
        | ServerRequest::Backup { .. } => None,
    }
}

/// Whether the error is the server's fault, not the client's.
fn is_server_error(error: &Error) -> bool {
    matches!(
        error,
        Error::Storage(_)
            | Error::Corrupt(_)
            | Error::DiskFull(_)
            | Error::Busy
            | Error::Unavailable(_)
            | Error::Closed
            | Error::TimedOut
    )
}

/// Polls a future once with a no-op waker. A pending future must be polled again to register a real waker.
fn poll_once<T>(work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match work.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

/// Releases a snapshot after its lifetime. Reads that are in progress keep their own reference.
async fn expire(operations: Weak<Mutex<Operations>>, number: u64, lifetime: Duration) {
    tokio::time::sleep(lifetime).await;
    let Some(operations) = operations.upgrade() else {
        return;
    };
    let held = lock(&operations)
        .snapshots
        .get_mut(&number)
        .and_then(|held| held.snapshot.take());
    // Drop outside the lock, because this may be the last reference.
    drop(held);
}

/// Forwards a subscription's messages to the client until either side closes.
async fn forward(
    number: u64,
    subscription: Arc<Subscription>,
    out: Outbox,
    operations: Arc<Mutex<Operations>>,
) {
    loop {
        let (message, memory) = match subscription.reserve(subscription.receive().await).await {
            Ok((message, memory)) => (Ok(message), Some(memory)),
            Err(error) => (Err(error), None),
        };
        let is_last = matches!(&message, Err(error) if !matches!(error, Error::Lagged(_)));
        let is_sent = out
            .send_ordered(FromServer::Message { number, message }, memory)
            .await;
        if is_last || !is_sent {
            break;
        }
    }
    lock(&operations).subscriptions.remove(&number);
}

fn lock(operations: &Mutex<Operations>) -> MutexGuard<'_, Operations> {
    operations.lock()
}
