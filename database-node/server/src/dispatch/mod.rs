//! Authorizes and executes requests, for every protocol.

mod attempt;
mod authorized_call;
mod collections;
mod creation;
mod cursors;
mod declared;
mod endpoints;
mod find;
#[cfg(feature = "functions")]
mod function;
pub(crate) mod idempotency;
pub(crate) mod live;
mod rate_limit;
mod reads;
mod receipts;
pub(crate) mod response_cache;
mod shard_map;
mod storage_api;
mod tasks;
mod writes;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::Either;
use pliantdb_cluster::meta::Layout;
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{
    BackupSummary, COLLECTIONS_API, DatabaseHandle, ROUTE_API, Reply, SHARDS_API, SchemaOffer, ServerRequest,
};
use pliantdb_core::{
    Consistency, DatabaseName, Error, Message, Position, Request, Response, SchemaName, TopicPattern,
};
use pliantdb_query::admin::{FIND_API, SCHEMA_API};
use pliantdb_queue::QUEUE_API;

use crate::access::audit::AuditedAction;
use crate::access::{Caller, accounts};
use crate::backend::{Databases, HeldSnapshot, Messages, STORAGE_API};
use crate::backup_destination;
use crate::dispatch::response_cache::ResponseCache;
use crate::execution::detach::DetachOnDrop;
use crate::execution::keyed_locks::KeyedLocks;
use crate::execution::schemas::{self, Schemas};
use crate::execution::work::RequestOptions;
use crate::limits::memory::{Account, MemoryBudget, Reservation};
use crate::limits::write_admission::WriteAdmission;
pub(crate) use endpoints::{Called, EndpointRequest, NotCalled};
pub(crate) use tasks::QUEUE_FULL;
pub(crate) use writes::Write;

pub(crate) struct Dispatcher {
    databases: Databases,
    schemas: Arc<Schemas>,
    /// The allowed backup destinations.
    backup_destinations: Vec<String>,
    declared: declared::SchemaCache,
    rate_limits: rate_limit::RateLimits,
    admission: WriteAdmission,
    /// A worker's tasks take turns at a document on which they have conflicted.
    contended: KeyedLocks<(DatabaseName, pliantdb_core::DocumentId)>,
    responses: ResponseCache,
    live: live::LiveResults,
    memory: MemoryBudget,
    /// How long a request waits for a task or a live evaluation. It leaves time to respond before the request timeout.
    max_task_wait: Duration,
    /// Set at shutdown: when every wait for a task must end.
    task_wait_deadline: OnceLock<Instant>,
}

/// The result of a successful request.
pub(crate) struct Outcome {
    pub(crate) reply: Reply,
    /// The database's log position, if it is replicated.
    pub(crate) position: Option<Position>,
    /// What a read has reserved for the reply.
    pub(crate) memory: Option<Reservation>,
}

impl Outcome {
    fn of((response, position): (Response, Option<Position>), memory: Option<Reservation>) -> Self {
        let reply = Reply::Response(response);
        Self {
            reply,
            position,
            memory,
        }
    }
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        let (position, memory) = (None, None);
        Self {
            reply,
            position,
            memory,
        }
    }
}

impl Dispatcher {
    pub(crate) fn new(
        databases: Databases,
        schemas: Arc<Schemas>,
        backup_destinations: Vec<String>,
        responses: ResponseCache,
        live: live::LiveResults,
        memory: MemoryBudget,
        request_timeout: Duration,
    ) -> Self {
        Self {
            databases,
            schemas,
            backup_destinations,
            declared: declared::SchemaCache::default(),
            contended: KeyedLocks::new(),
            rate_limits: rate_limit::RateLimits::default(),
            admission: WriteAdmission::default(),
            responses,
            live,
            memory,
            max_task_wait: request_timeout * 9 / 10,
            task_wait_deadline: OnceLock::new(),
        }
    }

    /// Authorizes, executes and audits a request. Subscriptions and snapshots belong to a connection and have their own
    /// methods.
    pub(crate) async fn dispatch(
        &self,
        caller: &Caller,
        command: ServerRequest,
        options: RequestOptions,
    ) -> Result<Outcome, Error> {
        match &command {
            // Opening a database with its current schema changes nothing, so any permission on it suffices.
            ServerRequest::OpenDatabase {
                name,
                schema: Some(schema),
            } if Box::pin(self.has_schema(name, schema)).await => {
                caller.check_need(&Need::Any(name))?;
                return self.execute(caller, command, options).await;
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, .. },
            } if api.as_str() == COLLECTIONS_API => {
                return Box::pin(self.call_collections(caller, database, options.consistency)).await;
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if api.as_str() == SHARDS_API => {
                return Box::pin(self.call_shards(caller, database, body)).await;
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if api.as_str() == ROUTE_API => return Box::pin(self.call_route(caller, database, body)).await,
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if api.as_str() == FIND_API => {
                return Box::pin(self.call_find(caller, database, body, options.consistency)).await;
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if api.as_str() == SCHEMA_API => {
                let command = body.read().map_err(|error| {
                    Error::Invalid(format!("the request is not a schema command: {error}"))
                })?;
                let result = Box::pin(self.schema_command(caller, database, &command)).await?;
                return Ok(Reply::Response(Response::Called(result)).into());
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if api.as_str() == QUEUE_API => {
                let command = body.read().map_err(|error| {
                    Error::Invalid(format!("the request is not a queue command: {error}"))
                })?;
                let result = Box::pin(self.queue_command(caller, &database.name, &command)).await?;
                return Ok(Reply::Response(Response::Called(Ok(result))).into());
            }
            ServerRequest::Request {
                database,
                request: Request::Call { api, body },
            } if !self.has_custom_api(api.as_str()) => {
                match Box::pin(self.call_by_name(caller, database, (api, body), options.consistency, false))
                    .await?
                {
                    Some(outcome) => return Ok(outcome),
                    // During an upgrade, the leader may have a custom API that this node lacks.
                    None => caller.check(&command)?,
                }
            }
            command => caller.check(command)?,
        }
        let change = AuditedAction::of(&command);
        let result = self.execute(caller, command, options).await;
        if let Some(change) = change {
            let database = change.database.as_ref().map(DatabaseName::as_str);
            caller.record(
                change.action,
                database,
                change.resource.as_deref(),
                result.as_ref().err(),
            );
        }
        result
    }

    /// Like [`Dispatcher::dispatch`], holding the request's memory reservation. A write continues after cancellation,
    /// because it may already be queued for the disk, and keeps the reservation until it completes. A long poll
    /// releases it at once, because it is small and can be idle for long. This also serves stateless servers and workers.
    pub(crate) fn dispatch_with_memory(
        self: &Arc<Self>,
        caller: &Caller,
        command: ServerRequest,
        options: RequestOptions,
        memory: Option<Reservation>,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send + 'static {
        let may_be_read = matches!(&command, ServerRequest::Request { database, request: Request::Call { api, .. } }
            if self.may_be_read_endpoint(&database.name, api));
        let is_write = match &command {
            // It detaches its own writes. A detached long poll would keep the storage open.
            ServerRequest::Request {
                request: Request::Call { api, .. },
                ..
            } if api.as_str() == STORAGE_API => false,
            ServerRequest::Request {
                request: Request::Call { api, .. },
                ..
            } if may_be_read || api.as_str() == FIND_API => false,
            ServerRequest::Request { request, .. } => {
                request.is_write() || matches!(request, Request::DeleteMatching(_) | Request::Call { .. })
            }
            _ => false,
        };
        let (dispatcher, caller) = (Arc::clone(self), caller.clone());
        let future = async move {
            let memory = match &command {
                ServerRequest::Request {
                    request: Request::Call { api, body },
                    ..
                } if api.as_str() == STORAGE_API && caller.is_peer() => {
                    return Box::pin(dispatcher.serve_storage(&caller, body, memory)).await;
                }
                ServerRequest::Request {
                    request: Request::Call { .. },
                    ..
                } if may_be_read => {
                    return Box::pin(dispatcher.read_or_write(caller, command, options, memory)).await;
                }
                ServerRequest::Request {
                    request: Request::Changes { .. },
                    ..
                } => {
                    drop(memory);
                    None
                }
                _ => memory,
            };
            let outcome = dispatcher.dispatch(&caller, command, options).await;
            drop(memory);
            outcome
        };
        if is_write {
            Either::Left(DetachOnDrop::new(future))
        } else {
            Either::Right(Box::pin(future))
        }
    }

    /// Runs a call as a read, which can be cancelled. If its endpoint turns out to write, it runs like any other write.
    async fn read_or_write(
        self: Arc<Self>,
        caller: Caller,
        command: ServerRequest,
        options: RequestOptions,
        memory: Option<Reservation>,
    ) -> Result<Outcome, Error> {
        if let ServerRequest::Request {
            database,
            request: Request::Call { api, body },
        } = &command
            && let Some(outcome) = self
                .call_by_name(&caller, database, (api, body), options.consistency, true)
                .await?
        {
            return Ok(outcome);
        }
        DetachOnDrop::new(async move { (self.dispatch(&caller, command, options).await, memory).0 }).await
    }

    async fn execute(
        &self,
        caller: &Caller,
        command: ServerRequest,
        options: RequestOptions,
    ) -> Result<Outcome, Error> {
        let ServerRequest::Request { database, request } = command else {
            // Boxed, because these futures are large and every request would move them.
            return Box::pin(self.administer(caller, command))
                .await
                .map(Outcome::from);
        };
        idempotency::check_namespace(&request)?;
        if request.can_be_repeated() && !request.is_write() {
            let attempt = |request| self.databases.request(&database, request, options);
            let outcome = self
                .read(caller, (&database, &request), options.consistency, attempt)
                .await?;
            if matches!(request, Request::Changes { .. }) {
                // The permission may have been revoked during the long poll.
                caller.await_accounts().await?;
                caller.check_need(&Need::Action(Action::Read, Resource::Database(&database.name)))?;
            }
            return Ok(outcome);
        }
        let admitted = request
            .is_write()
            .then(|| self.admission.admit(&database.name))
            .transpose()?;
        let _invalidation = self.invalidate_after(&database, &request);
        let served = self.request(&database, request, options).await?;
        if let Some(admitted) = admitted {
            admitted.succeed();
        }
        Ok(Outcome::of(served, None))
    }

    /// Executes a request that is not addressed to one database's contents.
    async fn administer(&self, caller: &Caller, command: ServerRequest) -> Result<Reply, Error> {
        match command {
            ServerRequest::Accounts(command) => accounts::execute(&self.databases, caller, command).await,
            ServerRequest::Databases => self.databases.names().await.map(Reply::Databases),
            ServerRequest::CreateDatabase { name, schema } => {
                self.create(name, schema, Layout::default()).await
            }
            ServerRequest::OpenDatabase { name, schema } => {
                self.databases.check(schema.as_ref())?;
                self.databases.open(name, schema).await.map(Reply::Database)
            }
            ServerRequest::DeleteDatabase { name } => self.delete_database(&name).await.map(|()| Reply::Done),
            ServerRequest::Request { .. } => Err(Error::unexpected_response()),
            ServerRequest::Backup { to } => self.back_up(to).await.map(Reply::Backup),
            ServerRequest::Nodes { database } => {
                let nodes = self
                    .databases
                    .cluster_node()
                    .map(|node| node.nodes(database.as_ref()));
                Ok(Reply::Nodes(nodes.unwrap_or_default()))
            }
            ServerRequest::Subscribe { .. }
            | ServerRequest::Snapshot { .. }
            | ServerRequest::RequestAt { .. } => Err(Error::invalid(
                "subscriptions and snapshots require a QUIC or WebSocket connection",
            )),
        }
    }

    /// It does not authorize.
    pub(crate) async fn delete_database(&self, name: &DatabaseName) -> Result<(), Error> {
        let _invalidation = self.responses.invalidate_after(name, || None);
        self.databases.delete(name.clone()).await
    }

    pub(crate) async fn schema_of(&self, name: &DatabaseName) -> Result<Option<SchemaOffer>, Error> {
        self.databases.schema(name).await
    }

    /// The most recently registered version of the schema with this name.
    pub(crate) fn schema(&self, name: &SchemaName) -> Option<SchemaOffer> {
        self.schemas.by_name(name)
    }

    pub(crate) async fn subscribe(
        &self,
        caller: &Caller,
        database: DatabaseHandle,
        patterns: Vec<TopicPattern>,
    ) -> Result<Subscription, Error> {
        let command = ServerRequest::Subscribe {
            database: database.clone(),
            patterns: patterns.clone(),
        };
        caller.check(&command)?;
        Ok(Subscription {
            messages: self.databases.subscribe(&database, patterns).await?,
            account: self.memory.responses(Some(&database.name), caller.memory_key()),
            caller: caller.clone(),
            command,
        })
    }

    /// Whether a database has this schema, ignoring the order of views.
    async fn has_schema(&self, name: &DatabaseName, schema: &SchemaOffer) -> bool {
        let current = self.databases.schema(name).await;
        matches!(current, Ok(Some(current)) if schemas::are_equivalent(&current, schema))
    }

    pub(crate) async fn snapshot(
        &self,
        caller: &Caller,
        database: DatabaseHandle,
        consistency: Consistency,
    ) -> Result<HeldSnapshot, Error> {
        // Authorize first, so that errors do not reveal which databases exist.
        let command = ServerRequest::Snapshot {
            database: database.clone(),
        };
        caller.check(&command)?;
        self.databases.snapshot(&database, consistency).await
    }

    pub(crate) async fn read_snapshot(
        &self,
        caller: &Caller,
        database: DatabaseHandle,
        snapshot: &HeldSnapshot,
        request: Request,
    ) -> Result<Outcome, Error> {
        idempotency::check_namespace(&request)?;
        let command = ServerRequest::Request { database, request };
        caller.check(&command)?;
        let ServerRequest::Request { database, request } = &command else {
            return Err(Error::unexpected_response());
        };
        let attempt = |request| async move { Ok((snapshot.read(request).await?, None)) };
        self.read(caller, (database, request), Consistency::default(), attempt)
            .await
    }

    /// Backs up all databases. A started backup continues if the request is cancelled.
    async fn back_up(&self, to: String) -> Result<BackupSummary, Error> {
        backup_destination::check(&self.backup_destinations, &to)?;
        self.databases.back_up(to).await
    }
}

/// A subscription that rechecks the caller's permission for every message.
pub(crate) struct Subscription {
    messages: Messages,
    account: Account,
    caller: Caller,
    command: ServerRequest,
}

impl Subscription {
    /// Waits for the next message.
    ///
    /// # Errors
    /// [`Error::Lagged`] if messages were dropped. All other errors are final: [`Error::Closed`] if the database was
    /// closed, [`Error::Denied`] or [`Error::Unauthenticated`] if the subscriber lost access,
    /// [`Error::Unavailable`] if this node cannot tell.
    pub(crate) async fn receive(&self) -> Result<Message, Error> {
        let message = self.messages.inbox.receive_async().await;
        self.caller.await_accounts().await?;
        self.caller.check(&self.command)?;
        message
    }

    /// Reserves the memory for sending a result of [`Subscription::receive`]. A message that gets none is reported as dropped.
    pub(crate) async fn reserve(
        &self,
        message: Result<Message, Error>,
    ) -> Result<(Message, Reservation), Error> {
        let message = message?;
        let length = message.topic.as_str().len() + message.payload.as_str().len();
        let memory = self.account.reserve(length, 1).await;
        Ok((message, memory.map_err(|_| Error::Lagged(1))?))
    }

    /// Closes the subscription and wakes any pending `receive`.
    pub(crate) fn close(&self) {
        self.messages.close();
    }
}

/// Logs storage error details, which may contain paths, and replaces them with a message for clients.
pub(crate) fn sanitize_error(error: Error) -> Error {
    match error {
        Error::Storage(reason) => {
            tracing::error!(reason, "Storage failed");
            Error::Storage("the storage failed; see the server log for details".to_owned())
        }
        Error::Corrupt(reason) => {
            tracing::error!(reason, "Stored data is corrupt");
            Error::Corrupt("stored data is corrupt; see the server log for details".to_owned())
        }
        Error::DiskFull(reason) => {
            tracing::debug!(reason, "Rejected a write because the disk is nearly full");
            Error::DiskFull(
                "the write was refused because the server's disk is nearly full; reads and deletes still \
                 work, and writes resume when space is freed"
                    .to_owned(),
            )
        }
        error => error,
    }
}
