//! Checks that the cluster recovers in time after each fault, and serves while it is healthy.

use std::time::Duration;

use super::{Failures, healthy_intervals};
use crate::history::{Operation, Outcome, Period};

/// The availability that the cluster must provide.
#[derive(Debug, Clone, Copy)]
pub struct Guarantees {
    /// The time limit after a fault for every node to serve.
    pub recovery: Duration,
    /// The time limit after a fault for every subscriber and follower to receive data.
    pub delivery: Duration,
    /// The longest allowed gap between acknowledged writes while a majority is unaffected. `None` if there is no such
    /// guarantee.
    pub majority_gap: Option<Duration>,
    /// Whether every operation must succeed, even during faults.
    pub always_available: bool,
}

/// The longest interval without an acknowledged write, and its start.
#[must_use]
pub fn longest_unavailable(operations: &[Operation], begin: u64, end: u64) -> (Duration, u64) {
    let acknowledged = acknowledged(operations);
    let longest = gaps(&acknowledged, begin, end).max_by_key(|(from, to)| to - from);
    longest.map_or((Duration::ZERO, begin), |(from, to)| {
        (Duration::from_nanos(to - from), from)
    })
}

/// The sorted acknowledgement times of all writes.
fn acknowledged(operations: &[Operation]) -> Vec<u64> {
    let mut ends: Vec<u64> = operations
        .iter()
        .filter(|operation| operation.kind.is_write() && operation.result == Outcome::Ok)
        .filter_map(|operation| operation.end)
        .collect();
    ends.sort_unstable();
    ends
}

/// The intervals between consecutive `times`, from `begin` to `end`.
fn gaps(times: &[u64], begin: u64, end: u64) -> impl Iterator<Item = (u64, u64)> {
    let within = times
        .iter()
        .copied()
        .filter(move |time| (begin..end).contains(time));
    let mut last = begin;
    within
        .chain([end])
        .map(move |time| (std::mem::replace(&mut last, time), time))
}

/// Returns the violations of the guarantees.
#[must_use]
pub fn check(operations: &[Operation], periods: &[Period], guarantees: &Guarantees) -> Vec<String> {
    let mut failures = Failures::default();
    for period in periods {
        check_deadline(
            period,
            period.served,
            guarantees.recovery,
            "the nodes did not all serve again",
            &mut failures,
        );
        let problem = "the subscribers and followers did not all receive data again";
        check_deadline(
            period,
            period.delivered,
            guarantees.delivery,
            problem,
            &mut failures,
        );
    }
    let healthy = healthy_intervals(periods);
    for operation in operations {
        let is_healthy = |(from, until): &(u64, u64)| {
            *from <= operation.call && operation.end.is_some_and(|end| end < *until)
        };
        let is_failure = matches!(operation.result, Outcome::Failed | Outcome::Unknown);
        if is_failure && (guarantees.always_available || healthy.iter().any(is_healthy)) {
            failures.add(|| {
                format!(
                    "serving: while the cluster was healthy, client {} over {:?} at {} got no reply to {:?} \
                     {} sent at {:.3} s: {}",
                    operation.client,
                    operation.protocol,
                    operation.node,
                    operation.kind,
                    operation.key,
                    seconds(operation.call),
                    operation.reason
                )
            });
        }
    }
    if let Some(limit) = guarantees.majority_gap {
        let acknowledged = acknowledged(operations);
        for period in periods.iter().filter(|period| period.spares_a_majority) {
            for (from, to) in gaps(&acknowledged, period.begin, period.end) {
                if Duration::from_nanos(to - from) > limit {
                    failures.add(|| {
                        format!(
                            "serving: no write was acknowledged from {:.3} to {:.3} s, although a majority \
                             was unaffected by: {}",
                            seconds(from),
                            seconds(to),
                            period.description
                        )
                    });
                }
            }
        }
    }
    failures.into_messages("serving")
}

fn seconds(nanoseconds: u64) -> f64 {
    Duration::from_nanos(nanoseconds).as_secs_f64()
}

fn check_deadline(
    period: &Period,
    recovered: Option<u64>,
    limit: Duration,
    problem: &str,
    failures: &mut Failures,
) {
    let took = recovered.map(|recovered| Duration::from_nanos(recovered.saturating_sub(period.end)));
    if took.is_none_or(|took| took > limit) {
        failures.add(|| {
            let after = took.map_or_else(
                || "never".to_owned(),
                |took| format!("{:.1} s", took.as_secs_f64()),
            );
            format!(
                "serving: {problem} within {} s ({after}) of the end of: {}",
                limit.as_secs(),
                period.description
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Kind;
    use crate::verify::fixtures::{operation, period};

    const GUARANTEES: Guarantees = Guarantees {
        recovery: Duration::from_secs(5),
        delivery: Duration::from_secs(5),
        majority_gap: None,
        always_available: false,
    };

    fn put(from: u64, to: u64, result: Outcome) -> Operation {
        operation(Kind::Put, "documents/a", (from, to), result)
    }

    #[test]
    fn operations_may_fail_only_during_faults() {
        let periods = [period(0, 1, 2), period(10, 20, 23)];
        for (from, to) in [(3, 12), (11, 15), (15, 24), (21, 22)] {
            assert!(check(&[put(from, to, Outcome::Unknown)], &periods, &GUARANTEES).is_empty());
        }
        for result in [Outcome::Unknown, Outcome::Failed] {
            let found = check(&[put(4, 6, result)], &periods, &GUARANTEES).join("\n");
            assert!(
                found.contains("client 1 over Http at n1 got no reply to Put documents/a"),
                "{found}"
            );
        }
        let always_available = Guarantees {
            always_available: true,
            ..GUARANTEES
        };
        assert_eq!(
            check(&[put(11, 15, Outcome::Failed)], &periods, &always_available).len(),
            1
        );
        assert!(check(&[put(11, 15, Outcome::Conflict)], &periods, &always_available).is_empty());
    }

    #[test]
    fn detects_late_recovery() {
        let late = check(&[], &[period(10, 20, 26)], &GUARANTEES).join("\n");
        assert!(
            late.contains("within 5 s (6.0 s) of the end of: kill n1"),
            "{late}"
        );
        let mut never = period(10, 20, 21);
        (never.served, never.delivered) = (None, None);
        let found = check(&[], &[never], &GUARANTEES);
        assert!(
            found.len() == 2 && found.iter().all(|found| found.contains("never")),
            "{found:?}"
        );
    }

    #[test]
    fn measures_longest_unavailability() {
        let operations = [
            put(1, 2, Outcome::Ok),
            put(2, 9, Outcome::Ok),
            put(3, 4, Outcome::Failed),
        ];
        let (longest, from) = longest_unavailable(&operations, 1_000_000_000, 10_000_000_000);
        assert_eq!((longest, from), (Duration::from_secs(7), 2_000_000_000));
    }

    #[test]
    fn unaffected_majority_must_keep_acknowledging() {
        let guarantees = Guarantees {
            majority_gap: Some(Duration::from_secs(5)),
            ..GUARANTEES
        };
        let periods = [period(10, 20, 21)];
        let steady = [
            put(9, 11, Outcome::Ok),
            put(11, 15, Outcome::Ok),
            put(15, 19, Outcome::Ok),
        ];
        assert!(check(&steady, &periods, &guarantees).is_empty());
        let found = check(&steady[..2], &periods, &guarantees);
        assert!(found.is_empty(), "the limit is inclusive: {found:?}");
        let found = check(&steady[..1], &periods, &guarantees).join("\n");
        assert!(found.contains("from 11.000 to 20.000 s"), "{found}");
    }
}
