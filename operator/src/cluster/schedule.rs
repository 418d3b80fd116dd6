//! What may be done now, and what waits for a maintenance window. Pure.
//!
//! When windows are open, `pliant_maintenance` knows; here is what that means for a piece of work, and what its owner
//! has decided about it.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::{Apply, ApplyPolicy, Decision, OperationKind};
use pliant_maintenance::{Maintenance, Opening};

use super::validate::FieldError;

/// When what may be done, as the owner wants it.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    maintenance: Maintenance,
    apply: Apply,
    decisions: Vec<Decision>,
}

/// Whether a piece of work may begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    /// Now.
    Now,
    /// Then.
    At(Timestamp),
    /// Never, as the windows are: none can hold it.
    Never,
    /// Not before its owner approves it.
    Cancelled,
}

/// A piece of work that may have to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Its name, by which a decision of the owner knows it: another piece of work has another.
    pub name: String,
    /// What kind of work it is.
    pub work: OperationKind,
    /// What is to be done and why, in words.
    pub reason: String,
    /// How long it is expected to take.
    pub expected: SignedDuration,
}

/// What of a reconciliation's work can wait for maintenance windows.
#[derive(Clone, Debug, Default)]
pub struct Agenda {
    /// What waits.
    pub waiting: Vec<(Operation, Permit)>,
    /// The names of what was begun.
    pub begun: Vec<String>,
    /// Whether something waits until the owner asks for it.
    pub is_held: bool,
}

impl Schedule {
    /// Checks what the spec says.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn read(given: Option<&pliant_crds::Maintenance>) -> Result<Self, Vec<FieldError>> {
        let Some(given) = given else {
            return Ok(Self::default());
        };
        let read = Maintenance::read(given);
        let mut errors: Vec<FieldError> = Vec::new();
        for (field, work, when) in kinds(&given.apply) {
            let is_allowed = given.windows.iter().any(|window| window.allow.contains(&work));
            if when == ApplyPolicy::InWindow && !is_allowed {
                errors.push(FieldError {
                    field: format!("spec.maintenance.apply.{field}"),
                    problem: format!("InWindow, but no window allows {work}: add one, or say Immediately"),
                });
            }
        }
        match read {
            Ok(maintenance) if errors.is_empty() => Ok(Self {
                maintenance,
                apply: given.apply.clone(),
                decisions: given.decisions.clone(),
            }),
            read => {
                let wrong = read.err().into_iter().flatten();
                let wrong = wrong.map(|wrong| FieldError {
                    field: wrong.field,
                    problem: wrong.problem,
                });
                Err(wrong.chain(errors).collect())
            }
        }
    }

    /// What holds while the windows are given wrongly: whatever is to wait for one waits until they are right, or its owner
    /// approves it. The rest goes on.
    pub fn without_windows(given: &pliant_crds::Maintenance) -> Self {
        Self {
            maintenance: Maintenance::default(),
            apply: given.apply.clone(),
            decisions: given.decisions.clone(),
        }
    }

    /// Whether there are windows at all.
    pub fn has_windows(&self) -> bool {
        !self.maintenance.windows().is_empty()
    }

    /// Whether that kind of work waits for windows.
    pub fn is_gated(&self, work: OperationKind) -> bool {
        let mut kinds = kinds(&self.apply).into_iter();
        kinds
            .find(|(_, kind, _)| *kind == work)
            .is_none_or(|(_, _, when)| when == ApplyPolicy::InWindow)
    }

    /// Whether a piece of work may begin now, or when.
    pub fn permit(&self, operation: &Operation, now: Timestamp) -> Permit {
        let decision = self
            .decisions
            .iter()
            .find(|made| made.operation == operation.name);
        if decision.is_some_and(|decision| decision.cancelled) {
            return Permit::Cancelled;
        }
        let earliest = match decision.map(|decision| &decision.not_before) {
            Some(None) if decision.is_some_and(|decision| decision.in_window) => now,
            Some(None) => return Permit::Now,
            Some(Some(not_before)) => not_before.0.max(now),
            None => now,
        };
        let at = match self.is_gated(operation.work) {
            false => Some(earliest),
            true => self
                .maintenance
                .begins(operation.work, operation.expected, earliest),
        };
        match at {
            Some(at) if at <= now => Permit::Now,
            Some(at) => Permit::At(at),
            None => Permit::Never,
        }
    }

    /// The opening that is there now or comes next, whatever it allows.
    pub fn opening(&self, now: Timestamp) -> Option<Opening> {
        self.maintenance.openings(None, now).next()
    }
}

/// What can be done at once or in a window, with the field that says so. Other kinds of work always wait for a window.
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
            work: OperationKind::ModeSwitch,
            reason: String::new(),
            expected: SignedDuration::from_mins(minutes),
        }
    }

    /// Open on Saturdays from 2 to 5 in Berlin, where it is an hour later than by UTC in December.
    fn nights(decisions: Value) -> Schedule {
        let window = json!({"name": "nights", "start": "0 2 * * SAT", "duration": "3h", "timeZone": "Europe/Berlin", "startCutoff": "30m"});
        read(json!({"windows": [window], "apply": {"modeSwitch": "InWindow"}, "decisions": decisions}))
            .expect("right")
    }

    #[test]
    fn work_waits_for_a_window_that_can_hold_it() {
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
            "the cut-off"
        );
        assert_eq!(
            schedule.permit(&switch(120), at("2026-12-19T02:30:00Z")),
            next,
            "too late to end"
        );
        assert_eq!(
            schedule.permit(&switch(240), at("2026-12-18T12:00:00Z")),
            Permit::Never
        );
    }

    #[test]
    fn what_is_not_asked_to_wait_does_not() {
        let now = at("2026-12-18T12:00:00Z");
        assert_eq!(Schedule::default().permit(&switch(5), now), Permit::Now);
        let mut upgrade = switch(5);
        upgrade.work = OperationKind::Upgrade;
        assert_eq!(nights(json!([])).permit(&upgrade, now), Permit::Now);
        upgrade.work = OperationKind::Rebalance;
        assert_eq!(
            Schedule::default().permit(&upgrade, now),
            Permit::Never,
            "without windows"
        );
    }

    #[test]
    fn the_owner_decides_about_single_pieces() {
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
    fn each_mistake_is_named_with_its_field() {
        let errors = read(json!({
            "windows": [
                {"name": "a", "start": "0 2 31 2 *", "duration": "3h"},
                {"name": "b", "start": "0 2 * * *", "duration": "3h", "timeZone": "Mars/Olympus"},
                {"name": "c", "start": "0 2 * * *", "duration": "3h", "allow": ["Split"]}
            ],
            "apply": {"upgrade": "InWindow"}
        }))
        .map(|_| ())
        .expect_err("wrong");
        let fields: Vec<_> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "spec.maintenance.windows[0].start",
                "spec.maintenance.windows[1].timeZone"
            ],
            "the first allows upgrades"
        );
        assert!(errors[1].problem.contains("\"Mars/Olympus\""), "{}", errors[1]);
    }

    #[test]
    fn wrong_windows_hold_back_only_what_is_to_wait_for_them() {
        let given = json!({"windows": [], "apply": {"modeSwitch": "InWindow"}});
        let schedule = Schedule::without_windows(&serde_json::from_value(given).expect("maintenance"));
        let (mut work, now) = (switch(5), at("2026-12-18T12:00:00Z"));
        assert_eq!(schedule.permit(&work, now), Permit::Never);
        work.work = OperationKind::Upgrade;
        assert_eq!(schedule.permit(&work, now), Permit::Now);
    }
}
