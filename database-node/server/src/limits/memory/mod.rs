//! The memory budget, from which requests and responses draw by their size.
//!
//! Memory is reserved through an [`Account`]: the requests, or the responses, of one caller in one database.
//!
//! - `reservation`: the memory of one request or response
//! - `upload`: reserves a request's memory while it arrives
//! - `read`: reserves the memory of a response, whose size is unknown until it exists
//! - `window`: limits how many such responses are built at once
//! - `live`: the pool for the results of live endpoints
//! - `ledger`: decides which reservation is granted, and which slow client is disconnected

mod ledger;
mod live;
mod read;
mod reservation;
#[cfg(test)]
mod tests;
mod upload;
mod window;

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::DatabaseName;
use pliantdb_core::sync::Mutex;

pub(crate) use ledger::Stats;
use ledger::{Ledger, Scopes};
pub(crate) use read::Read;
use reservation::Transfer;
pub(crate) use reservation::{LiveReservation, Reservation};
pub(crate) use upload::Upload;
pub(crate) use window::Slot;
use window::Windows;

/// The largest small body. A part of the budget is kept for small bodies, and each connection can buffer one outside it.
pub(crate) const SMALL: usize = 64 << 10;

/// The budget's share of the process's memory limit.
const MEMORY_DIVISOR: u64 = 4;
/// Half of it holds a page of the maximum size.
const MIN_CAPACITY: u64 = 40 << 20;

/// The budget of one process. Clones share state.
#[derive(Clone)]
pub(crate) struct MemoryBudget(Arc<Shared>);

struct Shared {
    ledger: Mutex<Ledger>,
    windows: Windows,
    hasher: RandomState,
    /// How long a reservation waits.
    timeout: Duration,
}

#[derive(Hash)]
enum Direction {
    Requests,
    Responses,
}

impl MemoryBudget {
    /// For a process that may use `memory_limit` bytes.
    pub(crate) fn new(memory_limit: u64, request_timeout: Duration) -> Self {
        let capacity = (memory_limit / MEMORY_DIVISOR).max(MIN_CAPACITY);
        // The highest capacity leaves room for the ledger's sums.
        let capacity = usize::try_from(capacity)
            .unwrap_or(usize::MAX)
            .min(usize::MAX / 8);
        Self(Arc::new(Shared {
            ledger: Mutex::new(Ledger::new(capacity)),
            windows: Windows::new(capacity),
            hasher: RandomState::new(),
            // A request then fails as busy, which says that it had no effect, before it times out.
            timeout: request_timeout * 9 / 10,
        }))
    }

    /// The account for a caller's requests. Those without a known database count as one more database.
    pub(crate) fn requests(&self, database: Option<&DatabaseName>, caller: impl Hash) -> Account {
        self.account(Direction::Requests, database, caller)
    }

    /// The account for the responses to a caller. It is separate, because a request keeps its memory while it waits for that
    /// of its response.
    pub(crate) fn responses(&self, database: Option<&DatabaseName>, caller: impl Hash) -> Account {
        self.account(Direction::Responses, database, caller)
    }

    fn account(&self, direction: Direction, database: Option<&DatabaseName>, caller: impl Hash) -> Account {
        let database = self.0.hasher.hash_one((0_u8, &direction, database));
        let caller = self.0.hasher.hash_one((1_u8, &direction, caller));
        Account {
            budget: self.clone(),
            scopes: Scopes {
                database,
                caller,
                account: database ^ caller,
            },
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        self.0.ledger.lock().stats()
    }
}

/// The requests, or the responses, of one caller in one database.
#[derive(Clone)]
pub(crate) struct Account {
    budget: MemoryBudget,
    scopes: Scopes,
}

impl Account {
    /// Waits for a turn to build a response of unknown size. Equal `target`s should have responses of similar sizes.
    pub(crate) async fn enter_window(&self, target: impl Hash) -> Slot {
        self.budget.0.windows.enter(self.window(target)).await
    }

    fn window(&self, target: impl Hash) -> u64 {
        self.budget.0.hasher.hash_one((self.scopes.database, target))
    }
}
