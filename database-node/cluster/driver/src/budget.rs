//! The node's budget for background work: the share of their full speed at which transfers, scans, index builds and backups run.
//!
//! The node learns its clients' write latency while no such work runs. The share falls multiplicatively while writes are clearly
//! slower than that, and otherwise rises additively. How far it falls depends on how slow they are,
//! and on whether yielding makes them faster.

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
/// A [`Trial`] starts once this many ticks with very slow writes have kept the share below [`MILD_SHARE`].
const YIELDING_TICKS: u32 = 15;
/// The least time between two trials.
const TRIAL_INTERVAL_TICKS: u32 = 200;
/// A trial has three parts of this many ticks, after one in which queues drain.
const TRIAL_PART_TICKS: u32 = 7;
/// Its result applies for this many ticks.
const TRIAL_LIFETIME_TICKS: u32 = 1200;
/// A trial raises the limits by at most this factor. Slower writes mean overload, which any work makes worse.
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
    yielding_ticks: u32,
    trial: Option<Trial>,
    /// Like `slow`, but from the last trial, and the ticks for which it still applies.
    unavoidable: Duration,
    unavoidable_ticks: u32,
}

/// Measures the latency at the minimum share. A plan also slows writes in ways that do not depend on its speed: there are more shards,
/// a repack mirrors writes, and compaction waits. Yielding to that would only prolong it.
#[derive(Default)]
struct Trial {
    ticks: u32,
    parts: [Vec<Duration>; 3],
}

impl Trial {
    /// Returns the median of the parts' 99th percentiles once the trial has ended.
    fn tick(&mut self, latencies: &[Duration]) -> Option<Duration> {
        let part = (self.ticks / TRIAL_PART_TICKS).checked_sub(1);
        if let Some(part) = part.and_then(|part| self.parts.get_mut(part as usize)) {
            part.extend(latencies);
        }
        self.ticks += 1;
        (self.ticks == 4 * TRIAL_PART_TICKS)
            .then(|| percentile(&mut self.parts.each_mut().map(|part| percentile(part, 99)), 50))
    }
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
            yielding_ticks: 0,
            trial: None,
            unavoidable: Duration::ZERO,
            unavoidable_ticks: 0,
        }
    }

    pub(crate) fn record(&mut self, latency: Duration) {
        self.latencies.push(latency);
    }

    /// Returns the new share.
    pub(crate) fn tick(&mut self, is_working: bool) -> f64 {
        let recent = self.latencies.get(self.judged..).unwrap_or_default();
        self.unavoidable_ticks = self.unavoidable_ticks.saturating_sub(1);
        if let Some(trial) = &mut self.trial {
            if let Some(p99) = trial.tick(recent) {
                self.unavoidable = p99.mul_f64(SLOW_FACTOR);
                (self.trial, self.unavoidable_ticks) = (None, TRIAL_LIFETIME_TICKS);
            }
        } else {
            let goal = if is_working { self.goal(recent) } else { 1.0 };
            self.share = goal.clamp(self.share * DECREASE, self.share + INCREASE);
            self.yielding_ticks = if self.share < MILD_SHARE {
                self.yielding_ticks + u32::from(goal < MILD_SHARE)
            } else {
                0
            };
            if self.yielding_ticks >= YIELDING_TICKS
                && self.unavoidable_ticks <= TRIAL_LIFETIME_TICKS - TRIAL_INTERVAL_TICKS
            {
                (self.trial, self.yielding_ticks) = (Some(Trial::default()), 0);
            }
        }
        self.was_working |= is_working;
        self.ticks = self.ticks.saturating_add(1);
        if self.ticks >= PERIOD_TICKS && self.latencies.len() >= PERIOD_WRITES {
            self.end_period();
        }
        self.judged = self.latencies.len();
        if self.trial.is_some() {
            MIN_SHARE
        } else {
            self.share
        }
    }

    /// The share that these latencies call for.
    fn goal(&self, recent: &[Duration]) -> f64 {
        let exceed = |limit| recent.len() < 50 * recent.iter().filter(|latency| **latency > limit).count();
        let mut very_slow = MIN_VERY_SLOW.max(2 * self.slow);
        if self.unavoidable_ticks > 0 {
            very_slow = (2 * self.unavoidable).clamp(very_slow, OVERLOAD_FACTOR * very_slow);
        }
        if exceed(very_slow) {
            MIN_SHARE
        } else if exceed(self.slow) {
            MILD_SHARE
        } else {
            1.0
        }
    }

    fn end_period(&mut self) {
        if !self.was_working {
            self.at_rest.push_front(percentile(&mut self.latencies, 99));
            self.at_rest.truncate(PERIODS);
            // The next job may slow writes in another way.
            self.unavoidable_ticks = 0;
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
    if latencies.is_empty() {
        return Duration::ZERO;
    }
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

    /// Runs for some seconds, with the milliseconds that `millis` gives for the current share. Returns the mean share of the second half.
    fn run(budget: &mut Budget, seconds: u32, is_working: bool, millis: impl Fn(f64) -> Vec<u64>) -> f64 {
        let (mut share, mut sum) = (budget.share, 0.0);
        for tick in 0..10 * seconds {
            for millis in millis(share) {
                budget.record(Duration::from_millis(millis));
            }
            share = budget.tick(is_working);
            sum += if tick >= 5 * seconds { share } else { 0.0 };
        }
        sum / f64::from(5 * seconds)
    }

    /// The mean share if the latency does not depend on it.
    fn share_with(budget: &mut Budget, is_working: bool, millis: &[u64]) -> f64 {
        run(budget, 20, is_working, |_| millis.to_vec())
    }

    fn at_rest(millis: u64) -> Budget {
        let mut budget = Budget::new();
        share_with(&mut budget, false, &[millis; 20]);
        budget
    }

    /// The work alone slows writes: they take 10 ms without it, and 170 ms at full speed.
    fn contended(share: f64) -> Vec<u64> {
        vec![10 + (160.0 * share * share) as u64; 20]
    }

    #[test]
    fn work_yields_to_slow_writes_even_after_a_bulk_load_and_recovers_when_idle() {
        let mut budget = at_rest(500);
        share_with(&mut budget, false, &[10; 20]);
        assert!(share_with(&mut budget, true, &[12; 20]) >= 1.0);
        assert!((MIN_SHARE..0.4).contains(&run(&mut budget, 20, true, contended)));
        assert!(share_with(&mut budget, true, &[]) >= 1.0);
    }

    #[test]
    fn slightly_slow_writes_cost_at_most_a_quarter_of_the_speed() {
        let mut budget = at_rest(10);
        assert!((0.75..0.76).contains(&share_with(&mut budget, true, &[20; 20])));
        share_with(&mut budget, true, &[500; 20]);
        assert!((0.75..0.76).contains(&share_with(&mut budget, true, &[20; 20])));
    }

    #[test]
    fn a_few_more_milliseconds_on_a_fast_node_cost_at_most_a_quarter_of_the_speed() {
        assert!((0.75..0.76).contains(&share_with(&mut at_rest(3), true, &[15; 20])));
    }

    #[test]
    fn work_stops_yielding_if_that_does_not_help_unless_the_node_is_overloaded() {
        let mut budget = at_rest(10);
        for (millis, expected) in [(60, 0.7..0.76), (200, MIN_SHARE..0.13), (60, 0.7..0.76)] {
            let share = run(&mut budget, 600, true, |_| vec![millis; 20]);
            assert!(expected.contains(&share), "{share} at {millis} ms");
        }
    }

    #[test]
    fn repeated_trials_do_not_raise_the_limit_if_yielding_helps() {
        assert!(run(&mut at_rest(10), 3600, true, contended) < 0.4);
    }

    #[test]
    fn trial_applies_neither_to_the_next_job_nor_for_long() {
        for (seconds, is_working) in [(2, false), (120, true)] {
            let mut budget = at_rest(10);
            share_with(&mut budget, true, &[60; 20]);
            run(&mut budget, seconds, is_working, |_| vec![10; 20]);
            assert!(run(&mut budget, 20, true, contended) < 0.4);
        }
    }

    #[test]
    fn short_spike_starts_no_trial_and_a_quiet_trial_is_repeated() {
        let mut budget = at_rest(10);
        run(&mut budget, 1, true, |_| vec![60; 20]);
        run(&mut budget, 5, true, |_| vec![10; 20]);
        assert_eq!(budget.unavoidable_ticks, 0);
        run(&mut budget, 2, true, |_| vec![60; 20]);
        run(&mut budget, 5, true, |_| vec![10; 20]);
        assert!(budget.unavoidable_ticks > 0);
        assert!(run(&mut budget, 60, true, |_| vec![60; 20]) > 0.7);
    }

    #[test]
    fn a_node_without_writes_at_rest_yields_to_outliers() {
        assert!(share_with(&mut Budget::new(), true, &[80; 20]) >= 1.0);
        let outliers = |share| vec![3, 3, 3, 3, if share > 0.2 { 30 } else { 3 }];
        assert!(run(&mut Budget::new(), 20, true, outliers) < 0.3);
    }
}
