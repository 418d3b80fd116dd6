//! The snapshots that this node holds for other nodes. Each expires, because its requester may have failed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pliantdb_core::Error;
use pliantdb_core::sync::Mutex;

/// Limited because each snapshot pins disk space.
const MAX_SNAPSHOTS: usize = 1024;

/// Snapshots and their deadlines, by number.
pub(crate) struct SnapshotRegistry<T> {
    /// `None` once closed.
    held: Mutex<Option<HashMap<u64, (T, Instant)>>>,
    limit: usize,
}

impl<T: Clone> SnapshotRegistry<T> {
    pub(crate) fn new() -> Self {
        Self::with_limit(MAX_SNAPSHOTS)
    }

    pub(crate) fn with_limit(limit: usize) -> Self {
        Self {
            held: Mutex::new(Some(HashMap::new())),
            limit,
        }
    }

    /// Holds a snapshot and returns its number, which is random so that one from before a restart matches nothing.
    pub(crate) fn insert(&self, snapshot: T, lifetime: Duration) -> Result<u64, Error> {
        let (mut held, number) = (self.held.lock(), rand::random());
        let held = held.as_mut().ok_or(Error::Closed)?;
        if held.len() >= self.limit {
            return Err(Error::Unavailable(format!(
                "the node has reached its limit of {} snapshots held for other nodes: release some, or \
                 connect to a node that has a replica",
                self.limit
            )));
        }
        held.insert(number, (snapshot, Instant::now() + lifetime));
        Ok(number)
    }

    /// Returns a snapshot, and holds it for at least `lifetime` from now.
    pub(crate) fn get(&self, number: u64, lifetime: Duration) -> Result<T, Error> {
        let mut held = self.held.lock();
        let found = held.as_mut().and_then(|held| held.get_mut(&number));
        let (snapshot, deadline) = found.ok_or_else(|| unavailable("it expired, or the node restarted"))?;
        *deadline = (*deadline).max(Instant::now() + lifetime);
        Ok(snapshot.clone())
    }

    pub(crate) fn remove(&self, number: u64) -> Option<T> {
        Some(self.held.lock().as_mut()?.remove(&number)?.0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held.lock().as_ref().is_none_or(HashMap::is_empty)
    }

    pub(crate) fn remove_expired(&self) {
        if let Some(held) = self.held.lock().as_mut() {
            held.retain(|_, (_, deadline)| Instant::now() < *deadline);
        }
    }

    /// Releases all snapshots, which would keep the store open, and refuses new ones.
    pub(crate) fn close(&self) {
        *self.held.lock() = None;
    }
}

pub(super) fn unavailable(reason: &str) -> Error {
    Error::Unavailable(format!(
        "the node that holds the snapshot cannot read it: {reason}; take a new one"
    ))
}
