//! Blocking and async connections to a node's databases. Each request carries the database's name and number, so that
//! it cannot reach a recreated database.

use std::pin::Pin;

use pliantdb_core::{
    Connection, DatabaseName, Error, Message, Request, Response, Schema, Step, StorageConnection,
    StorageOutput, Subscriber, TakeSnapshot, TopicPattern, run_steps, run_steps_async,
};
use pliantdb_storage::{
    AsyncDatabase, AsyncDatabaseSnapshot, AsyncSubscription, Database, DatabaseSnapshot, Subscription,
};

use crate::storage::Replicas;

type Future<T> = Pin<Box<dyn std::future::Future<Output = Result<T, Error>> + Send>>;

/// A database identified by name and number.
#[derive(Clone)]
pub struct Handle {
    replicas: Replicas,
    name: DatabaseName,
    number: u32,
}

impl Handle {
    fn of(replicas: &Replicas, database: &Database) -> Self {
        Self {
            replicas: replicas.clone(),
            name: database.name().clone(),
            number: database.number(),
        }
    }

    fn find(&self) -> Result<Database, Error> {
        let found = self.replicas.find(&self.name)?;
        if found.number() == self.number {
            Ok(found)
        } else {
            Err(Error::UnknownDatabase(self.name.clone()))
        }
    }
}

impl StorageConnection for Replicas {
    type Database = Handle;

    fn create_database<S: Schema>(&self, name: &str) -> Result<Handle, Error> {
        self.create::<S>(name).map(|database| Handle::of(self, &database))
    }

    fn database<S: Schema>(&self, name: &str) -> Result<Handle, Error> {
        self.open_database::<S>(name)
            .map(|database| Handle::of(self, &database))
    }

    fn delete_database(&self, name: &str) -> Result<(), Error> {
        self.delete(name)
    }

    fn databases(&self) -> Result<Vec<DatabaseName>, Error> {
        Ok(self.names())
    }
}

impl Connection for Handle {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = MessageReceiver<Subscription>;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        run_steps(first, next, |request| self.find()?.execute(request))
    }

    fn subscribe_to(
        &self,
        patterns: Result<Vec<TopicPattern>, Error>,
    ) -> Result<MessageReceiver<Subscription>, Error> {
        self.find()?.subscribe_to(patterns).map(MessageReceiver)
    }
}

impl TakeSnapshot for Handle {
    type Snapshot = DatabaseSnapshot;

    fn snapshot(&self) -> Result<DatabaseSnapshot, Error> {
        self.find()?.snapshot()
    }
}

/// Receives the messages of a database.
pub struct MessageReceiver<S>(S);

impl Subscriber<Handle> for MessageReceiver<Subscription> {
    fn receive(&self) -> Result<Message, Error> {
        self.0.receive()
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.0.try_receive()
    }
}

/// The async version of [`Replicas`].
#[derive(Clone)]
pub struct AsyncReplicas(pub Replicas);

impl AsyncReplicas {
    fn run<T: Send + 'static>(
        &self,
        run: impl FnOnce(&Replicas) -> Result<T, Error> + Send + 'static,
    ) -> Future<T> {
        let replicas = self.0.clone();
        Box::pin(async move { tokio::task::spawn_blocking(move || run(&replicas)).await.unwrap() })
    }
}

impl StorageConnection for AsyncReplicas {
    type Database = AsyncHandle;

    fn create_database<S: Schema>(&self, name: &str) -> Future<AsyncHandle> {
        let name = name.to_owned();
        self.run(move |replicas| replicas.create_database::<S>(&name).map(AsyncHandle))
    }

    fn database<S: Schema>(&self, name: &str) -> Future<AsyncHandle> {
        let name = name.to_owned();
        self.run(move |replicas| replicas.database::<S>(&name).map(AsyncHandle))
    }

    fn delete_database(&self, name: &str) -> StorageOutput<Self, ()> {
        let name = name.to_owned();
        self.run(move |replicas| replicas.delete(&name))
    }

    fn databases(&self) -> Future<Vec<DatabaseName>> {
        self.run(|replicas| Ok(replicas.names()))
    }
}

/// The async version of [`Handle`].
#[derive(Clone)]
pub struct AsyncHandle(Handle);

impl AsyncHandle {
    fn find(&self) -> Result<AsyncDatabase, Error> {
        self.0.find().map(AsyncDatabase::from)
    }
}

impl Connection for AsyncHandle {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = MessageReceiver<AsyncSubscription>;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let handle = self.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let found = handle.find();
            async move { found?.execute(request).await }
        }))
    }

    fn subscribe_to(
        &self,
        patterns: Result<Vec<TopicPattern>, Error>,
    ) -> Future<MessageReceiver<AsyncSubscription>> {
        let found = self.find();
        Box::pin(async move { found?.subscribe_to(patterns).await.map(MessageReceiver) })
    }
}

impl TakeSnapshot for AsyncHandle {
    type Snapshot = AsyncDatabaseSnapshot;

    fn snapshot(&self) -> Future<AsyncDatabaseSnapshot> {
        let found = self.find();
        Box::pin(async move { found?.snapshot().await })
    }
}

impl Subscriber<AsyncHandle> for MessageReceiver<AsyncSubscription> {
    fn receive(&self) -> Future<Message> {
        self.0.receive()
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.0.try_receive()
    }
}
