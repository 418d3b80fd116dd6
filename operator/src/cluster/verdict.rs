//! What a reconciliation came to. The status and the events are made from it.

use jiff::Timestamp;
use pliant_crds::PromotionStatus;

use super::error::{Failure, FailureKind};
use super::failures::Pending;
use super::steering::Reached;
use super::validate::FieldError;
use super::windows;

/// Failures in a row after which a person is called, whatever they are.
const PATIENCE: u32 = 6;

/// What a reconciliation came to.
#[derive(Clone, Debug, PartialEq)]
pub struct Verdict {
    /// What the operator is doing.
    pub doing: Doing,
    /// What needs a person.
    pub problem: Option<Problem>,
    /// What the plan for the database cluster says of it.
    pub cluster: Option<ClusterVerdict>,
}

/// What was found out about the database cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterVerdict {
    /// Whether it is in the mode that is wanted.
    pub mode: Reached,
    /// How the promotion is that was asked for.
    pub promotion: Option<PromotionStatus>,
    /// What of maintenance windows is to be told.
    pub windows: windows::Reported,
    /// Whether there are maintenance windows.
    pub has_windows: bool,
    /// When the next step of certificates may follow.
    pub again: Option<Timestamp>,
}

/// What the operator is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doing {
    /// Nothing: everything is as the spec says, as far as the operator is concerned.
    Nothing,
    /// Nothing: this operator would run the nodes differently than the one before, but what their owner asked
    /// of them has not changed.
    Holding,
    /// Nothing: the owner asked it to.
    Pausing,
    /// Nothing: a person must help first.
    Blocked,
    /// A node was stopped, to start again with what the spec says.
    Restarting(String),
    /// The database cluster is on its way to what the spec says; here is how.
    Changing(String),
    /// A step waits for something else to happen first; here is what.
    Waiting(String),
    /// A request failed and is tried again; here is why.
    Retrying(String),
}

/// What needs a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The spec is wrong.
    InvalidSpec(Vec<FieldError>),
    /// The volumes cannot grow.
    ResizeRefused(String),
    /// A name belongs to somebody else.
    NameTaken(String),
    /// The API server refused something.
    Refused(String),
    /// The nodes refused a drain, a mode switch or a replication factor.
    ChangeRefused(String),
    /// There is no certificate for the nodes, and none will come by itself.
    NoCertificate(String),
    /// The leader has lost its volume.
    LeaderLost(String),
    /// All nodes have lost their volumes.
    DataLost(String),
    /// Something has failed again and again.
    Failing(String),
}

impl Verdict {
    /// The operator is doing something, and nothing is wrong.
    pub fn doing(doing: Doing) -> Self {
        Self {
            doing,
            problem: None,
            cluster: None,
        }
    }

    /// Whether something is on its way that no watch tells of.
    pub fn is_on_its_way(&self) -> bool {
        matches!(self.doing, Doing::Restarting(_) | Doing::Changing(_))
    }

    /// The spec is wrong.
    pub fn invalid(errors: Vec<FieldError>) -> Self {
        Self {
            doing: Doing::Blocked,
            problem: Some(Problem::InvalidSpec(errors)),
            cluster: None,
        }
    }
}

impl From<&Pending> for Verdict {
    fn from(pending: &Pending) -> Self {
        let Failure { kind, message } = pending.failure.clone();
        let blocked = |problem| Self {
            doing: Doing::Blocked,
            problem: Some(problem),
            cluster: None,
        };
        match kind {
            FailureKind::Waiting => Self::doing(Doing::Waiting(message)),
            FailureKind::NameTaken => blocked(Problem::NameTaken(message)),
            FailureKind::Refused => blocked(Problem::Refused(message)),
            FailureKind::Passing if pending.count >= PATIENCE => Self {
                doing: Doing::Retrying(message.clone()),
                problem: Some(Problem::Failing(message)),
                cluster: None,
            },
            FailureKind::Passing => Self::doing(Doing::Retrying(message)),
        }
    }
}
