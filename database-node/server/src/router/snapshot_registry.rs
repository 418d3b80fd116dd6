//! The snapshots that this node holds for other nodes. Each expires, because its requester may have failed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pliantdb_core::Error;
use pliantdb_core::sync::Mutex;

/// Limited because each snapshot pins disk space.
const MAX_SNAPSHOTS: usize = 1024;

/// Snapshots and their deadlines, by number. `None` once closed.
pub(crate) struct SnapshotRegistry<T>(Mutex<Option<HashMap<u64, (T, Instant)>>>);

impl<T: Clone> SnapshotRegistry<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }

    /// Holds a snapshot and returns its number, which is random so that one from before a restart matches nothing.
    pub(crate) fn insert(&self, snapshot: T, lifetime: Duration) -> Result<u64, Error> {
        let (mut held, number) = (self.0.lock(), rand::random());
        let held = held.as_mut().ok_or(Error::Closed)?;
        if held.len() >= MAX_SNAPSHOTS {
            return Err(Error::Unavailable(format!(
                "the node has reached its limit of {MAX_SNAPSHOTS} snapshots held for other nodes: release some, or \
                 connect to a node that has a replica"
            )));
        }
        held.insert(number, (snapshot, Instant::now() + lifetime));
        Ok(number)
    }

    /// Returns a snapshot, and holds it for at least `lifetime` from now.
    pub(crate) fn get(&self, number: u64, lifetime: Duration) -> Result<T, Error> {
        let mut held = self.0.lock();
        let found = held.as_mut().and_then(|held| held.get_mut(&number));
        let (snapshot, deadline) = found.ok_or_else(|| unavailable("it expired, or the node restarted"))?;
        *deadline = (*deadline).max(Instant::now() + lifetime);
        Ok(snapshot.clone())
    }

    pub(crate) fn remove(&self, number: u64) -> Option<T> {
        Some(self.0.lock().as_mut()?.remove(&number)?.0)
    }

    pub(crate) fn remove_expired(&self) {
        if let Some(held) = self.0.lock().as_mut() {
            held.retain(|_, (_, deadline)| Instant::now() < *deadline);
        }
    }

    /// Releases all snapshots, which would keep the store open, and refuses new ones.
    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }
}

pub(super) fn unavailable(reason: &str) -> Error {
    Error::Unavailable(format!(
        "the node that holds the snapshot cannot read it: {reason}; take a new one"
    ))
}
