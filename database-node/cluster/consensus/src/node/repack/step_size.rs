//! Sizes a repack's steps so that each costs about the same, because writes wait while one is applied.
//!
//! A step that passes through the memtable counts only its bytes, so with small records it takes several times as long. Each key
//! family begins with such steps, and its records have an unknown size.

use pliantdb_storage::internal::shard::RepackOperation;

/// The smallest step, as a share of the budget.
const MIN_SHARE: f64 = 0.125;

pub(super) struct StepSize {
    share: f64,
    /// The share of a budget that plain steps still copy, so that a small family gets no table of its own.
    plain_share: f64,
    requested: Option<u32>,
    was_short: bool,
}

impl Default for StepSize {
    /// A new leader may inherit a run, which a plain step would abandon.
    fn default() -> Self {
        Self {
            share: 1.0,
            plain_share: 0.0,
            requested: None,
            was_short: false,
        }
    }
}

impl StepSize {
    pub(super) fn begin_family(&mut self) {
        (self.share, self.plain_share) = (MIN_SHARE, 1.0);
    }

    /// A step that should cost at most `budget`.
    pub(super) fn next(&mut self, budget: u32, run_bytes: u32) -> RepackOperation {
        let bytes = *self
            .requested
            .insert((f64::from(budget) * self.share).ceil() as u32);
        if self.plain_share > 0.0 {
            self.plain_share -= self.share;
            RepackOperation::Step { bytes }
        } else {
            RepackOperation::BulkStep { bytes, run_bytes }
        }
    }

    /// The bytes of the step that is in flight.
    pub(super) fn requested(&self) -> Option<u32> {
        self.requested
    }

    /// Records the cost of that step.
    pub(super) fn record(&mut self, cost: u64) {
        let Some(requested) = self.requested.take() else {
            return;
        };
        // A short step has ended its family. Several in a row copy records that go to every output.
        let is_short = cost < u64::from(requested);
        if is_short && !self.was_short {
            self.begin_family();
        } else {
            let fitting = f64::from(requested) / cost.max(1) as f64;
            self.share = fitting.min(2.0 * self.share).clamp(MIN_SHARE, 1.0);
        }
        self.was_short = is_short;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps that cost the given percentages of their bytes.
    fn steps<const N: usize>(percentages: [u64; N]) -> [RepackOperation; N] {
        let mut size = StepSize::default();
        percentages.map(|percent| {
            let step = size.next(800, 0);
            size.record(u64::from(size.requested().unwrap()) * percent / 100);
            step
        })
    }

    fn plain(bytes: u32) -> RepackOperation {
        RepackOperation::Step { bytes }
    }

    fn bulk(bytes: u32) -> RepackOperation {
        RepackOperation::BulkStep { bytes, run_bytes: 0 }
    }

    #[test]
    fn each_family_starts_with_small_plain_steps() {
        assert_eq!(
            steps([50, 100, 100, 100, 100, 100]),
            [
                bulk(800),
                plain(100),
                plain(200),
                plain(400),
                plain(800),
                bulk(800)
            ]
        );
    }

    #[test]
    fn steps_of_small_records_stay_within_the_budget() {
        assert_eq!(steps([50, 400, 400, 400])[1..], [100, 200, 200].map(plain));
    }

    #[test]
    fn steps_that_write_more_than_they_read_reach_the_full_size() {
        assert_eq!(steps([10; 6])[5], bulk(800));
    }
}
