//! The retry policy for cluster requests, and the error that is returned when it gives up.

use std::time::Duration;

use pliantdb_core::backoff::Backoff;
use pliantdb_core::{Error, Rejection, RequestId};
use pliantdb_storage::AsyncDatabase;
use tokio::time::{Instant, sleep};

use super::rpc::Work;
use super::{AttemptError, Clustered};

/// How long a request is retried.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// A request id generated for a forwarded write that has none, so that the write can be retried if the target fails
/// before responding.
#[derive(Default)]
pub(super) struct GeneratedId {
    pub(super) id: Option<RequestId>,
    /// Set if the id was rejected because of clock skew. The write is then sent without one.
    is_rejected: bool,
}

impl GeneratedId {
    pub(super) fn generate(&mut self, local: Option<&AsyncDatabase>) {
        if self.id.is_none() && !self.is_rejected {
            // Prefer the log's clock, which request ids are compared with.
            let now = local.map_or_else(Clustered::now_ms, |local| local.blocking().now_ms());
            self.id = Some(RequestId::new(now, uuid::Uuid::now_v7().as_u128()));
        }
    }

    /// Discards a rejected id, so that the write can be retried without one. Returns whether there was an id.
    pub(super) fn withdraw(&mut self) -> bool {
        self.is_rejected = true;
        self.id.take().is_some()
    }
}

/// The deadline and backoff of one request.
pub(super) struct RetryBudget {
    deadline: Instant,
    backoff: Backoff,
    /// Whether an earlier attempt has an unknown outcome and may have written.
    may_have_written: bool,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        Self {
            deadline: Instant::now() + RETRY_TIMEOUT,
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            may_have_written: false,
        }
    }

    pub(super) fn may_have_written(&self) -> bool {
        self.may_have_written
    }

    /// Prepares to follow a leader redirect. Backs off if the redirect came from another node, to avoid a busy loop.
    pub(super) async fn redirect(&mut self, needs_backoff: bool) -> Result<(), Error> {
        if needs_backoff {
            self.wait(AttemptError::NotLeader(None), RetrySafety::ReadOnly)
                .await
        } else {
            Ok(())
        }
    }

    /// Backs off before the next attempt, or returns the final error. That is [`Error::UnknownOutcome`] if any attempt
    /// may have written.
    pub(super) async fn wait(&mut self, failure: AttemptError, safety: RetrySafety) -> Result<(), Error> {
        let reason = match failure {
            AttemptError::Fatal(error) => {
                // A rejection under the same request id also settles the outcome of the earlier attempt.
                let is_known = matches!(&error, Error::Rejected(rejection)
                    if !matches!(rejection, Rejection::RequestExpired { .. }));
                return Err(if self.may_have_written && !is_known {
                    unknown(&error.to_string())
                } else {
                    error
                });
            }
            AttemptError::UnknownOutcome(reason) if safety == RetrySafety::NonIdempotent => {
                return Err(unknown(&reason));
            }
            AttemptError::UnknownOutcome(reason) => {
                self.may_have_written |= safety == RetrySafety::Idempotent;
                reason
            }
            AttemptError::Retryable(reason) => reason,
            AttemptError::NotLeader(_) => "the database has no known leader".to_owned(),
        };
        if Instant::now() >= self.deadline {
            return Err(if self.may_have_written {
                unknown(&reason)
            } else {
                Error::Unavailable(format!("no node can serve the request right now: {reason}"))
            });
        }
        sleep(self.backoff.next_delay()).await;
        Ok(())
    }
}

/// Whether a request can be retried after an attempt with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetrySafety {
    ReadOnly,
    /// A write that is applied at most once, however often it is sent.
    Idempotent,
    /// A write that must not be retried.
    NonIdempotent,
}

impl RetrySafety {
    pub(super) fn of(work: &Work, id: Option<RequestId>) -> Self {
        match (work.requires_leader(), work.is_idempotent(id)) {
            (false, _) => Self::ReadOnly,
            (true, true) => Self::Idempotent,
            (true, false) => Self::NonIdempotent,
        }
    }
}

fn unknown(reason: &str) -> Error {
    Error::UnknownOutcome(format!(
        "the outcome of the request is unknown: {reason}; read the current state before you retry"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired() -> Error {
        let id = RequestId::new(1, 1);
        Rejection::RequestExpired { id, now: 1_000_000 }.into()
    }

    async fn after(failure: AttemptError, safety: RetrySafety) -> RetryBudget {
        let mut retry = RetryBudget::new();
        retry.wait(failure, safety).await.unwrap();
        retry
    }

    #[tokio::test(start_paused = true)]
    async fn possible_write_always_ends_as_unknown_outcome() {
        let unknown = || AttemptError::UnknownOutcome("the node failed".to_owned());
        let full = || Error::DiskFull("full".to_owned());
        for error in [full(), expired(), Error::Closed] {
            let mut retry = after(unknown(), RetrySafety::Idempotent).await;
            assert!(retry.may_have_written());
            let result = retry
                .wait(AttemptError::Fatal(error), RetrySafety::Idempotent)
                .await;
            assert!(matches!(result, Err(Error::UnknownOutcome(_))), "{result:?}");
        }
        let mut retry = after(unknown(), RetrySafety::Idempotent).await;
        let result = loop {
            let later = AttemptError::Retryable("no leader".to_owned());
            if let Err(error) = retry.wait(later, RetrySafety::Idempotent).await {
                break error;
            }
        };
        assert!(matches!(result, Error::UnknownOutcome(_)), "{result:?}");
        let once = RetryBudget::new()
            .wait(unknown(), RetrySafety::NonIdempotent)
            .await;
        assert!(matches!(once, Err(Error::UnknownOutcome(_))), "{once:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn definite_failure_keeps_its_error() {
        let mut retry = after(AttemptError::NotLeader(None), RetrySafety::Idempotent).await;
        let error = Error::DiskFull("full".to_owned());
        let result = retry
            .wait(AttemptError::Fatal(error.clone()), RetrySafety::Idempotent)
            .await;
        assert_eq!(result, Err(error));
        let mut retry = after(
            AttemptError::UnknownOutcome("lost".to_owned()),
            RetrySafety::ReadOnly,
        )
        .await;
        let result = loop {
            let later = AttemptError::Retryable("no leader".to_owned());
            if let Err(error) = retry.wait(later, RetrySafety::ReadOnly).await {
                break error;
            }
        };
        assert!(matches!(result, Error::Unavailable(_)), "{result:?}");
    }
}
