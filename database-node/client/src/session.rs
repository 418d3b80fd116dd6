//! One connection to a server: handshake, request multiplexing and shutdown.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pliantdb_core::protocol::{
    FromClient, FromServer, Greeting, Hello, PROTOCOL_VERSION, Reply, RequestEnvelope, Secret, ServerRequest,
    Welcome, decode, encode,
};
use pliantdb_core::sync::{Mutex, MutexGuard};
use pliantdb_core::{Consistency, Error, Inbox, Position, RequestId};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use web_time::Instant;

use crate::address::Address;
use crate::link::{self, FlushGuard, Link};
use crate::options::Options;
use crate::runtime;

const AGENT: &str = concat!("pliantdb-client/", env!("CARGO_PKG_VERSION"));

/// The connection closed before the response arrived.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionLost {
    /// Whether the request may have reached the server.
    pub(crate) is_sent: bool,
    pub(crate) reason: String,
}

/// The server's response to a request.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) result: Result<Reply, Error>,
    /// The database's log position, if it is replicated.
    pub(crate) position: Option<Position>,
}

impl From<Error> for Outcome {
    fn from(error: Error) -> Self {
        Self {
            result: Err(error),
            position: None,
        }
    }
}

type Waiter = oneshot::Sender<Outcome>;

pub(crate) struct Session {
    address: Address,
    /// Whether a caller has already handled the disconnect.
    is_disconnect_handled: AtomicBool,
    send: mpsc::Sender<Vec<u8>>,
    welcome: Welcome,
    /// The local time at which the server's clock showed [`Welcome::now_ms`].
    welcomed_at: Instant,
    next: AtomicU64,
    /// Limits requests in flight. Above this limit the server stops reading, and would miss even cancellations.
    permits: Semaphore,
    state: Mutex<State>,
    is_closed: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    pending: HashMap<u64, Waiter>,
    inboxes: HashMap<u64, Arc<Inbox>>,
    /// Cancellations waiting for space in the send queue.
    cancellations: Vec<u64>,
    /// Why the session accepts no more requests.
    close_reason: Option<String>,
}

impl Session {
    /// Connects and authenticates. Calls `on_close` once when the connection closes.
    ///
    /// # Errors
    /// [`Error::Unreachable`], or the error with which the server rejects the handshake.
    pub(crate) async fn open(
        address: &Address,
        options: &Options,
        session: Option<Secret>,
        flush_guard: FlushGuard,
        on_close: impl FnOnce() + Send + 'static,
    ) -> Result<Arc<Self>, Error> {
        let Link { send, mut receive } = link::connect(address, options, flush_guard).await?;
        let credentials = match session {
            Some(token) => Some(pliantdb_core::protocol::Credentials::Token(token)),
            None => options.credentials.clone(),
        };
        let hello = Hello {
            oldest: PROTOCOL_VERSION,
            newest: PROTOCOL_VERSION,
            credentials,
            agent: AGENT.to_owned(),
        };
        let unreachable =
            |reason: String| Error::Unreachable(format!("lost the connection to {address}: {reason}"));
        if send.send(encode(&hello)?).await.is_err() {
            return Err(unreachable("the connection closed".to_owned()));
        }
        let greeting = receive.next().await.map_err(unreachable)?;
        let welcome = match decode(&greeting)? {
            Greeting::Welcome(welcome) => welcome,
            Greeting::Refused(error) => return Err(error),
        };
        let permits = usize::try_from(welcome.max_in_flight).unwrap_or(usize::MAX);
        let session = Arc::new(Self {
            address: address.clone(),
            is_disconnect_handled: AtomicBool::new(false),
            send,
            permits: Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS)),
            welcome,
            welcomed_at: Instant::now(),
            next: AtomicU64::new(0),
            state: Mutex::default(),
            is_closed: watch::Sender::new(false),
        });
        let weak = Arc::downgrade(&session);
        runtime::spawn(async move {
            let reason = loop {
                let message = match receive.next().await {
                    Ok(message) => message,
                    Err(reason) => break reason,
                };
                let Some(session) = weak.upgrade() else { return };
                if let Err(reason) = session.handle_message(&message) {
                    break reason;
                }
            };
            if let Some(session) = weak.upgrade() {
                session.end(&reason);
                on_close();
            }
        });
        Ok(session)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// Returns `true` once, to the first caller after the session has ended.
    pub(crate) fn take_disconnect(&self) -> bool {
        !self.is_open() && !self.is_disconnect_handled.swap(true, Ordering::AcqRel)
    }

    /// Whether the session accepts requests.
    pub(crate) fn is_open(&self) -> bool {
        self.state().close_reason.is_none()
    }

    /// The session token for reconnecting, if the client authenticated with a password.
    pub(crate) fn token(&self) -> Option<Secret> {
        self.welcome.session.clone()
    }

    /// Generates an ID for a new write, timestamped with the server's clock.
    pub(crate) fn request_id(&self) -> Result<RequestId, Error> {
        let mut random = [0; 16];
        getrandom::fill(&mut random)
            .map_err(|error| Error::invalid(format!("cannot generate a random request ID: {error}")))?;
        let elapsed = u64::try_from(self.welcomed_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now = self.welcome.now_ms.saturating_add(elapsed);
        Ok(RequestId::new(now, u128::from_le_bytes(random)))
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request and waits for the response. Dropping the future cancels the request on the server.
    pub(crate) async fn request(
        &self,
        number: u64,
        deadline: Option<Duration>,
        request_id: Option<RequestId>,
        consistency: Consistency,
        call: ServerRequest,
    ) -> Result<Outcome, ConnectionLost> {
        let message = FromClient::Ask(RequestEnvelope {
            number,
            deadline,
            request_id,
            consistency,
            ask: call,
        });
        let bytes = match encode(&message) {
            Ok(bytes) => bytes,
            Err(error) => return Ok(error.into()),
        };
        if bytes.len() as u64 > self.welcome.max_message {
            return Ok(Outcome::from(Error::Invalid(format!(
                "the request is {} bytes, but the server accepts at most {}; split it",
                bytes.len(),
                self.welcome.max_message
            ))));
        }
        let lost = |is_sent| ConnectionLost {
            is_sent,
            reason: match &self.state().close_reason {
                Some(reason) => reason.clone(),
                None => "the connection closed".to_owned(),
            },
        };
        // Declared before the cancel guard, so that the cancellation is queued before the permit is released.
        let Ok(_permit) = self.permits.acquire().await else {
            return Err(lost(false));
        };
        let (sender, receiver) = oneshot::channel();
        let is_open = {
            let mut state = self.state();
            let is_open = state.close_reason.is_none();
            if is_open {
                state.pending.insert(number, sender);
            }
            is_open
        };
        if !is_open {
            return Err(lost(false));
        }
        let mut guard = CancelGuard {
            session: self,
            number,
            is_complete: false,
        };
        let sent = self.send.send(bytes).await;
        let outcome = match sent {
            Ok(()) => receiver.await.ok(),
            Err(_) => None,
        };
        guard.is_complete = true;
        outcome.ok_or_else(|| lost(sent.is_ok()))
    }

    /// Routes messages of subscription `number` to `inbox`.
    pub(crate) fn register_inbox(&self, number: u64, inbox: Arc<Inbox>) {
        self.state().inboxes.insert(number, inbox);
    }

    /// Cancels a request, subscription or snapshot on the server.
    pub(crate) fn cancel(&self, number: u64) {
        let mut state = self.state();
        state.inboxes.remove(&number);
        if state.close_reason.is_none() {
            state.cancellations.push(number);
        }
        self.send_cancellations(&mut state);
    }

    /// Sends the cancellations that fit in the send queue. The next response triggers another attempt.
    fn send_cancellations(&self, state: &mut State) {
        while let Some(number) = state.cancellations.last() {
            if let Ok(bytes) = encode(&FromClient::Stop(*number))
                && self.send.try_send(bytes).is_err()
            {
                return;
            }
            state.cancellations.pop();
        }
    }

    fn handle_message(&self, message: &[u8]) -> Result<(), String> {
        match decode(message).map_err(|error| error.to_string())? {
            FromServer::Answer {
                number,
                result,
                position,
            } => {
                let waiter = {
                    let mut state = self.state();
                    self.send_cancellations(&mut state);
                    state.pending.remove(&number)
                };
                if let Some(waiter) = waiter {
                    // Fails only if the caller has stopped waiting.
                    let _ = waiter.send(Outcome { result, position });
                }
            }
            FromServer::Message { number, message } => {
                let mut state = self.state();
                match (state.inboxes.get(&number), message) {
                    (Some(inbox), Ok(message)) => drop(inbox.put(message)),
                    (Some(inbox), Err(Error::Lagged(count))) => inbox.lose(count),
                    (Some(inbox), Err(_)) => {
                        // If the session is ending, keep the inbox open: the subscription resumes after reconnecting.
                        if state.close_reason.is_none() {
                            inbox.close();
                        }
                        state.inboxes.remove(&number);
                    }
                    (None, _) => {}
                }
            }
            FromServer::Leaving => self.on_server_shutdown(),
        }
        Ok(())
    }

    /// The server finishes its pending requests but accepts no new ones.
    fn on_server_shutdown(&self) {
        self.state().close_reason = Some("the server is shutting down".to_owned());
        // Callers that are waiting for a permit retry on another connection.
        self.permits.close();
    }

    fn end(&self, reason: &str) {
        let mut state = self.state();
        state.close_reason.get_or_insert_with(|| reason.to_owned());
        state.pending.clear();
        state.inboxes.clear();
        state.cancellations.clear();
        self.permits.close();
        drop(state);
        self.is_closed.send_replace(true);
    }

    /// Flushes the send queue, closes the connection and waits until it is closed.
    pub(crate) async fn close(&self) {
        if self.send.send(Vec::new()).await.is_ok() {
            // Fails only if the sender is dropped, and `self` owns it.
            let _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
        }
    }
}

/// Cancels a pending request when dropped.
struct CancelGuard<'s> {
    session: &'s Session,
    number: u64,
    is_complete: bool,
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            self.session.state().pending.remove(&self.number);
            self.session.cancel(self.number);
        }
    }
}
