//! Every requeue, polling and backoff interval of the controllers.

use std::time::Duration;

// Requeues of a `PliantCluster`. The shortest one that applies is used.

/// A change is in progress that no watch reports, such as a join, a volume expansion or a move.
pub const REQUEUE_IN_PROGRESS: Duration = Duration::from_secs(2);
/// The cluster has servers and workers. No watch reports their Deployments or the length of the task queue.
pub const REQUEUE_ROLES: Duration = Duration::from_secs(5);
/// A certificate is being issued.
pub const REQUEUE_CERTIFICATE_PENDING: Duration = Duration::from_secs(5);
/// The cluster needs human intervention, which may touch unwatched objects such as PVCs, or a node does not answer.
pub const REQUEUE_STUCK: Duration = Duration::from_secs(15);
/// A certificate cannot be issued without human intervention.
pub const REQUEUE_CERTIFICATE_FAILED: Duration = Duration::from_secs(60);
/// The cluster has a master key, whose Secret is not watched.
pub const REQUEUE_ENCRYPTED: Duration = Duration::from_secs(30);
/// The cluster sizes itself. The interval follows the free space of its disks.
pub const REQUEUE_SIZING_MIN: Duration = Duration::from_secs(10);
pub const REQUEUE_SIZING_MAX: Duration = Duration::from_secs(120);
/// The cluster is idle. This catches unwatched changes such as a deleted Secret.
pub const REQUEUE_IDLE: Duration = Duration::from_secs(600);

// Exponential backoff after a failed reconciliation of a `PliantCluster`.

pub const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
pub const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Shorter, because all auxiliary objects go unreconciled during this backoff.
pub const MAX_AUXILIARY_BACKOFF: Duration = Duration::from_secs(60);

// Requeues of the resources that refer to a cluster. No watch reports changes inside the database cluster, or of Jobs.

pub const RESOURCE_REQUEUE_PENDING: Duration = Duration::from_secs(5);
pub const RESOURCE_REQUEUE_IDLE: Duration = Duration::from_secs(60);
/// A schedule reports the progress of its archiver.
pub const REQUEUE_ARCHIVE: Duration = Duration::from_secs(10);
/// A backup or prune Job is running.
pub const REQUEUE_JOB: Duration = Duration::from_secs(3);
/// A refused schema can become valid without an edit, when the user fixes the stored documents.
pub const SCHEMA_RETRY: Duration = Duration::from_secs(300);
/// After a failed request to the API server.
pub const RESOURCE_BACKOFF: Duration = Duration::from_secs(10);

// Backoff after a failed watch. All watches of a controller share it (kube-runtime 5.0), so no events arrive meanwhile.

pub const WATCH_SHORT_BACKOFF: Duration = Duration::from_millis(500);
pub const WATCH_LONG_BACKOFF: Duration = Duration::from_secs(5);

// Polling.

/// The status of each idle cluster's nodes.
pub const POLL_NODES: Duration = Duration::from_secs(10);
/// Whether PliantClusters can be listed, until the operator is ready.
pub const POLL_READINESS: Duration = Duration::from_secs(5);
/// Whether a CRD has been installed.
pub const POLL_CRD: Duration = Duration::from_secs(30);
