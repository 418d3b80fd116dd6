//! The system clocks, in the form that the core expects.

use std::time::{Duration, Instant, SystemTime};

use pliantdb_cluster::Now;

/// A monotonic clock and the wall clock.
///
/// On Linux the monotonic clock stops during suspend, so a leader that resumes could serve a read under an expired
/// lease. Hosts must not be suspended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    origin: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            origin: Instant::now(),
        }
    }

    pub(crate) fn now(self) -> Now {
        let monotonic = nanos(self.origin.elapsed());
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
