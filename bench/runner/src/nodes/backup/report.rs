//! The measurements and their goals.

use std::collections::BTreeMap;
use std::iter::zip;

use load::comparison::cost_line;
use load::metric::{Goal, json_line};

use super::Layout;

const BENCH: &str = "backup";
const PEER: &str = "mongodump and mongorestore";

/// A contender's values of each metric, by round.
#[derive(Default)]
pub(super) struct Results(BTreeMap<String, Vec<f64>>);

impl Results {
    pub(super) fn add(&mut self, metric: &str, value: f64) {
        eprintln!("{metric}: {value:.2}");
        self.0.entry(metric.to_owned()).or_default().push(value);
    }

    fn rounds(&self, metric: &str) -> impl Iterator<Item = f64> {
        self.0.get(metric).into_iter().flatten().copied()
    }

    /// A bound holds only if it holds in every round.
    fn worst(&self, metric: &str) -> Vec<f64> {
        Vec::from_iter(self.rounds(metric).reduce(f64::max))
    }

    /// Divides each round's p99 by the lowest p99 at rest. A stall at rest must not make a slow backup look harmless.
    fn growth(&self, metric: &str) -> Vec<f64> {
        let best = self.rounds("p99_ms_at_rest").fold(f64::INFINITY, f64::min);
        self.rounds(metric).map(|p99| p99 / best).collect()
    }
}

pub(super) fn lines(layout: Layout, ours: &Results, theirs: &Results) -> Vec<String> {
    let (prefix, backup_ratio, restore_ratio, memory) = match layout {
        Layout::Standalone => ("standalone", 1.0, 1.0, Goal::None),
        Layout::Sharded => ("sharded", 1.5, 3.0, Goal::AtMost(512.0)),
    };
    let line =
        |metric: &str, rounds: &[f64], goal| json_line(BENCH, &format!("{prefix}.{metric}"), rounds, goal);
    let mut lines = Vec::new();
    for (metric, rounds) in &ours.0 {
        let compare = |goal| {
            let pairs: Vec<_> = zip(ours.rounds(metric), theirs.rounds(metric)).collect();
            cost_line(BENCH, &format!("{prefix}.{metric}"), PEER, &pairs, goal)
                .or_else(|| line(metric, rounds, Goal::None))
        };
        lines.extend(match metric.as_str() {
            "backup_s" | "backup_to_tmpfs_s" => compare(Some(backup_ratio)),
            "restore_s" => compare(Some(restore_ratio)),
            "second_backup_percent" => line(metric, rounds, Goal::Below(10.0)),
            "archive_lag_s" => line(metric, &ours.worst(metric), Goal::Below(30.0)),
            _ if metric.ends_with("_archive_cost_percent") => line(metric, rounds, Goal::Below(20.0)),
            _ if metric.ends_with("_peak_mib") => line(metric, &ours.worst(metric), memory),
            _ => compare(None),
        });
        if metric.ends_with("_peak_mib") {
            lines.extend(line(
                &format!("{metric}_of_mongodb"),
                &theirs.worst(metric),
                Goal::None,
            ));
        }
        if let Some(destination) = metric.strip_prefix("p99_ms_during_backup") {
            let name = format!("p99_growth{destination}");
            lines.extend(line(&name, &ours.growth(metric), Goal::Below(2.0)));
            lines.extend(line(
                &format!("{name}_of_mongodb"),
                &theirs.growth(metric),
                Goal::None,
            ));
        }
    }
    lines
}
