//! Executes work on a local database's declared schema.

use std::sync::Arc;

use futures::future::BoxFuture;
use pliantdb_core::{Body, Change, Error, Position, Request, Response};
use pliantdb_query::admin::{SCHEMA_API, Stored};
use pliantdb_query::{Call, CombinedWrites, Schema};
use pliantdb_storage::{AsyncDatabase, Database};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Executor;
use crate::execution::boxing::boxed;
use crate::execution::work::{DeclaredWork, Output, Served};
use crate::execution::write_calls::CallTarget;

/// Limits the blocking threads. Schema commands and related reads wait for other shards, which need such threads too, so the
/// pool must never fill with them.
pub(crate) struct Permits {
    commands: Arc<Semaphore>,
    related_reads: Arc<Semaphore>,
    queries: Arc<Semaphore>,
    /// Apart from the queries, so that slow scans do not delay writes.
    plans: Arc<Semaphore>,
    /// Apart from the queries, so that ad-hoc scans do not delay endpoints.
    finds: Arc<Semaphore>,
}

impl Permits {
    pub(super) fn new() -> Self {
        let [commands, related_reads, queries, plans, finds] =
            [4, 8, 16, 16, 4].map(|permits| Arc::new(Semaphore::new(permits)));
        Self {
            commands,
            related_reads,
            queries,
            plans,
            finds,
        }
    }

    /// For a call that reads from a snapshot of several shards.
    pub(crate) async fn snapshot(&self, call: &Call) -> Result<OwnedSemaphorePermit, Error> {
        acquire(if call.is_write() {
            &self.plans
        } else {
            &self.queries
        })
        .await
    }

    pub(crate) async fn find(&self) -> Result<OwnedSemaphorePermit, Error> {
        acquire(&self.finds).await
    }

    /// For preparing a write that reads other shards.
    pub(crate) async fn related_reads(&self) -> Result<OwnedSemaphorePermit, Error> {
        acquire(&self.related_reads).await
    }
}

async fn acquire(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Error> {
    Arc::clone(permits)
        .acquire_owned()
        .await
        .map_err(|_| Error::Closed)
}

async fn run_blocking<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    database: &AsyncDatabase,
    work: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let permit = acquire(permits).await?;
    // The thread keeps the permit if the caller stops waiting.
    database.run(move |database| (work(database), permit).0).await
}

impl Executor {
    pub(super) async fn run_declared(
        self: &Arc<Self>,
        database: &AsyncDatabase,
        work: DeclaredWork,
    ) -> Result<Output, Error> {
        let permits = match &work {
            DeclaredWork::Fetch { .. } => return execute(database.blocking(), work),
            DeclaredWork::Call(call) if call.is_write() => {
                let target = Arc::new(LocalTarget(Arc::clone(self), database.clone()));
                return Ok(boxed(|| self.write_call(database, target, call.clone())).await?.0);
            }
            DeclaredWork::Call(call) => match database.blocking().try_run_endpoint(call) {
                Some(body) => return Ok(Output::Response(Response::Called(Ok(body)))),
                None => &self.permits.queries,
            },
            DeclaredWork::Plan(_) => &self.permits.plans,
            DeclaredWork::Find(_) => &self.permits.finds,
            DeclaredWork::Command { .. } => &self.permits.commands,
        };
        boxed(|| run_blocking(permits, database, |database| execute(database, work))).await
    }

    /// Executes a call that writes. `database` must have the current schema, and may be one of the shards of `target`.
    pub(crate) async fn write_call(
        &self,
        database: &AsyncDatabase,
        target: Arc<dyn CallTarget>,
        call: Call,
    ) -> Result<Served, Error> {
        let schema = database.blocking().declared_schema()?;
        let schema = schema
            .filter(|schema| schema.generation() == call.generation())
            .ok_or_else(Schema::moved)?;
        let key = (database.number(), schema.contention_key(&call));
        let (body, position) = self.write_calls.run(target, key, call).await?;
        Ok((Output::Response(Response::Called(Ok(body))), position))
    }

    /// Plans calls on a database that has all slots.
    pub(crate) async fn plan_calls(
        &self,
        database: &AsyncDatabase,
        calls: Vec<Call>,
    ) -> Result<CombinedWrites, Error> {
        run_blocking(&self.permits.plans, database, move |database| {
            database.plan_endpoints(&calls)
        })
        .await
    }
}

struct LocalTarget(Arc<Executor>, AsyncDatabase);

impl CallTarget for LocalTarget {
    fn plan(&self, calls: Vec<Call>) -> BoxFuture<'_, Result<CombinedWrites, Error>> {
        Box::pin(self.0.plan_calls(&self.1, calls))
    }

    fn commit(&self, changes: Vec<Change>) -> BoxFuture<'_, Result<Option<Position>, Error>> {
        Box::pin(async {
            self.0
                .execute(&self.1, Request::Transact(changes), None)
                .await
                .map(|_| None)
        })
    }
}

fn execute(database: &Database, work: DeclaredWork) -> Result<Output, Error> {
    let response = match work {
        DeclaredWork::Plan(call) => return database.plan_endpoint(&call).map(Output::Planned),
        DeclaredWork::Fetch { known } => {
            let schema = database.declared_schema()?;
            let is_changed = schema.as_ref().map_or(0, |schema| schema.generation()) != known;
            let stored = is_changed.then(|| Body::of(&schema.as_deref().map(Stored::of)));
            Ok(Response::Value(stored.transpose().map_err(Error::invalid)?))
        }
        DeclaredWork::Call(call) => database
            .run_endpoint(&call)
            .map(|body| Response::Called(Ok(body))),
        DeclaredWork::Find(request) => database.run_find(&request).map(|body| Response::Called(Ok(body))),
        DeclaredWork::Command { command, .. } => database.execute(Request::Call {
            api: SCHEMA_API.parse()?,
            body: command,
        }),
    };
    response.map(Output::Response)
}
