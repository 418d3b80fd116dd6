//! The async interface of the embedded storage. No call blocks the calling thread.
//!
//! Reads that hit the cache complete inline. Reads that need the disk run on tokio's blocking pool. Waiting for a group
//! commit, for changes or for a view build occupies no thread. Dropping a future ends its wait, and cancels a query.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::{
    Change, ChangeAction, CollectionName, Connection, DatabaseName, Document, DocumentId, Error, FeedStart,
    Inbox, Message, Operation, Request, RequestId, Response, Schema, Step, StorageConnection, Subscriber,
    TopicPattern, run_steps_async,
};
use pliantdb_query::{Additions, meter};
use tokio::sync::oneshot;

use crate::embedded::database::Database;
use crate::embedded::storage::Storage;
use crate::engine::retry::Retry;
use crate::engine::writes::into_response;
use crate::error::StorageError;
use crate::reads::reading::{self, Found};
use crate::resources::workers;

/// A write within these limits computes its eager view entries on the caller's thread, which is cheaper than a handoff.
/// A larger write would stall the runtime, and with it the node's heartbeats.
const SMALL_WRITE_CHANGES: usize = 128;
const SMALL_WRITE_BYTES: usize = 64 << 10;

/// The future that async calls return.
pub(crate) type Future<T> = Pin<Box<dyn std::future::Future<Output = Result<T, Error>> + Send>>;

/// A [`Storage`] for asynchronous programs. It must be used within a tokio runtime.
#[derive(Clone)]
pub struct AsyncStorage(Storage);

impl AsyncStorage {
    /// Returns the blocking interface of this storage.
    #[must_use]
    pub fn blocking(&self) -> &Storage {
        &self.0
    }

    /// Returns the database `name`, like [`Storage::get`].
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`].
    pub fn get(&self, name: &DatabaseName) -> Result<AsyncDatabase, Error> {
        Ok(AsyncDatabase(self.0.get(name)?))
    }

    /// Runs a closure with the blocking storage on tokio's blocking pool.
    pub fn run<T: Send + 'static>(
        &self,
        run: impl FnOnce(&Storage) -> Result<T, Error> + Send + 'static,
    ) -> Future<T> {
        let storage = self.0.clone();
        Box::pin(blocking(move || run(&storage)))
    }
}

impl From<Storage> for AsyncStorage {
    fn from(storage: Storage) -> Self {
        Self(storage)
    }
}

impl StorageConnection for AsyncStorage {
    type Database = AsyncDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Future<AsyncDatabase> {
        let name = name.to_owned();
        self.run(move |storage| storage.create_database::<S>(&name).map(AsyncDatabase))
    }

    fn database<S: Schema>(&self, name: &str) -> Future<AsyncDatabase> {
        let name = name.to_owned();
        self.run(move |storage| storage.database::<S>(&name).map(AsyncDatabase))
    }

    fn delete_database(&self, name: &str) -> Future<()> {
        let name = name.to_owned();
        self.run(move |storage| storage.delete_database(&name))
    }

    fn databases(&self) -> Future<Vec<DatabaseName>> {
        self.run(|storage| storage.databases())
    }
}

/// A [`Database`] for asynchronous programs. It must be used within a tokio runtime.
#[derive(Clone)]
pub struct AsyncDatabase(Database);

impl AsyncDatabase {
    /// Returns the blocking interface of this database.
    #[must_use]
    pub fn blocking(&self) -> &Database {
        &self.0
    }

    /// See [`Database::number`].
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.number()
    }

    /// Runs a closure with the blocking database on tokio's blocking pool, for example to define a schema.
    pub fn run<T: Send + 'static>(
        &self,
        run: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
    ) -> Future<T> {
        let database = self.0.clone();
        Box::pin(blocking(move || run(&database)))
    }

    /// Like [`AsyncDatabase::run`] for work that only reads, which gets a fair share of the workers and can be cancelled.
    ///
    /// # Errors
    /// Those of `read`.
    #[doc(hidden)]
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        // It would wait for the workers of the shards while it holds one.
        if self.0.router.is_some() {
            return self.run(read).await;
        }
        let database = self.0.clone();
        workers::run(self.0.name(), move || read(&database)).await
    }

    /// Converts a cached document to the schema's version. Returns `false` if that is too expensive for this thread.
    fn try_present(
        &self,
        collection: &CollectionName,
        document: Option<&mut Document>,
    ) -> Result<bool, Error> {
        let present = || self.0.engine.present(self.0.name(), collection, document);
        Ok(meter::briefly(present).transpose()?.is_some())
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn execute(&self, request: Request) -> Result<Response, Error> {
        self.dispatch(request, None).await
    }

    /// Executes a request at most once per `id`. See [`Database::execute_once`].
    ///
    /// # Errors
    /// As [`Database::execute_once`].
    pub async fn execute_once(&self, id: RequestId, request: Request) -> Result<Response, Error> {
        self.dispatch(request, Some(id)).await
    }

    /// Async version of [`Database::get_within`].
    ///
    /// # Errors
    /// As [`Database::get_within`].
    pub async fn get_within(
        &self,
        collection: &CollectionName,
        id: &DocumentId,
        max_bytes: usize,
    ) -> Result<Found, Error> {
        if self.0.router.is_none() {
            let (state, store) = (self.0.state()?, self.0.engine.store.as_ref());
            if let Some(mut found) = self
                .0
                .engine
                .read(|| reading::get_within_cached(store, &state, collection, id, max_bytes))?
                && self.try_present(collection, found.document_mut())?
            {
                return Ok(found);
            }
        }
        let (collection, id) = (collection.clone(), id.clone());
        self.read(move |database| Ok(database.get_within(&collection, &id, max_bytes)?))
            .await
    }

    /// Async version of [`Database::get_multiple_within`].
    ///
    /// # Errors
    /// As [`Database::get_multiple_within`].
    pub async fn get_multiple_within(
        &self,
        collection: CollectionName,
        ids: Vec<DocumentId>,
        max_bytes: usize,
    ) -> Result<Option<Vec<Document>>, Error> {
        self.read(move |database| Ok(database.get_multiple_within(&collection, &ids, max_bytes)?))
            .await
    }

    /// Reads the feed, and waits for a change without occupying a thread.
    async fn poll_changes(
        &self,
        mut from: FeedStart,
        limit: usize,
        wait: Duration,
    ) -> Result<Response, Error> {
        let (engine, start) = (&self.0.engine, Instant::now());
        let mut watch = engine.progress.watch(self.0.name());
        loop {
            let request = Request::Changes {
                from,
                limit,
                wait: Duration::ZERO,
            };
            let Response::Changes(page) = self.read(move |database| database.execute(request)).await? else {
                return Err(Error::unexpected_response());
            };
            let remaining = wait.saturating_sub(start.elapsed());
            // The applied commands may not have changed any document.
            if !page.transactions.is_empty() || !watch.wait_async(remaining).await {
                engine.check_open()?;
                return Ok(Response::Changes(page));
            }
            from = FeedStart::After(page.next);
        }
    }

    async fn dispatch(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        let engine = &self.0.engine;
        if self.0.router.is_some() {
            return self.run(move |database| database.dispatch(request, id)).await;
        }
        self.0.entry()?;
        match request {
            Request::Get { collection, ids } => {
                if let [id] = ids.as_slice()
                    && let Some(mut found) = engine.get_cached(&self.0.state()?, &collection, id)?
                    && self.try_present(&collection, found.as_mut())?
                {
                    return Ok(Response::Documents(found.into_iter().collect()));
                }
                self.execute_blocking(Request::Get { collection, ids }).await
            }
            Request::GetKey { namespace, key } => {
                if let Some(value) = engine.get_key_cached(&self.0.state()?, &namespace, &key)? {
                    return Ok(Response::Value(value));
                }
                self.execute_blocking(Request::GetKey { namespace, key }).await
            }
            Request::Transact(_) | Request::ChangeKey { .. } => self.write(request, id).await,
            Request::Publish(message) => Ok(Response::Count(engine.publish(self.0.name(), &message)?)),
            Request::Changes { from, limit, wait } => self.poll_changes(from, limit, wait).await,
            Request::Query { .. }
            | Request::Reduce(_)
            | Request::ReduceGrouped(_)
            | Request::DeleteMatching(_) => {
                if let Request::Query {
                    query,
                    with_documents: false,
                } = &request
                    && let Some(rows) = engine.views().query_cached(self.0.name(), query)
                {
                    return Ok(Response::Rows(rows));
                }
                let request = Arc::new(request);
                // Disk reads use the blocking pool. Waiting for a view build occupies no thread.
                let attempt = || {
                    let (request, is_read) = (
                        Arc::clone(&request),
                        !matches!(*request, Request::DeleteMatching(_)),
                    );
                    self.read_or_run(is_read, move |database| {
                        database.engine.handle_read(database.name(), &request)
                    })
                };
                self.retry_while_building(attempt).await
            }
            request => self.execute_blocking(request).await,
        }
    }

    /// Retries `attempt` while a view is being built.
    async fn retry_while_building<T, F: std::future::Future<Output = Result<T, Error>> + Send>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let mut retry = self.view_retry();
        loop {
            if let Some(done) = retry.settle(attempt().await).await {
                return done;
            }
        }
    }

    /// Executes a request on the blocking pool.
    async fn execute_blocking(&self, request: Request) -> Result<Response, Error> {
        let is_read = !request.is_write() && !matches!(request, Request::Call { .. });
        self.read_or_run(is_read, move |database| database.execute(request))
            .await
    }

    /// Work that may write must run to its end.
    async fn read_or_run<T: Send + 'static>(
        &self,
        is_read: bool,
        work: impl FnOnce(&Database) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        if is_read {
            self.read(work).await
        } else {
            self.run(work).await
        }
    }

    async fn write(&self, request: Request, id: Option<RequestId>) -> Result<Response, Error> {
        let mut retry = self.view_retry();
        loop {
            let (additions, outcome) = match self.prepare(&request, id, &retry).await {
                Ok((operation, additions)) => (additions, self.submit(operation).await),
                Err(error) => (Additions::default(), Err(error)),
            };
            if let Some(result) = retry.settle_write(&additions, outcome).await {
                return result;
            }
        }
    }

    /// Whether [`AsyncDatabase::prepare`] reads other documents, for which a shard needs [`Database::prepare_with`].
    #[doc(hidden)]
    #[must_use]
    pub fn prepare_reads(&self, request: &Request, retry: &Retry<'_>) -> bool {
        self.0
            .engine
            .prepare_reads(self.0.name(), request, retry.has_conflicted())
    }

    /// Validates a write and computes its view entries. The caller proposes the operation to the database's log, and passes the
    /// outcome to [`Retry::settle_write`].
    ///
    /// # Errors
    /// As [`Database::operation`].
    #[doc(hidden)]
    pub async fn prepare(
        &self,
        request: &Request,
        id: Option<RequestId>,
        retry: &Retry<'_>,
    ) -> Result<(Operation, Additions), Error> {
        let (engine, name, has_conflicted) = (&self.0.engine, self.0.name(), retry.has_conflicted());
        let is_large = matches!(request, Request::Transact(changes) if !is_small(changes) && engine.has_eager_views(name)?);
        let prepare = || engine.prepare(name, request.clone(), id, None, false);
        let is_small = !is_large && !self.prepare_reads(request, retry);
        let operation = match is_small.then(|| workers::try_inline(name, prepare)).flatten() {
            Some(operation) => operation,
            None => {
                let request = request.clone();
                Box::pin(self.read(move |database| {
                    database
                        .engine
                        .prepare(database.name(), request, id, None, has_conflicted)
                }))
                .await
            }
        };
        // The replica may have closed meanwhile, or the database may have been deleted and its name reused.
        self.0.entry()?;
        operation
    }

    /// The retry policy for a request that a view build or a schema change can block.
    #[doc(hidden)]
    #[must_use]
    pub fn view_retry(&self) -> Retry<'_> {
        Retry::new(&self.0.engine.progress, self.0.name())
    }

    async fn submit(&self, operation: Operation) -> Result<Response, Error> {
        let engine = &self.0.engine;
        let (done, outcome) = oneshot::channel();
        let done = Box::new(move |result| {
            // Fails only if the caller is gone.
            let _ = done.send(result);
        });
        if let Err((operation, done)) = engine.try_submit(operation, done)? {
            // The queue is full: wait for capacity on the blocking pool.
            let database = self.0.clone();
            blocking(move || Ok(database.engine.submit(operation, done)?)).await?;
        }
        into_response(outcome.await.unwrap_or(Err(StorageError::Closed)))
    }
}

fn is_small(changes: &[Change]) -> bool {
    let bytes = changes.iter().map(|change| match &change.action {
        ChangeAction::Insert { body, .. } | ChangeAction::Put { body, .. } => body.as_str().len(),
        ChangeAction::Delete { .. } | ChangeAction::Check { .. } => 0,
    });
    changes.len() <= SMALL_WRITE_CHANGES && bytes.sum::<usize>() <= SMALL_WRITE_BYTES
}

impl From<Database> for AsyncDatabase {
    fn from(database: Database) -> Self {
        Self(database)
    }
}

impl Connection for AsyncDatabase {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = AsyncSubscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let database = self.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let database = database.clone();
            async move { database.execute(request).await }
        }))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Future<AsyncSubscription> {
        let database = self.0.clone();
        Box::pin(async move {
            let id = database.entry()?.id;
            Ok(AsyncSubscription(database.engine.broker.subscribe(id, patterns?)))
        })
    }
}

/// Receives the messages of an [`AsyncDatabase`].
pub struct AsyncSubscription(Arc<Inbox>);

impl AsyncSubscription {
    #[doc(hidden)]
    #[must_use]
    pub fn into_inbox(self) -> Arc<Inbox> {
        self.0
    }

    /// Closes the subscription and wakes pending receivers. It no longer counts as a subscriber.
    pub fn end(&self) {
        self.0.close();
    }
}

impl Subscriber<AsyncDatabase> for AsyncSubscription {
    fn receive(&self) -> Future<Message> {
        let inbox = Arc::clone(&self.0);
        Box::pin(async move { inbox.receive_async().await })
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.0.try_receive()
    }
}

/// Runs `run` on tokio's blocking pool.
pub(crate) async fn blocking<T: Send + 'static>(
    run: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(run).await {
        Ok(result) => result,
        Err(error) => Err(Error::Storage(format!("the request did not complete: {error}"))),
    }
}
