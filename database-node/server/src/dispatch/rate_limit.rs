//! The rate limits of endpoints, per caller and node. It uses the generic cell rate algorithm: a caller may send a whole
//! period's requests at once, and then regains one at a time.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pliantdb_core::sync::Mutex;
use pliantdb_core::{ApiName, DatabaseName};
use pliantdb_query::definition::RateLimit;

/// Bounds memory. Beyond it, the callers with the most requests left are forgotten.
const MAX_CALLERS: usize = 100_000;
/// Keeps the time arithmetic from overflowing.
const MAX_PERIOD: Duration = Duration::from_secs(366 * 86_400);

/// When each caller of each endpoint will have all its requests back.
#[derive(Default)]
pub(super) struct RateLimits(Mutex<HashMap<(DatabaseName, ApiName, String), Instant>>);

impl RateLimits {
    /// Counts a request, or returns how long the caller must wait.
    pub(super) fn admit(
        &self,
        key: (DatabaseName, ApiName, String),
        limit: &RateLimit,
        now: Instant,
    ) -> Result<(), Duration> {
        let (mut callers, period) = (self.0.lock(), limit.per.0.min(MAX_PERIOD));
        let restored = callers.get(&key).map_or(now, |at| now.max(*at).min(now + period))
            + period / limit.requests.max(1);
        if restored > now + period {
            return Err(restored - (now + period));
        }
        if callers.len() >= MAX_CALLERS {
            let mut times: Vec<_> = callers.values().copied().collect();
            let median = *times.select_nth_unstable(MAX_CALLERS / 2).1;
            callers.retain(|_, at| *at > median);
        }
        callers.insert(key, restored);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_query::definition::Period;

    use super::*;

    #[test]
    fn allows_a_burst_and_then_the_rate() {
        let (limits, start, seconds) = (RateLimits::default(), Instant::now(), Duration::from_secs);
        let limit = RateLimit {
            requests: 3,
            per: Period(seconds(60)),
        };
        let admit = |caller: &str, at| {
            limits.admit(
                (
                    DatabaseName::default_database(),
                    "e".parse().unwrap(),
                    caller.to_owned(),
                ),
                &limit,
                start + seconds(at),
            )
        };
        assert_eq!(
            [0, 0, 0, 5].map(|at| admit("ada", at)),
            [Ok(()), Ok(()), Ok(()), Err(seconds(15))]
        );
        assert_eq!(admit("alan", 5), Ok(()));
        assert_eq!([20, 20].map(|at| admit("ada", at)), [Ok(()), Err(seconds(20))]);
    }
}
