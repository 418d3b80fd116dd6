//! The system clocks, in the form that the core expects.

use std::time::{Duration, Instant, SystemTime};

use pliantdb_cluster::Now;

/// A monotonic clock and the wall clock.
///
/// On Linux the monotonic clock stops during suspend, so a leader that resumes could serve a read under an expired
/// lease. Hosts must not be suspended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    started: Instant,
    /// The reading at `started`, in nanoseconds.
    first_reading: u64,
}

impl Clock {
    /// `seed` is random for each process, and places the first reading within 36 years. A clock that always started at zero
    /// would look slow after a restart, and the readings of the previous process would look recent.
    pub(crate) fn start(seed: u64) -> Self {
        Self {
            started: Instant::now(),
            first_reading: seed >> 4,
        }
    }

    pub(crate) fn now(self) -> Now {
        let monotonic = self.first_reading.saturating_add(nanos(self.started.elapsed()));
        // A wall clock before 1970 reads as 0; the core then derives timestamps from earlier ones.
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Now {
            monotonic: pliantdb_cluster::Instant::from_nanos(monotonic),
            wall_ms: u64::try_from(wall.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_of_two_processes_are_far_apart() {
        let [first, second] = [1 << 60, u64::MAX].map(|seed| Clock::start(seed).now().monotonic);
        let century = Duration::from_hours(100 * 365 * 24);
        assert!(second.since(first) > century / 10);
        assert_eq!(
            second.after(century).since(second),
            century,
            "the clock must not overflow"
        );
    }
}
