//! `PliantBackupSchedule`: recurring backups, their retention and the continuous archive.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::backup::default_timeout;
use crate::duration::cel_seconds;
use crate::{BackupLocation, Duration, PliantBackupStatus, Quantity};

/// The label with which a schedule marks its backups. Retention applies only to those.
pub const SCHEDULE_LABEL: &str = "pliantdb.dev/schedule";

/// The entry of [`PliantBackupSchedule::job_template`] with the destination and its Job, as a JSON array.
pub const JOB_TEMPLATE_KEY: &str = "job.json";

/// When and where to back up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantBackupSchedule",
    namespaced,
    derive = "PartialEq",
    doc = "Creates PliantBackups on a schedule, and deletes the expired ones. Deleting this resource keeps its backups.",
    status = "PliantBackupScheduleStatus",
    shortname = "plbs",
    category = "pliant",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster", description = "The PliantCluster"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule", description = "The cron schedule"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason", description = "The reason of the Ready condition"),
    printcolumn(name = "Missed", type_ = "string", json_path = ".status.conditions[?(@.type==\"BackupMissed\")].status", description = "Whether a backup has failed or is overdue"),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccess.finishedAt", description = "The age of the newest completed backup"),
    printcolumn(name = "Size", type_ = "string", json_path = ".status.lastSuccess.size", description = "Its size"),
    printcolumn(name = "Duration", type_ = "string", json_path = ".status.lastSuccess.duration", description = "How long it took"),
    printcolumn(name = "Recoverable from", type_ = "string", json_path = ".status.recoverable.from", description = "The earliest recoverable time", priority = 1),
    printcolumn(name = "Recoverable until", type_ = "string", json_path = ".status.recoverable.until", description = "The latest recoverable time", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 43")
        .message("metadata.name must have at most 43 characters, because the names of backups and Jobs are derived from it")
)]
#[x_kube(validation = Rule::new("self.cluster == oldSelf.cluster").message("cluster is immutable: create another PliantBackupSchedule"))]
pub struct PliantBackupScheduleSpec {
    /// The PliantCluster, in the same namespace. Immutable.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,

    /// Five cron fields (minute, hour, day of the month, month, day of the week), such as "0 2 * * *", or a macro such
    /// as @daily.
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(
        validation = Rule::new("self.matches('^ *(@[A-Za-z]+|[^ ]+( +[^ ]+){4}) *$')")
            .message("schedule must have five fields (minute, hour, day of the month, month, day of the week), such as \"0 2 * * *\"")
    )]
    pub schedule: String,

    /// The IANA time zone of the schedule, such as Europe/Berlin.
    #[serde(default = "default_time_zone")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: String,

    /// Where the backups are stored.
    pub destination: BackupLocation,

    /// Which of this schedule's backups are deleted. By default, none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<BackupRetention>,

    /// The BackupMissed condition becomes true if no backup has completed this long after a scheduled time.
    #[serde(default = "default_deadline")]
    pub deadline: Duration,

    /// A backup fails if it has not completed after this long.
    #[serde(default = "default_timeout")]
    pub timeout: Duration,

    /// If true, each backup is read back and its checksums are verified. A damaged backup fails, and expires no other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verify: bool,

    /// When a Job tests a restore of the cluster's latest state, in the notation of schedule. It decrypts and decodes all that
    /// the restore needs from the backups and the archive, and stores nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub verify_schedule: Option<String>,

    /// Archives every write to the destination, for point-in-time recovery. Only one schedule of a cluster can do so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continuous: Option<Continuous>,

    /// If true, no backup is created or deleted. Continuous archiving is unaffected.
    #[serde(default)]
    pub suspend: bool,
}

impl PliantBackupSchedule {
    /// The name of the ConfigMap with a Job that can reach the destination.
    pub fn job_template(&self) -> String {
        format!("{}-backup-job", self.metadata.name.as_deref().unwrap_or_default())
    }
}

impl PliantBackupScheduleSpec {
    /// The settings of the continuous archive, if it is enabled.
    pub fn archive(&self) -> Option<&Continuous> {
        self.continuous.as_ref().filter(|continuous| continuous.enabled)
    }
}

/// The continuous archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Continuous {
    /// Whether writes are archived. Disabling it keeps the stored archive.
    pub enabled: bool,

    /// How often new writes are uploaded, from 1s to 5m. A disaster loses about this much.
    #[serde(default = "default_interval")]
    #[x_kube(validation = Rule::new(format!("{0} >= 1 && {0} <= 300", cel_seconds("self")))
        .message("interval must be between 1s and 5m"))]
    pub interval: Duration,

    /// The size of unarchived writes that the nodes keep for each database. Beyond it, the archive gets a gap. Defaults
    /// to 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_backlog: Option<Quantity>,
}

fn default_interval() -> Duration {
    Duration("10s".into())
}

fn default_time_zone() -> String {
    "UTC".into()
}

fn default_deadline() -> Duration {
    Duration("1h".into())
}

/// A backup is deleted when it exceeds count or maxAge, unless the recovery window needs it. The newest completed backup is always kept, and so are the
/// backups of earlier clusters with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.count) || has(self.maxAge) || has(self.recoveryWindow)").message("set recoveryWindow, count or maxAge"))]
pub struct BackupRetention {
    /// The number of completed backups to keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub count: Option<i32>,

    /// How long to keep a backup, such as 30d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age: Option<Duration>,

    /// How far back a restore must reach, such as 30d. The backups in that time and the last one before it are kept. Without
    /// count and maxAge, older ones are deleted. Each deletion also frees the archive before that backup, even if older
    /// backups remain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_window: Option<Duration>,
}

/// The observed state of the schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantBackupScheduleStatus {
    /// The generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Ready, BackupMissed, ForeignBackups, RetentionFailed with spec.retention, and Archiving with spec.continuous.
    /// docs/reference/conditions.md lists their reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,

    /// When the schedule was last changed or resumed. Earlier times do not count as missed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_since: Option<Time>,

    /// The latest scheduled time for which a backup was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<Time>,

    /// The next scheduled time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<Time>,

    /// The status of the newest completed backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<PliantBackupStatus>,

    /// The result of the last test of spec.verifySchedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verification: Option<Verification>,

    /// The newest unbroken range of times to which the whole cluster can be restored, as the archiver last reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<RecoverableRange>,

    /// How many seconds the archive is behind the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_lag_seconds: Option<i64>,

    /// The latest break in the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_gap: Option<ArchiveGap>,
}

/// The test of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// When it ended.
    pub finished_at: Time,
    /// Whether the data can be restored.
    pub succeeded: bool,
    /// The tested state, or the error.
    pub message: String,
}

/// A range of recoverable times, including both ends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecoverableRange {
    /// The earliest time.
    pub from: Time,
    /// The latest time.
    pub until: Time,
}

/// A break in the archive of a database, which lasts until its next base backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveGap {
    /// The last archived time before it.
    pub at: Time,
    /// The name of the database.
    pub database: String,
    /// The cause.
    pub reason: String,
}
