//! Estimates a database's size between scans. A scan of a large database takes minutes, and a bulk load outruns it.

/// Writes count once they reach this fraction of the size. Fewer are noise, and would keep changing the reported size.
const CHANGE_DIVISOR: u64 = 16;
/// The most growth that is assumed per written byte. Views and small documents make it exceed one.
const MAX_GROWTH: f64 = 4.0;

/// The last measured size, and how the size grows with the group's counter of applied command bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SizeEstimate {
    bytes: u64,
    applied_bytes: u64,
    /// About one for inserts, and about zero for overwrites.
    growth: f64,
}

impl SizeEstimate {
    /// Records a scan that found `bytes` while the counter rose from `applied_before` to `applied_after`.
    pub(crate) fn measured(
        previous: Option<Self>,
        bytes: u64,
        applied_before: u64,
        applied_after: u64,
    ) -> Self {
        // The scan saw about half of the writes that ran beside it.
        let applied_bytes = applied_before.midpoint(applied_after);
        let growth = previous.map_or(1.0, |previous| match previous.significant_writes(applied_bytes) {
            Some(written) => (bytes.saturating_sub(previous.bytes) as f64 / written as f64).min(MAX_GROWTH),
            None => previous.growth,
        });
        Self {
            bytes,
            applied_bytes,
            growth,
        }
    }

    /// The bytes written since the measurement, if they justify another scan.
    pub(crate) fn significant_writes(self, applied_bytes: u64) -> Option<u64> {
        Some(applied_bytes.abs_diff(self.applied_bytes))
            .filter(|written| *written > self.bytes / CHANGE_DIVISOR)
    }

    /// The size when the counter has this value.
    pub(crate) fn at(self, applied_bytes: u64) -> u64 {
        let written = self.significant_writes(applied_bytes).unwrap_or(0);
        self.bytes + (written as f64 * self.growth) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_load_counts_before_the_next_scan_ends() {
        let empty = SizeEstimate::measured(None, 0, 0, 0);
        assert_eq!(empty.at(100), 100);
        let loading = SizeEstimate::measured(Some(empty), 300, 100, 300);
        assert_eq!(loading.at(1_000), 1_500);
    }

    #[test]
    fn overwrites_and_deletes_predict_no_growth() {
        let first = SizeEstimate::measured(None, 1_000, 0, 0);
        for bytes in [1_000, 400] {
            let second = SizeEstimate::measured(Some(first), bytes, 500, 500);
            assert_eq!(second.at(5_000), bytes);
        }
    }

    #[test]
    fn few_writes_change_neither_the_size_nor_the_growth() {
        let first = SizeEstimate::measured(None, 1_600, 0, 0);
        assert_eq!(first.at(100), 1_600);
        let second = SizeEstimate::measured(Some(first), 1_700, 10, 10);
        assert_eq!(second.at(1_010), 2_700);
    }
}
