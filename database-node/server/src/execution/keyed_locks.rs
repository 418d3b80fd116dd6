//! One asynchronous lock per key, which exists only while it is held or awaited.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use pliantdb_core::sync::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;

pub(crate) struct KeyedLocks<K>(Mutex<HashMap<K, Entry>>);

#[derive(Default)]
struct Entry {
    lock: Arc<tokio::sync::Mutex<()>>,
    /// The holder and the waiters.
    users: usize,
}

/// Releases the lock when dropped.
pub(crate) struct Guard<'l, K: Hash + Eq> {
    locks: &'l KeyedLocks<K>,
    key: K,
    held: Option<OwnedMutexGuard<()>>,
}

impl<K: Hash + Eq> KeyedLocks<K> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Waits for the lock of `key`, first come, first served.
    pub(crate) async fn lock(&self, key: K) -> Guard<'_, K>
    where
        K: Clone,
    {
        let lock = {
            let mut entries = self.entries();
            let entry = entries.entry(key.clone()).or_default();
            entry.users += 1;
            Arc::clone(&entry.lock)
        };
        // Created before waiting, so that a cancelled waiter is deregistered too.
        let mut guard = Guard {
            locks: self,
            key,
            held: None,
        };
        guard.held = Some(lock.lock_owned().await);
        guard
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<K, Entry>> {
        self.0.lock()
    }
}

impl<K: Hash + Eq> Drop for Guard<'_, K> {
    fn drop(&mut self) {
        drop(self.held.take());
        let mut entries = self.locks.entries();
        if let Some(entry) = entries.get_mut(&self.key) {
            entry.users -= 1;
            if entry.users == 0 {
                entries.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn excludes_per_key_and_leaves_no_entries() {
        let locks = KeyedLocks::new();
        let first = locks.lock(1).now_or_never().unwrap();
        assert!(locks.lock(1).now_or_never().is_none());
        assert!(locks.lock(2).now_or_never().is_some());
        drop(first);
        assert!(locks.lock(1).now_or_never().is_some());
        assert!(locks.entries().is_empty());
    }
}
