//! The size and the load of a cluster over time, and the growth that they predict.

use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// From each age on, one sample is kept per interval. Recording is part of apply, so a change needs a new apply version.
const RESOLUTIONS: [(u64, u64); 2] = [(DAY_MS, 6 * HOUR_MS), (20 * MINUTE_MS, 15 * MINUTE_MS)];
const RETENTION_MS: u64 = 35 * DAY_MS;

const MAX_INTERVAL_MS: u64 = HOUR_MS;
const MIN_CHANGE_BYTES: u64 = 1 << 20;

/// The spans over which growth is measured, each in a number of parts. The median part counts, so a finished import predicts
/// nothing. The last number is the percentage that the data must grow within the span, because compactions change it too.
const SPANS: [(u64, u64, u64); 3] = [(15 * MINUTE_MS, 3, 3), (6 * HOUR_MS, 7, 5), (7 * DAY_MS, 7, 0)];
const MIN_SPAN_MS: u64 = MINUTE_MS;
/// Growth is expected to continue for this many times as long as it was observed.
const PERSISTENCE: u64 = 24;
const HORIZONS_MS: [u64; 8] = [
    15 * MINUTE_MS,
    HOUR_MS,
    6 * HOUR_MS,
    DAY_MS,
    6 * DAY_MS,
    14 * DAY_MS,
    35 * DAY_MS,
    90 * DAY_MS,
];

/// The cluster at one time, and its peaks since the previous sample. The field order is the storage format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub at_ms: u64,
    pub nodes: u32,
    /// The disk space that one copy of all data takes. Moves and further replicas do not change it.
    pub data_bytes: u64,
    /// Of the fullest disk.
    pub disk_percent: u32,
    pub peak_data_bytes: u64,
    /// Of the busiest node.
    pub peak_cpu_percent: u32,
    /// What the requests would cost on a single node. `None` if some were not counted.
    pub peak_load_millicores: Option<u64>,
}

impl Sample {
    /// This sample, with its peaks extended over the period of an earlier one.
    #[must_use]
    pub fn after(self, earlier: Self) -> Self {
        let loads = self.peak_load_millicores.zip(earlier.peak_load_millicores);
        Self {
            peak_data_bytes: self.peak_data_bytes.max(earlier.peak_data_bytes),
            peak_cpu_percent: self.peak_cpu_percent.max(earlier.peak_cpu_percent),
            peak_load_millicores: loads.map(|(one, other)| one.max(other)),
            ..self
        }
    }
}

/// Samples, oldest first. The older they are, the fewer are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History(Vec<Sample>);

impl History {
    #[must_use]
    pub fn samples(&self) -> &[Sample] {
        &self.0
    }

    /// The samples to store: none unless `sample` differs enough from the last one. `skipped` is the latest that was not stored. It
    /// dates the start of a change.
    #[must_use]
    pub fn additions(&self, skipped: Option<Sample>, sample: Sample) -> Vec<Sample> {
        let Some(last) = self.0.last() else {
            return vec![sample];
        };
        let change = sample.data_bytes.abs_diff(last.data_bytes);
        let has_changed = sample.nodes != last.nodes
            || change >= MIN_CHANGE_BYTES.max(last.data_bytes / 100)
            || sample.disk_percent.abs_diff(last.disk_percent) > 2;
        if has_changed {
            skipped.into_iter().chain([sample]).collect()
        } else {
            Vec::from_iter((sample.at_ms.abs_diff(last.at_ms) >= MAX_INTERVAL_MS).then_some(sample))
        }
    }

    /// Adds a sample, and drops any that a clock has dated later.
    pub fn record(&mut self, sample: Sample) {
        let now = sample.at_ms;
        self.0
            .retain(|old| old.at_ms < now && now - old.at_ms <= RETENTION_MS);
        self.0.dedup_by(|later, earlier| {
            let resolution = RESOLUTIONS.iter().find(|(age, _)| now - later.at_ms >= *age);
            let is_merged =
                resolution.is_some_and(|(_, interval)| later.at_ms / interval == earlier.at_ms / interval);
            if is_merged {
                *earlier = later.after(*earlier);
            }
            is_merged
        });
        self.0.push(sample);
    }

    /// The bytes by which one copy of the data is expected to grow after the last sample, for several numbers of seconds.
    #[must_use]
    pub fn forecast(&self) -> Vec<(u64, u64)> {
        let rates = SPANS.map(|span| self.rate(span));
        let growth = |horizon: u64| {
            let rates = rates.iter().flatten();
            let bytes = rates.map(|(rate, span)| (rate * horizon.min(span * PERSISTENCE) as f64) as u64);
            (horizon / 1_000, bytes.max().unwrap_or(0))
        };
        HORIZONS_MS.map(growth).into()
    }

    /// The bytes per millisecond in the median part of a span, and how much of the span the history covers.
    fn rate(&self, (full_span, parts, min_percent): (u64, u64, u64)) -> Option<(f64, u64)> {
        let (now, bytes) = self.0.last().map(|last| (last.at_ms, last.data_bytes))?;
        let span = full_span.min(now - self.0.first()?.at_ms);
        // A young history is left to the shorter spans, which ignore more noise.
        if span < MIN_SPAN_MS.max(full_span / 28) {
            return None;
        }
        let width = span / parts;
        let growth = |part: u64| self.bytes_at(now - part * width) - self.bytes_at(now - (part + 1) * width);
        let mut growths = Vec::from_iter((0..parts).map(growth));
        growths.sort_by(f64::total_cmp);
        let median = growths[growths.len() / 2];
        (median * parts as f64 > (bytes / 100 * min_percent) as f64).then(|| (median / width as f64, span))
    }

    /// Interpolates at a time that the history covers.
    fn bytes_at(&self, at_ms: u64) -> f64 {
        let next = self.0.partition_point(|sample| sample.at_ms < at_ms);
        let (before, after) = (self.0[next.saturating_sub(1)], self.0[next]);
        let rest = (after.at_ms - at_ms) as f64 / (after.at_ms - before.at_ms).max(1) as f64;
        after.data_bytes as f64 - rest * (after.data_bytes as f64 - before.data_bytes as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Offers a sample every minute.
    fn history(minutes: u64, bytes: impl Fn(u64) -> u64) -> History {
        let (mut history, mut skipped) = (History::default(), None);
        for minute in 0..=minutes {
            let sample = Sample {
                at_ms: minute * MINUTE_MS,
                data_bytes: bytes(minute),
                peak_data_bytes: bytes(minute),
                ..Sample::default()
            };
            let additions = history.additions(skipped, sample);
            skipped = additions.is_empty().then_some(sample);
            for sample in additions {
                history.record(sample);
            }
        }
        if let Some(present) = skipped {
            history.record(present);
        }
        history
    }

    fn gib_within(history: &History, hours: u64) -> u64 {
        let mut forecast = history.forecast().into_iter();
        let (_, bytes) = forecast.find(|(seconds, _)| *seconds == hours * 3_600).unwrap();
        (bytes + GIB / 2) / GIB
    }

    #[test]
    fn steady_growth_continues() {
        let history = history(10 * 1_440, |minute| 100 * GIB + minute * GIB / 1_440);
        assert_eq!([24, 35 * 24].map(|hours| gib_within(&history, hours)), [1, 35]);
    }

    #[test]
    fn import_predicts_growth_only_while_it_runs() {
        let import = |minute: u64| (100 + minute.clamp(20_000, 20_060) - 20_000) * GIB;
        let running = history(20_020, import);
        assert_eq!(
            [1, 6, 35 * 24].map(|hours| gib_within(&running, hours)),
            [60, 360, 360]
        );
        assert_eq!(gib_within(&history(20_300, import), 35 * 24), 0);
    }

    #[test]
    fn spike_deletion_and_short_history_predict_nothing() {
        for history in [
            history(600, |minute| if minute >= 598 { 110 * GIB } else { 100 * GIB }),
            history(6_000, |minute| {
                100 * GIB + minute % 20 * GIB / 20 - minute * GIB / 1_000
            }),
            history(600, |minute| (1_000 - minute) * GIB),
            history(0, |_| GIB),
            History::default(),
        ] {
            assert_eq!(gib_within(&history, 90 * 24), 0);
        }
    }

    #[test]
    fn old_samples_are_merged_and_keep_their_peaks() {
        let peak = 50 * 1_440;
        let history = history(
            60 * 1_440,
            |minute| if minute == peak { 9 } else { 1 + minute % 2 } * GIB,
        );
        let samples = history.samples();
        assert!(samples.len() < 270, "{}", samples.len());
        assert!(samples[0].at_ms >= 25 * DAY_MS);
        assert_eq!(
            samples.iter().map(|sample| sample.peak_data_bytes).max(),
            Some(9 * GIB)
        );
    }

    #[test]
    fn samples_stay_ordered_when_the_clock_steps_back() {
        let mut history = history(600, |_| GIB);
        history.record(Sample {
            at_ms: HOUR_MS,
            ..Sample::default()
        });
        assert_eq!(
            Vec::from_iter(history.samples().iter().map(|sample| sample.at_ms)),
            [0, HOUR_MS]
        );
    }
}
