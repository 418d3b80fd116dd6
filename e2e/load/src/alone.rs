//! Figures without a peer: what was measured in all rounds, beside a goal.

use std::time::Duration;

use crate::figures::{median, round, spread};

/// A bound.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// Less than that.
    Below(f64),
    /// That much or less.
    AtMost(f64),
    /// That much or more.
    AtLeast(f64),
    /// None.
    None,
}

/// The median of the rounds, with the least and the greatest, as one JSON object. `None` without any round.
#[must_use]
pub fn line(bench: &str, metric: &str, rounds: &[f64], goal: Goal) -> Option<String> {
    let median = median(rounds)?;
    let (bound, is_met) = match goal {
        Goal::Below(bound) => (Some(bound), Some(median < bound)),
        Goal::AtMost(bound) => (Some(bound), Some(median <= bound)),
        Goal::AtLeast(bound) => (Some(bound), Some(median >= bound)),
        Goal::None => (None, None),
    };
    let line = serde_json::json!({
        "bench": bench, "metric": metric, "pliantdb": round(median), "peer": null, "peer_name": null, "ratio": null,
        "spread": spread(rounds), "goal": bound, "met": is_met,
    });
    Some(line.to_string())
}

/// Of sorted figures, the one below which so great a part lies.
#[must_use]
pub fn quantile<T: Copy + Into<f64>>(sorted: &[T], part: f64) -> f64 {
    let at = (sorted.len().saturating_sub(1)) as f64 * part;
    sorted
        .get(at as usize)
        .map_or(f64::NAN, |figure| (*figure).into())
}

/// Prints latencies that a test measured, in milliseconds, beside their goal. Tests share their cores and so do not assert
/// latencies; `e2e/bench latency` runs them one at a time and collects these lines.
#[allow(clippy::print_stdout, reason = "the benchmark reads standard output")]
pub fn report_latency(metric: &str, rounds: &[Duration], goal: Duration) {
    let millis = |duration: &Duration| duration.as_secs_f64() * 1e3;
    let rounds: Vec<f64> = rounds.iter().map(millis).collect();
    if let Some(line) = line("latency", metric, &rounds, Goal::Below(millis(&goal))) {
        println!("\n{line}");
    }
}
