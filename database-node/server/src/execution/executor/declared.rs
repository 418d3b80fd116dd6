//! Executes work on a local database's declared schema.

use std::sync::Arc;

use pliantdb_core::{Body, Error, Request, Response};
use pliantdb_query::admin::{SCHEMA_API, Stored};
use pliantdb_storage::{AsyncDatabase, Database};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::execution::work::{DeclaredWork, Output};

/// Limits the blocking threads that wait for other shards. Those shards need blocking threads too, so the pool must never fill
/// with waiters. Work of one kind waits only for kinds further down.
pub(crate) struct Permits {
    commands: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    related_reads: Arc<Semaphore>,
}

impl Permits {
    pub(super) fn new() -> Self {
        let [commands, writes, reads, related_reads] =
            [4, 16, 16, 8].map(|permits| Arc::new(Semaphore::new(permits)));
        Self {
            commands,
            writes,
            reads,
            related_reads,
        }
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

pub(super) async fn run(
    permits: &Permits,
    database: &AsyncDatabase,
    work: DeclaredWork,
) -> Result<Output, Error> {
    let permits = match &work {
        DeclaredWork::Fetch { .. } => return execute(database.blocking(), work),
        DeclaredWork::Call(call) if call.is_write() => &permits.writes,
        DeclaredWork::Call(call) => match database.blocking().try_run_endpoint(call) {
            Some(body) => return Ok(Output::Response(Response::Called(Ok(body)))),
            None => &permits.reads,
        },
        DeclaredWork::Plan(_) => &permits.writes,
        DeclaredWork::Command { .. } => &permits.commands,
    };
    let permit = acquire(permits).await?;
    // The thread keeps the permit if the caller stops waiting.
    database
        .run(move |database| (execute(database, work), permit).0)
        .await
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
        DeclaredWork::Command { command, .. } => database.execute(Request::Call {
            api: SCHEMA_API.parse()?,
            body: command,
        }),
    };
    response.map(Output::Response)
}
