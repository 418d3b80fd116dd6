//! Predicts whether an endpoint's next call can finish on a thread that must not block.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

const SKIPPED_CALLS: u32 = 32;
/// A failed attempt wastes about as much time as a successful one saves, so only a clear majority of failures starts a backoff.
const MAX_EXCESS_FAILURES: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct InlineBackoff {
    calls_to_skip: AtomicU32,
    /// The recent failures minus the recent successes.
    excess_failures: AtomicU32,
}

/// Leaves a zero unwritten, so that the cores do not compete for it.
fn decrement(counter: &AtomicU32) -> bool {
    counter
        .fetch_update(Relaxed, Relaxed, |count| count.checked_sub(1))
        .is_ok()
}

impl InlineBackoff {
    pub(crate) fn permits_attempt(&self) -> bool {
        !decrement(&self.calls_to_skip)
    }

    pub(crate) fn start(&self) {
        self.calls_to_skip.store(SKIPPED_CALLS, Relaxed);
    }

    pub(crate) fn record(&self, is_success: bool) {
        let increment = |count| (count < MAX_EXCESS_FAILURES).then_some(count + 1);
        if is_success {
            decrement(&self.excess_failures);
        } else if self
            .excess_failures
            .fetch_update(Relaxed, Relaxed, increment)
            .is_err()
        {
            self.start();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backs_off_only_while_most_attempts_fail() {
        let backoff = InlineBackoff::default();
        let attempts = |succeeds: fn(usize) -> bool| {
            let permitted = (0..1000).filter(|_| backoff.permits_attempt()).enumerate();
            permitted.fold(0, |count, (attempt, _)| {
                backoff.record(succeeds(attempt));
                count + 1
            })
        };
        assert_eq!(attempts(|attempt| attempt % 20 >= 10), 1000);
        assert!(attempts(|attempt| attempt % 5 == 0) < 100);
        assert!(attempts(|_| true) >= 1000 - SKIPPED_CALLS);
        assert_eq!(attempts(|attempt| attempt % 3 != 0), 1000);
    }
}
