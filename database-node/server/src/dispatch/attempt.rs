//! One attempt at a task, on a worker. The call is authorized again, and its writes commit together with its result.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use pliantdb_core::backoff::Backoff;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Change, ChangeAction, Consistency, Error, Rejection};
use pliantdb_query::{Conflicts, Parameters, ScanCheck};
use pliantdb_queue::{Invocation, Outcome};

use super::endpoints::conceal;
use super::{Dispatcher, EndpointRequest, sanitize_error};
use crate::access::{Access, Caller};
use crate::backend::queue::{CompiledFunctions, Lease, QueueRequest};

/// How long a call is repeated while it fails on the same precondition. Any other conflict means that another write has
/// succeeded, and does not count against the task.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
/// Frees the worker of a call that always loses to faster writers.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(120);

/// What a call wants to commit.
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    pub(super) outcome: Outcome,
    /// Whether every precondition stems from a read, so that its failure is a conflict and not the call's own error.
    pub(super) is_optimistic: bool,
}

impl Plan {
    pub(super) fn succeeded(result: Body, changes: Vec<Change>) -> Self {
        let written = changes.iter().filter(|change| {
            !matches!(change.action, ChangeAction::Check { .. })
                && !ScanCheck::is_collection(&change.collection)
        });
        let written = Vec::from_iter(BTreeSet::from_iter(
            written.map(|change| change.collection.clone()),
        ));
        Self {
            changes,
            outcome: Outcome::Succeeded { result, written },
            is_optimistic: false,
        }
    }
}

impl From<Outcome> for Plan {
    fn from(outcome: Outcome) -> Self {
        Self {
            changes: Vec::new(),
            outcome,
            is_optimistic: false,
        }
    }
}

fn is_conflict(error: &Error, is_optimistic: bool, conflicts: &mut Conflicts) -> bool {
    match error {
        Error::Rejected(rejection @ Rejection::PreconditionFailed { .. }) => {
            is_optimistic || conflicts.should_retry(rejection)
        }
        Error::Rejected(Rejection::UnknownDocument { .. } | Rejection::SchemaMoved { .. }) => true,
        _ => false,
    }
}

impl Dispatcher {
    pub(crate) async fn attempt(&self, access: &Access, functions: &CompiledFunctions, lease: Lease) {
        let result = Box::pin(self.run_as_caller(access, functions, &lease)).await;
        let Err(error) = result else { return };
        if let Err(error) = self.commit(&lease, Outcome::from(error).into()).await {
            tracing::warn!(database = %lease.database, task = %lease.task.id, %error, "Failed to store a task's outcome; it will run again");
        }
    }

    async fn run_as_caller(
        &self,
        access: &Access,
        functions: &CompiledFunctions,
        lease: &Lease,
    ) -> Result<(), Error> {
        access.await_accounts(false).await?;
        let caller = access.resume(&lease.task.invocation.caller);
        let caller =
            caller.map_err(|error| Error::Denied(format!("the task's caller has lost access: {error}")))?;
        self.run_and_commit(&caller, functions, lease)
            .await
            .map_err(|error| match error {
                // The reader of the result needs no other credentials.
                Error::Unauthenticated(reason) => Error::Denied(format!(
                    "{} lacks a permission that the task needs: {reason}",
                    caller.name()
                )),
                error => sanitize_error(conceal(&caller, &lease.database, error)),
            })
    }

    async fn run_and_commit(
        &self,
        caller: &Caller,
        functions: &CompiledFunctions,
        lease: &Lease,
    ) -> Result<(), Error> {
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
        let mut conflicts = Conflicts::default();
        let deadline = Instant::now() + STARVATION_TIMEOUT;
        let (mut started, mut last_conflict, mut turn) = (Instant::now(), None, None);
        loop {
            let (is_optimistic, result) = match self.plan(caller, functions, lease).await {
                Ok(plan) => (plan.is_optimistic, self.commit(lease, plan).await),
                Err(error) => (false, Err(error)),
            };
            match result {
                Err(error) if !is_conflict(&error, is_optimistic, &mut conflicts) => return Err(error),
                Err(Error::Rejected(Rejection::PreconditionFailed { id, wanted, .. })) => {
                    if turn.is_none() {
                        turn = Some(self.contended.lock((lease.database.clone(), id.clone())).await);
                    }
                    if last_conflict.replace((id, wanted)) != last_conflict {
                        started = Instant::now();
                    }
                }
                Err(_) => {}
                Ok(()) => return Ok(()),
            }
            if started.elapsed() > CONFLICT_TIMEOUT || Instant::now() > deadline {
                return Err(Error::Unavailable(
                    "other writers kept changing the task's documents".to_owned(),
                ));
            }
            tokio::time::sleep(backoff.next_delay().mul_f64(rand::random())).await;
        }
    }

    async fn commit(&self, lease: &Lease, Plan { changes, outcome, .. }: Plan) -> Result<(), Error> {
        self.databases
            .queue(QueueRequest::Complete {
                lease: lease.clone(),
                changes,
                outcome,
            })
            .await
            .map(drop)
    }

    async fn plan(
        &self,
        caller: &Caller,
        functions: &CompiledFunctions,
        lease: &Lease,
    ) -> Result<Plan, Error> {
        let Invocation {
            endpoint: name,
            path,
            query,
            body,
            is_read_only,
            ..
        } = lease.task.invocation.clone();
        let (database, consistency) = (
            DatabaseHandle::from(lease.database.clone()),
            Consistency::default(),
        );
        let request = EndpointRequest {
            is_read_only,
            ..EndpointRequest::new(
                database.clone(),
                path,
                Parameters {
                    text: query,
                    json: body,
                },
            )
        };
        let schema = self.declared_schema(&database, consistency).await?;
        // The rate limit has counted the call when it was submitted.
        let (schema, endpoint, call) = self
            .check_call(caller, &request, schema.as_ref(), &mut true)
            .await
            .map_err(|refusal| refusal.into_error(&name))?;
        if let Some(function) = &endpoint.definition().function {
            let function = functions.active(&database.name, function).await?;
            Box::pin(self.run_function(caller, &database, (schema, endpoint), &function, &call)).await
        } else if call.is_write() {
            let writes = self.databases.plan(&database, call).await?;
            Ok(Plan::succeeded(writes.response, writes.changes))
        } else {
            let call = self
                .open_cursor(&database, endpoint, call)
                .await
                .map_err(|refusal| refusal.into_error(&name))?;
            let fetched = self.execute_call(&database, endpoint, call, consistency).await?;
            Ok(Plan::succeeded(fetched.body, Vec::new()))
        }
    }

    #[cfg(not(feature = "functions"))]
    async fn run_function(
        &self,
        _: &Caller,
        _: &DatabaseHandle,
        _: (&pliantdb_query::Schema, &pliantdb_query::Endpoint),
        function: &crate::backend::queue::Function,
        _: &pliantdb_query::Call,
    ) -> Result<Plan, Error> {
        match *function {}
    }
}
