//! Executes work on a local database: that of a standalone node, or a cluster node's replica.

mod declared;

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::{Error, FeedStart, Request, RequestId, Response};
use pliantdb_storage::{AsyncDatabase, AsyncDatabaseSnapshot};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::execution::boxing::boxed;
use crate::execution::patch::{Patch, Patcher};
use crate::execution::schemas::Schemas;
use crate::execution::work::{Output, Work};
use crate::telemetry::metrics::Metrics;

/// The maximum size of the documents in one response. Longer listings are paginated.
pub(crate) const MAX_PAGE_BYTES: usize = 16 << 20;

pub(crate) struct Executor {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) schemas: Arc<Schemas>,
    /// Keeps the storage queue from overflowing: excess writes wait here in order, without blocking a thread.
    writes: Arc<Semaphore>,
    /// Cancelled on shutdown, which ends long polls for changes.
    stopping: CancellationToken,
    pub(crate) patcher: Patcher,
    pub(crate) permits: declared::Permits,
}

impl Executor {
    pub(crate) fn new(metrics: Arc<Metrics>, schemas: Arc<Schemas>, stopping: CancellationToken) -> Self {
        Self {
            metrics,
            schemas,
            writes: Arc::new(Semaphore::new(pliantdb_storage::internal::QUEUE_CAPACITY)),
            stopping,
            patcher: Patcher::new(),
            permits: declared::Permits::new(),
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Executes work. A write with an id is applied at most once. A call that writes goes to
    /// [`crate::execution::write_calls::WriteCalls`] instead.
    pub(crate) async fn run(
        &self,
        database: &AsyncDatabase,
        work: Work,
        id: Option<RequestId>,
    ) -> Result<Output, Error> {
        Ok(match work {
            Work::Request(request) => Output::Response(boxed(|| self.execute(database, request, id)).await?),
            Work::Patch(patch) => Output::Response(boxed(|| self.patch(database, patch, id)).await?),
            Work::Define(schema) => {
                let schemas = Arc::clone(&self.schemas);
                database
                    .run(move |database| schemas.apply(database, schema))
                    .await?;
                Output::Defined
            }
            Work::Declared(work) => self.run_declared(database, work).await?,
            Work::Schema => Output::Schema(database.blocking().schema()?),
            Work::Collections => {
                Output::Collections(database.read(|database| Ok(database.collections()?)).await?)
            }
            Work::Snapshot | Work::Shard(..) => {
                return Err(Error::invalid("only a cluster node does this for other nodes"));
            }
        })
    }

    pub(crate) async fn execute(
        &self,
        database: &AsyncDatabase,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Response, Error> {
        if let Request::Changes { from, limit, wait } = request {
            return boxed(|| self.changes(database, from, limit, wait)).await;
        }
        let request = match request {
            // The size limit does not apply to a single document.
            Request::Get { collection, ids } if ids.len() > 1 => {
                let found = database.get_multiple_within(collection, ids, MAX_PAGE_BYTES);
                return found.await?.map(Response::Documents).ok_or_else(too_large);
            }
            Request::Call { api, body } => {
                return database
                    .run(move |database| database.call_custom_api(&api, &body))
                    .await
                    .map(Response::Called);
            }
            request if !request.is_write() => return database.execute(bounded(request)).await,
            request => request,
        };
        let _waiting = self.metrics.track_write();
        let _permit = self.writes.acquire().await.map_err(|_| Error::Closed)?;
        match id {
            Some(id) => database.execute_once(id, request).await,
            None => database.execute(request).await,
        }
    }

    async fn patch(
        &self,
        database: &AsyncDatabase,
        patch: Patch,
        id: Option<RequestId>,
    ) -> Result<Response, Error> {
        let (collection, document) = (patch.collection.clone(), patch.id.clone());
        let read = |max_bytes| database.get_within(&collection, &document, max_bytes);
        let write = |request| self.execute(database, request, id);
        self.patcher
            .apply(database.blocking().name(), patch, read, write)
            .await
    }

    /// Reads the change feed. On shutdown, a long poll returns an empty page with the cursor to resume from.
    async fn changes(
        &self,
        database: &AsyncDatabase,
        from: FeedStart,
        limit: usize,
        wait: Duration,
    ) -> Result<Response, Error> {
        let read = |from, wait| database.execute(Request::Changes { from, limit, wait });
        let now = read(from, Duration::ZERO).await?;
        let next = match &now {
            Response::Changes(page) if page.transactions.is_empty() && !wait.is_zero() => page.next,
            _ => return Ok(now),
        };
        tokio::select! {
            later = read(FeedStart::After(next), wait) => later,
            () = self.stopping.cancelled() => Ok(now),
        }
    }
}

pub(crate) async fn read_snapshot(
    snapshot: &AsyncDatabaseSnapshot,
    request: Request,
) -> Result<Response, Error> {
    match request {
        Request::Get { collection, ids } if ids.len() > 1 => {
            let found = snapshot.get_multiple_within(collection, ids, MAX_PAGE_BYTES);
            found.await?.map(Response::Documents).ok_or_else(too_large)
        }
        request => snapshot.execute(bounded(request)).await,
    }
}

/// Caps the page size of a listing request.
pub(crate) fn bounded(mut request: Request) -> Request {
    match &mut request {
        Request::List { listing, .. } => listing.max_bytes = listing.max_bytes.min(MAX_PAGE_BYTES),
        Request::ListKeys { listing, .. } => listing.max_bytes = listing.max_bytes.min(MAX_PAGE_BYTES),
        _ => {}
    }
    request
}

pub(crate) fn too_large() -> Error {
    Error::DocumentsTooLarge {
        limit: MAX_PAGE_BYTES as u64,
    }
}
