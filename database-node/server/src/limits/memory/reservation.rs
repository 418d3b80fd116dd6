//! The memory of one request or response.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pliantdb_core::{DatabaseName, Error};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::ledger::{self, Demand, Ledger, Size, Waiter};
use super::{Account, MemoryBudget};

/// How often a waiting reservation looks for slow clients to disconnect.
const RELIEF_INTERVAL: Duration = Duration::from_millis(250);
/// The response to a request that has had its effect is never dropped if it has at most this size.
const ALWAYS_SENT: usize = 16 << 10;

/// Reserved memory, released on drop.
pub(crate) struct Reservation {
    account: Account,
    /// `None` until it is first entered in the ledger.
    id: Option<u64>,
    size: Size,
    backlog: usize,
    first_wait: Option<Instant>,
}

impl Account {
    /// A reservation of no memory yet.
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation {
            account: self.clone(),
            id: None,
            size: Size::default(),
            backlog: 0,
            first_wait: None,
        }
    }

    /// Reserves memory for `copies` copies of a body.
    ///
    /// # Errors
    /// [`Error::Busy`] if the wait times out.
    pub(crate) async fn reserve(&self, length: usize, copies: usize) -> Result<Reservation, Error> {
        let mut memory = self.reservation();
        memory.resize(length, copies).await?;
        Ok(memory)
    }

    /// Counts a body that something else has admitted, so that later reservations allow for it.
    pub(crate) fn record(&self, length: usize) -> Reservation {
        let mut memory = self.reservation();
        memory.set(Size::of(length, 1));
        memory
    }

    /// The memory for an encoded response. `reserved` is what a [`super::Read`] has reserved for it. Any other response cannot
    /// be built again later, so it may exceed the account's share.
    ///
    /// # Errors
    /// [`Error::UnknownOutcome`] if too many do already.
    pub(crate) fn hold_response(
        &self,
        length: usize,
        reserved: Option<Reservation>,
    ) -> Result<Reservation, Error> {
        let (size, is_admitted) = (Size::of(length, 1), reserved.is_some() || length <= ALWAYS_SENT);
        let mut memory = reserved.unwrap_or_else(|| self.reservation());
        let grant =
            |ledger: &mut Ledger, demand| ledger.grant_if_fits(demand) || ledger.grant_overdraft(demand);
        if is_admitted {
            memory.set(size);
        } else if !memory.change(size, grant) {
            self.budget.0.ledger.lock().count_refusal();
            return Err(Error::UnknownOutcome(format!(
                "the request was executed, but the node dropped its response of {length} bytes, because earlier \
                 responses are still unread; read responses faster, or send fewer requests at once"
            )));
        }
        Ok(memory)
    }
}

impl Reservation {
    /// States how much the connection buffers outside the budget while this reservation waits.
    pub(crate) fn with_backlog(mut self, bytes: usize) -> Self {
        self.backlog = bytes;
        self
    }

    /// Changes the reservation to `copies` copies of a body, and waits if that needs more memory than the account may take.
    ///
    /// # Errors
    /// [`Error::Busy`] if the wait times out, if too many connections wait, or if others need the memory that it holds.
    pub(crate) async fn resize(&mut self, length: usize, copies: usize) -> Result<(), Error> {
        self.resize_to(Size::of(length, copies)).await
    }

    pub(super) async fn resize_to(&mut self, size: Size) -> Result<(), Error> {
        if self.try_resize(size) {
            return Ok(());
        }
        // Boxed, because few requests wait.
        Box::pin(self.wait_for(size)).await
    }

    pub(super) fn try_resize(&mut self, size: Size) -> bool {
        if size.is_large == self.size.is_large && size.bytes <= self.size.bytes {
            self.set(size);
            return true;
        }
        self.change(size, Ledger::grant_in_turn)
    }

    pub(super) fn bytes(&self) -> usize {
        self.size.bytes
    }

    pub(super) fn set(&mut self, size: Size) {
        self.change(size, |ledger, demand| {
            ledger.record(demand);
            true
        });
    }

    /// Offers a new size to `grant`. A reservation that changes its size class first releases its memory.
    fn change(&mut self, size: Size, grant: impl FnOnce(&mut Ledger, Demand) -> bool) -> bool {
        let mut ledger = self.account.budget.0.ledger.lock();
        let demand = Demand {
            id: *self.id.get_or_insert_with(|| ledger.new_id()),
            scopes: self.account.scopes,
            size,
        };
        if size.is_large != self.size.is_large {
            let released = Size {
                bytes: 0,
                ..self.size
            };
            ledger.record(Demand {
                size: released,
                ..demand
            });
            self.size = Size { bytes: 0, ..size };
        }
        let is_granted = grant(&mut ledger, demand);
        if is_granted {
            self.size = size;
        }
        is_granted
    }

    async fn wait_for(&mut self, size: Size) -> Result<(), Error> {
        let (budget, now) = (self.account.budget.clone(), Instant::now());
        let (since, backlog) = (*self.first_wait.get_or_insert(now), self.backlog);
        let ((granted, mut grant), mut is_queued) = (oneshot::channel(), false);
        self.change(size, |ledger, demand| {
            is_queued = ledger.enqueue(Waiter {
                demand,
                since,
                backlog,
                granted,
            });
            false
        });
        let (waiting, deadline) = (Waiting(self), now + budget.0.timeout);
        while is_queued && Instant::now() < deadline {
            let tick = deadline.min(Instant::now() + RELIEF_INTERVAL);
            match timeout_at(tick, &mut grant).await {
                Ok(Ok(())) => {
                    waiting.0.size = size;
                    return Ok(());
                }
                Ok(Err(_)) => break,
                Err(_) => budget.0.ledger.lock().relieve(Instant::now()),
            }
        }
        budget.0.ledger.lock().count_refusal();
        Err(Error::Busy)
    }

    /// Marks the memory as waiting for a client. `disconnect` is cancelled if that client is slow and others need the memory.
    pub(super) fn transfer(&self, disconnect: &CancellationToken) -> Option<Transfer> {
        let transfer = ledger::Transfer {
            reservation: self.id.filter(|_| self.size.is_large)?,
            since: Instant::now(),
            disconnect: disconnect.clone(),
        };
        let budget = self.account.budget.clone();
        let id = budget.0.ledger.lock().add_transfer(transfer);
        Some(Transfer { budget, id })
    }

    /// Keeps the memory reserved until the last copy of the returned bytes is dropped. `disconnect` is as for
    /// [`Reservation::transfer`].
    pub(crate) fn attach(
        self: Arc<Self>,
        bytes: impl AsRef<[u8]> + Send + 'static,
        disconnect: Option<&CancellationToken>,
    ) -> Bytes {
        Bytes::from_owner(Attached {
            bytes,
            _transfer: disconnect.and_then(|disconnect| self.transfer(disconnect)),
            _memory: self,
        })
    }
}

/// A response body that keeps its memory reserved.
struct Attached<B> {
    bytes: B,
    _transfer: Option<Transfer>,
    _memory: Arc<Reservation>,
}

impl<B: AsRef<[u8]>> AsRef<[u8]> for Attached<B> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.size.bytes > 0 {
            self.set(Size {
                bytes: 0,
                ..self.size
            });
        }
    }
}

/// Makes the ledger agree with a reservation when its wait ends in any way, also if a grant races with a cancellation.
struct Waiting<'r>(&'r mut Reservation);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.size);
    }
}

/// The memory of a live result, released on drop.
pub(crate) struct LiveReservation {
    budget: MemoryBudget,
    database: u64,
    bytes: usize,
}

impl MemoryBudget {
    /// Reserves memory for a live result, without waiting. Only other live results can make it fail.
    pub(crate) fn reserve_live(&self, database: &DatabaseName, bytes: usize) -> Option<LiveReservation> {
        let database = self.0.hasher.hash_one(database);
        let is_granted = self.0.ledger.lock().add_live(database, bytes);
        is_granted.then(|| LiveReservation {
            budget: self.clone(),
            database,
            bytes,
        })
    }
}

impl Drop for LiveReservation {
    fn drop(&mut self) {
        self.budget.0.ledger.lock().remove_live(self.database, self.bytes);
    }
}

/// Lets the budget disconnect a client, until it is dropped.
pub(super) struct Transfer {
    budget: MemoryBudget,
    id: u64,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.budget.0.ledger.lock().remove_transfer(self.id);
    }
}
