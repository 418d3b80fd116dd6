//! The result of a reconciliation, from which the status and events are derived.

use jiff::Timestamp;
use pliant_crds::PromotionStatus;

use super::error::{Failure, FailureKind};
use super::failures::ActiveBackoff;
use super::planner::ModeState;
use super::validate::FieldError;
use super::windows;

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
    pub windows: windows::WindowStatus,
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

    pub fn invalid(errors: Vec<FieldError>) -> Self {
        Self {
            activity: Activity::Blocked,
            problem: Some(Problem::InvalidSpec(errors)),
            cluster: None,
        }
    }
}

impl From<&ActiveBackoff> for ReconcileResult {
    fn from(pending: &ActiveBackoff) -> Self {
        let Failure { kind, message } = pending.failure.clone();
        let blocked = |problem| Self {
            activity: Activity::Blocked,
            problem: Some(problem),
            cluster: None,
        };
        match kind {
            FailureKind::Waiting => Self::new(Activity::Waiting(message)),
            FailureKind::NameTaken => blocked(Problem::NameTaken(message)),
            FailureKind::Refused => blocked(Problem::Refused(message)),
            FailureKind::Transient if pending.count >= MAX_TRANSIENT_FAILURES => Self {
                activity: Activity::Retrying(message.clone()),
                problem: Some(Problem::Failing(message)),
                cluster: None,
            },
            FailureKind::Transient => Self::new(Activity::Retrying(message)),
        }
    }
}
