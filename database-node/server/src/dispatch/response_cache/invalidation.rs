//! When this node last learned of a change to each collection of a database.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pliantdb_core::CollectionName;
use pliantdb_core::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// How long calls wait for the change feed. It needs every shard, and an endpoint may need only one.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Beyond this many changed collections, all count as changed.
const MAX_COLLECTIONS: usize = 10_000;

/// The changes of one database while it has one generation of its schema.
pub(super) struct ChangeTimes {
    pub(super) generation: u64,
    created: Instant,
    subscribed: CancellationToken,
    state: Mutex<State>,
}

struct State {
    /// The last change that may have affected every collection.
    all: Instant,
    collections: HashMap<CollectionName, Instant>,
    /// The last call, and the longest time for which a response is reused. `None` once changes are no longer recorded.
    needed: Option<(Instant, Duration)>,
}

impl ChangeTimes {
    pub(super) fn new(generation: u64, max_age: Duration) -> Self {
        let created = Instant::now();
        Self {
            generation,
            created,
            subscribed: CancellationToken::new(),
            state: Mutex::new(State {
                all: created,
                collections: HashMap::new(),
                needed: Some((created, max_age)),
            }),
        }
    }

    /// Records a call. Returns `false` if these times do not serve it.
    pub(super) fn extend(&self, generation: u64, max_age: Duration) -> bool {
        let mut state = self.state.lock();
        let needed = state.needed.as_mut().filter(|_| generation == self.generation);
        needed
            .map(|needed| *needed = (Instant::now(), needed.1.max(max_age)))
            .is_some()
    }

    /// Whether a response may still be reused.
    pub(super) fn is_needed(&self) -> bool {
        self.state
            .lock()
            .needed
            .is_some_and(|(called, max_age)| called.elapsed() < max_age)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().needed.is_none()
    }

    /// Stops recording changes. The next call starts again, and reuses no earlier response.
    pub(super) fn end(&self) {
        self.state.lock().needed = None;
        self.reset();
    }

    /// Counts every collection as changed now.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state.all = Instant::now();
        state.collections.clear();
        drop(state);
        self.subscribed.cancel();
    }

    /// Waits for the first [`ChangeTimes::reset`], which would invalidate a response that is read before it.
    pub(super) async fn subscribed(&self) {
        if !self.subscribed.is_cancelled() {
            let deadline = self.created + SUBSCRIBE_TIMEOUT;
            let _ = tokio::time::timeout_at(deadline.into(), self.subscribed.cancelled()).await;
        }
    }

    pub(super) fn record<'c>(&self, collections: impl IntoIterator<Item = &'c CollectionName>) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state
            .collections
            .extend(collections.into_iter().map(|name| (name.clone(), now)));
        if state.collections.len() > MAX_COLLECTIONS {
            drop(state);
            self.reset();
        }
    }

    pub(super) fn last_change(&self, collections: &[CollectionName]) -> Instant {
        let state = self.state.lock();
        let times = collections.iter().filter_map(|name| state.collections.get(name));
        times.copied().fold(state.all, Instant::max)
    }
}
