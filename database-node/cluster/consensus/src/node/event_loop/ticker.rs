//! Counts the node's ticks, which pace its periodic work.

use std::time::Duration;

use crate::timing::Instant;

pub(in crate::node) struct Ticker {
    started: Instant,
    last_tick: Instant,
    count: u64,
}

impl Ticker {
    pub(in crate::node) fn new(now: Instant) -> Self {
        Self {
            started: now,
            last_tick: now,
            count: 0,
        }
    }

    /// Counts a tick if `interval` has passed since the last one, and returns whether it did. Missed ticks are not made
    /// up, because the messages that arrived during the pause are still queued.
    pub(super) fn advance(&mut self, now: Instant, interval: Duration) -> bool {
        if now.since(self.last_tick) < interval {
            return false;
        }
        self.last_tick = now;
        self.count += 1;
        true
    }

    /// When this process started.
    pub(in crate::node) fn started(&self) -> Instant {
        self.started
    }

    pub(in crate::node) fn last_tick(&self) -> Instant {
        self.last_tick
    }

    pub(in crate::node) fn count(&self) -> u64 {
        self.count
    }

    /// Whether work that runs every `period` ticks is due at this one.
    pub(in crate::node) fn is_due(&self, period: u32) -> bool {
        self.count.is_multiple_of(u64::from(period))
    }
}
