//! Formats the results. Each ratio is the median of the ratios of the rounds.

use std::iter::zip;

use load::comparison::rate_line;
use load::metric::{Goal, json_line};

use super::rows::Row;
use super::{Contender, Rounds};

const BENCH: &str = "capacity";
const MIN_RATE_OVER_MONGODB: f64 = 3.0;
const MAX_PREDICTION_ERROR: f64 = 0.25;

/// The ratio of each line is the contender's gain.
pub(super) fn against_baseline(
    nodes: usize,
    contender: Contender,
    rows: &[Row],
    results: &[Rounds],
) -> Vec<String> {
    let mut lines = Vec::new();
    for (row, rounds) in zip(rows, results) {
        let metric = |name| format!("{nodes}_nodes.{}.{}.{name}", contender.name(), row.name);
        let rates = Vec::from_iter(rounds.iter().map(|(run, base)| (run.per_second, base.per_second)));
        let goal = row.min_gain(nodes, contender);
        lines.extend(rate_line(BENCH, &metric("per_s"), "3 nodes", &rates, goal));
        if let Some(predicted) = rounds.first().and_then(|(run, _)| run.predicted_gain) {
            let errors = Vec::from_iter(gains(rounds).map(|gain| (predicted / gain - 1.0).abs()));
            lines.extend(json_line(
                BENCH,
                &metric("prediction_error"),
                &errors,
                Goal::AtMost(MAX_PREDICTION_ERROR),
            ));
        }
        // A median would hide the failures of a single round.
        let failed: f64 = rounds.iter().map(|(run, base)| run.failed + base.failed).sum();
        if failed > 0.0 {
            lines.extend(json_line(BENCH, &metric("failed"), &[failed], Goal::AtMost(0.0)));
        }
    }
    lines
}

/// Compares the gains of each PliantDB contender with MongoDB's, if that ran.
pub(super) fn against_mongodb(
    nodes: usize,
    rows: &[Row],
    results: &[(Contender, Vec<Rounds>)],
) -> Vec<String> {
    let (peers, ours): (Vec<_>, Vec<_>) = results
        .iter()
        .partition(|(contender, _)| *contender == Contender::MongoDb);
    let Some((_, peer)) = peers.first() else {
        return Vec::new();
    };
    let lines = ours.into_iter().flat_map(|(contender, results)| {
        let goal = (nodes == 9 && *contender == Contender::Planner).then_some(MIN_RATE_OVER_MONGODB);
        zip(rows, zip(results, peer)).filter_map(move |(row, (ours, theirs))| {
            let metric = format!("{nodes}_nodes.{}.{}.gain", contender.name(), row.name);
            let gains = Vec::from_iter(zip(gains(ours), gains(theirs)));
            rate_line(BENCH, &metric, "MongoDB 8.3", &gains, goal)
        })
    });
    lines.collect()
}

fn gains(rounds: &Rounds) -> impl Iterator<Item = f64> {
    rounds.iter().map(|(run, base)| run.per_second / base.per_second)
}
