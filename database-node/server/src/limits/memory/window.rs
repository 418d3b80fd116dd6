//! Limits how many responses of unknown size are built at once, because they take memory before they can reserve it.
//!
//! Each target, such as an endpoint, has a window of concurrent reads. Like TCP's congestion window, it starts small and grows
//! by one for each small response while reads wait. A large response shrinks it to as many as fit in a fixed amount of memory.
//! It doubles while no read finishes, so that slow or blocked reads do not hold up the others.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The responses in one window take this fraction of the budget's capacity.
const CAPACITY_DIVISOR: usize = 8;
/// A new window allows one read for this much capacity.
const CAPACITY_PER_READ: usize = 32 << 20;
const MIN_INITIAL: usize = 2;
/// A window doubles if no read has finished for this long.
const STALL: Duration = Duration::from_millis(500);
/// An unused window is forgotten after this long.
const IDLE: Duration = Duration::from_secs(10);
/// Unused windows are forgotten early when there are this many.
const MAX_WINDOWS: usize = 4096;

pub(super) struct Windows {
    windows: Mutex<HashMap<u64, Arc<Window>>>,
    initial: usize,
    max_bytes: usize,
}

struct Window {
    slots: Semaphore,
    max_bytes: usize,
    state: Mutex<State>,
}

struct State {
    limit: usize,
    /// The slots that are free or in use. After the window has shrunk, they exceed the limit until enough reads finish.
    issued: usize,
    waiting: usize,
    /// The length of the last response.
    length: usize,
    /// When a read last finished, or the window last doubled.
    changed: Instant,
}

impl Windows {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            windows: Mutex::default(),
            initial: (capacity / CAPACITY_PER_READ).max(MIN_INITIAL),
            max_bytes: capacity / CAPACITY_DIVISOR,
        }
    }

    pub(super) async fn enter(&self, key: u64) -> Slot {
        let window = self.find(key);
        let has_waited = window.slots.try_acquire().map(|slot| slot.forget()).is_err();
        if has_waited {
            // Boxed, because few reads wait.
            Box::pin(window.wait()).await;
        }
        Slot {
            window,
            length: None,
            has_waited,
        }
    }

    fn find(&self, key: u64) -> Arc<Window> {
        let (now, mut windows) = (Instant::now(), self.windows.lock());
        let is_used = |window: &Arc<Window>| Arc::strong_count(window) > 1;
        let known = windows.get(&key);
        if let Some(window) =
            known.filter(|window| is_used(window) || now < window.state.lock().changed + IDLE)
        {
            return Arc::clone(window);
        }
        if windows.len() >= MAX_WINDOWS {
            windows.retain(|_, window| is_used(window));
        }
        let window = Arc::new(Window {
            slots: Semaphore::new(self.initial),
            max_bytes: self.max_bytes,
            state: Mutex::new(State {
                limit: self.initial,
                issued: self.initial,
                waiting: 0,
                length: 0,
                changed: now,
            }),
        });
        windows.insert(key, Arc::clone(&window));
        window
    }
}

impl Window {
    async fn wait(&self) {
        self.state.lock().waiting += 1;
        let _waiting = Waiting(self);
        let mut acquiring = pin!(self.slots.acquire());
        loop {
            match timeout(STALL, &mut acquiring).await {
                // The semaphore is never closed.
                Ok(slot) => return slot.map(|slot| slot.forget()).unwrap_or_default(),
                Err(_) => self.double_if_stalled(),
            }
        }
    }

    fn double_if_stalled(&self) {
        let mut state = self.state.lock();
        if state.changed.elapsed() >= STALL {
            let limit = 2 * state.limit.min(self.fitting(state.length));
            self.resize(&mut state, limit);
        }
    }

    /// How many responses of this length fit in the window.
    fn fitting(&self, length: usize) -> usize {
        (self.max_bytes / length.max(1)).max(1)
    }

    fn resize(&self, state: &mut State, limit: usize) {
        if state.issued > limit {
            state.issued -= self.slots.forget_permits(state.issued - limit);
        } else {
            self.slots.add_permits(limit - state.issued);
            state.issued = limit;
        }
        (state.limit, state.changed) = (limit, Instant::now());
    }
}

/// Counts a read as waiting until it is dropped.
struct Waiting<'w>(&'w Window);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiting -= 1;
    }
}

/// A read's turn in its window, which ends on drop.
pub(crate) struct Slot {
    window: Arc<Window>,
    length: Option<usize>,
    pub(super) has_waited: bool,
}

impl Slot {
    /// Ends the turn of a read whose response has `length` bytes.
    pub(crate) fn finish(mut self, length: usize) {
        self.length = Some(length);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        state.issued -= 1;
        let mut limit = state.limit;
        if let Some(length) = self.length {
            limit = (limit + usize::from(state.waiting > 0)).min(self.window.fitting(length));
            state.length = length;
        }
        self.window.resize(&mut state, limit);
    }
}
