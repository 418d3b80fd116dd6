//! The node's budget for background work: the share of their full speed at which transfers, scans, index builds and backups run.
//!
//! The node learns its clients' write latency while no such work runs. The share falls multiplicatively while writes are clearly
//! slower than that, and otherwise rises additively. How far it falls depends on how slow they are.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// A period lasts until it has this many writes, and at least this many ticks.
const PERIOD_WRITES: usize = 100;
const PERIOD_TICKS: u32 = 10;
/// The median of this many periods describes the node, so that a burst or a bulk load is soon forgotten.
const PERIODS: usize = 15;
/// A write is slow if it takes this many times the 99th percentile at rest.
const SLOW_FACTOR: f64 = 1.5;
/// A shorter write is never slow.
const MIN_SLOW: Duration = Duration::from_millis(5);
/// A shorter write never justifies overrunning a window.
const MIN_VERY_SLOW: Duration = Duration::from_millis(25);
/// A node that has led nothing at rest takes this many times its current median instead.
const MEDIAN_FACTOR: u32 = 4;
/// Applies until the first period has ended.
const DEFAULT_SLOW: Duration = Duration::from_millis(50);
/// The changes of the share in one tick.
const DECREASE: f64 = 0.85;
const INCREASE: f64 = 0.02;
/// Work must finish even if something else slows the clients.
const MIN_SHARE: f64 = 0.125;
/// The share stays above this unless writes take twice as long as slow ones. A split alone can make them slow, and
/// yielding further would then overrun the plan's estimate without helping the clients.
const MILD_SHARE: f64 = 0.75;
/// A repack slows writes at any speed, because they are mirrored while compaction waits. Yielding further mostly prolongs that, so it
/// needs writes that are this many times slower again.
const REPACK_SHARE: f64 = 0.5;
const OVERLOAD_FACTOR: u32 = 4;
/// A [`Pacer`] pauses after this much work.
const WORK_SLICE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Budget {
    share: f64,
    /// The latencies of the current period, and how many of them were there at the last tick.
    latencies: Vec<Duration>,
    judged: usize,
    ticks: u32,
    was_working: bool,
    /// The 99th percentiles of the last periods without background work.
    at_rest: VecDeque<Duration>,
    slow: Duration,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self {
            share: 1.0,
            latencies: Vec::new(),
            judged: 0,
            ticks: 0,
            was_working: false,
            at_rest: VecDeque::new(),
            slow: DEFAULT_SLOW,
        }
    }

    pub(crate) fn record(&mut self, latency: Duration) {
        self.latencies.push(latency);
    }

    /// Returns the new share.
    pub(crate) fn tick(&mut self, is_working: bool, is_repacking: bool) -> f64 {
        let recent = self.latencies.iter().skip(self.judged);
        let exceed = |limit| {
            is_working && recent.len() < 50 * recent.clone().filter(|latency| **latency > limit).count()
        };
        let very_slow = MIN_VERY_SLOW.max(2 * self.slow);
        let goal = if exceed(if is_repacking {
            OVERLOAD_FACTOR * very_slow
        } else {
            very_slow
        }) {
            MIN_SHARE
        } else if exceed(very_slow) {
            REPACK_SHARE
        } else if exceed(self.slow) {
            MILD_SHARE
        } else {
            1.0
        };
        self.share = goal.clamp(self.share * DECREASE, self.share + INCREASE);
        self.was_working |= is_working;
        self.ticks = self.ticks.saturating_add(1);
        if self.ticks >= PERIOD_TICKS && self.latencies.len() >= PERIOD_WRITES {
            self.end_period();
        }
        self.judged = self.latencies.len();
        self.share
    }

    fn end_period(&mut self) {
        if !self.was_working {
            self.at_rest.push_front(percentile(&mut self.latencies, 99));
            self.at_rest.truncate(PERIODS);
        }
        let slow = if self.at_rest.is_empty() {
            MEDIAN_FACTOR * percentile(&mut self.latencies, 50)
        } else {
            percentile(&mut Vec::from(self.at_rest.clone()), 50).mul_f64(SLOW_FACTOR)
        };
        (self.slow, self.ticks, self.was_working) = (slow.max(MIN_SLOW), 0, false);
        self.latencies.clear();
    }
}

fn percentile(latencies: &mut [Duration], percent: usize) -> Duration {
    *latencies.select_nth_unstable(latencies.len() * percent / 100).1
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
        if self.resumed.get().elapsed() >= WORK_SLICE {
            thread::sleep(self.charge());
            self.resumed.set(Instant::now());
        }
    }

    /// Ends a job, and returns how long the caller must wait before the next.
    #[must_use]
    pub fn finish(self) -> Duration {
        self.charge()
    }

    fn charge(&self) -> Duration {
        self.budget.is_used.store(true, Ordering::Relaxed);
        let worked = self.resumed.get().elapsed();
        worked.mul_f64(1.0 / self.budget.share() - 1.0).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs for ten seconds, with these latencies in every tick.
    fn share_after(budget: &mut Budget, is_working: bool, millis: &[u64]) -> f64 {
        for _ in 0..100 {
            for millis in millis {
                budget.record(Duration::from_millis(*millis));
            }
            budget.tick(is_working, false);
        }
        budget.share
    }

    #[test]
    fn work_yields_to_slow_writes_even_after_a_bulk_load_and_recovers_when_idle() {
        let mut budget = Budget::new();
        assert!(share_after(&mut budget, false, &[500; 20]) >= 1.0);
        share_after(&mut budget, false, &[10; 20]);
        assert!(share_after(&mut budget, true, &[12; 20]) >= 1.0);
        assert!((MIN_SHARE..0.3).contains(&share_after(&mut budget, true, &[40; 20])));
        assert!(share_after(&mut budget, true, &[]) >= 1.0);
    }

    #[test]
    fn slightly_slow_writes_cost_at_most_a_quarter_of_the_speed() {
        let mut budget = Budget::new();
        share_after(&mut budget, false, &[10; 20]);
        assert!((0.75..0.76).contains(&share_after(&mut budget, true, &[20; 20])));
        share_after(&mut budget, true, &[100; 20]);
        assert!((0.75..0.76).contains(&share_after(&mut budget, true, &[20; 20])));
    }

    #[test]
    fn a_few_more_milliseconds_on_a_fast_node_cost_at_most_a_quarter_of_the_speed() {
        let mut budget = Budget::new();
        share_after(&mut budget, false, &[3; 20]);
        assert!((0.75..0.76).contains(&share_after(&mut budget, true, &[15; 20])));
    }

    #[test]
    fn repack_keeps_half_its_speed_unless_the_node_is_overloaded() {
        let mut budget = Budget::new();
        share_after(&mut budget, false, &[10; 20]);
        for (millis, expected) in [(60, 0.5), (200, MIN_SHARE), (60, 0.5)] {
            for _ in 0..100 {
                budget.record(Duration::from_millis(millis));
                budget.tick(true, true);
            }
            assert!((budget.share - expected).abs() < 0.01, "{millis} ms");
        }
    }

    #[test]
    fn a_node_without_writes_at_rest_yields_to_outliers() {
        assert!(share_after(&mut Budget::new(), true, &[80; 20]) >= 1.0);
        assert!(share_after(&mut Budget::new(), true, &[3, 3, 3, 3, 30]) < 0.3);
    }
}
