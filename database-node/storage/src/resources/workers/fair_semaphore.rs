//! A semaphore whose permits no database can keep from the others.

use std::collections::VecDeque;
use std::sync::Arc;

use pliantdb_core::DatabaseName;
use pliantdb_core::sync::Mutex;
use tokio::sync::oneshot;

/// A free permit goes to the waiting database that holds the fewest, and then to the one that has waited longest for its turn.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Shared>);

/// The number of permits.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// One database may take all of these.
    pub shared: usize,
    /// Further permits, so that a database need not wait for the slow requests of another.
    pub reserve: usize,
    /// A database may use the reserve while it holds fewer permits than this.
    pub guaranteed: usize,
}

impl Capacity {
    fn admits(self, total: usize, own: usize) -> bool {
        total < self.shared || (own < self.guaranteed && total < self.shared + self.reserve)
    }
}

struct Shared {
    capacity: Capacity,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held: usize,
    releases: u64,
    /// The databases that hold or await a permit, in the order of their turns.
    holders: VecDeque<Holder>,
}

struct Holder {
    database: DatabaseName,
    held: usize,
    waiters: VecDeque<oneshot::Sender<Permit>>,
}

/// Dropping it releases the permit.
pub struct Permit {
    semaphore: FairSemaphore,
    database: DatabaseName,
}

impl FairSemaphore {
    /// Starts with all permits free.
    #[must_use]
    pub fn new(capacity: Capacity) -> Self {
        Self(Arc::new(Shared {
            capacity,
            state: Mutex::default(),
        }))
    }

    /// Waits for a permit. It is cancel safe.
    pub async fn acquire(&self, database: &DatabaseName) -> Permit {
        loop {
            let Some(granted) = self.take_or_enqueue(database) else {
                return self.permit(database.clone());
            };
            if let Ok(permit) = granted.await {
                return permit;
            }
        }
    }

    /// How many permits have been released so far.
    pub(super) fn releases(&self) -> u64 {
        self.0.state.lock().releases
    }

    fn permit(&self, database: DatabaseName) -> Permit {
        Permit {
            semaphore: self.clone(),
            database,
        }
    }

    /// Returns `None` if it took a permit. That overtakes no waiter, because a release serves all that it can.
    fn take_or_enqueue(&self, database: &DatabaseName) -> Option<oneshot::Receiver<Permit>> {
        let State { held, holders, .. } = &mut *self.0.state.lock();
        let holder = match holders.iter_mut().find(|holder| holder.database == *database) {
            Some(holder) => holder,
            None => holders.push_back_mut(Holder {
                database: database.clone(),
                held: 0,
                waiters: VecDeque::new(),
            }),
        };
        if self.0.capacity.admits(*held, holder.held) {
            (*held, holder.held) = (*held + 1, holder.held + 1);
            return None;
        }
        if holder.waiters.len() == holder.waiters.capacity() {
            holder.waiters.retain(|waiter| !waiter.is_closed());
        }
        let (sender, receiver) = oneshot::channel();
        holder.waiters.push_back(sender);
        Some(receiver)
    }
}

impl State {
    fn release(&mut self, database: &DatabaseName) {
        let position = self
            .holders
            .iter()
            .position(|holder| holder.database == *database);
        if let Some(mut holder) = position.and_then(|position| self.holders.remove(position)) {
            (self.held, holder.held, self.releases) = (self.held - 1, holder.held - 1, self.releases + 1);
            self.holders.push_back(holder);
        }
    }

    /// Takes a permit for the waiter whose turn it is.
    fn grant(&mut self, capacity: Capacity) -> Option<(DatabaseName, oneshot::Sender<Permit>)> {
        self.holders.retain_mut(|holder| {
            while holder.waiters.front().is_some_and(oneshot::Sender::is_closed) {
                holder.waiters.pop_front();
            }
            holder.held > 0 || !holder.waiters.is_empty()
        });
        let waiting = self
            .holders
            .iter_mut()
            .filter(|holder| !holder.waiters.is_empty());
        let holder = waiting
            .min_by_key(|holder| holder.held)
            .filter(|holder| capacity.admits(self.held, holder.held))?;
        let waiter = holder.waiters.pop_front()?;
        (self.held, holder.held) = (self.held + 1, holder.held + 1);
        Some((holder.database.clone(), waiter))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Shared { capacity, state } = &*self.semaphore.0;
        let granted = {
            let mut state = state.lock();
            state.release(&self.database);
            Vec::from_iter(std::iter::from_fn(|| state.grant(*capacity)))
        };
        for (database, waiter) in granted {
            // If the waiter has just left, this releases its permit again, so the lock must be free.
            drop(waiter.send(self.semaphore.permit(database)));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn names() -> [DatabaseName; 3] {
        ["a", "b", "c"].map(|name| name.parse().unwrap())
    }

    #[test]
    fn reserve_serves_other_databases_up_to_their_guarantee() {
        let [a, b, c] = names();
        let semaphore = FairSemaphore::new(Capacity {
            shared: 4,
            reserve: 3,
            guaranteed: 2,
        });
        let take_all = |name| Vec::from_iter(std::iter::from_fn(|| semaphore.acquire(name).now_or_never()));
        let taken = [&a, &b, &c].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [4, 2, 1]);
        drop(taken);
        assert!(semaphore.0.state.lock().holders.is_empty());
    }

    #[test]
    fn databases_take_turns_however_many_requests_each_queues() {
        let [a, b, c] = names();
        let semaphore = FairSemaphore::new(Capacity {
            shared: 1,
            reserve: 0,
            guaranteed: 0,
        });
        let mut held = semaphore.acquire(&a).now_or_never();
        let queued = [&a, &a, &a, &a, &b, &b, &c];
        let mut waiting = Vec::from(queued.map(|name| Box::pin(semaphore.acquire(name))));
        assert!(waiting.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        drop(waiting.remove(0));
        let mut order = String::new();
        while !waiting.is_empty() {
            drop(held.take());
            waiting.retain_mut(|waiter| waiter.now_or_never().map(|permit| held = Some(permit)).is_none());
            order.push_str(held.as_ref().unwrap().database.as_str());
        }
        assert_eq!(order, "bcabaa");
    }
}
