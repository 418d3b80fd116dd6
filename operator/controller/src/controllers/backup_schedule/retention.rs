//! Decides which backups of a schedule have expired. Pure.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pliant_crds::{Duration, PliantBackup, PliantBackupSchedule};

use crate::runtime::resources::has_elapsed;

#[derive(Debug, Default)]
pub(super) struct Expired<'a> {
    /// Oldest first.
    pub(super) backups: Vec<&'a PliantBackup>,
    /// The id of the backup that a restore to the start of the recovery window needs.
    pub(super) archive_from: Option<&'a str>,
}

/// `newest_first` are completed. Backups in an earlier destination are left alone, because the schedule no longer has its
/// credentials.
pub(super) fn expired<'a>(
    schedule: &PliantBackupSchedule,
    newest_first: &[&'a PliantBackup],
    now: Timestamp,
) -> Expired<'a> {
    let Some(retention) = &schedule.spec.retention else {
        return Expired::default();
    };
    let mut own = newest_first.to_vec();
    own.retain(|backup| backup.spec.destination.address() == schedule.spec.destination.address());
    let is_older =
        |time: Option<&Time>, age: &Duration| time.is_some_and(|Time(time)| has_elapsed(age, *time, now));
    // A backup has the state of some time before its end.
    let base = retention.recovery_window.as_ref().map(|window| {
        let finished_at = |backup: &'a PliantBackup| backup.status.as_ref()?.finished_at.as_ref();
        own.iter()
            .position(|backup| is_older(finished_at(backup), window))
    });
    let needed = base.map_or(1, |base| base.map_or(own.len(), |base| base + 1));
    let exceeds_limits = |newer: i32, backup: &PliantBackup| match (retention.count, &retention.max_age) {
        (None, None) => true,
        (count, age) => {
            count.is_some_and(|count| newer >= count)
                || age.as_ref().is_some_and(|age| is_older(backup.started_at(), age))
        }
    };
    let expired = (0..)
        .zip(&own)
        .skip(needed)
        .filter(|(newer, backup)| exceeds_limits(*newer, backup));
    let mut backups = Vec::from_iter(expired.map(|(_, backup)| *backup));
    backups.reverse();
    // The archive may be that of another schedule, with a longer window.
    let base = base.flatten().filter(|_| schedule.spec.archive().is_some());
    Expired {
        backups,
        archive_from: base.and_then(|base| own[base].status.as_ref()?.id.as_deref()),
    }
}

#[cfg(test)]
mod tests {
    use kube::ResourceExt;
    use serde_json::json;

    use super::*;

    #[test]
    fn recovery_window_keeps_the_backup_before_its_start() {
        let destination = json!({"url": "s3://b"});
        // The resources were all restored on the sixth.
        let backups = [5, 4, 3, 2, 1].map(|day| {
            let time = |hour| format!("2026-12-0{day}T0{hour}:00:00Z");
            let backup = json!({
                "metadata": {"name": day.to_string(), "creationTimestamp": "2026-12-06T00:00:00Z"},
                "spec": {"cluster": "shop", "destination": destination},
                "status": {"phase": "Completed", "id": day.to_string(), "startedAt": time(1), "finishedAt": time(3)},
            });
            serde_json::from_value::<PliantBackup>(backup).expect("a backup")
        });
        for (retention, names, archive_from) in [
            (json!({"recoveryWindow": "1d23h"}), "123", Some("4")),
            (json!({"recoveryWindow": "2d"}), "12", Some("3")),
            (
                json!({"recoveryWindow": "2d", "maxAge": "1h", "count": 1}),
                "12",
                Some("3"),
            ),
            (json!({"recoveryWindow": "2d", "count": 4}), "1", Some("3")),
            (json!({"recoveryWindow": "30d", "count": 1}), "", None),
            (json!({"maxAge": "3d"}), "123", None),
        ] {
            let spec = json!({
                "cluster": "shop", "schedule": "@daily", "destination": destination,
                "retention": retention, "continuous": {"enabled": true},
            });
            let schedule = serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("a schedule");
            let found = expired(
                &schedule,
                &backups.each_ref(),
                "2026-12-06T02:00:00Z".parse().expect("a time"),
            );
            let found_names = String::from_iter(found.backups.iter().map(|backup| backup.name_any()));
            assert_eq!(
                (found_names.as_str(), found.archive_from),
                (names, archive_from),
                "{retention}"
            );
        }
    }
}
