//! Decides when an operation may start. Pure.
//!
//! `pliant_maintenance` computes when windows are open. This module adds `spec.maintenance.apply` and the user's
//! decisions.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::{Apply, ApplyPolicy, OperationKind, PliantCluster};
use pliant_maintenance::{Maintenance, Opening};

use super::decisions::Decisions;
use crate::controllers::cluster::validate::FieldError;

const DAY: i64 = 86_400;

/// The validated `spec.maintenance`.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    maintenance: Maintenance,
    apply: Apply,
    decisions: Decisions,
}

/// When an operation may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    Now,
    At(Timestamp),
    /// No window is long enough.
    Never,
    /// Not until it is approved.
    Cancelled,
}

/// An operation that may have to wait for a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Unique within the cluster. Decisions refer to its [published form](Schedule::published_name).
    pub name: String,
    pub kind: OperationKind,
    /// What the operation changes, and why.
    pub reason: String,
    pub expected: SignedDuration,
}

/// The pending and started operations that a sub-reconciler reports.
#[derive(Clone, Debug, Default)]
pub struct Operations {
    pub pending: Vec<(Operation, Permit)>,
    /// The names of the operations that were started.
    pub started: Vec<String>,
}

impl Schedule {
    /// Validates `spec.maintenance`, and returns every invalid field on failure.
    pub fn read(spec: Option<&pliant_crds::Maintenance>) -> Result<Self, Vec<FieldError>> {
        let Some(spec) = spec else {
            return Ok(Self::default());
        };
        let read = Maintenance::from_spec(spec);
        let mut errors: Vec<FieldError> = Vec::new();
        for (field, kind, policy) in kinds(&spec.apply) {
            let is_allowed = spec.windows.iter().any(|window| window.allow.contains(&kind));
            if policy == ApplyPolicy::InWindow && !is_allowed {
                errors.push(FieldError {
                    field: format!("spec.maintenance.apply.{field}"),
                    problem: format!("is InWindow, but no window allows {kind}; add such a window, or set it to Immediately"),
                });
            }
        }
        match read {
            Ok(maintenance) if errors.is_empty() => Ok(Self {
                maintenance,
                apply: spec.apply.clone(),
                decisions: Decisions::unbound(&spec.decisions),
            }),
            read => {
                let invalid = read.err().into_iter().flatten();
                let invalid = invalid.map(|invalid| FieldError {
                    field: invalid.field,
                    problem: invalid.problem,
                });
                Err(invalid.chain(errors).collect())
            }
        }
    }

    /// The fallback for invalid windows. Operations that need a window wait until the spec is fixed or they are
    /// approved, and all others proceed outside the exclusions.
    pub fn without_windows(spec: &pliant_crds::Maintenance) -> Self {
        let exclusions = pliant_crds::Maintenance {
            windows: Vec::new(),
            ..spec.clone()
        };
        Self {
            maintenance: Maintenance::from_spec(&exclusions).unwrap_or_default(),
            apply: spec.apply.clone(),
            decisions: Decisions::unbound(&spec.decisions),
        }
    }

    /// Ties the decisions to a cluster.
    #[must_use]
    pub fn for_cluster(self, cluster: &PliantCluster) -> Self {
        Self {
            decisions: Decisions::of(cluster),
            ..self
        }
    }

    /// The name of an operation in the status.
    pub fn published_name(&self, operation: &str) -> String {
        self.decisions.published_name(operation)
    }

    pub fn has_windows(&self) -> bool {
        !self.maintenance.windows().is_empty()
    }

    /// Whether this kind of operation waits for a window.
    pub fn is_gated(&self, kind: OperationKind) -> bool {
        let mut kinds = kinds(&self.apply).into_iter();
        kinds
            .find(|(_, candidate, _)| *candidate == kind)
            .is_none_or(|(_, _, policy)| policy == ApplyPolicy::InWindow)
    }

    pub fn permit(&self, operation: &Operation, now: Timestamp) -> Permit {
        let decision = self.decisions.find(&operation.name);
        let decision = decision.as_ref();
        if decision.is_some_and(|decision| decision.cancelled) {
            return Permit::Cancelled;
        }
        let earliest = match decision.map(|decision| &decision.not_before) {
            Some(None) if decision.is_some_and(|decision| decision.in_window) => now,
            Some(None) => return Permit::Now,
            Some(Some(not_before)) => not_before.0.max(now),
            None => now,
        };
        let at = if self.is_gated(operation.kind) {
            self.maintenance
                .earliest_start(operation.kind, operation.expected, earliest)
        } else {
            self.maintenance
                .outside_exclusions(earliest)
                .opens
                .max(Some(earliest))
        };
        match at {
            Some(at) if at <= now => Permit::Now,
            Some(at) => Permit::At(at),
            None => Permit::Never,
        }
    }

    /// The current or next opening for any kind of operation.
    pub fn opening(&self, now: Timestamp) -> Option<Opening> {
        self.maintenance.openings(None, now).next()
    }
}

/// The end of a permit for a window that stays open for more than eight days, beyond which openings are not computed. It
/// advances once a day.
pub fn renewal_limit(from: Timestamp) -> Option<Timestamp> {
    Timestamp::from_second((from.as_second().div_euclid(DAY) + 7) * DAY).ok()
}

/// The kinds that `spec.maintenance.apply` configures, with their field names. All other kinds always wait for a
/// window.
fn kinds(apply: &Apply) -> [(&'static str, OperationKind, ApplyPolicy); 3] {
    [
        ("modeSwitch", OperationKind::ModeSwitch, apply.mode_switch),
        ("upgrade", OperationKind::Upgrade, apply.upgrade),
        (
            "certificateRotation",
            OperationKind::CertificateRotation,
            apply.certificate_rotation,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    fn read(maintenance: Value) -> Result<Schedule, Vec<FieldError>> {
        Schedule::read(Some(&serde_json::from_value(maintenance).expect("maintenance")))
    }

    fn switch(minutes: i64) -> Operation {
        Operation {
            name: "mode-switch-quorum".into(),
            kind: OperationKind::ModeSwitch,
            reason: String::new(),
            expected: SignedDuration::from_mins(minutes),
        }
    }

    /// Open on Saturdays from 02:00 to 05:00 in Berlin, which is UTC+1 in December.
    fn nights(decisions: Value) -> Schedule {
        let window = json!({"name": "nights", "start": "0 2 * * SAT", "duration": "3h", "timeZone": "Europe/Berlin", "startCutoff": "30m"});
        read(json!({"windows": [window], "apply": {"modeSwitch": "InWindow"}, "decisions": decisions}))
            .expect("valid")
    }

    #[test]
    fn operation_waits_for_a_window_that_is_long_enough() {
        let schedule = nights(json!([]));
        let opens = Permit::At(at("2026-12-19T01:00:00Z"));
        assert_eq!(schedule.permit(&switch(5), at("2026-12-18T12:00:00Z")), opens);
        assert_eq!(
            schedule.permit(&switch(5), at("2026-12-19T01:00:00Z")),
            Permit::Now
        );
        let next = Permit::At(at("2026-12-26T01:00:00Z"));
        assert_eq!(
            schedule.permit(&switch(5), at("2026-12-19T03:30:00Z")),
            next,
            "after the start cutoff"
        );
        assert_eq!(
            schedule.permit(&switch(120), at("2026-12-19T02:30:00Z")),
            next,
            "too late to finish"
        );
        assert_eq!(
            schedule.permit(&switch(240), at("2026-12-18T12:00:00Z")),
            Permit::Never
        );
    }

    #[test]
    fn ungated_operation_starts_immediately() {
        let now = at("2026-12-18T12:00:00Z");
        assert_eq!(Schedule::default().permit(&switch(5), now), Permit::Now);
        let mut upgrade = switch(5);
        upgrade.kind = OperationKind::Upgrade;
        assert_eq!(nights(json!([])).permit(&upgrade, now), Permit::Now);
        upgrade.kind = OperationKind::Rebalance;
        assert_eq!(
            Schedule::default().permit(&upgrade, now),
            Permit::Never,
            "without windows"
        );
    }

    #[test]
    fn decisions_approve_defer_and_cancel_one_operation() {
        let now = at("2026-12-18T12:00:00Z");
        let decided = |decision: Value| nights(json!([decision])).permit(&switch(5), now);
        assert_eq!(decided(json!({"operation": "mode-switch-quorum"})), Permit::Now);
        let in_window = json!({"operation": "mode-switch-quorum", "inWindow": true});
        assert_eq!(decided(in_window), Permit::At(at("2026-12-19T01:00:00Z")));
        let deferred = json!({"operation": "mode-switch-quorum", "notBefore": "2026-12-20T00:00:00Z"});
        let cancelled = json!({"operation": "mode-switch-quorum", "cancelled": true});
        assert_eq!(decided(cancelled), Permit::Cancelled);
        assert_eq!(decided(deferred), Permit::At(at("2026-12-26T01:00:00Z")));
        let other = json!({"operation": "mode-switch-one-leader"});
        assert_eq!(decided(other), Permit::At(at("2026-12-19T01:00:00Z")));
    }

    #[test]
    fn each_error_names_its_field() {
        let errors = read(json!({
            "windows": [
                {"name": "a", "start": "0 2 31 2 *", "duration": "3h"},
                {"name": "b", "start": "0 2 * * *", "duration": "3h", "timeZone": "Mars/Olympus"},
                {"name": "c", "start": "0 2 * * *", "duration": "3h", "allow": ["Split"]}
            ],
            "apply": {"upgrade": "InWindow"}
        }))
        .map(|_| ())
        .expect_err("invalid");
        let fields: Vec<_> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "spec.maintenance.windows[0].start",
                "spec.maintenance.windows[1].timeZone"
            ],
            "the first window allows upgrades"
        );
        assert!(errors[1].problem.contains("\"Mars/Olympus\""), "{}", errors[1]);
    }

    #[test]
    fn invalid_windows_block_only_gated_operations() {
        let spec = json!({"windows": [], "apply": {"modeSwitch": "InWindow"}});
        let schedule = Schedule::without_windows(&serde_json::from_value(spec).expect("maintenance"));
        let (mut operation, now) = (switch(5), at("2026-12-18T12:00:00Z"));
        assert_eq!(schedule.permit(&operation, now), Permit::Never);
        operation.kind = OperationKind::Upgrade;
        assert_eq!(schedule.permit(&operation, now), Permit::Now);
    }

    #[test]
    fn exclusion_holds_an_operation_that_needs_no_window_until_it_is_approved() {
        let (from, to) = (at("2026-12-20T00:00:00Z"), at("2027-01-04T00:00:00Z"));
        let permit = |decisions: Value, now| {
            let freeze = json!({"exclusions": [{"from": from, "to": to}], "decisions": decisions});
            read(freeze).expect("valid").permit(&switch(5), now)
        };
        assert_eq!(permit(json!([]), at("2026-12-19T00:00:00Z")), Permit::Now);
        assert_eq!(permit(json!([]), from), Permit::At(to));
        assert_eq!(permit(json!([]), to), Permit::Now);
        assert_eq!(
            permit(json!([{"operation": "mode-switch-quorum"}]), from),
            Permit::Now
        );
    }
}
