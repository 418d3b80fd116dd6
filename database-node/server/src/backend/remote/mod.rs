//! The databases of a stateless server or worker, which storage nodes hold.
//!
//! - `link`: one connection; `heartbeat`: replaces it when needed, and copies the accounts

mod heartbeat;
mod link;

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use pliantdb_client::{AsyncRemoteDatabase, AsyncRemoteSnapshot};
use pliantdb_cluster::routing::{Access, Failure};
use pliantdb_core::access::Accounts;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    Connection, Consistency, Error, RequestId, StorageConnection, TakeSnapshot, TopicPattern,
};
use pliantdb_storage::internal::SharedAccounts;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Messages;
use super::storage_api::{self, StorageRequest, StorageResponse};
use crate::cluster::router::now_ms;
use crate::config::role::StorageNodes;
use crate::execution::schemas::Schemas;
use crate::execution::work::{RequestOptions, Served, Work};
use crate::security::accounts_lease::AccountsLease;
use crate::security::login_sessions::Sessions;
use crate::security::secrets::TokenHash;
use crate::security::token::TokenFile;
use link::Link;

const BACKOFF: Duration = Duration::from_millis(100);
/// The process is not ready if no storage node has responded for this long.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Remote {
    nodes: StorageNodes,
    token: TokenFile,
    /// How long a request is retried while no node is reachable.
    retry_timeout: Duration,
    link: watch::Sender<Option<Arc<Link>>>,
    /// With the hash of the accounts.
    last_heartbeat: Mutex<Option<(Instant, TokenHash)>>,
    apply_version: AtomicU16,
    /// How far the storage node's clock is ahead, modulo 2^64.
    clock_offset_ms: AtomicU64,
    sessions: Arc<Sessions>,
    pub(super) accounts: Arc<SharedAccounts>,
    pub(super) accounts_lease: AccountsLease,
    pub(super) schemas: Arc<Schemas>,
}

impl Remote {
    /// It connects once [`Remote::maintain`] runs.
    pub(crate) fn new(
        nodes: StorageNodes,
        token: TokenFile,
        retry_timeout: Duration,
        sessions: Arc<Sessions>,
        schemas: Arc<Schemas>,
    ) -> Self {
        Self {
            nodes,
            token,
            retry_timeout,
            link: watch::Sender::new(None),
            last_heartbeat: Mutex::default(),
            apply_version: AtomicU16::new(0),
            clock_offset_ms: AtomicU64::new(0),
            sessions,
            accounts: Arc::new(SharedAccounts::new(Accounts::default())),
            accounts_lease: AccountsLease::new(retry_timeout),
            schemas,
        }
    }

    pub(crate) async fn connected(&self) {
        // Fails only if the sender is dropped, and `self` owns it.
        let _ = self.link.subscribe().wait_for(Option::is_some).await;
    }

    pub(crate) fn has_contact(&self) -> bool {
        self.last_heartbeat
            .lock()
            .is_some_and(|(at, _)| at.elapsed() < CONTACT_TIMEOUT)
    }

    pub(super) fn apply_version(&self) -> u16 {
        self.apply_version.load(Ordering::Relaxed)
    }

    pub(super) fn now_ms(&self) -> u64 {
        now_ms().wrapping_add(self.clock_offset_ms.load(Ordering::Relaxed))
    }

    fn link(&self) -> Result<Arc<Link>, Error> {
        self.link.borrow().clone().ok_or(Error::Closed)
    }

    /// Sends a request, again if a node did not execute it or if it is repeatable.
    /// Boxed, because the future is large and would otherwise be copied through every caller's stack frame.
    pub(crate) fn call(&self, request: StorageRequest) -> BoxFuture<'_, Result<StorageResponse, Error>> {
        Box::pin(self.call_with_retries(request))
    }

    async fn call_with_retries(&self, request: StorageRequest) -> Result<StorageResponse, Error> {
        let (body, started, mut may_have_written) = (storage_api::encode(&request)?, Instant::now(), false);
        let access = request.access();
        loop {
            let error = match self.link()?.call(&body).await {
                Ok(Ok(response)) => return Ok(response),
                // The node is shutting down.
                Ok(Err(error @ Error::Closed)) => error,
                Ok(Err(error)) if may_have_written && !access.rules_out_all_attempts(&error) => {
                    return Err(Failure::Ambiguous(error.to_string()).into());
                }
                Ok(Err(error)) | Err(error @ Error::Invalid(_)) => return Err(error),
                Err(error @ (Error::Disconnected(_) | Error::UnknownOutcome(_)))
                    if matches!(access, Access::NonIdempotent | Access::Write(None)) =>
                {
                    return Err(Failure::Ambiguous(error.to_string()).into());
                }
                Err(error) => {
                    may_have_written |= matches!(error, Error::Disconnected(_) | Error::UnknownOutcome(_))
                        && access != Access::Read;
                    error
                }
            };
            if started.elapsed() > self.retry_timeout {
                // The cause names internal addresses, and the heartbeat logs it.
                let reason = "no storage node is reachable".to_owned();
                tracing::debug!(%error, "No storage node served a request");
                return Err(if may_have_written {
                    Failure::Ambiguous(reason)
                } else {
                    Failure::retryable(reason)
                }
                .into());
            }
            sleep(BACKOFF).await;
        }
    }

    pub(super) async fn execute(
        &self,
        database: &DatabaseHandle,
        work: Work,
        mut options: RequestOptions,
    ) -> Result<Served, Error> {
        if work.access(options.id) == Access::Write(None) {
            options.id = Some(RequestId::new(self.now_ms(), rand::random()));
        }
        match self
            .call(StorageRequest::Execute(database.clone(), work, options))
            .await?
        {
            StorageResponse::Served(served) => Ok(served),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// For the operations that belong to a connection.
    async fn open(&self, database: &DatabaseHandle) -> Result<AsyncRemoteDatabase, Error> {
        // This also checks that the database has not been recreated.
        self.call(StorageRequest::ShardCount(database.clone())).await?;
        self.link()?.client.database::<()>(database.name.as_str()).await
    }

    pub(super) async fn snapshot(
        &self,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<AsyncRemoteSnapshot, Error> {
        self.open(database)
            .await?
            .with_consistency(consistency)
            .snapshot()
            .await
    }

    pub(super) async fn subscribe(
        &self,
        database: &DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Messages, Error> {
        self.open(database)
            .await?
            .subscribe_to(Ok(patterns))
            .await
            .map(Messages::relayed)
    }
}
