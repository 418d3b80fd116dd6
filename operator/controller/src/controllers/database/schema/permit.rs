//! When stored documents may be converted, from the cluster's maintenance windows. Pure.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::OperationKind;
use pliant_maintenance::{Gate, Maintenance};
use pliantdb_query::admin::{Command, Status};

use crate::maintenance::window_permits::renewal_limit;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permit {
    Unlimited,
    /// A window is open, and closes at this time.
    Until(Timestamp),
    /// The conversion waits for the window that opens at this time.
    NotBefore(Timestamp),
    NoWindow,
    InvalidWindows,
}

/// `maintenance_window` is the flag in the spec. A spec that rolls a migration back lacks it, so without it a conversion
/// needs a window if the nodes limit it.
pub(super) fn decide(
    maintenance_window: Option<bool>,
    status: &Status,
    maintenance: Option<&pliant_crds::Maintenance>,
    now: Timestamp,
) -> Permit {
    let needs_window =
        !status.conversions.is_empty() && maintenance_window.unwrap_or(status.convert_until.is_some());
    let Some(spec) = maintenance.filter(|_| needs_window) else {
        return Permit::Unlimited;
    };
    let Ok(maintenance) = Maintenance::from_spec(spec) else {
        return Permit::InvalidWindows;
    };
    if spec.windows.is_empty() {
        let opening = maintenance.outside_exclusions(now);
        return match opening.opens.filter(|opens| *opens > now) {
            Some(opens) => Permit::NotBefore(opens),
            None => opening.closes.map_or(Permit::Unlimited, Permit::Until),
        };
    }
    // A conversion can pause at any time, so any opening is long enough. The cutoff does not stop a running one.
    let (kind, expected) = (OperationKind::Migration, SignedDuration::ZERO);
    if let Gate::Open(opening) = maintenance.gate(Some(kind), now)
        && (is_running(status, now) || opening.allows_start(now, expected))
        && let Some(closes) = opening.closes.or_else(|| renewal_limit(now))
    {
        return Permit::Until(closes);
    }
    maintenance
        .earliest_start(kind, expected, now)
        .map_or(Permit::NoWindow, Permit::NotBefore)
}

impl Permit {
    /// The command that makes the nodes follow this, unless they already do.
    pub(super) fn command(self, status: &Status, now: Timestamp) -> Option<Command> {
        let until = match self {
            Self::Unlimited => None,
            Self::Until(closes) => Some(milliseconds(closes)),
            _ if is_running(status, now) => Some(0),
            _ => return None,
        };
        (until != status.convert_until).then_some(Command::Convert { until })
    }
}

fn is_running(status: &Status, now: Timestamp) -> bool {
    status.convert_until.is_none_or(|until| milliseconds(now) < until)
}

fn milliseconds(time: Timestamp) -> u64 {
    time.as_millisecond().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}:00Z").parse().expect("a time")
    }

    fn nights(allow: &str) -> Value {
        json!([{"name": "nights", "start": "0 2 * * *", "duration": "3h", "startCutoff": "30m", "allow": [allow]}])
    }

    fn converting(until: Option<u64>) -> Status {
        let conversion = json!([{"collection": "orders", "name": "conversion", "state": "Building", "documents": 0, "percent": 0}]);
        let conversions = serde_json::from_value(conversion).expect("progress");
        Status {
            conversions,
            convert_until: until,
            ..Status::default()
        }
    }

    fn decided(
        flag: Option<bool>,
        until: Option<u64>,
        windows: &Value,
        now: &str,
    ) -> (Permit, Option<Command>) {
        let status = converting(until);
        let maintenance = serde_json::from_value(json!({"windows": windows})).expect("windows");
        let permit = decide(flag, &status, Some(&maintenance), at(now));
        (permit, permit.command(&status, at(now)))
    }

    #[test]
    fn permit_is_sent_once_and_ends_with_the_window() {
        let decided = |until, now| decided(Some(true), until, &nights("Migration"), now);
        let (closes, tomorrow) = (at("19T05:00"), Permit::NotBefore(at("20T02:00")));
        let until = Some(milliseconds(closes));
        assert_eq!(
            decided(Some(0), "19T01:59"),
            (Permit::NotBefore(at("19T02:00")), None)
        );
        assert_eq!(
            decided(Some(0), "19T02:00"),
            (Permit::Until(closes), Some(Command::Convert { until }))
        );
        assert_eq!(decided(until, "19T04:45"), (Permit::Until(closes), None));
        assert_eq!(
            decided(Some(0), "19T04:45"),
            (tomorrow, None),
            "after the start cutoff"
        );
        assert_eq!(decided(until, "19T05:00"), (tomorrow, None));
    }

    #[test]
    fn running_conversion_is_paused_without_a_usable_window() {
        let pause = Some(Command::Convert { until: Some(0) });
        assert_eq!(
            decided(Some(true), None, &nights("Upgrade"), "19T03:00"),
            (Permit::NoWindow, pause.clone())
        );
        let invalid = json!([{"name": "never", "start": "0 2 31 2 *", "duration": "3h"}]);
        assert_eq!(
            decided(Some(true), None, &invalid, "19T03:00"),
            (Permit::InvalidWindows, pause)
        );
    }

    #[test]
    fn conversion_is_unlimited_without_windows_or_the_flag() {
        let (windows, resumed) = (
            nights("Migration"),
            (Permit::Unlimited, Some(Command::Convert { until: None })),
        );
        assert_eq!(decided(Some(true), Some(0), &json!([]), "19T12:00"), resumed);
        assert_eq!(decided(Some(false), Some(0), &windows, "19T12:00"), resumed);
        assert_eq!(
            decided(None, None, &windows, "19T12:00"),
            (Permit::Unlimited, None)
        );
    }

    #[test]
    fn conversion_after_a_rollback_waits_for_a_window() {
        let waiting = (Permit::NotBefore(at("20T02:00")), None);
        assert_eq!(decided(None, Some(0), &nights("Migration"), "19T12:00"), waiting);
    }

    #[test]
    fn conversion_pauses_for_an_exclusion_without_windows() {
        let (from, to) = (at("19T00:00"), at("21T00:00"));
        let freeze =
            serde_json::from_value(json!({"exclusions": [{"from": from, "to": to}]})).expect("maintenance");
        let permits = ["18T12:00", "19T12:00", "21T00:00"]
            .map(|now| decide(Some(true), &converting(None), Some(&freeze), at(now)));
        assert_eq!(
            permits,
            [Permit::Until(from), Permit::NotBefore(to), Permit::Unlimited]
        );
    }
}
