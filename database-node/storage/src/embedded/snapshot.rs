//! Point-in-time snapshots of a database.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::{
    CollectionName, Connection, Document, DocumentId, Error, Request, Response, Step, TakeSnapshot,
    TopicPattern, run_steps, run_steps_async,
};
use self_cell::self_cell;

use crate::embedded::asynchronous::{AsyncDatabase, Future, blocking};
use crate::embedded::database::Database;
use crate::engine::point_in_time::PointInTime;
use crate::resources::workers;
use crate::sharding::cross_shard::{self, RoutedSnapshot};
use crate::store::OrderedStore;
use crate::store::encrypted::StateStore;

/// How long to wait for view builds. Those of a newly opened database usually finish quickly.
const VIEW_BUILD_TIMEOUT: Duration = Duration::from_secs(1);

type StoreSnapshot<'a> = <StateStore as OrderedStore>::Snapshot<'a>;

self_cell!(
    /// A store snapshot, with the database that keeps its store open.
    struct OwnedSnapshot {
        owner: Database,
        #[not_covariant]
        dependent: StoreSnapshot,
    }
);

/// A consistent snapshot of all collections of a [`Database`], from [`TakeSnapshot::snapshot`]. Clones share it.
///
/// It implements [`Connection`]. Documents, views, keys and changes are read as of the snapshot, regardless of later
/// writes, deletes and schema changes, even if the database is deleted. Keys do not expire in a snapshot. Writes fail
/// with [`Error::ReadOnlySnapshot`]. Reading changes never waits, and `FeedStart::Now` returns a cursor that resumes in
/// the database from the snapshot's point in time.
///
/// Taking a snapshot updates lazy views, as a query would, and waits up to one second for view builds. Querying a view
/// that was still being built returns an error. An open snapshot keeps overwritten and deleted data on disk and keeps
/// the storage open, so drop it promptly. A replica's snapshot stays readable after the replica is removed.
#[derive(Clone)]
pub struct DatabaseSnapshot(Source);

#[derive(Clone)]
enum Source {
    Local(Arc<Shared>),
    Routed(RoutedSnapshot),
}

struct Shared {
    point_in_time: PointInTime,
    owned: OwnedSnapshot,
}

impl DatabaseSnapshot {
    fn take(database: &Database) -> Result<Self, Error> {
        let (engine, name, id) = (&database.engine, database.name(), database.entry()?.id);
        // Leaves few view entries to compute in memory.
        engine.views().update_lazy_views(name, &engine.state(name)?);
        let (owned, captured) = engine.take_snapshot(id, || {
            OwnedSnapshot::new(database.clone(), |database| database.engine.store.snapshot())
        })?;
        let point_in_time =
            owned.with_dependent(|_, snapshot| PointInTime::new(snapshot, name, id, captured))?;
        Ok(Self(Source::Local(Arc::new(Shared { point_in_time, owned }))))
    }

    /// Executes a read request.
    ///
    /// # Errors
    /// [`Error::ReadOnlySnapshot`] for any other request, and any read error.
    pub fn execute(&self, request: &Request) -> Result<Response, Error> {
        match &self.0 {
            Source::Local(shared) => shared.owned.with_dependent(|database, snapshot| {
                let read = |request: &Request| shared.point_in_time.handle_read(snapshot, request);
                if matches!(request, Request::Changes { .. })
                    && let Some(history) = database.feed_history()
                {
                    return Ok(history.export(read(&history.import(request.clone())?)?));
                }
                read(request)
            }),
            Source::Routed(read) => read(request.clone()),
        }
    }
}

fn no_subscription<T>() -> Result<T, Error> {
    Err(Error::ReadOnlySnapshot("subscribing to messages".to_owned()))
}

impl TakeSnapshot for Database {
    type Snapshot = DatabaseSnapshot;

    fn snapshot(&self) -> Result<DatabaseSnapshot, Error> {
        let local = || {
            self.entry()?;
            let engine = &self.engine;
            let (mut watch, start) = (engine.progress.watch(self.name()), Instant::now());
            while engine.views().has_views_to_build(self.name())?
                && watch.wait(VIEW_BUILD_TIMEOUT.saturating_sub(start.elapsed()))
            {}
            DatabaseSnapshot::take(self)
        };
        self.serve(local, |router| {
            router.snapshot().map(Source::Routed).map(DatabaseSnapshot)
        })
    }
}

impl Connection for DatabaseSnapshot {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = Infallible;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        run_steps(first, next, |request| self.execute(&request))
    }

    fn subscribe_to(&self, _: Result<Vec<TopicPattern>, Error>) -> Result<Infallible, Error> {
        no_subscription()
    }
}

/// A [`DatabaseSnapshot`] for asynchronous programs. It must be used within a tokio runtime.
#[derive(Clone)]
pub struct AsyncDatabaseSnapshot(DatabaseSnapshot);

impl AsyncDatabaseSnapshot {
    /// Returns the blocking interface of this snapshot.
    #[must_use]
    pub fn blocking(&self) -> &DatabaseSnapshot {
        &self.0
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&DatabaseSnapshot) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let snapshot = self.0.clone();
        match &self.0.0 {
            Source::Local(shared) => {
                workers::run(shared.owned.borrow_owner().name(), move || read(&snapshot)).await
            }
            // It waits for the workers of the shards.
            Source::Routed(_) => blocking(move || read(&snapshot)).await,
        }
    }

    /// Executes a read request.
    ///
    /// # Errors
    /// As [`DatabaseSnapshot::execute`].
    pub async fn execute(&self, request: Request) -> Result<Response, Error> {
        self.read(move |snapshot| snapshot.execute(&request)).await
    }

    /// Like [`Database::get_multiple_within`], as of the snapshot.
    ///
    /// # Errors
    /// As [`DatabaseSnapshot::execute`].
    pub async fn get_multiple_within(
        &self,
        collection: CollectionName,
        ids: Vec<DocumentId>,
        max_bytes: usize,
    ) -> Result<Option<Vec<Document>>, Error> {
        self.read(move |snapshot| match &snapshot.0 {
            Source::Local(shared) => shared.owned.with_dependent(|_, snapshot| {
                shared
                    .point_in_time
                    .get_all(snapshot, &collection, &ids, max_bytes)
            }),
            Source::Routed(read) => cross_shard::get_all(read.as_ref(), &collection, &ids, max_bytes),
        })
        .await
    }
}

impl TakeSnapshot for AsyncDatabase {
    type Snapshot = AsyncDatabaseSnapshot;

    fn snapshot(&self) -> Future<AsyncDatabaseSnapshot> {
        let database = self.blocking().clone();
        Box::pin(async move {
            if database.router.is_some() {
                return blocking(move || database.snapshot().map(AsyncDatabaseSnapshot)).await;
            }
            database.entry()?;
            let engine = &database.engine;
            let (mut watch, start) = (engine.progress.watch(database.name()), Instant::now());
            while engine.views().has_views_to_build(database.name())?
                && watch
                    .wait_async(VIEW_BUILD_TIMEOUT.saturating_sub(start.elapsed()))
                    .await
            {}
            blocking(move || DatabaseSnapshot::take(&database).map(AsyncDatabaseSnapshot)).await
        })
    }
}

impl Connection for AsyncDatabaseSnapshot {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = Infallible;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let snapshot = self.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let snapshot = snapshot.clone();
            async move { snapshot.execute(request).await }
        }))
    }

    fn subscribe_to(&self, _: Result<Vec<TopicPattern>, Error>) -> Future<Infallible> {
        Box::pin(async { no_subscription() })
    }
}
