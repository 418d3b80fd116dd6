//! Maintenance windows in the terms of the status: what waits, what opens next, and what came of the last. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{PastWindow, PendingOperation, PliantClusterStatus, UpcomingWindow};
use pliant_maintenance::Opening;

use super::schedule::{Operation, Permit, Schedule};

/// What a status says of maintenance windows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reported {
    /// What waits.
    pub pending: Vec<PendingOperation>,
    /// The window that is open or opens next.
    pub next: Option<UpcomingWindow>,
    /// The one that was open last.
    pub last: Option<PastWindow>,
}

/// What to report, from what was reported before. `begun` is what was begun just now that might have had to wait.
pub fn report(
    schedule: &Schedule,
    waiting: &[(Operation, Permit)],
    begun: &[String],
    before: &PliantClusterStatus,
    now: Timestamp,
) -> Reported {
    let opening = schedule.opening(now);
    let pending: Vec<PendingOperation> = waiting
        .iter()
        .map(|(operation, permit)| pending(operation, *permit))
        .collect();
    let was_open = before.next_window.as_ref().filter(|window| window.opens.0 <= now);
    let (mut last, mut begun_before) = (before.last_window.clone(), Vec::new());
    if let Some(window) = was_open {
        let is_still = opening.as_ref().is_some_and(|opening| is_same(opening, window));
        match (is_still, &window.closes) {
            (true, _) => begun_before.clone_from(&window.begun),
            (false, closes) => {
                last = Some(PastWindow {
                    opened: window.opens.clone(),
                    closed: closes
                        .clone()
                        .filter(|closes| closes.0 <= now)
                        .unwrap_or(Time(now)),
                    done: window.begun.clone(),
                    left: before
                        .pending_operations
                        .iter()
                        .map(|left| left.name.clone())
                        .collect(),
                });
            }
        }
    }
    let next = opening.map(|opening| {
        let is_open = opening.opens.is_none_or(|opens| opens <= now);
        let new = begun
            .iter()
            .filter(|name| is_open && !begun_before.contains(name))
            .cloned();
        let begun = begun_before.iter().cloned().chain(new).collect();
        // One that has been open for longer than is known opened when it was first seen.
        let opens = opening
            .opens
            .map(Time)
            .or_else(|| was_open.map(|window| window.opens.clone()));
        UpcomingWindow {
            opens: opens.unwrap_or(Time(now)),
            closes: opening.closes.map(Time),
            open: is_open,
            windows: opening.windows,
            begun,
        }
    });
    Reported { pending, next, last }
}

/// Whether an opening is the one that was reported.
fn is_same(opening: &Opening, window: &UpcomingWindow) -> bool {
    opening.opens.is_none_or(|opens| opens == window.opens.0)
}

fn pending(operation: &Operation, permit: Permit) -> PendingOperation {
    PendingOperation {
        name: operation.name.clone(),
        kind: operation.work,
        reason: operation.reason.clone(),
        expected_seconds: operation.expected.as_secs(),
        bytes: None,
        message: None,
        next_window: match permit {
            Permit::At(at) => Some(Time(at)),
            Permit::Now | Permit::Never | Permit::Cancelled => None,
        },
        cancelled: permit == Permit::Cancelled,
    }
}

/// How long it is until something changes by itself: a window opens or closes, something that waits may begin, or it is
/// `another` moment.
pub fn next_change(
    reported: &Reported,
    another: Option<Timestamp>,
    now: Timestamp,
) -> Option<std::time::Duration> {
    let window = reported
        .next
        .iter()
        .flat_map(|window| [Some(&window.opens), window.closes.as_ref()]);
    let waiting = reported
        .pending
        .iter()
        .map(|pending| pending.next_window.as_ref());
    let moments = window.chain(waiting).flatten().map(|time| time.0).chain(another);
    let next = moments.filter(|moment| *moment > now).min()?;
    // Not a moment too early.
    let left = next.duration_since(now) + SignedDuration::from_millis(20);
    std::time::Duration::try_from(left).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pliant_crds::OperationKind;
    use serde_json::json;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    #[test]
    fn a_window_is_told_before_while_and_after_it_is_open() {
        let maintenance = json!({"windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}]});
        let schedule = Schedule::read(Some(&serde_json::from_value(maintenance).expect("maintenance")));
        let schedule = schedule.expect("right");
        let operation = |name: &str| Operation {
            name: name.into(),
            work: OperationKind::Upgrade,
            reason: "why".into(),
            expected: SignedDuration::from_mins(1),
        };
        let mut status = PliantClusterStatus::default();
        let mut tell = |now: &str, waiting: &[&str], begun: &[&str]| {
            let (now, opens) = (at(now), at("2026-12-19T02:00:00Z"));
            let waiting: Vec<_> = waiting
                .iter()
                .map(|name| (operation(name), Permit::At(opens)))
                .collect();
            let begun: Vec<String> = begun.iter().map(ToString::to_string).collect();
            let told = report(&schedule, &waiting, &begun, &status, now);
            status.pending_operations.clone_from(&told.pending);
            status.next_window.clone_from(&told.next);
            status.last_window.clone_from(&told.last);
            let wait = next_change(&told, None, now).map(|wait| wait.as_secs());
            (told, wait)
        };
        let (told, wait) = tell("2026-12-19T01:59:00Z", &["a", "b"], &["early"]);
        let next = told.next.expect("a window");
        assert_eq!(
            (next.opens.0, next.open, next.begun.len()),
            (at("2026-12-19T02:00:00Z"), false, 0)
        );
        assert_eq!((told.last, wait), (None, Some(60)));

        tell("2026-12-19T02:00:00Z", &["b"], &["a"]);
        let (told, wait) = tell("2026-12-19T02:10:00Z", &["b"], &[]);
        let next = told.next.expect("a window");
        assert!(next.open);
        assert_eq!(next.begun, ["a"]);
        assert_eq!(wait, Some(2 * 3_600 + 50 * 60));

        let (told, _) = tell("2026-12-19T05:00:00Z", &["b"], &[]);
        let last = told.last.expect("the last window");
        assert_eq!(
            (last.done, last.left),
            (vec!["a".to_string()], vec!["b".to_string()])
        );
        assert_eq!(last.closed.0, at("2026-12-19T05:00:00Z"));
        assert_eq!(told.next.expect("a window").opens.0, at("2026-12-26T02:00:00Z"));
    }
}
