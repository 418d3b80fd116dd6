//! Calls to a cluster, with retries.

use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::DatabaseName;
use pliantdb_core::backoff::Backoff;

use super::RecoveryError;
use super::protocol::{self, CallError, Request, Transport};

/// How often a database's export or load may lose its state on the nodes. A rolling restart causes that once per node.
const MAX_ATTEMPTS: u32 = 20;
/// How long a request is retried before the reason is logged. An election takes less.
const QUIET_RETRIES: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub transport: &'a dyn Transport,
    /// How long one request is retried while the cluster is unavailable.
    pub retry_timeout: Duration,
}

impl<'a> Client<'a> {
    #[must_use]
    pub fn new(transport: &'a dyn Transport) -> Self {
        Self {
            transport,
            retry_timeout: Duration::from_secs(300),
        }
    }

    /// Like [`protocol::call`], but retries after [`CallError::Unavailable`].
    pub fn call<R: Request>(
        &self,
        mut preferred: Option<&str>,
        request: &R,
        payload: &[u8],
    ) -> Result<(R::Response, Vec<u8>), CallError> {
        let (start, mut backoff) = (Instant::now(), self.backoff());
        let (mut alternative, mut is_reported) = (None, false);
        loop {
            match protocol::call(self.transport, preferred, request, payload) {
                Err(CallError::Unavailable(reason)) if start.elapsed() < self.retry_timeout => {
                    if !is_reported && start.elapsed() >= QUIET_RETRIES {
                        tracing::warn!(request = R::NAME, %reason, "The cluster is unavailable; retrying");
                        is_reported = true;
                    }
                    // The preferred node may be partitioned from the others.
                    std::mem::swap(&mut preferred, &mut alternative);
                    thread::sleep(backoff.next_delay());
                }
                result => return result,
            }
        }
    }

    /// Repeats a sequence of requests for a database after [`CallError::Gone`].
    pub(super) fn restarting<T>(
        &self,
        action: &str,
        database: &DatabaseName,
        mut attempt: impl FnMut() -> Result<T, RecoveryError>,
    ) -> Result<T, RecoveryError> {
        let (mut backoff, mut last) = (self.backoff(), String::new());
        for _ in 0..MAX_ATTEMPTS {
            last = match attempt() {
                Err(RecoveryError::Call(CallError::Gone(reason))) => reason,
                Err(RecoveryError::Call(CallError::Unavailable(reason))) => {
                    last = reason;
                    break;
                }
                result => return result,
            };
            tracing::warn!(%database, action, reason = %last, "The transfer of a database was interrupted");
            thread::sleep(backoff.next_delay());
        }
        Err(RecoveryError::Call(CallError::Unavailable(format!(
            "cannot {action} the database {database:?}: {last}; run the command again when the cluster is healthy"
        ))))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(
            Duration::from_millis(20),
            self.retry_timeout.min(Duration::from_secs(1)),
        )
    }
}
