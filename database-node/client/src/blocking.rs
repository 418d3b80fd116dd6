//! The blocking client.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    Connection, Consistency, DatabaseName, Error, Message, Position, Request, Response, Schema, Step,
    StorageConnection, Subscriber, TakeSnapshot, TopicPattern,
};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;

use crate::client::AsyncClient;
use crate::database::{AsyncRemoteDatabase, AsyncRemoteSnapshot, AsyncRemoteSubscription};
use crate::link::FlushGuard;
use crate::options::Options;

/// A blocking client for a server or cluster. It runs an [`AsyncClient`] on its own thread.
#[derive(Clone)]
pub struct Client {
    client: AsyncClient,
    driver: Driver,
}

/// Runs futures to completion on the background runtime.
#[derive(Clone)]
struct Driver(Arc<Background>);

/// How long `drop` waits for connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Owns the runtime. Dropping it inside another runtime must not block.
struct Background {
    runtime: Option<Runtime>,
    /// Closes once every connection has been flushed and closed, which spares the server an idle timeout.
    flushed: Mutex<mpsc::Receiver<Infallible>>,
}

impl Drop for Background {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else {
            return;
        };
        if Handle::try_current().is_err() {
            let flushed = self.flushed.get_mut();
            let _ = runtime.block_on(async { tokio::time::timeout(CLOSE_TIMEOUT, flushed.recv()).await });
        }
        runtime.shutdown_background();
    }
}

impl Driver {
    fn start() -> Result<(Self, FlushGuard), Error> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("pliantdb-client")
            .enable_all()
            .build()
            .map_err(|error| Error::Unreachable(format!("cannot start the client thread: {error}")))?;
        let (flush_guard, flushed) = mpsc::channel(1);
        let background = Background {
            runtime: Some(runtime),
            flushed: Mutex::new(flushed),
        };
        Ok((Self(Arc::new(background)), flush_guard))
    }

    fn block_on<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if Handle::try_current().is_ok() {
            return Err(Error::Invalid(
                "cannot use the blocking client inside an async runtime; use AsyncClient instead".to_owned(),
            ));
        }
        match &self.0.runtime {
            Some(runtime) => runtime.block_on(work),
            None => Err(Error::Closed),
        }
    }
}

impl Client {
    /// See [`AsyncClient::connect`].
    ///
    /// # Errors
    /// See [`AsyncClient::connect`].
    pub fn connect(address: &str, options: Options) -> Result<Self, Error> {
        let (driver, flush_guard) = Driver::start()?;
        let client = driver.block_on(AsyncClient::connect_with(address, options, flush_guard))?;
        Ok(Self { client, driver })
    }

    /// See [`AsyncClient::close`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if called inside an async runtime.
    pub fn close(&self) -> Result<(), Error> {
        self.driver.block_on(async {
            self.client.close().await;
            Ok(())
        })
    }

    /// Returns the underlying async client.
    #[must_use]
    pub fn asynchronous(&self) -> &AsyncClient {
        &self.client
    }

    /// See [`AsyncClient::request`].
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn request(
        &self,
        request: pliantdb_core::protocol::ServerRequest,
    ) -> Result<pliantdb_core::protocol::Reply, Error> {
        self.driver.block_on(self.client.request(request))
    }

    fn wrap_database(&self, opened: Result<AsyncRemoteDatabase, Error>) -> Result<RemoteDatabase, Error> {
        Ok(RemoteDatabase {
            database: opened?,
            driver: self.driver.clone(),
        })
    }
}

impl StorageConnection for Client {
    type Database = RemoteDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Result<RemoteDatabase, Error> {
        self.wrap_database(self.driver.block_on(self.client.create_database::<S>(name)))
    }

    fn database<S: Schema>(&self, name: &str) -> Result<RemoteDatabase, Error> {
        self.wrap_database(self.driver.block_on(self.client.database::<S>(name)))
    }

    fn delete_database(&self, name: &str) -> Result<(), Error> {
        self.driver.block_on(self.client.delete_database(name))
    }

    fn databases(&self) -> Result<Vec<DatabaseName>, Error> {
        self.driver.block_on(self.client.databases())
    }
}

/// The blocking version of [`AsyncRemoteDatabase`].
#[derive(Clone)]
pub struct RemoteDatabase {
    database: AsyncRemoteDatabase,
    driver: Driver,
}

impl RemoteDatabase {
    /// Returns the database name.
    #[must_use]
    pub fn name(&self) -> &DatabaseName {
        self.database.name()
    }

    /// Returns the underlying async database.
    #[must_use]
    pub fn asynchronous(&self) -> &AsyncRemoteDatabase {
        &self.database
    }

    /// See [`AsyncRemoteDatabase::with_consistency`].
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self {
            database: self.database.with_consistency(consistency),
            driver: self.driver.clone(),
        }
    }

    /// See [`AsyncRemoteDatabase::position`].
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.database.position()
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn execute(&self, request: Request) -> Result<Response, Error> {
        self.driver.block_on(self.database.execute(request))
    }
}

impl Connection for RemoteDatabase {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = RemoteSubscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.driver.block_on(self.database.converse(first, next))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Result<RemoteSubscription, Error> {
        Ok(RemoteSubscription {
            subscription: self.driver.block_on(self.database.subscribe_to(patterns))?,
            _driver: self.driver.clone(),
        })
    }
}

/// The blocking version of [`AsyncRemoteSubscription`].
pub struct RemoteSubscription {
    subscription: AsyncRemoteSubscription,
    _driver: Driver,
}

impl Subscriber<RemoteDatabase> for RemoteSubscription {
    fn receive(&self) -> Result<Message, Error> {
        self.subscription.inbox().receive()
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.subscription.inbox().try_receive()
    }
}

impl TakeSnapshot for RemoteDatabase {
    type Snapshot = RemoteSnapshot;

    fn snapshot(&self) -> Result<RemoteSnapshot, Error> {
        Ok(RemoteSnapshot {
            snapshot: self.driver.block_on(self.database.snapshot())?,
            driver: self.driver.clone(),
        })
    }
}

/// The blocking version of [`AsyncRemoteSnapshot`].
#[derive(Clone)]
pub struct RemoteSnapshot {
    snapshot: AsyncRemoteSnapshot,
    driver: Driver,
}

impl Connection for RemoteSnapshot {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = Infallible;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.driver.block_on(self.snapshot.converse(first, next))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Result<Infallible, Error> {
        self.driver.block_on(self.snapshot.subscribe_to(patterns))
    }
}
