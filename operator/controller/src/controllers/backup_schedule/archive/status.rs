//! The `Archiving` condition, the recoverable range and the lag. Pure.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use pliant_crds::{ArchiveGap, PliantBackupSchedule, PliantBackupScheduleStatus, RecoverableRange};

use super::Archive;
use crate::controllers::backup::messages::with_fields;
use crate::nodes::ArchiverReport;
use crate::runtime::resources;

const CONDITION: &str = "Archiving";
/// The tolerated lag, in addition to two intervals.
const LAG_SECONDS: u64 = 60;
/// These reasons raise no alert, however long they last.
const HEALTHY_REASONS: [&str; 4] = ["UpToDate", "TakingBase", "ClusterHibernated", "ClusterRestoring"];

/// The stored condition.
pub(super) fn condition(schedule: &PliantBackupSchedule) -> Option<&Condition> {
    schedule
        .status
        .as_ref()?
        .conditions
        .iter()
        .find(|found| found.type_ == CONDITION)
}

/// Adds the archive to a new `status`. Returns whether it is failing, unless it is disabled.
pub(in crate::controllers::backup_schedule) fn add(
    status: &mut PliantBackupScheduleStatus,
    schedule: &PliantBackupSchedule,
    archive: Archive,
    now: Timestamp,
) -> Option<bool> {
    let before = schedule.status.clone().unwrap_or_default();
    let (reason, message) = match archive {
        Archive::Disabled => return None,
        Archive::Stopping(message) => ("Stopping", message),
        // The stored archive outlasts its archiver and its cluster.
        Archive::Inactive(reason) => {
            (status.recoverable, status.last_gap) = (before.recoverable, before.last_gap);
            reason
        }
        // A restarted archiver knows no range while its store is unreachable.
        Archive::Reported(ArchiverReport {
            recoverable: None,
            last_gap: None,
            error: Some(error),
            ..
        }) => {
            (status.recoverable, status.last_gap) = (before.recoverable, before.last_gap);
            ("ArchiveFailed", with_fields(&error))
        }
        Archive::Reported(report) => {
            status.recoverable = report.recoverable.as_ref().and_then(whole_seconds);
            status.archive_lag_seconds = Some(report.lag_seconds as i64);
            status.last_gap = report.last_gap.clone().map(|gap| ArchiveGap {
                at: second(gap.at.0.as_second()),
                ..gap
            });
            assess(schedule, &report, status.recoverable.is_some())
        }
    };
    let update = (
        if reason == "UpToDate" { "True" } else { "False" },
        reason,
        message.as_str(),
    );
    let condition = resources::condition(schedule, &before.conditions, CONDITION, update, now);
    let since = status
        .recoverable
        .as_ref()
        .map_or(condition.last_transition_time.0, |range| range.until.0);
    status.conditions.push(condition);
    let is_failing = schedule.spec.archive().is_some() && !HEALTHY_REASONS.contains(&reason);
    if is_failing && status.archive_lag_seconds.is_none() {
        status.archive_lag_seconds = Some(now.duration_since(since).as_secs().max(0));
    }
    Some(is_failing)
}

fn assess(
    schedule: &PliantBackupSchedule,
    report: &ArchiverReport,
    has_range: bool,
) -> (&'static str, String) {
    let interval = schedule
        .spec
        .archive()
        .and_then(|settings| settings.interval.seconds().ok());
    let limit = LAG_SECONDS + 2 * interval.unwrap_or_default();
    match &report.error {
        Some(error) => ("ArchiveFailed", with_fields(error)),
        None if !has_range => (
            "TakingBase",
            "no time is recoverable until every database has a base backup".into(),
        ),
        None if report.lag_seconds > limit as f64 => (
            "Lagging",
            format!("the archive is more than {limit} seconds behind; see status.archiveLagSeconds"),
        ),
        None => ("UpToDate", "writes are archived; see status.recoverable".into()),
    }
}

/// The API server stores whole seconds. Rounding inwards keeps both ends recoverable.
fn whole_seconds(range: &RecoverableRange) -> Option<RecoverableRange> {
    let from = range.from.0.as_second() + i64::from(range.from.0.subsec_nanosecond() > 0);
    let until = range.until.0.as_second();
    (from <= until).then(|| RecoverableRange {
        from: second(from),
        until: second(until),
    })
}

fn second(since_epoch: i64) -> Time {
    Time(Timestamp::from_second(since_epoch).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(before: &Value, archive: Archive) -> (Value, Option<bool>) {
        let spec = json!({"cluster": "shop", "schedule": "@daily", "destination": {}, "continuous": {"enabled": true}});
        let schedule = json!({"metadata": {}, "spec": spec, "status": before});
        let schedule: PliantBackupSchedule = serde_json::from_value(schedule).expect("a schedule");
        let mut status = PliantBackupScheduleStatus::default();
        let is_failing = add(&mut status, &schedule, archive, second(600).0);
        (json!(status), is_failing)
    }

    fn report(until: &str, lag: u32, error: Option<&str>) -> Archive {
        let range =
            json!({"from": "1970-01-01T00:00:01.200Z", "until": format!("1970-01-01T00:00:{until}Z")});
        let report = json!({"recoverable": range, "lagSeconds": lag, "error": error});
        Archive::Reported(serde_json::from_value(report).expect("a report"))
    }

    #[test]
    fn errors_and_lag_fail_the_archive_but_the_first_base_does_not() {
        for (archive, reason, expected) in [
            (report("09.900", 80, None), "UpToDate", false),
            (report("09.900", 81, None), "Lagging", true),
            (report("09.900", 1, Some("denied")), "ArchiveFailed", true),
            (report("01.900", 500, None), "TakingBase", false),
        ] {
            let (status, is_failing) = status(&Value::Null, archive);
            assert_eq!(status["conditions"][0]["reason"], reason);
            assert_eq!(is_failing, Some(expected), "{reason}");
        }
    }

    #[test]
    fn range_is_rounded_inwards_and_outlasts_the_archiver_while_the_lag_grows() {
        let (before, _) = status(&Value::Null, report("09.900", 1, None));
        let (after, is_failing) = status(&before, Archive::Inactive(("ClusterNotFound", String::new())));
        assert_eq!(
            after["recoverable"],
            json!({"from": second(2), "until": second(9)})
        );
        assert_eq!(
            (after["archiveLagSeconds"].as_i64(), is_failing),
            (Some(591), Some(true))
        );
        assert_eq!(status(&after, Archive::Disabled), (json!({}), None));
    }
}
