//! A host's monotonic clock and wall clock, which may drift and jump.

use pliantdb_cluster::{Instant, Now};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{MS, Time};

/// The start of the simulation, in milliseconds since the Unix epoch.
pub(super) const START_MS: i64 = 1_800_000_000_000;
/// The rate of an exact clock.
pub(super) const MILLION: u64 = 1_000_000;

/// A host's clocks.
#[derive(Debug, Clone)]
pub struct Clock {
    /// Each rate of the monotonic clock with its start time, oldest first. Rates are in parts per million of true time.
    rates: Vec<(Time, u64)>,
    /// The monotonic clock's reading at the last rate change.
    last_reading: u64,
    /// The wall clock's error, in milliseconds.
    pub wall_error_ms: i64,
}

impl Clock {
    /// Creates clocks that drift by up to `drift_ppm`.
    pub fn new(rng: &mut StdRng, drift_ppm: u32) -> Self {
        let rate = rate_within(rng, drift_ppm);
        Self {
            rates: vec![(0, rate)],
            last_reading: rng.random_range(0..1 << 50),
            wall_error_ms: rng.random_range(-200..200),
        }
    }

    /// Changes the rate of the monotonic clock.
    pub fn set_rate(&mut self, now: Time, rate: u64) {
        self.last_reading = self.now(now).monotonic.nanos();
        match self.rates.last_mut().filter(|(since, _)| *since == now) {
            Some(last) => last.1 = rate,
            None => self.rates.push((now, rate)),
        }
    }

    /// Each rate with its start time, oldest first. Rates are in parts per million of true time.
    #[must_use]
    pub fn rates(&self) -> &[(Time, u64)] {
        &self.rates
    }

    /// The start time and value of the current rate.
    #[must_use]
    pub fn rate(&self) -> (Time, u64) {
        self.rates.last().copied().unwrap_or((0, MILLION))
    }

    /// Reads both clocks at a true time.
    #[must_use]
    pub fn now(&self, now: Time) -> Now {
        let wall = START_MS + (now / MS) as i64 + self.wall_error_ms;
        let (since, rate) = self.rate();
        let elapsed = u128::from(now - since) * u128::from(rate) / u128::from(MILLION);
        Now {
            monotonic: Instant::from_nanos(self.last_reading + elapsed as u64),
            wall_ms: wall.max(0) as u64,
        }
    }

    /// The true time that it takes the monotonic clock to advance by `nanos`.
    #[must_use]
    pub fn true_duration(&self, nanos: u64) -> Time {
        (u128::from(nanos) * u128::from(MILLION) / u128::from(self.rate().1)) as u64 + 1
    }
}

/// The kind of rate to give a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockRate {
    /// Within the drift bound.
    Normal,
    /// Slower than the bound allows.
    Slow,
    /// Faster than the bound allows.
    Fast,
}

/// A random rate that drifts by at most `drift_ppm`.
pub fn rate_within(rng: &mut StdRng, drift_ppm: u32) -> u64 {
    let drift = u64::from(drift_ppm);
    rng.random_range(MILLION - drift..=MILLION + drift)
}

/// A random out-of-bounds drift of 3 to 35 %.
pub fn excessive_drift(rng: &mut StdRng) -> u64 {
    if rng.random_bool(0.5) {
        rng.random_range(30_000..200_000)
    } else {
        rng.random_range(200_000..350_000)
    }
}
