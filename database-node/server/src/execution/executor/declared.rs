//! Executes work on a local database's declared schema.

use pliantdb_core::{Body, DatabaseName, Error, Request, Response};
use pliantdb_query::admin::{SCHEMA_API, Stored};
use pliantdb_query::{Call, CombinedWrites};
use pliantdb_storage::internal::workers::{Capacity, FairSemaphore, Permit};
use pliantdb_storage::{AsyncDatabase, Database};

use super::Executor;
use crate::execution::boxing::boxed;
use crate::execution::work::{DeclaredWork, Output};

/// Limits the blocking threads, and the snapshots of several shards.
pub(crate) struct Permits {
    /// A schema command holds its thread while it waits for other shards. Those need threads too, so commands must never
    /// fill the pool.
    commands: FairSemaphore,
    /// A small write can read many large documents, which its memory reservation does not cover.
    related_reads: FairSemaphore,
    queries: FairSemaphore,
    /// Apart from the queries, so that slow scans do not delay writes.
    plans: FairSemaphore,
    /// Apart from the queries, so that ad-hoc scans do not delay endpoints.
    finds: FairSemaphore,
}

impl Permits {
    pub(super) fn new() -> Self {
        let sizes = [(4, 1), (8, 2), (16, 4), (16, 4), (4, 2)];
        let [commands, related_reads, queries, plans, finds] = sizes.map(|(shared, guaranteed)| {
            FairSemaphore::new(Capacity {
                shared,
                reserve: shared,
                guaranteed,
            })
        });
        Self {
            commands,
            related_reads,
            queries,
            plans,
            finds,
        }
    }

    /// For a call that reads from a snapshot of several shards.
    pub(crate) async fn snapshot(&self, database: &DatabaseName, call: &Call) -> Permit {
        let permits = if call.is_write() {
            &self.plans
        } else {
            &self.queries
        };
        permits.acquire(database).await
    }

    pub(crate) async fn find(&self, database: &DatabaseName) -> Permit {
        self.finds.acquire(database).await
    }

    /// For preparing a write that reads other shards.
    pub(crate) async fn related_reads(&self, database: &DatabaseName) -> Permit {
        self.related_reads.acquire(database).await
    }
}

async fn read<T: Send + 'static>(
    permits: &FairSemaphore,
    database: &AsyncDatabase,
    work: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let permit = permits.acquire(database.blocking().name()).await;
    // The thread keeps the permit until it has noticed a cancellation.
    database.read(move |database| (work(database), permit).0).await
}

impl Executor {
    pub(super) async fn run_declared(
        &self,
        database: &AsyncDatabase,
        work: DeclaredWork,
    ) -> Result<Output, Error> {
        let permits = match &work {
            DeclaredWork::Fetch { .. } => return execute(database.blocking(), work),
            DeclaredWork::Call(call) if call.is_write() => {
                return Err(Error::Storage("a write call bypassed the call queue".to_owned()));
            }
            DeclaredWork::Call(call) => match database.blocking().try_run_endpoint(call) {
                Some(body) => return Ok(Output::Response(Response::Called(Ok(body)))),
                None => &self.permits.queries,
            },
            DeclaredWork::Plan(_) => &self.permits.plans,
            DeclaredWork::Find(_) => &self.permits.finds,
            // It writes, so it is never cancelled.
            DeclaredWork::Command { .. } => {
                let permit = self.permits.commands.acquire(database.blocking().name()).await;
                return database
                    .run(move |database| (execute(database, work), permit).0)
                    .await;
            }
        };
        boxed(|| read(permits, database, |database| execute(database, work))).await
    }

    /// Plans calls on a database that has all slots.
    pub(crate) async fn plan_calls(
        &self,
        database: &AsyncDatabase,
        calls: Vec<Call>,
    ) -> Result<CombinedWrites, Error> {
        read(&self.permits.plans, database, move |database| {
            database.plan_endpoints(&calls)
        })
        .await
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
