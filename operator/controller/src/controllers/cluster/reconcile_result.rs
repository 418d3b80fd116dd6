//! The result of a reconciliation, from which the status and events are derived.

use jiff::Timestamp;
use pliant_crds::PromotionStatus;

use super::plan::ModeState;
use super::validate::FieldError;
use crate::maintenance::window_status;
use crate::runtime::backoff::ActiveBackoff;
use crate::runtime::error::{Failure, FailureKind};

/// After this many consecutive transient failures, the cluster is reported as `Degraded`.
const MAX_TRANSIENT_FAILURES: u32 = 6;

/// The result of a reconciliation.
#[derive(Clone, Debug, PartialEq)]
pub struct ReconcileResult {
    /// Determines the `Progressing` condition.
    pub activity: Activity,
    /// Determines the `Degraded` condition.
    pub problem: Option<Problem>,
    /// `None` if the reconciliation ended before the planner ran.
    pub cluster: Option<ClusterReport>,
}

/// The planner's findings about the database cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterReport {
    pub mode: ModeState,
    pub promotion: Option<PromotionStatus>,
    pub windows: window_status::WindowStatus,
    pub has_windows: bool,
    /// When the certificates need to be checked again.
    pub recheck_at: Option<Timestamp>,
}

/// What the operator is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The cluster matches the spec.
    Idle,
    /// This operator version would change the pods, but holds that back until the spec changes.
    UpdateHeld,
    /// `spec.paused` is true.
    Paused,
    /// `spec.hibernated` is true.
    Hibernation { is_stopping: bool },
    /// Waiting for human intervention.
    Blocked,
    /// This pod was deleted to apply the current template.
    Restarting(String),
    /// The database cluster is changing, as the message describes.
    Changing(String),
    /// A step is waiting, for this reason.
    Waiting(String),
    /// A request failed with this error and will be retried.
    Retrying(String),
}

/// A problem that needs human intervention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    InvalidSpec(Vec<FieldError>),
    /// The API server refused to resize a PVC.
    ResizeRefused(String),
    /// An object with a required name has another owner.
    NameTaken(String),
    /// The API server refused a request.
    Refused(String),
    /// The nodes refused a drain, a mode switch or a replication factor.
    ChangeRefused(String),
    /// The nodes have no certificate, and none can be issued.
    NoCertificate(String),
    /// The leader has lost its volume.
    LeaderLost(String),
    /// The volumes are all empty, or their contents conflict.
    DataLost(String),
    /// `spec.bootstrap` cannot be restored.
    RestoreFailed(String),
    /// The nodes can be upgraded only by restarting all of them, which the owner must approve.
    UpgradeRequired(String),
    /// A transient failure keeps recurring.
    Failing(String),
}

impl ReconcileResult {
    /// A result without a problem.
    pub fn new(activity: Activity) -> Self {
        Self {
            activity,
            problem: None,
            cluster: None,
        }
    }

    /// Whether a change is in progress that no watch reports.
    pub fn is_in_progress(&self) -> bool {
        matches!(self.activity, Activity::Restarting(_) | Activity::Changing(_))
    }

    pub fn blocked(problem: Problem) -> Self {
        Self {
            problem: Some(problem),
            ..Self::new(Activity::Blocked)
        }
    }

    pub fn invalid(errors: Vec<FieldError>) -> Self {
        Self::blocked(Problem::InvalidSpec(errors))
    }
}

impl From<&ActiveBackoff> for ReconcileResult {
    fn from(pending: &ActiveBackoff) -> Self {
        let Failure { kind, message } = pending.failure.clone();
        match kind {
            FailureKind::Waiting => Self::new(Activity::Waiting(message)),
            FailureKind::NameTaken => Self::blocked(Problem::NameTaken(message)),
            FailureKind::Refused => Self::blocked(Problem::Refused(message)),
            FailureKind::Transient if pending.count >= MAX_TRANSIENT_FAILURES => Self {
                activity: Activity::Retrying(message.clone()),
                problem: Some(Problem::Failing(message)),
                cluster: None,
            },
            FailureKind::Transient => Self::new(Activity::Retrying(message)),
        }
    }
}
