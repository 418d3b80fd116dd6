//! Computes the status fields for pending operations and maintenance windows. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{PastWindow, PendingOperation, PliantClusterStatus, UpcomingWindow};
use pliant_maintenance::Opening;

use super::window_permits::{Operation, Permit, Schedule};

/// The status fields for maintenance windows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WindowStatus {
    pub pending: Vec<PendingOperation>,
    /// The current or next window.
    pub next: Option<UpcomingWindow>,
    /// The most recently closed window.
    pub last: Option<PastWindow>,
}

/// Computes the fields from the previous status. `started` names the operations that this reconciliation started.
pub fn report(
    schedule: &Schedule,
    waiting: &[(Operation, Permit)],
    started: &[String],
    before: &PliantClusterStatus,
    now: Timestamp,
) -> WindowStatus {
    let opening = schedule.opening(now);
    let pending: Vec<PendingOperation> = waiting
        .iter()
        .map(|(operation, permit)| pending(schedule, operation, *permit))
        .collect();
    let was_open = before.next_window.as_ref().filter(|window| window.opens.0 <= now);
    let (mut last, mut started_before) = (before.last_window.clone(), Vec::new());
    if let Some(window) = was_open {
        let is_still_open = opening.as_ref().is_some_and(|opening| is_same(opening, window));
        match (is_still_open, &window.closes) {
            (true, _) => started_before.clone_from(&window.begun),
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
        let new = started
            .iter()
            .map(|name| schedule.published_name(name))
            .filter(|name| is_open && !started_before.contains(name));
        let started = started_before.iter().cloned().chain(new).collect();
        // If the opening time is beyond the search horizon, use the time at which it was first observed.
        let opens = opening
            .opens
            .map(Time)
            .or_else(|| was_open.map(|window| window.opens.clone()));
        UpcomingWindow {
            opens: opens.unwrap_or(Time(now)),
            closes: opening.closes.map(Time),
            open: is_open,
            windows: opening.windows,
            begun: started,
        }
    });
    WindowStatus { pending, next, last }
}

/// Whether `opening` is the window in the status.
fn is_same(opening: &Opening, window: &UpcomingWindow) -> bool {
    opening.opens.is_none_or(|opens| opens == window.opens.0)
}

fn pending(schedule: &Schedule, operation: &Operation, permit: Permit) -> PendingOperation {
    PendingOperation {
        name: schedule.published_name(&operation.name),
        kind: operation.kind,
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

/// The time until the next scheduled event: a window opens or closes, a pending operation may start, or `other` is
/// reached.
pub fn next_change(
    reported: &WindowStatus,
    other: Option<Timestamp>,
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
    let times = window.chain(waiting).flatten().map(|time| time.0).chain(other);
    let next = times.filter(|time| *time > now).min()?;
    // The margin avoids waking up just before the event.
    let remaining = next.duration_since(now) + SignedDuration::from_millis(20);
    std::time::Duration::try_from(remaining).ok()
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
    fn window_is_reported_before_during_and_after_opening() {
        let maintenance = json!({"windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}]});
        let schedule = Schedule::read(Some(&serde_json::from_value(maintenance).expect("maintenance")));
        let schedule = schedule.expect("valid");
        let operation = |name: &str| Operation {
            name: name.into(),
            kind: OperationKind::Upgrade,
            reason: "why".into(),
            expected: SignedDuration::from_mins(1),
        };
        let mut status = PliantClusterStatus::default();
        let mut step = |now: &str, waiting: &[&str], started: &[&str]| {
            let (now, opens) = (at(now), at("2026-12-19T02:00:00Z"));
            let waiting: Vec<_> = waiting
                .iter()
                .map(|name| (operation(name), Permit::At(opens)))
                .collect();
            let started: Vec<String> = started.iter().map(ToString::to_string).collect();
            let status_fields = report(&schedule, &waiting, &started, &status, now);
            status.pending_operations.clone_from(&status_fields.pending);
            status.next_window.clone_from(&status_fields.next);
            status.last_window.clone_from(&status_fields.last);
            let wait = next_change(&status_fields, None, now).map(|wait| wait.as_secs());
            (status_fields, wait)
        };
        let (status_fields, wait) = step("2026-12-19T01:59:00Z", &["a", "b"], &["early"]);
        let next = status_fields.next.expect("a window");
        assert_eq!(
            (next.opens.0, next.open, next.begun.len()),
            (at("2026-12-19T02:00:00Z"), false, 0)
        );
        assert_eq!((status_fields.last, wait), (None, Some(60)));

        step("2026-12-19T02:00:00Z", &["b"], &["a"]);
        let (status_fields, wait) = step("2026-12-19T02:10:00Z", &["b"], &[]);
        let next = status_fields.next.expect("a window");
        assert!(next.open);
        assert_eq!(next.begun, ["a"]);
        assert_eq!(wait, Some(2 * 3_600 + 50 * 60));

        let (status_fields, _) = step("2026-12-19T05:00:00Z", &["b"], &[]);
        let last = status_fields.last.expect("the last window");
        assert_eq!(
            (last.done, last.left),
            (vec!["a".to_string()], vec!["b".to_string()])
        );
        assert_eq!(last.closed.0, at("2026-12-19T05:00:00Z"));
        assert_eq!(
            status_fields.next.expect("a window").opens.0,
            at("2026-12-26T02:00:00Z")
        );
    }
}
