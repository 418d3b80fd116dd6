//! A year of data and load, hour by hour.

use std::f64::consts::TAU;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const HOURS: usize = 365 * 24;
const GIB: f64 = (1_u64 << 30) as f64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Workload {
    SteadyGrowth,
    WeeklyCycle,
    SeasonalPeak,
    BulkImport,
    /// Into a database that has one shard.
    FirstImport,
    MassDeletion,
}

#[derive(Clone, Copy)]
pub struct Hour {
    /// The size of one copy.
    pub bytes: u64,
    /// Half of them are writes.
    pub requests_per_second: u64,
}

/// Rises from 0 at `from` to 1 at `to`.
fn ramp(day: f64, from: f64, to: f64) -> f64 {
    ((day - from) / (to - from)).clamp(0.0, 1.0)
}

impl Workload {
    pub const ALL: [Self; 6] = [
        Self::SteadyGrowth,
        Self::WeeklyCycle,
        Self::SeasonalPeak,
        Self::BulkImport,
        Self::FirstImport,
        Self::MassDeletion,
    ];

    /// The seed varies the sizes by a quarter, and chooses the day and the speed of the event.
    pub fn year(self, seed: u64) -> Vec<Hour> {
        let mut rng = StdRng::seed_from_u64(seed);
        let scale = rng.random_range(0.75..1.25);
        let (event, days) = (rng.random_range(100.0..250.0), rng.random_range(1.0..3.0));
        let hour = |hour: usize| {
            let day = hour as f64 / 24.0;
            let is_weekend = hour / 24 % 7 >= 5;
            let (gib, rate) = match self {
                Self::SteadyGrowth => (20.0 + 2.0 * day, 3_000.0 + 20.0 * day),
                Self::WeeklyCycle => (30.0 + 0.2 * day, if is_weekend { 4_000.0 } else { 18_000.0 }),
                Self::SeasonalPeak => {
                    let season = ramp(day, event, event + 30.0) - ramp(day, event + 60.0, event + 75.0);
                    (30.0 + 0.2 * day, 5_000.0 + 25_000.0 * season)
                }
                Self::BulkImport => (30.0 + 0.1 * day + 450.0 * ramp(day, event, event + days), 3_000.0),
                Self::FirstImport => {
                    let later = 1.5 * (day - event).max(0.0);
                    (1.0 + 140.0 * ramp(day, event, event + days) + later, 3_000.0)
                }
                Self::MassDeletion => {
                    let kept = 1.0 - 0.9 * ramp(day, event, event + days);
                    ((20.0 + 3.0 * day.min(event)) * kept + 0.2 * day, 3_000.0)
                }
            };
            let daytime = 0.65 - 0.35 * (TAU * day).cos();
            Hour {
                bytes: (scale * gib * GIB * rng.random_range(0.99..1.01)) as u64,
                requests_per_second: (scale * rate * daytime * rng.random_range(0.95..1.05)) as u64,
            }
        };
        (0..HOURS).map(hour).collect()
    }
}
