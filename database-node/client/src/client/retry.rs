//! Request retries and failover between nodes.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::protocol::{AccountsRequest, ServerRequest};
use pliantdb_core::{Consistency, Error, Request, RequestId};
use web_time::Instant;

use super::{BACKOFF, Shared, is_transient, lock};
use crate::address::Address;
use crate::runtime;
use crate::session::{Outcome, Session};

impl Shared {
    /// Sends a request, reconnecting and retrying as needed. Errors from the server are returned inside `Ok`.
    pub(crate) async fn request(
        self: &Arc<Self>,
        request: ServerRequest,
        consistency: Consistency,
    ) -> Result<Outcome, Error> {
        let Some(timeout) = self.options.answer_timeout else {
            return self.request_with_retries(request, consistency, None).await;
        };
        let timeout = timeout.saturating_add(long_poll_time(&request));
        match runtime::with_timeout(
            timeout,
            self.request_with_retries(request, consistency, Some(timeout)),
        )
        .await
        {
            Some(outcome) => outcome,
            None => Err(Error::TimedOut),
        }
    }

    async fn request_with_retries(
        self: &Arc<Self>,
        call: ServerRequest,
        consistency: Consistency,
        deadline: Option<Duration>,
    ) -> Result<Outcome, Error> {
        let (start, mut backoff) = (Instant::now(), BACKOFF);
        // All attempts use the same ID, so that the cluster can deduplicate them.
        let mut request_id: Option<RequestId> = None;
        let mut is_sent = false;
        let is_write = matches!(&call, ServerRequest::Request { request, .. } if request.is_write());
        // The node that rejected the previous attempt.
        let mut rejected_by: Option<Address> = None;
        // Set once an attempt has had an unknown outcome.
        let mut unknown_outcome: Option<Error> = None;
        loop {
            match self
                .session_for(&call, consistency, &mut request_id, rejected_by.take())
                .await
            {
                Ok(session) => {
                    if is_write && request_id.is_none() {
                        request_id = Some(session.request_id()?);
                    }
                    let left = deadline.map(|deadline| deadline.saturating_sub(start.elapsed()));
                    let number = session.next_number();
                    let result = session
                        .request(number, left, request_id, consistency, call.clone())
                        .await;
                    match result {
                        Ok(outcome) => {
                            let Err(error) = &outcome.result else {
                                return Ok(outcome);
                            };
                            let next_attempt = start.elapsed() + backoff.delay_after(0);
                            let is_expired = deadline.is_some_and(|deadline| next_attempt >= deadline);
                            if is_expired || !self.should_fail_over(&call, error, &session) {
                                return Ok(match unknown_outcome {
                                    // This attempt had no effect, but an earlier one may have.
                                    Some(unknown_outcome) if is_rejection(error) => unknown_outcome.into(),
                                    _ => outcome,
                                });
                            }
                            tracing::debug!(address = %session.address(), %error, "retrying on another node");
                            rejected_by = Some(session.address().clone());
                            if matches!(error, Error::Closed) {
                                continue;
                            }
                            if matches!(error, Error::UnknownOutcome(_)) {
                                unknown_outcome = Some(error.clone());
                            }
                        }
                        Err(lost) => {
                            self.record_disconnect(&session);
                            let (address, reason) = (session.address(), &lost.reason);
                            tracing::debug!(%address, reason, "connection lost before the response");
                            is_sent |= lost.is_sent;
                            if lost.is_sent && is_write {
                                unknown_outcome
                                    .get_or_insert_with(|| Error::Disconnected(describe(&call).to_owned()));
                            }
                            if lost.is_sent && !is_idempotent(&call) {
                                return Err(Error::Disconnected(describe(&call).to_owned()));
                            }
                            if self.can_fail_over(&session) {
                                continue;
                            }
                        }
                    }
                }
                Err(_) if self.is_closed() => return Err(unknown_outcome.unwrap_or(Error::Closed)),
                // A restarting server returns soon, so retry. If nothing was sent yet, give up after the connect
                // timeout.
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%error, "no server is reachable");
                    if !is_sent && start.elapsed() >= self.options.connect_timeout {
                        return Err(unknown_outcome.unwrap_or(error));
                    }
                }
                Err(error) => return Err(unknown_outcome.unwrap_or(error)),
            }
            runtime::sleep(backoff.next_delay()).await;
        }
    }

    /// Picks the connection for the next attempt, avoiding the node that rejected the previous one.
    async fn session_for(
        self: &Arc<Self>,
        call: &ServerRequest,
        consistency: Consistency,
        request_id: &mut Option<RequestId>,
        rejected_by: Option<Address>,
    ) -> Result<Arc<Session>, Error> {
        let other = match rejected_by {
            Some(address) => lock(&self.nodes).next_after(&address),
            None => match self.leader_session(call, consistency, request_id) {
                Some(session) => return Ok(session),
                None => None,
            },
        };
        match other {
            Some(other) if !self.is_closed() => match self.session_to(&other).await {
                Ok(session) => Ok(session),
                Err(_) => self.session().await,
            },
            _ => self.session().await,
        }
    }

    /// Whether to retry on another node after this error.
    fn should_fail_over(&self, call: &ServerRequest, error: &Error, session: &Session) -> bool {
        let mut nodes = lock(&self.nodes);
        match error {
            // The node is shutting down and did not execute the request.
            Error::Closed if nodes.count() > 1 => {
                nodes.mark_failed(session.address());
                nodes.has_healthy()
            }
            Error::Unavailable(_) => is_idempotent(call),
            // The request ID prevents a second execution.
            Error::UnknownOutcome(_) => {
                nodes.count() > 1
                    && matches!(call, ServerRequest::Request { request, .. } if request.is_write())
            }
            _ => false,
        }
    }

    /// Whether the client can fail over without backoff after this connection has closed.
    pub(super) fn can_fail_over(&self, ended: &Session) -> bool {
        !ended.is_open() && lock(&self.nodes).has_healthy()
    }

    /// Applies the request timeout to `work`.
    pub(crate) async fn with_request_timeout<T>(
        &self,
        work: impl std::future::Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        match self.options.answer_timeout {
            None => work.await,
            Some(timeout) => runtime::with_timeout(timeout, work)
                .await
                .unwrap_or(Err(Error::TimedOut)),
        }
    }
}

/// Whether the error shows only that this attempt had no effect, and says nothing about earlier attempts.
fn is_rejection(error: &Error) -> bool {
    matches!(
        error,
        Error::Busy
            | Error::Closed
            | Error::Unauthenticated(_)
            | Error::Denied(_)
            | Error::Unavailable(_)
            | Error::DiskFull(_)
            | Error::Storage(_)
            | Error::TimedOut
    )
}

fn long_poll_time(call: &ServerRequest) -> Duration {
    match call {
        ServerRequest::Request {
            request: Request::Changes { wait, .. },
            ..
        } => *wait,
        _ => Duration::ZERO,
    }
}

fn is_idempotent(call: &ServerRequest) -> bool {
    match call {
        ServerRequest::Databases | ServerRequest::OpenDatabase { .. } | ServerRequest::Nodes { .. } => true,
        ServerRequest::Request { request, .. } => request.can_be_repeated(),
        // A snapshot ends with its connection.
        ServerRequest::RequestAt { .. }
        | ServerRequest::Snapshot { .. }
        | ServerRequest::Subscribe { .. } => false,
        ServerRequest::CreateDatabase { .. }
        | ServerRequest::DeleteDatabase { .. }
        | ServerRequest::Backup { .. } => false,
        ServerRequest::Accounts(call) => match call {
            AccountsRequest::WhoAmI
            | AccountsRequest::Users
            | AccountsRequest::Roles
            | AccountsRequest::ApiKeys => true,
            // These overwrite the previous state.
            AccountsRequest::SetUser { .. } | AccountsRequest::SetRole { .. } => true,
            AccountsRequest::LogOut
            | AccountsRequest::ChangePassword { .. }
            | AccountsRequest::DeleteUser { .. }
            | AccountsRequest::DeleteRole { .. }
            | AccountsRequest::CreateApiKey { .. }
            | AccountsRequest::DeleteApiKey { .. } => false,
        },
    }
}

/// Describes the request for an error message.
fn describe(call: &ServerRequest) -> &'static str {
    match call {
        ServerRequest::CreateDatabase { .. } => "creating the database",
        ServerRequest::DeleteDatabase { .. } => "deleting the database",
        ServerRequest::Backup { .. } => "the backup",
        ServerRequest::Request { request, .. } => match request {
            Request::Call { .. } => "the API call",
            Request::Publish(_) => "publishing the message",
            Request::DeleteMatching(_) => "deleting the documents",
            _ => "the request",
        },
        ServerRequest::Accounts(_) => "the change to users, roles or API keys",
        _ => "the request",
    }
}
