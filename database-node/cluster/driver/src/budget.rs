//! The node's budget for background work: the share of their full speed at which transfers, scans, index builds and backups run.
//!
//! The node learns its clients' write latency while no such work runs. The share falls multiplicatively while writes are clearly
//! slower than that, and otherwise rises additively.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The number of latencies that describe the node at rest.
const REST_SAMPLES: usize = 8192;
/// A write is slow if it takes this many times the 99th percentile at rest.
const SLOW_FACTOR: f64 = 1.5;
/// A shorter write is never slow.
const MIN_SLOW: Duration = Duration::from_millis(5);
/// Applies while too few writes have been seen at rest.
const DEFAULT_SLOW: Duration = Duration::from_millis(50);
/// The changes of the share in one tick.
const DECREASE: f64 = 0.85;
const INCREASE: f64 = 0.02;
/// Work must finish even if something else slows the clients.
const MIN_SHARE: f64 = 0.125;
/// A [`Pacer`] pauses after this much work.
const WORK_SLICE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Budget {
    share: f64,
    /// The latencies since the last tick.
    recent: Vec<Duration>,
    at_rest: VecDeque<Duration>,
    /// Derived from `at_rest` while background work runs.
    slow: Option<Duration>,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self {
            share: 1.0,
            recent: Vec::new(),
            at_rest: VecDeque::new(),
            slow: None,
        }
    }

    pub(crate) fn record(&mut self, latency: Duration) {
        self.recent.push(latency);
    }

    /// Returns the new share.
    pub(crate) fn tick(&mut self, is_working: bool) -> f64 {
        let mut is_congested = false;
        if is_working {
            let slow = *self.slow.get_or_insert_with(|| slow_latency(&self.at_rest));
            is_congested =
                50 * self.recent.iter().filter(|latency| **latency > slow).count() > self.recent.len();
        } else {
            self.slow = None;
            self.at_rest.extend(&self.recent);
            self.at_rest
                .drain(..self.at_rest.len().saturating_sub(REST_SAMPLES));
        }
        self.recent.clear();
        self.share = if is_congested {
            self.share * DECREASE
        } else {
            self.share + INCREASE
        }
        .clamp(MIN_SHARE, 1.0);
        self.share
    }
}

fn slow_latency(at_rest: &VecDeque<Duration>) -> Duration {
    if at_rest.len() < 100 {
        return DEFAULT_SLOW;
    }
    let mut latencies = Vec::from(at_rest.clone());
    let (_, p99, _) = latencies.select_nth_unstable(at_rest.len() * 99 / 100);
    p99.mul_f64(SLOW_FACTOR).max(MIN_SLOW)
}

/// Connects the budget to work on other threads.
#[derive(Default)]
pub(crate) struct SharedBudget {
    /// The bits of one minus the share.
    yielded: AtomicU64,
    is_used: AtomicBool,
}

impl SharedBudget {
    pub(crate) fn share(&self) -> f64 {
        1.0 - f64::from_bits(self.yielded.load(Ordering::Relaxed))
    }

    pub(crate) fn set_share(&self, share: f64) {
        self.yielded.store((1.0 - share).to_bits(), Ordering::Relaxed);
    }

    pub(crate) fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }
}

/// Keeps a blocking job within the node's budget.
pub struct Pacer {
    budget: Arc<SharedBudget>,
    resumed: Cell<Instant>,
}

impl Pacer {
    pub(crate) fn new(budget: Arc<SharedBudget>) -> Self {
        Self {
            budget,
            resumed: Cell::new(Instant::now()),
        }
    }

    /// Call it between the job's steps. It sleeps in proportion to the work since its last pause.
    pub fn pace(&self) {
        let worked = self.resumed.get().elapsed();
        if worked >= WORK_SLICE {
            self.budget.is_used.store(true, Ordering::Relaxed);
            thread::sleep(worked.mul_f64(1.0 / self.budget.share() - 1.0).min(MAX_PAUSE));
            self.resumed.set(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share_after(budget: &mut Budget, is_working: bool, milliseconds: &[u64]) -> f64 {
        for _ in 0..100 {
            for latency in milliseconds {
                budget.record(Duration::from_millis(*latency));
            }
            budget.tick(is_working);
        }
        budget.share
    }

    #[test]
    fn work_yields_only_while_writes_are_slower_than_at_rest() {
        let mut budget = Budget::new();
        assert_eq!(share_after(&mut budget, false, &[10, 80]), 1.0);
        assert_eq!(share_after(&mut budget, true, &[10, 100]), 1.0);
        assert_eq!(share_after(&mut budget, true, &[10, 200]), MIN_SHARE);
        assert_eq!(
            share_after(&mut budget, true, &[]),
            1.0,
            "an idle node works at full speed"
        );
        assert_eq!(
            share_after(&mut budget, true, &[10, 200]),
            MIN_SHARE,
            "latency under work is not learned"
        );
    }
}
