//! The transport-independent part of a QUIC or WebSocket connection.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pliantdb_core::protocol::{
    DatabaseHandle, FromClient, FromServer, Greeting, Hello, MAX_HELLO, MAX_SERVER_MESSAGE, Malformed,
    PROTOCOL_VERSION, Reply, RequestEnvelope, ServerRequest, Welcome, decode, encode,
};
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{DatabaseName, Error, Request, TopicPattern};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{Instrument, Span};

use crate::VERSION;
use crate::access::Caller;
use crate::backend;
use crate::dispatch::{self, Outcome, Subscription};
use crate::execution::work::RequestOptions;
use crate::limits::request_memory::{Reserved, SMALL};
use crate::protocol::app::App;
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

/// How many copies of a message are in memory while it is processed.
const COPIES: usize = 3;

/// An encoded message that is queued for sending.
pub(crate) struct Outgoing {
    pub(crate) bytes: Vec<u8>,
    /// Whether it must be delivered after earlier messages.
    pub(crate) is_ordered: bool,
    /// Released after sending, which applies backpressure to a client that does not read.
    _permit: Option<OwnedSemaphorePermit>,
    /// The memory reservation of a large message, also released after sending.
    _memory: Option<Reserved>,
}

/// A connection's send queue. Items are boxed because a channel preallocates 32 slots and most connections are idle.
pub(crate) type Sender = mpsc::Sender<Box<Outgoing>>;

/// An authenticated connection.
pub(crate) struct Session {
    app: Arc<App>,
    caller: Caller,
    protocol: Protocol,
    out: Sender,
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
    pub(crate) fn new(app: Arc<App>, caller: Caller, protocol: Protocol, out: Sender) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(Audience::of(&caller).max_in_flight(&app))),
            app,
            caller,
            protocol,
            out,
            operations: Arc::default(),
        }
    }

    /// Handles one message, waiting while the connection is at its limit of in-flight requests. An error means that the
    /// connection must be closed.
    pub(crate) async fn handle_message(&self, message: &[u8]) -> Result<(), Error> {
        match decode(message) {
            Ok(FromClient::Ask(envelope)) => {
                match self.app.reserve_memory(message.len(), COPIES).await {
                    Ok(memory) => self.start_request(envelope, memory).await,
                    // Fail only this request, not the connection.
                    Err(error @ Error::Busy) => {
                        let tracker = self
                            .app
                            .metrics
                            .track_operation(self.protocol, metrics::operation(&envelope.ask));
                        tracker.finish(Some(&error));
                        self.respond(envelope.number, Err(error), None).await;
                        Ok(())
                    }
                    Err(error) => Err(error),
                }
            }
            Ok(FromClient::Stop(number)) => {
                self.cancel(number);
                Ok(())
            }
            Err(error @ Malformed::Body { number, .. }) => {
                self.respond(number, Err(error.into()), None).await;
                Ok(())
            }
            Err(error @ Malformed::Form { .. }) => Err(error.into()),
        }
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

    async fn start_request(&self, envelope: RequestEnvelope, memory: Reserved) -> Result<(), Error> {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            return Err(Error::Closed);
        };
        let number = envelope.number;
        if self.operations().has(number) {
            return Err(Error::Invalid(format!(
                "request number {number} is already in use on this connection"
            )));
        }
        let (app, out, operations) = (
            Arc::clone(&self.app),
            self.out.clone(),
            Arc::clone(&self.operations),
        );
        let mut response = Box::pin(self.execute(envelope, memory));
        // Most requests complete immediately from memory and need no task.
        if let Some(result) = poll_once(response.as_mut()) {
            self.respond(number, result, Some(permit)).await;
            return Ok(());
        }
        // Hold the lock while spawning, so that the task cannot finish before it is registered.
        let mut held = self.operations();
        let task = tokio::spawn(async move {
            let result = response.await;
            lock(&operations).requests.remove(&number);
            send_response(&app, &out, number, result, Some(permit)).await;
        });
        held.requests.insert(number, task.abort_handle());
        Ok(())
    }

    fn execute(
        &self,
        envelope: RequestEnvelope,
        memory: Reserved,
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

    async fn respond(
        &self,
        number: u64,
        result: Result<Outcome, Error>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        send_response(&self.app, &self.out, number, result, permit).await;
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
    out: Sender,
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
    async fn run(&self, command: ServerRequest, memory: &mut Option<Reserved>) -> Result<Outcome, Error> {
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
        let response = dispatcher
            .read_snapshot(&self.caller, database, &snapshot, request)
            .await?;
        Ok(Reply::Response(response).into())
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
    out: Sender,
    operations: Arc<Mutex<Operations>>,
) {
    loop {
        let message = subscription.receive().await;
        let is_last = matches!(&message, Err(error) if !matches!(error, Error::Lagged(_)));
        let is_sent = send_ordered(&out, FromServer::Message { number, message }).await;
        if is_last || !is_sent {
            break;
        }
    }
    lock(&operations).subscriptions.remove(&number);
}

/// Queues a response. A large response reserves its memory until it is sent, because slow clients could otherwise
/// exhaust memory.
async fn send_response(
    app: &App,
    out: &Sender,
    number: u64,
    result: Result<Outcome, Error>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let position = result.as_ref().ok().and_then(|outcome| outcome.position);
    let response = FromServer::Answer {
        number,
        result: result.map(|outcome| outcome.reply),
        position,
    };
    let Some(bytes) = encode_message(&response) else {
        return;
    };
    let memory = match bytes.len() {
        ..=SMALL => Ok(None),
        length @ ..=MAX_SERVER_MESSAGE => app.reserve_memory(length, 1).await.map(Some),
        length => Err(Error::Invalid(format!(
            "the response has {length} bytes; the limit is {MAX_SERVER_MESSAGE}: request less data at a time"
        ))),
    };
    let (bytes, memory) = match memory {
        Ok(memory) => (bytes, memory),
        Err(error) => {
            let response = FromServer::Answer {
                number,
                result: Err(error),
                position: None,
            };
            let Some(bytes) = encode_message(&response) else {
                return;
            };
            (bytes, None)
        }
    };
    let outgoing = Outgoing {
        bytes,
        is_ordered: false,
        _permit: permit,
        _memory: memory,
    };
    // Fails only if the connection is gone.
    let _ = out.send(Box::new(outgoing)).await;
}

/// Queues an ordered message, waiting while the queue is full. Returns whether the connection is still open.
async fn send_ordered(out: &Sender, message: FromServer) -> bool {
    let Some(bytes) = encode_message(&message) else {
        return true;
    };
    let outgoing = Outgoing {
        bytes,
        is_ordered: true,
        _permit: None,
        _memory: None,
    };
    out.send(Box::new(outgoing)).await.is_ok()
}

fn encode_message(message: &FromServer) -> Option<Vec<u8>> {
    encode(message)
        .inspect_err(|error| tracing::error!(%error, "Failed to encode a response"))
        .ok()
}

/// Notifies the client that the server is shutting down.
pub(crate) async fn notify_shutdown(out: &Sender) {
    send_ordered(out, FromServer::Leaving).await;
}

fn lock(operations: &Mutex<Operations>) -> MutexGuard<'_, Operations> {
    operations.lock()
}
