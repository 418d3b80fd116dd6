//! The memory of live results. They last as long as their subscribers and can neither wait nor be evicted, so they have a pool
//! of their own. Requests and responses never take from it, and large bodies may use it while it is free.

use std::collections::HashMap;

/// The pool's fraction of the budget's capacity.
const CAPACITY_DIVISOR: usize = 4;
/// Enough for one database to replace a result of the maximum size.
const MIN_CAPACITY: usize = 32 << 20;

pub(super) struct LivePool {
    /// The part of the budget that is meant for the pool. A small budget has less than the pool's minimum.
    share: usize,
    held: usize,
    databases: HashMap<u64, usize>,
}

impl LivePool {
    pub(super) fn new(budget: usize) -> Self {
        Self {
            share: budget / CAPACITY_DIVISOR,
            held: 0,
            databases: HashMap::new(),
        }
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// How much less large bodies may take. It leaves enough for one of the maximum size.
    pub(super) fn displaced(&self) -> usize {
        self.held.min(self.share)
    }

    /// Returns whether the result fits. One database gets three quarters of the pool.
    pub(super) fn add(&mut self, database: u64, bytes: usize) -> bool {
        let capacity = self.share.max(MIN_CAPACITY);
        let own = self.databases.get(&database).copied().unwrap_or(0) + bytes;
        if self.held + bytes > capacity || own > capacity / 4 * 3 {
            return false;
        }
        self.held += bytes;
        self.databases.insert(database, own);
        true
    }

    pub(super) fn remove(&mut self, database: u64, bytes: usize) {
        self.held -= bytes;
        if let Some(own) = self.databases.remove(&database).filter(|own| *own > bytes) {
            self.databases.insert(database, own - bytes);
        }
    }
}
