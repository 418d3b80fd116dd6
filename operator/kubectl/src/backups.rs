//! What a cluster can be restored to, according to its backup schedules.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::ListParams;
use pliant_crds::{ArchiveGap, PliantBackupSchedule, RecoverableRange};
use serde::Serialize;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::table;

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ScheduleView {
    schedule: String,
    last_backup: Option<Time>,
    recoverable: Option<RecoverableRange>,
    archive_lag_seconds: Option<i64>,
    last_gap: Option<ArchiveGap>,
    /// Why the archive is not up to date.
    problem: Option<String>,
}

pub(crate) async fn schedules(access: &Access, cluster: &str) -> Result<Vec<PliantBackupSchedule>, Failure> {
    let mut schedules = access
        .api::<PliantBackupSchedule>()
        .list(&ListParams::default())
        .await?
        .items;
    schedules.retain(|schedule| schedule.spec.cluster == cluster);
    Ok(schedules)
}

/// The schedule with the `wanted` name, or else the only one.
pub(crate) fn choose<'a>(
    schedules: &'a [PliantBackupSchedule],
    cluster: &str,
    wanted: Option<&str>,
) -> Result<&'a PliantBackupSchedule, Failure> {
    let matching = schedules
        .iter()
        .filter(|schedule| wanted.is_none_or(|name| name == schedule.name_any()));
    match Vec::from_iter(matching)[..] {
        [only] => Ok(only),
        _ if schedules.is_empty() => Err(Failure::usage(format!(
            "{cluster} has no PliantBackupSchedule; create one"
        ))),
        _ => Err(Failure::usage(format!(
            "pass --schedule with one of the schedules of {cluster}: {}",
            Vec::from_iter(schedules.iter().map(ResourceExt::name_any)).join(", ")
        ))),
    }
}

pub(crate) async fn read(access: &Access, cluster: &str) -> Result<Vec<ScheduleView>, Failure> {
    Ok(schedules(access, cluster)
        .await?
        .into_iter()
        .map(ScheduleView::new)
        .collect())
}

impl ScheduleView {
    fn new(schedule: PliantBackupSchedule) -> Self {
        let (name, status) = (schedule.name_any(), schedule.status.unwrap_or_default());
        let problem = status
            .conditions
            .iter()
            .find(|found| found.type_ == "Archiving" && found.status != "True");
        Self {
            schedule: name,
            problem: problem.map(|found| format!("{}: {}", found.reason, found.message)),
            last_backup: status.last_success.and_then(|backup| backup.started_at),
            recoverable: status.recoverable,
            archive_lag_seconds: status.archive_lag_seconds,
            last_gap: status.last_gap,
        }
    }

    /// Times are in UTC, as `spec.bootstrap.backup.time` takes them.
    fn row(&self) -> [String; 5] {
        let range = self.recoverable.as_ref();
        [
            Some(self.schedule.clone()),
            self.last_backup.as_ref().map(|time| time.0.to_string()),
            range.map(|range| range.from.0.to_string()),
            range.map(|range| range.until.0.to_string()),
            self.archive_lag_seconds
                .map(|lag| format!("{:#}", SignedDuration::from_secs(lag))),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".into()))
    }
}

/// `None` without a schedule.
pub(crate) fn text(schedules: &[ScheduleView]) -> Option<String> {
    let headings = ["SCHEDULE", "LAST BACKUP", "RECOVERABLE FROM", "UNTIL", "LAG"];
    let mut lines = vec![table(headings, schedules.iter().map(ScheduleView::row))];
    for view in schedules {
        let gap = view.last_gap.as_ref();
        let gap = gap.map(|gap| format!("gap in database {} at {}: {}", gap.database, gap.at.0, gap.reason));
        lines.extend(
            view.problem
                .iter()
                .chain(&gap)
                .map(|note| format!("{}: {note}", view.schedule)),
        );
    }
    (!schedules.is_empty()).then(|| lines.join("\n"))
}
