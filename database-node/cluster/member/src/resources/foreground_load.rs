//! The load on the node and on its machine while no data moves, and the spare capacity that this leaves for transfers.
//!
//! A plan raises the load itself, and must keep the rate from which its duration was announced. The background budget protects
//! the clients meanwhile.

/// A node with a lower apply load has capacity to spare.
const BUSY_LOAD: f64 = 0.25;
/// The part of the machine's idle processor time up to which transfers speed up.
const IDLE_SHARE: f64 = 0.6;
const MAX_SPEEDUP: f64 = 2.0;
/// The weight of each interval in the averages.
const WEIGHT: f64 = 0.2;
/// A plan's next step starts within this many intervals.
const STEP_GAP: u32 = 4;

#[derive(Default)]
pub(super) struct ForegroundLoad {
    /// The fraction of its time that the node spends applying entries.
    pub(super) apply: f64,
    /// Reads and other processes use the machine without raising `apply`.
    idle_cores: Option<f64>,
    ignored_intervals: u32,
}

impl ForegroundLoad {
    pub(super) fn record(&mut self, apply: f64, idle_cores: Option<f64>, is_moving: bool) {
        let average = |before: f64, sample: f64| before + WEIGHT * (sample - before);
        if is_moving {
            self.ignored_intervals = STEP_GAP;
        } else if self.ignored_intervals > 0 {
            self.ignored_intervals -= 1;
        } else {
            self.apply = average(self.apply, apply);
            self.idle_cores = idle_cores.map(|sample| average(self.idle_cores.unwrap_or(sample), sample));
        }
    }

    /// The factor for a calibrated rate that uses `transfer_cores` processors.
    pub(super) fn speedup(&self, transfer_cores: f64) -> f64 {
        let of_machine = self
            .idle_cores
            .map_or(MAX_SPEEDUP, |idle| IDLE_SHARE * idle / transfer_cores);
        (BUSY_LOAD / self.apply).min(of_machine).clamp(1.0, MAX_SPEEDUP)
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
    use super::*;

    #[test]
    fn load_ignores_a_plan_and_the_gaps_between_its_steps() {
        let mut load = ForegroundLoad::default();
        for is_moving in [true, false, false, true] {
            load.record(1.0, Some(0.0), is_moving);
        }
        assert!(load.apply < 0.01 && load.speedup(0.5) >= MAX_SPEEDUP);
        for _ in 0..30 {
            load.record(1.0, None, false);
        }
        assert!(load.apply > 0.9);
    }

    #[test]
    fn transfers_speed_up_only_if_the_node_and_its_machine_have_spare_capacity() {
        for (apply, idle_cores, expected) in [
            (0.05, Some(1.9), 2.0),
            (0.05, None, 2.0),
            (0.05, Some(1.25), 1.5),
            (0.05, Some(0.3), 1.0),
            (0.6, Some(30.0), 1.0),
        ] {
            let mut load = ForegroundLoad::default();
            for _ in 0..30 {
                load.record(apply, idle_cores, false);
            }
            assert!(
                (load.speedup(0.5) - expected).abs() < 0.01,
                "{apply}, {idle_cores:?}"
            );
        }
    }
}
