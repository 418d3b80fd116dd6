//! What was measured in all rounds, as lines.

pub use load::alone::{Goal, quantile};

/// Prints the median of the rounds, with the least and the greatest.
pub fn tell(metric: &str, rounds: &[f64], goal: Goal) {
    if let Some(line) = load::alone::line("operator-scale", metric, rounds, goal) {
        println!("{line}");
    }
}

/// Prints resident bytes of the operator, in MiB and beside their goal.
pub fn tell_memory(metric: &str, bytes: u64) {
    tell(metric, &[bytes as f64 / f64::from(1 << 20)], Goal::Below(40.0));
}
