//! Determines which writes a forced failover may lose: the last ones that the old leader acknowledged but had not
//! replicated.
//!
//! An incarnation ends within a [`Window`]. Writes acknowledged before the window or sent after it must survive. Only a
//! suffix of the log may be lost: if a write is lost, so are all later writes of that incarnation.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use load::Failure;
use serde::Serialize;

use super::Failures;
use crate::history::{Entry, IncarnationEvent, Kind, Operation, Outcome, Period, Transition};

/// The maximum replication lag of a healthy cluster.
const MAX_LAG: Duration = Duration::from_secs(2);

/// The interval in which an incarnation ended, in nanoseconds since the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Window {
    /// Shortly before the round of faults began.
    pub begin: u64,
    /// When the next incarnation had started.
    pub end: u64,
    /// When the initial state of the next incarnation was chosen.
    #[serde(skip)]
    pub forced: u64,
}

impl Window {
    #[must_use]
    pub fn overlaps(&self, operation: &Operation) -> bool {
        operation.call <= self.end && operation.end.is_none_or(|end| end >= self.begin)
    }
}

/// The windows of all failovers, in order.
#[must_use]
pub fn windows(events: &[IncarnationEvent], periods: &[Period]) -> Vec<Window> {
    let mut forced: Vec<&IncarnationEvent> = events
        .iter()
        .filter(|event| event.transition == Transition::Forced)
        .collect();
    forced.sort_by_key(|event| event.at);
    let max_lag = u64::try_from(MAX_LAG.as_nanos()).unwrap_or_default();
    let mut windows: Vec<Window> = Vec::new();
    // The window of an incarnation that was superseded before it served any request.
    let mut open = None;
    for event in forced {
        let round = periods.iter().filter(|period| period.begin <= event.at);
        let round = round.map(|period| period.begin).max().unwrap_or_default();
        let window = open.take().unwrap_or(Window {
            begin: round.saturating_sub(max_lag),
            end: u64::MAX,
            forced: event.at,
        });
        let confirmed = events.iter().filter(|other| {
            other.transition == Transition::Confirmed && other.incarnation == event.incarnation
        });
        match confirmed.map(|confirmed| confirmed.at).min() {
            Some(end) => windows.push(Window { end, ..window }),
            None => open = Some(window),
        }
    }
    windows.extend(open);
    windows
}

/// Writes the windows file for the checker.
///
/// # Errors
/// If the file cannot be written.
pub fn write(windows: &[Window], path: &Path) -> Result<(), Failure> {
    let mut file = std::fs::File::create(path)?;
    for window in windows {
        // The checker uses signed integers.
        let end = window.end.min(i64::MAX as u64);
        writeln!(file, "{}", serde_json::to_string(&Window { end, ..*window })?)?;
    }
    Ok(())
}

/// The data loss that a run's failovers allow.
#[derive(Debug, Clone, Default)]
pub struct Losses<'r> {
    /// The failover windows.
    pub windows: Vec<Window>,
    /// The ledger documents that were lost within those windows.
    pub ids: BTreeSet<&'r str>,
}

impl<'r> Losses<'r> {
    /// Computes the allowed losses, and reports those that are not a suffix of the log.
    #[must_use]
    pub fn compute(
        operations: &'r [Operation],
        entries: &[Entry],
        windows: Vec<Window>,
    ) -> (Self, Vec<String>) {
        let present: BTreeSet<&str> = entries.iter().map(|entry| entry.id.as_str()).collect();
        let has_any = |append: &Operation| append.ids.iter().any(|id| present.contains(id.as_str()));
        let acknowledged = || {
            let appends = operations
                .iter()
                .filter(|operation| operation.kind == Kind::Append);
            appends.filter(|append| append.result == Outcome::Ok)
        };
        let mut failures = Failures::default();
        let mut ids = BTreeSet::new();
        for append in acknowledged().filter(|append| !has_any(append)) {
            let Some(window) = windows.iter().find(|window| window.overlaps(append)) else {
                continue;
            };
            ids.extend(append.ids.iter().map(String::as_str));
            let is_later = |other: &&Operation| {
                let is_in_old_incarnation = |end| (window.begin..=window.forced).contains(&end);
                other.revision > append.revision
                    && other.end.is_some_and(is_in_old_incarnation)
                    && has_any(other)
            };
            if let Some(later) = acknowledged().find(is_later) {
                failures.add(|| {
                    format!(
                        "failover: {} at {} is lost, and {} at {}, which was later, is not",
                        append.ids.join(" and "),
                        append.revision,
                        later.ids.join(" and "),
                        later.revision
                    )
                });
            }
        }
        (Self { windows, ids }, failures.into_messages("failover"))
    }

    /// Whether a write may have been lost or applied twice. For ledger writes, the answer is exact.
    #[must_use]
    pub fn may_be_lost(&self, write: &Operation) -> bool {
        match write.kind {
            Kind::Append => write.ids.iter().all(|id| self.ids.contains(id.as_str())),
            _ => self.overlaps(write),
        }
    }

    /// Whether the operation overlaps a failover window.
    #[must_use]
    pub fn overlaps(&self, operation: &Operation) -> bool {
        self.windows.iter().any(|window| window.overlaps(operation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::fixtures::{operation, period};

    fn event(second: u64, transition: Transition, incarnation: &str) -> IncarnationEvent {
        IncarnationEvent {
            incarnation: incarnation.to_owned(),
            at: second * 1_000_000_000,
            node: "n1".to_owned(),
            transition,
        }
    }

    fn seconds(windows: &[Window]) -> Vec<(u64, u64, u64)> {
        let second = 1_000_000_000;
        let of = |window: &Window| (window.begin / second, window.forced / second, window.end / second);
        windows.iter().map(of).collect()
    }

    #[test]
    fn window_spans_fault_until_confirmation() {
        let periods = [period(0, 0, 1), period(20, 30, 31), period(50, 60, 61)];
        let events = [
            event(25, Transition::Forced, "2/n1"),
            event(26, Transition::Forced, "3/n2"),
            event(28, Transition::Confirmed, "3/n2"),
            // A paused node learns of it late.
            event(56, Transition::Confirmed, "3/n2"),
            event(55, Transition::Forced, "4/n1"),
            event(57, Transition::Confirmed, "4/n1"),
            event(62, Transition::Lost { entries: 3 }, ""),
        ];
        assert_eq!(seconds(&windows(&events, &periods)), [(18, 25, 28), (48, 55, 57)]);
        assert_eq!(windows(&events[..1], &periods)[0].end, u64::MAX);
    }

    fn append(id: &str, from: u64, to: u64) -> Operation {
        let mut append = operation(Kind::Append, "ledger/1", (from, to), Outcome::Ok);
        (append.ids, append.revision) = (vec![id.to_owned()], format!("r{id}"));
        append
    }

    #[test]
    fn only_a_log_suffix_may_be_lost() {
        let windows = windows(
            &[
                event(25, Transition::Forced, "2"),
                event(28, Transition::Confirmed, "2"),
            ],
            &[period(0, 0, 1), period(20, 30, 31)],
        );
        let appends = [
            append("1", 10, 11),
            append("2", 20, 21),
            append("3", 22, 23),
            append("4", 29, 30),
        ];
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<Vec<_>>();
        let check = |present: &[&'static str]| {
            let entry = |id: &&str| Entry {
                node: "n1".to_owned(),
                id: (*id).to_owned(),
                revision: format!("r{id}"),
                value: 0,
            };
            let entries: Vec<_> = present.iter().map(entry).collect();
            let (losses, failures) = Losses::compute(&appends, &entries, windows.clone());
            let ids = losses.ids.iter().map(|id| (*id).to_owned());
            (ids.collect::<Vec<_>>(), failures.join("\n"))
        };
        assert_eq!(check(&["1", "2", "3", "4"]), (ids(&[]), String::new()));
        assert_eq!(check(&["1", "2", "4"]), (ids(&["3"]), String::new()));
        assert_eq!(check(&["1", "4"]), (ids(&["2", "3"]), String::new()));
        // Losses outside the window are left to the ledger check.
        assert_eq!(check(&[]), (ids(&["2", "3"]), String::new()));
        let (_, failures) = check(&["1", "3", "4"]);
        assert!(
            failures.contains("2 at r2 is lost, and 3 at r3, which was later, is not"),
            "{failures}"
        );
    }
}
