//! `spec.bootstrap` and `status.restore` of clusters and databases.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BackupLocation, PliantCluster, PliantDatabase};

/// The initial data of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Bootstrap {
    /// The backup or point in time to restore.
    pub backup: BackupSource,
}

/// A stored state of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.id) || !has(self.clusterId)").message("set only one of id and clusterId"))]
pub struct BackupSource {
    /// The destination that the backups were written to.
    pub source: BackupLocation,

    /// The status.id of a PliantBackup. Without id and time, the latest recoverable state in the source is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub id: Option<String>,

    /// Restores the writes before this time, such as 2027-01-02T03:04:05Z, from the archive of a schedule with
    /// spec.continuous. With id, it uses the archive of that backup's cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("format" = "date-time"))]
    pub time: Option<String>,

    /// The status.cluster of the original PliantCluster. If the source has the data of several unrelated clusters, the
    /// restore waits for this field or for id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), regex(pattern = r"^[0-9a-f]{32}$"))]
    pub cluster_id: Option<String>,

    /// What happens if the source has no backup and no archive at all: Fail (the default) or StartEmpty. An unreachable
    /// store, a missing bucket or denied access always fails. With StartEmpty, and without id and time, the cluster uses
    /// the PVCs that an earlier cluster of this name has left, and restores nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_missing: Option<IfMissing>,

    /// Restores a time although the archive lacks the state of databases that were created or deleted around it. They are
    /// left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_missing_databases: bool,
}

/// What happens if there is nothing to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum IfMissing {
    /// No node is created, and the operator retries.
    Fail,
    /// The cluster starts without data.
    StartEmpty,
}

/// The initial data of a new database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseBootstrap {
    /// The backup or point in time to restore.
    pub backup: DatabaseSource,
}

/// A stored state of one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.id) || !has(self.clusterId)").message("set only one of id and clusterId"))]
pub struct DatabaseSource {
    /// The destination that the backups were written to.
    pub source: BackupLocation,

    /// The status.id of a PliantBackup. Without id and time, the latest recoverable state in the source is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub id: Option<String>,

    /// Restores the writes before this time, such as 2027-01-02T03:04:05Z, from the archive of a schedule with
    /// spec.continuous. With id, it uses the archive of that backup's cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("format" = "date-time"))]
    pub time: Option<String>,

    /// The status.cluster of the original PliantCluster. Defaults to the database's own cluster, if that has written to
    /// the source. Otherwise a source with several unrelated clusters needs this field or id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), regex(pattern = r"^[0-9a-f]{32}$"))]
    pub cluster_id: Option<String>,

    /// The name of the database in the source. Defaults to the name of the new database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub database: Option<String>,

    /// Restores an unencrypted backup into an encrypted cluster although it indexes or shards by fields that its schema does
    /// not list in plaintext. Their values are then on the disk in plain text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext_keys: bool,
}

/// The phase of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestorePhase {
    /// It waits for the nodes.
    #[default]
    Pending,
    /// A Job loads the data, and is repeated until it succeeds.
    Running,
    /// A database's Job has failed before it loaded any data. It is repeated every five minutes, and after a change of the spec.
    Failed,
    /// All data is restored.
    Completed,
    /// Nothing was restored, because the source was empty, or the database or the volumes existed.
    Skipped,
}

/// The progress or result of spec.bootstrap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Pending, Running, Failed, Completed or Skipped. The conditions report errors.
    pub phase: RestorePhase,
    /// How much data the running attempt has restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The id of the restored backup. Absent for a restore from the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The point in time of the restored data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The arguments of pliant-node restore with which every attempt selects the same data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
    /// When the restore was completed or skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
}

impl RestoreStatus {
    /// Whether data is still missing.
    pub fn is_unfinished(&self) -> bool {
        matches!(
            self.phase,
            RestorePhase::Pending | RestorePhase::Running | RestorePhase::Failed
        )
    }
}

impl PliantCluster {
    /// Its `status.restore`.
    pub fn restore(&self) -> Option<&RestoreStatus> {
        self.status.as_ref()?.restore.as_ref()
    }

    /// Whether its databases still have to be loaded.
    pub fn is_restoring(&self) -> bool {
        self.restore().is_some_and(RestoreStatus::is_unfinished)
    }

    /// Whether its initial data comes from a backup.
    pub fn is_from_backup(&self) -> bool {
        self.spec.bootstrap.is_some()
            && self
                .restore()
                .is_none_or(|restore| restore.phase != RestorePhase::Skipped)
    }
}

impl PliantDatabase {
    /// Its `status.restore`.
    pub fn restore(&self) -> Option<&RestoreStatus> {
        self.status.as_ref()?.restore.as_ref()
    }

    /// Whether this resource has started a restore that has not finished.
    pub fn is_restoring(&self) -> bool {
        self.restore().is_some_and(RestoreStatus::is_unfinished)
    }
}
