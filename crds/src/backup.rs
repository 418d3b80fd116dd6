//! `PliantBackup`: one backup of a cluster. Also where backups are stored.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Duration;

/// The backup to take. Immutable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[kube(
    group = "pliantdb.dev",
    version = "v1alpha1",
    kind = "PliantBackup",
    namespaced,
    derive = "PartialEq",
    doc = "One backup of a PliantCluster. Deleting this resource cancels a running backup, and never deletes a stored one.",
    status = "PliantBackupStatus",
    shortname = "plb",
    category = "pliant",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster", description = "The PliantCluster"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase", description = "Pending, Running, Completed or Failed"),
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size", description = "The size of the backup"),
    printcolumn(name = "Duration", type_ = "string", json_path = ".status.duration", description = "How long it took"),
    printcolumn(name = "ID", type_ = "string", json_path = ".status.id", description = "The name of the backup in its destination"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", description = "Why it waits or has failed", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 56")
        .message("metadata.name must have at most 56 characters, because the name of a Job is derived from it")
)]
#[x_kube(validation = Rule::new("self == oldSelf").message("spec is immutable: create another PliantBackup"))]
pub struct PliantBackupSpec {
    /// The PliantCluster, in the same namespace.
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,

    /// Where the backup is stored. Backups in one destination share unchanged files.
    pub destination: BackupLocation,

    /// The backup fails if it has not completed this long after its creation.
    #[serde(default = "default_timeout")]
    pub timeout: Duration,

    /// If true, the backup completes only after all its objects have been read back and their checksums verified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verify: bool,
}

pub(crate) fn default_timeout() -> Duration {
    Duration("12h".into())
}

impl PliantBackupSpec {
    /// A backup with the default timeout.
    pub fn new(cluster: String, destination: BackupLocation) -> Self {
        Self {
            cluster,
            destination,
            timeout: default_timeout(),
            verify: false,
        }
    }
}

impl PliantBackup {
    /// The name of the Job that takes the backup.
    pub fn job_name(&self) -> String {
        format!("{}-backup", self.metadata.name.as_deref().unwrap_or_default())
    }

    /// When the backup started, or else when the resource was created. A restored resource is younger than its backup.
    pub fn started_at(&self) -> Option<&Time> {
        let started = self.status.as_ref().and_then(|status| status.started_at.as_ref());
        started.or(self.metadata.creation_timestamp.as_ref())
    }

    /// The phase, which is `Pending` until the operator has reported one.
    pub fn phase(&self) -> BackupPhase {
        self.status
            .as_ref()
            .map_or(BackupPhase::Pending, |status| status.phase)
    }
}

/// A path in an object store, or a directory on a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.url) != has(self.volume)").message("set exactly one of url and volume"),
    validation = Rule::new("has(self.url) || !(has(self.credentialsSecret) || has(self.endpoint) || has(self.region))")
        .message("credentialsSecret, endpoint and region apply only to a url")
)]
pub struct BackupLocation {
    /// s3://BUCKET/PATH for S3 and compatible stores, gs://BUCKET/PATH for Google Cloud Storage, or az://CONTAINER/PATH
    /// for Azure Blob Storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^(s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._/=-]*$")
    )]
    pub url: Option<String>,

    /// A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
    /// GOOGLE_SERVICE_ACCOUNT_KEY, or AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY. Without credentials,
    /// the workload identity of the cluster's ServiceAccount is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub credentials_secret: Option<String>,

    /// The URL of the object store, such as https://minio.example.com:9000. Defaults to the cloud provider's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = r"^https?://[^\s@$?]+$"))]
    pub endpoint: Option<String>,

    /// The region of an S3 bucket. Defaults to us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub region: Option<String>,

    /// A directory on a volume. Mutually exclusive with url.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<BackupVolume>,

    /// For a destination: the status.cluster of former clusters whose place this one takes. Otherwise a destination that
    /// another cluster has written to is refused, unless this one was restored later under the same namespace and name,
    /// in the same Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 32), regex(pattern = r"^[0-9a-f]{32}$")))]
    pub replaces: Vec<String>,
}

impl BackupLocation {
    /// Identifies the location, whatever its credentials.
    pub fn address(&self) -> (Option<&str>, Option<&str>, Option<&BackupVolume>) {
        (
            self.url.as_deref(),
            self.endpoint.as_deref(),
            self.volume.as_ref(),
        )
    }
}

/// A directory on a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupVolume {
    /// A PersistentVolumeClaim in the same namespace. ReadWriteOnce is enough, because the pods that mount it then
    /// share a Kubernetes node.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub claim_name: String,

    /// A relative path on the volume. Defaults to its root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 255),
        regex(pattern = r"^[A-Za-z0-9_][A-Za-z0-9._-]*(/[A-Za-z0-9_][A-Za-z0-9._-]*)*$")
    )]
    pub path: Option<String>,
}

/// How far a backup has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BackupPhase {
    /// It waits for its cluster, or for an earlier backup.
    #[default]
    Pending,
    /// Its Job exists.
    Running,
    /// It is stored in full.
    Completed,
    /// It has failed, and is not retried.
    Failed,
}

impl BackupPhase {
    /// Whether the phase is final.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Failed)
    }
}

/// The observed state of the backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct PliantBackupStatus {
    /// Pending, Running, Completed or Failed.
    pub phase: BackupPhase,
    /// Why the backup waits or has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The name of the backup in its destination, for spec.bootstrap.backup.id of a PliantCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The status.cluster of the PliantCluster when it was backed up. Retention covers only the current id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// When its Job was created. The backup has every write that was acknowledged before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When it completed or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
    /// The time between startedAt and finishedAt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
    /// The size of the backup in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<i64>,
    /// The same size with a unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// The bytes that the last attempt uploaded, because the destination lacked them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uploaded_bytes: Option<i64>,
    /// Whether the stored backup has passed the check of spec.verify.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verified: bool,
}
