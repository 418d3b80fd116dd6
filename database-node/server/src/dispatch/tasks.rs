//! Submits the calls of queued endpoints, and authorizes the commands for tasks and functions.

use std::time::{Duration, Instant};

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::{Body, Consistency, DatabaseName, DocumentId, Error, Request, RequestId, Response};
use pliantdb_query::admin::SCHEMA_API;
use pliantdb_query::{Endpoint, Schema};
use pliantdb_queue::{Command, Invocation, Policy, SCHEMA_LOCK, State, Task};
use tokio::time::{sleep, timeout};

use super::{Dispatcher, EndpointRequest};
use crate::access::Caller;
use crate::backend::queue::{MAX_WAIT, QueueRequest, QueueResponse, unknown_task};
use crate::dispatch::idempotency::{Claim, Sender};
use crate::execution::work::RequestOptions;

/// Starts the message of the [`Error::Unavailable`] for a full queue. It has no variant of its own, because programs retry
/// after that one.
pub(crate) const QUEUE_FULL: &str = "the task queue is full";

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

const ADMINISTER: Need<'_> = Need::Action(Action::Administer, Resource::Server);

/// The path and the query of a call's task. A task has no method, so it names its endpoint unless the path alone leads there.
fn address(
    request: &EndpointRequest,
    schema: &Schema,
    endpoint: &Endpoint,
) -> (Vec<String>, Vec<(String, String)>) {
    let version = request.parameters.version().ok().flatten();
    let route = |method| schema.route_method(version, method, &request.path).ok().flatten();
    let mut query = request.parameters.text.clone();
    if endpoint.definition().method.is_none()
        && route(None).is_some_and(|(found, _)| found.name() == endpoint.name())
    {
        return (request.path.clone(), query);
    }
    query.extend(route(request.method).into_iter().flat_map(|(_, in_path)| in_path));
    (vec![endpoint.name().to_string()], query)
}

impl Dispatcher {
    /// Queues an authorized call, and returns its task once it has finished or the caller's wait is over.
    pub(super) async fn submit(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        schema: &Schema,
        endpoint: &Endpoint,
    ) -> Result<Task, Error> {
        let (database, arrived) = (&request.database, Instant::now());
        // No storage node sees the call now, so none would notice that this node's copy is outdated.
        let current = self.declared_schema(database, request.consistency).await?;
        if current.is_none_or(|current| current.generation() != schema.generation()) {
            return Err(Schema::moved());
        }
        let settings = &schema.newest().definition().queue;
        let policy = Policy {
            max_attempts: settings.max_attempts,
            keep_result_seconds: settings.keep_results.0.as_secs(),
            keep_dead_letter_seconds: settings.keep_dead_letters.0.as_secs(),
        };
        let (path, query) = address(request, schema, endpoint);
        let invocation = Invocation {
            endpoint: endpoint.name().clone(),
            path,
            query,
            body: request.parameters.json.clone(),
            is_read_only: request.is_read_only,
            caller: caller.identity()?,
        };
        let id = self
            .task_id(caller, (request, endpoint), &invocation, policy)
            .await?;
        let mut task = Task::new(id.clone(), invocation, policy, self.databases.now_ms());
        let submission = QueueRequest::Submit {
            database: database.clone(),
            task: task.clone(),
            max_length: settings.max_length,
        };
        if let QueueResponse::Full = self.databases.queue(submission).await? {
            return Err(Error::Unavailable(format!(
                "{QUEUE_FULL}: the database {} has {} unfinished tasks (queue.maxLength), so the call was not accepted; retry later, or add workers",
                database.name, settings.max_length
            )));
        }
        let wait = request
            .wait
            .unwrap_or(self.max_task_wait)
            .min(self.max_task_wait.saturating_sub(arrived.elapsed()));
        // The task is stored, so a failed read must not tell the caller that the call had no effect.
        let grace = self.max_task_wait / 20;
        if !wait.is_zero() || request.key.is_some() {
            let awaited = timeout(wait + grace, self.await_task(&database.name, &id, wait)).await;
            task = awaited.ok().and_then(Result::ok).flatten().unwrap_or(task);
        }
        if task.state.is_finished() {
            return Ok(task);
        }
        let remaining = (self.max_task_wait + grace).saturating_sub(arrived.elapsed());
        match timeout(remaining, self.cancel_if_outdated(caller, request, schema, &id)).await {
            Ok(Ok(Some(ended))) if ended.state == State::Cancelled => Err(Schema::moved()),
            Ok(Ok(Some(ended))) => Ok(ended),
            _ => Ok(task),
        }
    }

    /// A schema change that was running when the task was stored may have missed it. If the new schema refuses the call, this
    /// cancels the task unless it has finished, and returns it.
    async fn cancel_if_outdated(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
        checked: &Schema,
        id: &DocumentId,
    ) -> Result<Option<Task>, Error> {
        let database = &request.database;
        let lock = Request::GetKey {
            namespace: SCHEMA_API.parse()?,
            key: SCHEMA_LOCK.parse().map_err(Error::invalid)?,
        };
        let read_lock = || {
            Box::pin(
                self.databases
                    .request(database, lock.clone(), RequestOptions::default()),
            )
        };
        while let (Response::Value(Some(_)), _) = read_lock().await? {
            sleep(LOCK_POLL_INTERVAL).await;
        }
        let schema = self.declared_schema(database, Consistency::default()).await?;
        if schema.as_deref().map(Schema::generation) == Some(checked.generation())
            || self
                .check_call(caller, request, schema.as_ref(), &mut true)
                .await
                .is_ok()
        {
            return Ok(None);
        }
        let cancel = Body::of(&Command::Cancel { id: id.clone() }).map_err(Error::invalid)?;
        match self
            .databases
            .queue(QueueRequest::Command(database.name.clone(), cancel))
            .await
        {
            // A task that has finished cannot be cancelled.
            Ok(_) | Err(Error::Invalid(_)) => self.await_task(&database.name, id, Duration::ZERO).await,
            Err(error) => Err(error),
        }
    }

    /// Makes the callers that wait for a task get its URL by `deadline`, instead of a closed connection.
    pub(crate) fn end_task_waits(&self, deadline: Instant) {
        self.task_wait_deadline.get_or_init(|| deadline);
    }

    async fn task_id(
        &self,
        caller: &Caller,
        (request, endpoint): (&EndpointRequest, &Endpoint),
        invocation: &Invocation,
        policy: Policy,
    ) -> Result<DocumentId, Error> {
        let Some(key) = &request.key else {
            return Ok(RequestId::new(self.databases.now_ms(), rand::random()).document_id(0));
        };
        let call = ("task", &invocation.path, &invocation.query, &invocation.body);
        let id = Claim::new(Sender::new(caller, Some(endpoint))?, key, &call)?
            .bind(&self.databases, &request.database, None)
            .await?;
        let kept = policy.keep_result_seconds.min(policy.keep_dead_letter_seconds);
        let may_have_expired = self.databases.now_ms().saturating_sub(id.millis()) / 1000 >= kept;
        if may_have_expired
            && self
                .await_task(&request.database.name, &id.document_id(0), Duration::ZERO)
                .await?
                .is_none()
        {
            return Err(Error::invalid(
                "the task of this Idempotency-Key has expired (queue.keepResults), so nothing was queued; read the current state, then use a new key",
            ));
        }
        Ok(id.document_id(0))
    }

    async fn await_task(
        &self,
        database: &DatabaseName,
        id: &DocumentId,
        wait: Duration,
    ) -> Result<Option<Task>, Error> {
        let own_deadline = Instant::now() + wait;
        loop {
            let deadline = self
                .task_wait_deadline
                .get()
                .map_or(own_deadline, |shutdown| own_deadline.min(*shutdown));
            let wait = deadline.saturating_duration_since(Instant::now());
            let request = QueueRequest::Get {
                key: (database.clone(), id.clone()),
                wait: wait.min(MAX_WAIT),
            };
            let QueueResponse::Task(task) = self.databases.queue(request).await? else {
                return Err(Error::unexpected_response());
            };
            match task {
                Some(task) if !task.state.is_finished() && Instant::now() < deadline => {}
                Some(task) => {
                    if !task.written.is_empty() {
                        drop(
                            self.responses
                                .invalidate_after(database, || Some(task.written.clone())),
                        );
                    }
                    return Ok(Some(*task));
                }
                None => return Ok(None),
            }
        }
    }

    /// A task of this caller, or any task for an administrator. It waits up to `wait` for the task to finish.
    pub(crate) async fn task(
        &self,
        caller: &Caller,
        database: &DatabaseName,
        id: &DocumentId,
        wait: Duration,
    ) -> Result<Option<Task>, Error> {
        let identity = caller.identity()?;
        let task = match self.await_task(database, id, Duration::ZERO).await {
            // The response must not reveal which databases exist.
            Err(Error::UnknownDatabase(_)) => None,
            task => task?,
        };
        match task.filter(|task| task.invocation.caller.is_same(&identity) || caller.may(&ADMINISTER)) {
            Some(task) if !task.state.is_finished() && !wait.is_zero() => {
                self.await_task(database, id, wait.min(self.max_task_wait)).await
            }
            task => Ok(task),
        }
    }

    /// Authorizes, runs and audits a command.
    pub(crate) async fn queue_command(
        &self,
        caller: &Caller,
        database: &DatabaseName,
        command: &Command,
    ) -> Result<Body, Error> {
        let (actions, audited): (&[Action], _) = match command {
            Command::Tasks { .. } => (&[], None),
            Command::Retry { id } => (&[], Some(("retry task", id.as_str()))),
            Command::Cancel { id } => (&[], Some(("cancel task", id.as_str()))),
            Command::Functions => (&[Action::Define], None),
            // A function acts with the permissions of its caller, which are confined to this database.
            Command::Deploy { name, .. } => (
                super::declared::ALL_ACTIONS,
                Some(("deploy function", name.as_str())),
            ),
            Command::DeleteFunction { name } => (
                super::declared::ALL_ACTIONS,
                Some(("delete function", name.as_str())),
            ),
        };
        match command {
            Command::Cancel { id } => drop(
                self.task(caller, database, id, Duration::ZERO)
                    .await?
                    .ok_or_else(|| unknown_task(id))?,
            ),
            Command::Tasks { .. } | Command::Retry { .. } => caller.check_need(&ADMINISTER)?,
            _ => actions.iter().try_for_each(|action| {
                caller.check_need(&Need::Action(*action, Resource::Database(database)))
            })?,
        }
        let request = QueueRequest::Command(database.clone(), Body::of(command).map_err(Error::invalid)?);
        let result = self.databases.queue(request).await;
        if let Some((action, resource)) = audited {
            caller.record(
                action,
                Some(database.as_str()),
                Some(resource),
                result.as_ref().err(),
            );
        }
        match result? {
            QueueResponse::Json(response) => Ok(response),
            _ => Err(Error::unexpected_response()),
        }
    }
}
