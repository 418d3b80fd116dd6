//! Decides what a backup schedule does next, and what it reports. Pure.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use pliant_crds::{
    BackupPhase, PliantBackup, PliantBackupSchedule, PliantBackupScheduleStatus, PliantCluster,
};
use pliant_maintenance::{CronSchedule, WindowError};

use super::retention::{Expired, expired};
use crate::runtime::connection::{self, NotReady};
use crate::runtime::resources::{self, created_at, has_elapsed};

/// How many failed backups stay for inspection.
const FAILED_HISTORY: usize = 3;

#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// The scheduled time to create a backup for. `status` assumes that this succeeds.
    pub(super) due: Option<Timestamp>,
    /// Empty while a backup is unfinished.
    pub(super) expired: Expired<'a>,
    /// Failed backups, whose resources can simply be deleted.
    pub(super) discarded: Vec<&'a PliantBackup>,
    pub(super) is_missed: bool,
    pub(super) is_verification_due: bool,
    pub(super) status: PliantBackupScheduleStatus,
}

/// `backups` have the schedule's label.
pub(super) fn plan<'a>(
    schedule: &PliantBackupSchedule,
    backups: &'a [PliantBackup],
    cluster: Option<&PliantCluster>,
    now: Timestamp,
) -> Plan<'a> {
    let (spec, before) = (&schedule.spec, schedule.status.clone().unwrap_or_default());
    let mut newest_first: Vec<_> = backups
        .iter()
        .filter(|backup| backup.spec.cluster == spec.cluster)
        .collect();
    newest_first.sort_by_key(|backup| std::cmp::Reverse((backup.started_at().cloned(), backup.name_any())));
    let in_phase = |phase| {
        newest_first
            .iter()
            .copied()
            .filter(move |backup| backup.phase() == phase)
    };
    let successes = in_phase(BackupPhase::Completed).filter_map(|backup| backup.status.clone());
    let last_success = successes
        .chain(before.last_success.clone())
        .max_by_key(|status| status.id.clone());

    let cron = parse("schedule", &spec.schedule, &spec.time_zone);
    let verify_cron = spec
        .verify_schedule
        .as_ref()
        .map(|text| parse("verifySchedule", text, &spec.time_zone));
    let last_verification = before.last_verification.clone().filter(|_| verify_cron.is_some());
    let paused = match cluster {
        _ if spec.suspend => Some(("Suspended", "spec.suspend is true".to_owned())),
        Some(cluster) if cluster.spec.hibernated => Some(connection::hibernated(&spec.cluster)),
        Some(cluster) if cluster.is_restoring() => Some(connection::restoring(&spec.cluster)),
        _ => None,
    };
    let missing = cluster
        .is_none()
        .then(|| ("ClusterNotFound", resources::cluster_not_found(&spec.cluster)));
    let not_ready = cron.as_ref().err().cloned().or(paused.clone()).or(missing);
    let is_unchanged = before.observed_generation == schedule.metadata.generation;
    let active_since = paused.is_none().then(|| {
        before
            .active_since
            .clone()
            .filter(|_| is_unchanged)
            .map_or(now, |time| time.0)
    });

    let running = cron.as_ref().ok().filter(|_| not_ready.is_none());
    let last_time = before
        .last_schedule_time
        .as_ref()
        .map_or(created_at(schedule), |time| time.0);
    // One backup at a time. Times that pass meanwhile result in one more backup afterwards.
    let is_idle = newest_first.iter().all(|backup| backup.phase().is_finished());
    let due = running
        .filter(|_| is_idle)
        .and_then(|cron| cron.last_between(last_time, now));

    let succeeded_at = last_success
        .as_ref()
        .and_then(|status| Some(status.started_at.as_ref()?.0));
    let last_finished = newest_first
        .iter()
        .copied()
        .find(|backup| backup.phase().is_finished());
    let missed = active_since.and_then(|since| match (&cron, last_finished) {
        (Err(invalid), _) => Some(invalid.clone()),
        (_, Some(backup)) if backup.phase() == BackupPhase::Failed => {
            let error = backup.status.as_ref().and_then(|status| status.message.as_deref());
            Some(("BackupFailed", format!("{} failed: {}", backup.name_any(), error.unwrap_or_default())))
        }
        (Ok(cron), _) => {
            let expected = cron.after(succeeded_at.map_or(since, |at| at.max(since)))?;
            let message = format!("no backup has completed within spec.deadline ({}) of {expected}; see kubectl get pliantbackups -o wide", spec.deadline);
            has_elapsed(&spec.deadline, expected, now).then_some(("Overdue", message))
        }
    });

    let unverified = match (&verify_cron, &last_verification) {
        (Some(Err(invalid)), _) => Some(invalid.clone()),
        (_, Some(last)) if !last.succeeded => Some((
            "VerificationFailed",
            format!("the test of a restore failed: {}", last.message),
        )),
        _ => None,
    };
    let missed = missed.or(unverified.filter(|_| paused.is_none()));
    let verified_at = last_verification
        .as_ref()
        .map_or(created_at(schedule), |last| last.finished_at.0);
    // A restore is refused for a while after a database is created, so a failed test is repeated.
    let is_retry_due = last_verification.as_ref().is_some_and(|last| !last.succeeded)
        && has_elapsed(&spec.deadline, verified_at, now);
    let scheduled = verify_cron.and_then(|cron| cron.ok()?.last_between(verified_at, now));
    let is_verification_due =
        running.is_some() && last_success.is_some() && (is_retry_due || scheduled.is_some());

    let ready = match &not_ready {
        Some((reason, message)) => ("False", *reason, message.as_str()),
        None => ("True", "Scheduled", "backups are created on schedule"),
    };
    let missed_update = match (&missed, &paused) {
        (Some((reason, message)), _) => ("True", *reason, message.as_str()),
        (None, Some((reason, message))) => ("False", *reason, message.as_str()),
        (None, None) => ("False", "OnSchedule", "no backup has failed or is overdue"),
    };
    let completed = |is_own| {
        let completed = in_phase(BackupPhase::Completed);
        Vec::from_iter(completed.filter(|backup| is_of_cluster(backup, cluster) == Some(is_own)))
    };
    let foreign = describe_foreign(&completed(false));
    let foreign = foreign
        .as_deref()
        .map(|message| ("ForeignBackups", ("True", "OtherClusterId", message)));
    let conditions = [("Ready", ready), ("BackupMissed", missed_update)]
        .into_iter()
        .chain(foreign);
    let conditions = conditions
        .map(|(type_, update)| resources::condition(schedule, &before.conditions, type_, update, now));
    Plan {
        due,
        expired: running
            .filter(|_| is_idle)
            .map(|_| expired(schedule, &completed(true), now))
            .unwrap_or_default(),
        discarded: in_phase(BackupPhase::Failed).skip(FAILED_HISTORY).collect(),
        is_missed: missed.is_some(),
        is_verification_due,
        status: PliantBackupScheduleStatus {
            observed_generation: schedule.metadata.generation,
            conditions: conditions.collect(),
            active_since: active_since.map(Time),
            last_schedule_time: due.map(Time).or(before.last_schedule_time),
            next_schedule_time: running.and_then(|cron| cron.after(now)).map(Time),
            last_success,
            last_verification,
            ..PliantBackupScheduleStatus::default()
        },
    }
}

/// Whether a backup has the data of this cluster, and not of an earlier one with its name. `None` until it has an id.
fn is_of_cluster(backup: &PliantBackup, cluster: Option<&PliantCluster>) -> Option<bool> {
    let (status, cluster) = (backup.status.as_ref()?, cluster?);
    let id = cluster.status.as_ref()?.cluster.as_ref()?;
    Some(match &status.cluster_id {
        Some(recorded) => recorded == id,
        // Version 0.1.1 records no id. A PliantCluster keeps its id for as long as it exists.
        None => status.started_at.as_ref()?.0 > created_at(cluster),
    })
}

fn describe_foreign(newest_first: &[&PliantBackup]) -> Option<String> {
    let newest = newest_first.first()?;
    Some(format!(
        "retention keeps the backups of earlier clusters named {} ({} in total). If data is missing, restore the newest \
         with spec.bootstrap.backup.id: {}. To discard them, run kubectl pliant backups with --delete",
        newest.spec.cluster,
        newest_first.len(),
        newest.status.as_ref()?.id.as_ref()?,
    ))
}

fn parse(field: &str, cron: &str, zone: &str) -> Result<CronSchedule, NotReady> {
    CronSchedule::new(cron, zone).map_err(|error| {
        let field = if matches!(error, WindowError::TimeZone(_)) {
            "timeZone"
        } else {
            field
        };
        ("InvalidSpec", format!("spec.{field}: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::samples;

    /// A time in December 2026, such as `"02T01:00"`.
    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}:00Z").parse().expect("a time")
    }

    /// Daily at 01:00 UTC, and active since the first of the month.
    fn schedule(changes: Value) -> PliantBackupSchedule {
        let mut spec = json!({"cluster": "shop", "schedule": "0 2 * * *", "timeZone": "Europe/Berlin", "destination": {"url": "s3://b"}});
        spec.as_object_mut()
            .expect("a map")
            .extend(changes.as_object().cloned().expect("a map"));
        let metadata = json!({"name": "nightly", "generation": 1, "creationTimestamp": at("01T12:00")});
        let status = json!({"observedGeneration": 1, "activeSince": at("01T12:00")});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status}))
            .expect("a schedule")
    }

    fn backup(day: u8, phase: &str, url: &str) -> PliantBackup {
        let (name, time) = (format!("{day:02}"), at(&format!("{day:02}T01:00")));
        serde_json::from_value(json!({
            "metadata": {"name": name, "creationTimestamp": time},
            "spec": {"cluster": "shop", "destination": {"url": url}},
            "status": {"phase": phase, "id": name, "startedAt": time, "message": "denied"},
        }))
        .expect("a backup")
    }

    fn cluster(id: Option<&str>, created: &str) -> PliantCluster {
        let mut cluster = samples::cluster();
        cluster.metadata.creation_timestamp = Some(Time(at(created)));
        cluster.status.get_or_insert_default().cluster = id.map(Into::into);
        cluster
    }

    fn awake() -> PliantCluster {
        cluster(Some("a"), "01T00:00")
    }

    fn hibernated() -> PliantCluster {
        let mut cluster = awake();
        cluster.spec.hibernated = true;
        cluster
    }

    fn reasons<'a>(plan: &'a Plan<'_>) -> Vec<&'a str> {
        plan.status
            .conditions
            .iter()
            .map(|condition| condition.reason.as_str())
            .collect()
    }

    #[test]
    fn creates_one_backup_for_the_latest_due_time_in_the_time_zone() {
        let mut schedule = schedule(json!({}));
        let due = |schedule: &_, backups: &[_], now| plan(schedule, backups, Some(&awake()), at(now)).due;
        assert_eq!(due(&schedule, &[], "02T00:59"), None);
        assert_eq!(due(&schedule, &[], "02T01:00"), Some(at("02T01:00")));
        assert_eq!(due(&schedule, &[], "20T15:00"), Some(at("20T01:00")));
        assert_eq!(
            due(&schedule, &[backup(2, "Running", "s3://b")], "20T15:00"),
            None
        );
        schedule.status = Some(plan(&schedule, &[], Some(&awake()), at("20T15:00")).status);
        assert_eq!(due(&schedule, &[], "21T00:59"), None);
    }

    #[test]
    fn failed_or_overdue_backup_is_missed_until_the_next_success() {
        let schedule = schedule(json!({}));
        let [done, failed, later] = [(2, "Completed"), (3, "Failed"), (4, "Completed")]
            .map(|(day, phase)| backup(day, phase, "s3://b"));
        for (backups, now, reason) in [
            (vec![], "02T01:59", "OnSchedule"),
            (vec![], "02T02:00", "Overdue"),
            (vec![done.clone()], "03T01:59", "OnSchedule"),
            (vec![done.clone()], "03T02:00", "Overdue"),
            (vec![done.clone(), failed.clone()], "03T01:01", "BackupFailed"),
            (vec![done, failed, later], "04T05:00", "OnSchedule"),
        ] {
            let plan = plan(&schedule, &backups, Some(&awake()), at(now));
            assert_eq!(
                (reasons(&plan)[1], plan.is_missed),
                (reason, reason != "OnSchedule"),
                "{now}"
            );
        }
    }

    #[test]
    fn verification_is_due_until_it_has_a_result_and_its_failure_is_reported() {
        let (mut schedule, done) = (
            schedule(json!({"verifySchedule": "0 1 * * *"})),
            [backup(2, "Completed", "s3://b")],
        );
        assert!(!plan(&schedule, &[], Some(&awake()), at("02T01:30")).is_verification_due);
        assert!(plan(&schedule, &done, Some(&awake()), at("02T01:30")).is_verification_due);
        for (succeeded, reason) in [(true, "OnSchedule"), (false, "VerificationFailed")] {
            let last = json!({"finishedAt": at("02T01:20"), "succeeded": succeeded, "message": ""});
            schedule.status.get_or_insert_default().last_verification =
                serde_json::from_value(last).expect("a result");
            assert_eq!(
                plan(&schedule, &done, Some(&awake()), at("02T02:20")).is_verification_due,
                !succeeded
            );
            let plan = plan(&schedule, &done, Some(&awake()), at("02T01:30"));
            assert_eq!((reasons(&plan)[1], plan.is_verification_due), (reason, false));
        }
    }

    #[test]
    fn pauses_miss_nothing_but_errors_do() {
        let mut restoring = awake();
        restoring.status.get_or_insert_default().restore = Some(Default::default());
        for (changes, cluster, expected) in [
            (json!({}), Some(&restoring), ["ClusterRestoring"; 2]),
            (
                json!({"suspend": true}),
                Some(&awake()),
                ["Suspended", "Suspended"],
            ),
            (
                json!({}),
                Some(&hibernated()),
                ["ClusterHibernated", "ClusterHibernated"],
            ),
            (json!({}), None, ["ClusterNotFound", "Overdue"]),
            (
                json!({"timeZone": "Berlin"}),
                Some(&awake()),
                ["InvalidSpec", "InvalidSpec"],
            ),
        ] {
            let plan = plan(&schedule(changes), &[], cluster, at("09T12:00"));
            assert_eq!((reasons(&plan), plan.due), (expected.to_vec(), None));
        }
        let mut schedule = schedule(json!({}));
        schedule.status = Some(plan(&schedule, &[], Some(&hibernated()), at("09T12:00")).status);
        let resumed = plan(&schedule, &[], Some(&awake()), at("09T13:00"));
        assert!(!resumed.is_missed && resumed.due.is_some());
    }

    #[test]
    fn retention_keeps_the_newest_success_and_other_destinations() {
        let mut backups = vec![backup(1, "Completed", "s3://old")];
        backups.extend([2, 3, 4].map(|day| backup(day, "Completed", "s3://b")));
        backups.extend([5, 6, 7, 8].map(|day| backup(day, "Failed", "s3://b")));
        for (retention, expected) in [
            (json!(null), &[][..]),
            (json!({"count": 2}), &["02"]),
            (json!({"count": 3, "maxAge": "168h"}), &["02"]),
            (json!({"maxAge": "1h"}), &["02", "03"]),
        ] {
            let plan = plan(
                &schedule(json!({"retention": retention})),
                &backups,
                Some(&awake()),
                at("09T12:00"),
            );
            let names =
                |backups: &[&PliantBackup]| Vec::from_iter(backups.iter().map(|backup| backup.name_any()));
            assert_eq!(names(&plan.expired.backups), expected);
            assert_eq!(names(&plan.discarded), ["05"]);
        }
    }

    #[test]
    fn retention_keeps_and_reports_the_backups_of_other_cluster_ids() {
        let schedule = schedule(json!({"retention": {"count": 1, "maxAge": "1h"}}));
        // The PliantCluster is created again between the second backup and the third.
        let (a, b) = (Some("a"), Some("b"));
        for (recorded, current, expired, foreign) in [
            ([a, a, b, b], b, &["04"][..], true),
            ([None, None, None, b], b, &["04"], true),
            ([a, a, a, a], a, &["02", "03", "04"], false),
            ([a, a, a, a], None, &[], false),
        ] {
            let backups = Vec::from_iter((2..).zip(recorded).map(|(day, id)| {
                let mut backup = backup(day, "Completed", "s3://b");
                backup.status.get_or_insert_default().cluster_id = id.map(Into::into);
                backup
            }));
            let plan = plan(
                &schedule,
                &backups,
                Some(&cluster(current, "03T12:00")),
                at("09T12:00"),
            );
            assert_eq!(
                Vec::from_iter(plan.expired.backups.iter().map(|backup| backup.name_any())),
                expired
            );
            let condition = plan.status.conditions.get(2);
            assert_eq!(
                condition.map(|found| found.message.contains("backup.id: 03")),
                foreign.then_some(true)
            );
        }
    }
}
