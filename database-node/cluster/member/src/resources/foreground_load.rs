//! The load on the node and on its machine without transfers, and the spare capacity that this leaves for them.
//!
//! A plan raises the load itself, and must keep the rate from which its duration was announced. So while it runs, a measurement
//! counts only if it shows that the earlier load has passed. The background budget protects the clients meanwhile.

use std::collections::VecDeque;

/// If the machine reports no idle time, a node with a lower apply load has capacity to spare.
const BUSY_LOAD: f64 = 0.25;
/// The part of the machine's idle processor time up to which transfers speed up.
const IDLE_SHARE: f64 = 0.6;
const MAX_SPEEDUP: f64 = 2.0;
/// The weight of each interval in the averages.
const WEIGHT: f64 = 0.2;
/// A plan's next step starts within this many intervals.
const STEP_GAP: u32 = 4;
/// An apply load counts once it has lasted this many intervals. A compaction raises it for fewer, and a plan defers compactions.
const SUSTAINED_INTERVALS: usize = 45;

/// What the cluster's plan did during an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Idle,
    /// Repacks, splits and merges. They take less processor time than transfers, so crediting that time would invent capacity.
    Resharding,
    Transferring,
}

#[derive(Default)]
struct Averages {
    apply: f64,
    idle_cores: Option<f64>,
}

impl Averages {
    fn add(&mut self, apply: f64, idle_cores: Option<f64>) {
        let average = |before: f64, sample: f64| before + WEIGHT * (sample - before);
        self.apply = average(self.apply, apply);
        self.idle_cores = idle_cores.map(|sample| average(self.idle_cores.unwrap_or(sample), sample));
    }
}

#[derive(Default)]
pub(super) struct ForegroundLoad {
    /// The processors that transfers use at the calibrated rate.
    transfer_cores: f64,
    at_rest: Averages,
    recent: Averages,
    /// The last averages of the apply load at rest.
    apply_history: VecDeque<f64>,
    ignored_intervals: u32,
}

impl ForegroundLoad {
    pub(super) fn new(transfer_cores: f64) -> Self {
        Self {
            transfer_cores,
            ..Self::default()
        }
    }

    pub(super) fn record(&mut self, apply: f64, idle_cores: Option<f64>, activity: Activity) {
        let used = if activity == Activity::Transferring {
            self.transfer_cores * self.speedup()
        } else {
            0.0
        };
        self.recent.add(apply, idle_cores.map(|idle| idle + used));
        if activity != Activity::Idle {
            self.ignored_intervals = STEP_GAP;
        } else if self.ignored_intervals > 0 {
            self.ignored_intervals -= 1;
        } else {
            self.at_rest.add(apply, idle_cores);
            self.apply_history.push_front(self.at_rest.apply);
            self.apply_history.truncate(SUSTAINED_INTERVALS);
        }
    }

    /// The fraction of its time that the node spends applying entries.
    pub(super) fn apply(&self) -> f64 {
        let current = self.at_rest.apply.min(self.recent.apply);
        self.apply_history.iter().copied().fold(current, f64::min)
    }

    /// The factor for the calibrated rate.
    pub(super) fn speedup(&self) -> f64 {
        let idle_cores = self
            .at_rest
            .idle_cores
            .into_iter()
            .chain(self.recent.idle_cores)
            .reduce(f64::max);
        idle_cores
            .map_or(BUSY_LOAD / self.apply(), |idle| {
                IDLE_SHARE * idle / self.transfer_cores
            })
            .clamp(1.0, MAX_SPEEDUP)
    }
}

/// The idle time of all of the machine's processors since boot. Some sandboxes always report zero.
pub(super) fn idle_seconds() -> Option<f64> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    uptime
        .split_whitespace()
        .nth(1)?
        .parse()
        .ok()
        .filter(|idle| *idle > 0.0)
}

#[cfg(test)]
mod tests {
    use super::Activity::{Idle, Resharding, Transferring};
    use super::*;

    fn at_rest(apply: f64, idle_cores: Option<f64>) -> ForegroundLoad {
        let mut load = ForegroundLoad::new(0.5);
        for _ in 0..90 {
            load.record(apply, idle_cores, Idle);
        }
        load
    }

    #[test]
    fn load_ignores_a_plan_and_the_gaps_between_its_steps() {
        let mut load = at_rest(0.0, Some(2.0));
        for activity in [Resharding, Idle, Idle, Transferring] {
            load.record(1.0, Some(0.0), activity);
        }
        assert!(load.apply() < 0.01 && load.speedup() >= MAX_SPEEDUP);
        for _ in 0..90 {
            load.record(1.0, None, Idle);
        }
        assert!(load.apply() > 0.9);
    }

    #[test]
    fn compaction_does_not_raise_the_apply_load() {
        let mut load = at_rest(0.2, None);
        (0..20).for_each(|_| load.record(0.8, None, Idle));
        assert!((load.apply() - 0.2).abs() < 0.01);
    }

    #[test]
    fn transfers_speed_up_only_with_spare_capacity() {
        for (apply, idle_cores, expected) in [
            (0.05, Some(1.9), 2.0),
            (0.05, None, 2.0),
            (0.05, Some(1.25), 1.5),
            (0.05, Some(0.3), 1.0),
            (0.6, None, 1.0),
        ] {
            assert!(
                (at_rest(apply, idle_cores).speedup() - expected).abs() < 0.01,
                "{apply}, {idle_cores:?}"
            );
        }
    }

    #[test]
    fn repack_does_not_raise_the_rate_of_transfers() {
        let mut load = at_rest(0.1, Some(1.25));
        (0..90).for_each(|_| load.record(0.3, Some(0.8), Resharding));
        assert!((load.speedup() - 1.5).abs() < 0.01);
    }

    #[test]
    fn plan_speeds_up_when_an_earlier_load_has_passed() {
        let mut load = at_rest(0.6, Some(0.0));
        for _ in 0..90 {
            load.record(0.1, Some(1.25 - 0.5 * load.speedup()), Transferring);
        }
        assert!(load.apply() < 0.11 && (load.speedup() - 1.5).abs() < 0.01);
    }
}
