//! Clocks, timeouts and lease durations.

use std::time::Duration;

/// The current time on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    /// The monotonic clock. Its origin is arbitrary, and it may drift by up to [`Timing::drift_ppm`]. After a restart, it
    /// must either continue or be far from its earlier readings, because peers still hold and echo those.
    pub monotonic: Instant,
    /// The wall clock, in milliseconds since the Unix epoch. It may be wrong or jump, so leases never depend on it.
    pub wall_ms: u64,
}

/// A reading of a node's monotonic clock, in nanoseconds from an arbitrary origin.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, serde::Serialize, serde::Deserialize,
)]
pub struct Instant(u64);

impl Instant {
    /// Creates an instant from nanoseconds since the origin.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the origin.
    #[must_use]
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// The time elapsed since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// This instant plus `duration`, saturating.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }
}

/// Timing parameters. They must be the same on all nodes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The duration of one tick.
    pub tick: Duration,
    /// The heartbeat interval, in ticks.
    pub heartbeat_ticks: u32,
    /// The election timeout, in ticks. A replica rejects votes for this long after contact with a leader. It campaigns
    /// after one to two timeouts without contact.
    pub election_ticks: u32,
    /// The maximum drift of a monotonic clock from real time, in parts per million. Lease safety depends on it.
    pub drift_ppm: u32,
    /// The interval, in ticks, at which nodes report to the meta leader and the meta leader reconciles the groups.
    pub report_ticks: u32,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            heartbeat_ticks: 3,
            election_ticks: 10,
            drift_ppm: 10_000,
            report_ticks: 5,
        }
    }
}

impl Timing {
    /// The maximum drift between two monotonic clocks that are both within [`Timing::drift_ppm`], in parts per million
    /// of the slower one.
    #[must_use]
    pub fn relative_drift_ppm(&self) -> u64 {
        let drift = u64::from(self.drift_ppm.min(999_999));
        (2_000_000 * drift).div_ceil(1_000_000 - drift)
    }

    /// How long, by its own clock, a leader remains the only leader after a quorum has confirmed it. A follower rejects
    /// votes for [`Timing::election_ticks`], but the first tick may be almost over, and its clock may run faster than
    /// the leader's by the largest undetected drift.
    #[must_use]
    pub fn leader_lease(&self) -> Duration {
        self.shorten(self.tick * self.election_ticks.saturating_sub(1), 1)
    }

    /// How long after its request a leader may use a lease that expires after `delay` on the granting node. Another
    /// meta leader may be the one that times the expiry, so this allows for drift across three clock comparisons.
    #[must_use]
    pub fn granted_lease(&self, delay: Duration) -> Duration {
        self.shorten(delay, 3)
    }

    /// Shortens `duration` by the worst-case drift across `steps` clock comparisons.
    fn shorten(&self, duration: Duration, steps: u32) -> Duration {
        let faster = 1_000_000 + u128::from(self.relative_drift_ppm()) + u128::from(self.drift_ppm);
        let nanos = (0..steps).fold(duration.as_nanos(), |nanos, _| nanos * 1_000_000 / faster);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// How long a restarted process rejects votes, because it may have confirmed a leader's lease before the restart.
    #[must_use]
    pub fn vote_suppression(&self) -> Duration {
        self.tick * self.election_ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_expires_before_followers_may_vote_again() {
        let timing = Timing::default();
        // Worst case in real time: a slow leader clock, a fast voter clock, and the voter's first tick almost over.
        let drift = f64::from(timing.drift_ppm) / 1e6;
        let lease = timing.leader_lease().as_secs_f64() / (1.0 - drift);
        let suppression = (timing.tick * (timing.election_ticks - 1)).as_secs_f64() / (1.0 + drift);
        assert!(
            lease <= suppression && lease > 0.95 * suppression,
            "{lease} {suppression}"
        );
    }
}
