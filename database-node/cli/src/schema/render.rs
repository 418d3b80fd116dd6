//! Renders reports and statuses as text.

use pliantdb_query::admin::{Progress, Report, State, Status, ViewState};

use crate::failure::Failure;
use crate::output::{Output, one_line, printable};

pub(super) fn print_report(report: &Report, with_samples: bool, out: Output) -> Result<(), Failure> {
    for warning in &report.warnings {
        out.warning(&printable(warning));
    }
    out.untrusted_result(&self::report(report, with_samples), report)
}

fn report(report: &Report, with_samples: bool) -> String {
    let mut lines = report.changes.clone();
    for sample in report.samples.iter().filter(|_| with_samples) {
        lines.push(format!("{} {:?}", sample.collection, sample.id));
        lines.push(format!("  before: {}", one_line(sample.before.get())));
        lines.push(format!("  after:  {}", one_line(sample.after.get())));
    }
    lines.extend(report.invalid.iter().map(ToString::to_string));
    lines.push(match (report.applied, report.changes.is_empty()) {
        (true, _) => format!("applied version {}", report.version),
        (false, true) => format!("version {} is unchanged", report.version),
        (false, false) => "dry run: nothing was changed".to_owned(),
    });
    lines.join("\n")
}

/// `now` is in milliseconds since the Unix epoch.
pub(super) fn status(status: &Status, now: u64) -> String {
    let mut lines = vec![match (status.state, status.version, status.next_version) {
        (state, Some(version), Some(next)) => format!("{state:?}: versions {version} and {next} are served"),
        (state, Some(version), None) => format!("{state:?}: version {version} is served"),
        (state, None, _) => format!("{state:?}: the database has no declared schema"),
    }];
    for state in [ViewState::Failed, ViewState::Building, ViewState::Ready] {
        lines.extend(views(status, state));
    }
    lines.extend(status.invalid.iter().map(ToString::to_string));
    lines.extend(status.convert_until.map(|until| match until.checked_sub(now) {
        None | Some(0) => "the conversion is paused; resume it with schema convert".to_owned(),
        Some(millis) => format!("the conversion pauses in {} s", millis.div_ceil(1000)),
    }));
    if status.state == State::Migrating {
        lines.push("end the migration with schema confirm or schema rollback".to_owned());
    }
    lines.join("\n")
}

/// One line for each index, check and conversion in this state.
pub(super) fn views(status: &Status, state: ViewState) -> Vec<String> {
    let all = status
        .indexes
        .iter()
        .chain(&status.checks)
        .chain(&status.conversions);
    all.filter(|view| view.state == state).map(progress).collect()
}

fn progress(view: &Progress) -> String {
    let state = match view.state {
        ViewState::Ready => "ready".to_owned(),
        ViewState::Building => format!("{}%, {} documents", view.percent, view.documents),
        ViewState::Failed => format!("failed: {}", view.error.as_deref().unwrap_or_default()),
    };
    format!("{} {}: {state}", view.collection, view.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_shows_progress_and_a_paused_conversion() {
        let converting = Status {
            state: State::Converting,
            version: Some(2),
            conversions: vec![Progress {
                collection: "orders".parse().unwrap(),
                name: "conversion".to_owned(),
                state: ViewState::Building,
                documents: 70,
                percent: 25,
                error: None,
            }],
            convert_until: Some(5000),
            ..Status::default()
        };
        assert_eq!(
            status(&converting, 3000),
            "Converting: version 2 is served\norders conversion: 25%, 70 documents\nthe conversion pauses in 2 s"
        );
        assert!(status(&converting, 5000).contains("is paused"));
    }

    #[test]
    fn report_shows_samples_only_on_request() {
        let json = r#"{"applied": false, "version": 2, "changes": ["add x"], "warnings": [], "invalid": [],
            "samples": [{"collection": "a", "id": "1", "before": {"x":
1}, "after": {"y":1}}]}"#;
        let diff: Report = serde_json::from_str(json).unwrap();
        assert_eq!(report(&diff, false), "add x\ndry run: nothing was changed");
        assert!(report(&diff, true).contains("\n  before: {\"x\": 1}\n  after:  {\"y\":1}\n"));
    }
}
