//! A task, as it is stored. Its JSON is part of apply version 5, and nodes exchange it by position, so it must not change.
//!
//! ```text
//!            ┌── retry with backoff ──┐
//!            ▼                        │
//! submit ─► Queued ──► (Running) ─────┴─► Succeeded | Failed | Dead
//!            │  ▲           │                          │       │
//!            ▼  └───────────┼─── retry command ────────┴───────┘
//!        Cancelled ◄────────┘
//! ```

use std::fmt;
use std::str::FromStr;

use pliantdb_core::{ApiKeyName, ApiName, Body, CollectionName, DocumentId, Error, RoleName, UserName};
use serde::{Deserialize, Serialize};

const INITIAL_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Queued,
    /// Reported, but stored as `Queued`: only the broker knows the leases.
    Running,
    Succeeded,
    /// The call was refused, and would be again.
    Failed,
    /// A dead letter: it has used up its attempts, or its function has crashed.
    Dead,
    Cancelled,
}

impl State {
    const ALL: [Self; 6] = [
        Self::Queued,
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::Dead,
        Self::Cancelled,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
        }
    }

    #[must_use]
    pub fn is_finished(self) -> bool {
        !matches!(self, Self::Queued | Self::Running)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for State {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|state| state.name() == name);
        found.ok_or_else(|| format!("choose from {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// A caller without its secret. Its permissions are resolved when the task runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Identity {
    /// Authentication was off.
    Open,
    Anonymous,
    Token,
    /// With a fingerprint of the stored password hash, so that a later account of the same name is another caller.
    User(UserName, String),
    /// With a fingerprint of the key's hash.
    ApiKey(ApiKeyName, String),
    Jwt {
        subject: String,
        roles: Vec<RoleName>,
        claims: Body,
    },
}

impl Identity {
    /// Whether both are the same caller. JWTs without a subject cannot be told apart, so they never are.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Jwt { subject, .. }, Self::Jwt { subject: other, .. }) => {
                subject == other && !subject.is_empty()
            }
            _ => self == other,
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open => f.write_str("everybody"),
            Self::Anonymous => f.write_str("anonymous"),
            Self::Token => f.write_str("administrator"),
            Self::User(name, _) => write!(f, "{name}"),
            Self::ApiKey(name, _) => write!(f, "key {name}"),
            Self::Jwt { subject, .. } => write!(f, "jwt {}", pliantdb_core::shorten(subject)),
        }
    }
}

/// A call as it arrived. A worker checks it again, against the schema of that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Invocation {
    pub endpoint: ApiName,
    pub path: Vec<String>,
    pub query: Vec<(String, String)>,
    pub body: Option<Body>,
    /// A later schema must not turn a GET into a write.
    pub is_read_only: bool,
    pub caller: Identity,
}

/// The queue's settings when the task was submitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    pub max_attempts: u32,
    pub keep_result_seconds: u64,
    pub keep_dead_letter_seconds: u64,
}

/// Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Task {
    pub id: DocumentId,
    pub state: State,
    pub invocation: Invocation,
    pub policy: Policy,
    /// The attempts that have ended.
    pub attempts: u32,
    pub created_at: u64,
    /// The earliest start of the next attempt.
    pub due_at: u64,
    pub finished_at: Option<u64>,
    pub result: Option<Body>,
    /// Why the last attempt failed.
    pub error: Option<Error>,
    /// The collections that the task has changed.
    pub written: Vec<CollectionName>,
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Succeeded {
        result: Body,
        written: Vec<CollectionName>,
    },
    /// Another attempt would fail too.
    Refused(Error),
    /// Another attempt may succeed.
    Interrupted(Error),
    /// The function trapped or exceeded a limit, so it needs a fix.
    Crashed(Error),
}

impl From<Error> for Outcome {
    fn from(error: Error) -> Self {
        use pliantdb_core::Rejection::{PreconditionFailed, SchemaMoved, ViewBuilding};
        match error {
            Error::Busy
            | Error::Closed
            | Error::TimedOut
            | Error::Unavailable(_)
            | Error::Unreachable(_)
            | Error::Disconnected(_)
            | Error::UnknownOutcome(_)
            | Error::DiskFull(_)
            | Error::Storage(_)
            | Error::Rejected(SchemaMoved { .. } | ViewBuilding { .. })
            | Error::Rejected(PreconditionFailed {
                wanted: pliantdb_core::Precondition::Revision(_),
                ..
            }) => Self::Interrupted(error),
            error => Self::Refused(error),
        }
    }
}

impl Task {
    #[must_use]
    pub fn new(id: DocumentId, invocation: Invocation, policy: Policy, now: u64) -> Self {
        Self {
            id,
            state: State::Queued,
            invocation,
            policy,
            attempts: 0,
            created_at: now,
            due_at: now,
            finished_at: None,
            result: None,
            error: None,
            written: Vec::new(),
        }
    }

    /// The task after an attempt.
    #[must_use]
    pub fn after(mut self, outcome: Outcome, now: u64) -> Self {
        self.attempts += 1;
        let (state, error) = match outcome {
            Outcome::Succeeded { result, written } => {
                (self.result, self.written) = (Some(result), written);
                (State::Succeeded, None)
            }
            Outcome::Refused(error) => (State::Failed, Some(error)),
            Outcome::Interrupted(error) if self.attempts < self.policy.max_attempts => {
                self.due_at = now + (INITIAL_BACKOFF_MS << (self.attempts - 1).min(16)).min(MAX_BACKOFF_MS);
                (State::Queued, Some(error))
            }
            Outcome::Interrupted(error) | Outcome::Crashed(error) => (State::Dead, Some(error)),
        };
        Self {
            state,
            error,
            finished_at: state.is_finished().then_some(now),
            ..self
        }
    }

    /// Cancels an unfinished task or discards a dead letter.
    ///
    /// # Errors
    /// If the task has a result.
    pub fn cancelled(self, now: u64) -> Result<Self, Error> {
        match self.state {
            State::Succeeded | State::Failed => Err(Error::Invalid(format!(
                "the task {} has already {}, so it cannot be cancelled",
                self.id, self.state
            ))),
            State::Cancelled => Ok(self),
            State::Queued | State::Running | State::Dead => Ok(Self {
                state: State::Cancelled,
                finished_at: Some(now),
                ..self
            }),
        }
    }

    /// Queues the task again, with all its attempts. An unfinished task stays as it is.
    ///
    /// # Errors
    /// If it has succeeded, because its writes would take effect twice.
    pub fn retried(self, now: u64) -> Result<Self, Error> {
        match self.state {
            State::Succeeded => Err(Error::Invalid(format!(
                "the task {} has succeeded, so it cannot be retried; call the endpoint again",
                self.id
            ))),
            State::Queued | State::Running => Ok(self),
            State::Failed | State::Dead | State::Cancelled => Ok(Self {
                created_at: self.created_at,
                ..Self::new(self.id, self.invocation, self.policy, now)
            }),
        }
    }

    /// When a finished task is deleted.
    #[must_use]
    pub fn expires_at(&self) -> Option<u64> {
        let seconds = match self.state {
            State::Dead => self.policy.keep_dead_letter_seconds,
            _ => self.policy.keep_result_seconds,
        };
        Some(self.finished_at?.saturating_add(seconds.saturating_mul(1000)))
    }

    #[must_use]
    pub fn has_expired(&self, now: u64) -> bool {
        self.expires_at().is_some_and(|expiry| expiry <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(max_attempts: u32) -> Task {
        let invocation = Invocation {
            endpoint: "report".parse().unwrap(),
            path: vec!["report".to_owned()],
            query: Vec::new(),
            body: None,
            is_read_only: true,
            caller: Identity::Token,
        };
        let policy = Policy {
            max_attempts,
            keep_result_seconds: 1,
            keep_dead_letter_seconds: 9,
        };
        Task::new("a".parse().unwrap(), invocation, policy, 0)
    }

    #[test]
    fn transient_failures_back_off_until_the_task_is_a_dead_letter() {
        let (mut task, mut delays) = (task(9), Vec::new());
        loop {
            task = task.after(Error::Busy.into(), 0);
            if task.state.is_finished() {
                break;
            }
            delays.push(task.due_at / 1000);
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(
            (task.state, task.attempts, task.expires_at()),
            (State::Dead, 9, Some(9000))
        );
        let retried = task.retried(5).unwrap();
        assert_eq!(
            (retried.state, retried.attempts, retried.expires_at()),
            (State::Queued, 0, None)
        );
    }

    #[test]
    fn refusals_are_not_retried() {
        let task = task(9).after(Error::invalid("no").into(), 7);
        assert_eq!((task.state, task.expires_at()), (State::Failed, Some(1007)));
    }

    #[test]
    fn succeeded_tasks_are_final() {
        let result = Body::of(&1).unwrap();
        let task = task(1).after(
            Outcome::Succeeded {
                result,
                written: Vec::new(),
            },
            0,
        );
        assert!(task.clone().retried(0).is_err() && task.cancelled(0).is_err());
    }

    #[test]
    fn jwts_without_a_subject_are_different_callers() {
        let jwt = |subject: &str| Identity::Jwt {
            subject: subject.to_owned(),
            roles: Vec::new(),
            claims: Body::of(&()).unwrap(),
        };
        assert!(jwt("ada").is_same(&jwt("ada")));
        assert!(
            !jwt("").is_same(&jwt(""))
                && !jwt("ada").is_same(&Identity::User("ada".parse().unwrap(), String::new()))
        );
    }
}
