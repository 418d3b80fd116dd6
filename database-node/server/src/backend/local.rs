//! In-process access to a server's databases, through the same traits that clients use.

use std::pin::Pin;
use std::sync::Arc;

use pliantdb_cluster::meta::Layout;
use pliantdb_core::protocol::{DatabaseHandle, SchemaOffer};
use pliantdb_core::{
    CollectionName, Connection, Consistency, DatabaseName, Error, LatestPosition, Message, Position, Request,
    Response, Schema, Schematic, Step, StorageConnection, Subscriber, TakeSnapshot, TopicPattern,
    run_steps_async,
};

use crate::backend::{Databases, HeldSnapshot, Messages};
use crate::execution::work::RequestOptions;

type Future<T> = Pin<Box<dyn std::future::Future<Output = Result<T, Error>> + Send>>;

/// In-process access to a server's databases, without authentication. Every node of a cluster gives the same results.
#[derive(Clone)]
pub struct Local(pub(crate) Databases);

/// A database opened through [`Local`].
#[derive(Clone)]
pub struct LocalDatabase {
    databases: Databases,
    handle: DatabaseHandle,
    consistency: Consistency,
    latest_position: Arc<LatestPosition>,
}

impl Local {
    fn open<S: Schema>(
        &self,
        name: &str,
        create: bool,
    ) -> impl std::future::Future<Output = Result<LocalDatabase, Error>> + Send + 'static {
        let databases = self.0.clone();
        let parsed_name = name.parse::<DatabaseName>().map_err(Error::from);
        let schema = Schematic::of::<S>().map_err(Error::invalid);
        async move {
            let (name, schema) = (parsed_name?, SchemaOffer::of(&schema?));
            databases.check(schema.as_ref())?;
            if create {
                databases.create(&name, Layout::default()).await?;
            }
            let handle = databases.open(name, schema).await?;
            Ok(LocalDatabase {
                databases,
                handle,
                consistency: Consistency::default(),
                latest_position: Arc::default(),
            })
        }
    }
}

impl StorageConnection for Local {
    type Database = LocalDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Future<LocalDatabase> {
        Box::pin(self.open::<S>(name, true))
    }

    fn database<S: Schema>(&self, name: &str) -> Future<LocalDatabase> {
        Box::pin(self.open::<S>(name, false))
    }

    fn delete_database(&self, name: &str) -> Future<()> {
        let (databases, name) = (self.0.clone(), name.parse::<DatabaseName>());
        Box::pin(async move { databases.delete(name?).await })
    }

    fn databases(&self) -> Future<Vec<DatabaseName>> {
        let databases = self.0.clone();
        Box::pin(async move { databases.names().await })
    }
}

impl LocalDatabase {
    /// Returns a handle to the same database that reads with `consistency`. Both handles share the [`Self::position`].
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self {
            consistency,
            ..self.clone()
        }
    }

    /// The latest log position in the responses to this handle and its clones. A read with [`Consistency::AtLeast`]
    /// this position, on any node and in any process, sees everything that those responses reflected. `None` before the
    /// first response, and on a standalone node, where reads are always current.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.latest_position.get()
    }

    /// The names of the collections that hold at least one document, in order.
    ///
    /// # Errors
    /// [`Error::UnknownDatabase`], and in a cluster [`Error::Unavailable`].
    pub async fn collections(&self) -> Result<Vec<CollectionName>, Error> {
        let (names, position) = self.databases.collections(&self.handle, self.consistency).await?;
        self.latest_position.note(position);
        Ok(names)
    }
}

impl Connection for LocalDatabase {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = LocalSubscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let database = self.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let LocalDatabase {
                databases,
                handle,
                consistency,
                latest_position,
            } = database.clone();
            let options = RequestOptions {
                id: None,
                consistency,
            };
            async move {
                let (response, position) = databases.request(&handle, request, options).await?;
                latest_position.note(position);
                Ok(response)
            }
        }))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Future<LocalSubscription> {
        let database = self.clone();
        Box::pin(async move {
            let messages = database.databases.subscribe(&database.handle, patterns?).await?;
            Ok(LocalSubscription(messages))
        })
    }
}

impl TakeSnapshot for LocalDatabase {
    type Snapshot = LocalSnapshot;

    fn snapshot(&self) -> Future<LocalSnapshot> {
        let database = self.clone();
        Box::pin(async move {
            let snapshot = database
                .databases
                .snapshot(&database.handle, database.consistency)
                .await?;
            Ok(LocalSnapshot(snapshot))
        })
    }
}

/// A subscription to the messages of a [`LocalDatabase`].
pub struct LocalSubscription(Messages);

impl Subscriber<LocalDatabase> for LocalSubscription {
    fn receive(&self) -> Future<Message> {
        let messages = Arc::clone(&self.0.inbox);
        Box::pin(async move { messages.receive_async().await })
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.0.inbox.try_receive()
    }
}

/// A read-only, point-in-time view of a [`LocalDatabase`].
#[derive(Clone)]
pub struct LocalSnapshot(HeldSnapshot);

impl Connection for LocalSnapshot {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = std::convert::Infallible;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let snapshot = self.0.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let snapshot = snapshot.clone();
            async move { snapshot.read(request).await }
        }))
    }

    fn subscribe_to(&self, _: Result<Vec<TopicPattern>, Error>) -> Future<std::convert::Infallible> {
        Box::pin(async { Err(Error::ReadOnlySnapshot("a subscription".to_owned())) })
    }
}
