//! Serves the stateless servers and workers, which have authorized their requests themselves.

use std::time::Duration;

use pliantdb_cluster::routing;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Error, Response};
use tokio::time::Instant;

use super::{Dispatcher, Outcome, reads, sanitize_error};
use crate::access::Caller;
use crate::backend::storage_api::{self, Heartbeat, StorageRequest, StorageResponse};
use crate::execution::detach::DetachOnDrop;
use crate::execution::work::{RequestOptions, Work};
use crate::limits::memory::Reservation;
use crate::security::secrets::{TokenHash, hash};

/// How long a heartbeat waits for a change of the accounts.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);
/// How often a waiting heartbeat checks the accounts.
const ACCOUNTS_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Dispatcher {
    /// The outer error is that of the encoding, and so tells the sender that nothing was executed.
    pub(super) async fn serve_storage(
        &self,
        caller: &Caller,
        request: &Body,
        memory: Option<Reservation>,
    ) -> Result<Outcome, Error> {
        caller.check_authenticated()?;
        let request: StorageRequest = storage_api::decode(request)?;
        let _memory = memory.filter(|_| !request.is_long_poll());
        let (response, memory) = match request {
            StorageRequest::Execute(database, work, options)
                if work.access(options.id) == routing::Access::Read =>
            {
                let read = self.read_storage(caller, &database, work, options).await;
                read.or_else(|error| encode(Err(error)).map(|response| (response, None)))?
            }
            request => (encode(self.execute_storage(caller, request).await)?, None),
        };
        Ok(Outcome::of((Response::Called(Ok(response)), None), memory))
    }

    async fn read_storage(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        work: Work,
        options: RequestOptions,
    ) -> Result<(Body, Option<Reservation>), Error> {
        // The sender's windows limit the reads of its endpoints.
        let target = match &work {
            Work::Request(request) => reads::target(request),
            _ => None,
        };
        let runs_once = matches!(&work, Work::Request(request) if reads::runs_once(request));
        let mut read = self.begin_read(caller, &database.name, target, options.consistency);
        loop {
            read.start().await?;
            let served = Box::pin(self.databases.execute(database, work.clone(), options)).await?;
            let response = encode(Ok(StorageResponse::Served(served)))?;
            if read.finish(response.as_str().len()) || runs_once {
                return Ok((response, read.into_memory()));
            }
        }
    }

    async fn execute_storage(
        &self,
        caller: &Caller,
        request: StorageRequest,
    ) -> Result<StorageResponse, Error> {
        let (databases, access, done) = (&self.databases, caller.access(), |()| StorageResponse::Done);
        match request {
            StorageRequest::Execute(database, work, options) => {
                let databases = databases.clone();
                DetachOnDrop::new(async move { databases.execute(&database, work, options).await })
                    .await
                    .map(StorageResponse::Served)
            }
            StorageRequest::Queue(request) => databases.queue(request).await.map(StorageResponse::Queue),
            StorageRequest::Names => databases.names().await.map(StorageResponse::Names),
            StorageRequest::Find(name) => Box::pin(databases.open(name, None))
                .await
                .map(StorageResponse::Handle),
            StorageRequest::ShardCount(database) => {
                databases.shard_count(&database).await.map(StorageResponse::Count)
            }
            StorageRequest::Create(name, layout) => Box::pin(databases.create(&name, layout)).await.map(done),
            StorageRequest::Delete(name) => Box::pin(self.delete_database(&name)).await.map(done),
            StorageRequest::ChangeAccounts(change) => {
                Box::pin(databases.change_accounts(change)).await.map(done)
            }
            StorageRequest::BackUp(to) => Box::pin(self.back_up(to)).await.map(StorageResponse::Backup),
            StorageRequest::FindSession(hash) => {
                Ok(StorageResponse::Session(access.find_shared_session(hash).await))
            }
            StorageRequest::StoreSession(hash, session) => {
                access.store_session(hash, session).await.map(done)
            }
            StorageRequest::EndSession(hash) => {
                access.end_session(hash).await;
                Ok(StorageResponse::Done)
            }
            StorageRequest::Heartbeat { accounts, since_last } => self
                .heartbeat(caller, accounts, since_last)
                .await
                .map(StorageResponse::Heartbeat),
        }
    }

    /// Its response grants the caller a lease on the accounts.
    async fn heartbeat(
        &self,
        caller: &Caller,
        known: Option<TokenHash>,
        since_last: Duration,
    ) -> Result<Heartbeat, Error> {
        let (access, started) = (caller.access(), Instant::now());
        access.await_accounts(false).await?;
        let record_lease = |version| {
            if let Some(granted) = self.databases.granted_leases() {
                granted.record(caller.peer(), started, version);
            }
        };
        // Before reading the accounts, so that a concurrent change waits for this caller.
        record_lease(None);
        let (accounts_hash, accounts) = loop {
            let (version, accounts) = access.accounts();
            let current = hash(&postcard::to_stdvec(&*accounts).map_err(Error::invalid)?);
            record_lease((known == Some(current)).then_some(version));
            let is_over = || started.elapsed() >= HEARTBEAT_WAIT;
            if known != Some(current) || is_over() {
                break (current, accounts);
            }
            while access.accounts().0 == version && !is_over() {
                tokio::time::sleep(ACCOUNTS_POLL_INTERVAL).await;
            }
        };
        Ok(Heartbeat {
            accounts: (known != Some(accounts_hash)).then(|| (accounts_hash, (*accounts).clone())),
            ended_sessions: access
                .sessions_ended_within(since_last.saturating_add(started.elapsed() + HEARTBEAT_WAIT)),
            apply_version: self.databases.apply_version()?,
            now_ms: self.databases.now_ms(),
            is_isolated: self.databases.cluster_node().is_some_and(|node| {
                node.meta_leader().is_none() || !node.router.accounts_lease.is_confirmed()
            }),
        })
    }
}

fn encode(result: Result<StorageResponse, Error>) -> Result<Body, Error> {
    storage_api::encode(&result.map_err(sanitize_error))
}
