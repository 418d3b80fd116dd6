//! A connection that spreads its requests over the nodes of a cluster.

use std::pin::Pin;
use std::sync::Arc;

use pliantdb_client::{AsyncClient, AsyncRemoteDatabase, AsyncRemoteSnapshot, AsyncRemoteSubscription};
use pliantdb_conformance::http::Client;
use pliantdb_core::protocol::ServerRequest;
use pliantdb_core::{
    Connection, DatabaseName, Error, Message, Request, Response, Schema, Step, StorageConnection,
    StorageOutput, Subscriber, TakeSnapshot, TopicPattern, run_steps_async,
};
use tokio::runtime::Handle;

use crate::nodes::pick_node;

type Future<T> = Pin<Box<dyn std::future::Future<Output = Result<T, Error>> + Send>>;

#[derive(Clone)]
pub struct Balancer {
    /// One client per node.
    pub clients: Arc<Vec<AsyncClient>>,
    /// If set, it creates the databases. The Rust client cannot choose a number of shards.
    pub creator: Option<Client>,
}

impl Balancer {
    fn pick(&self) -> AsyncClient {
        self.clients[pick_node(self.clients.len())].clone()
    }

    /// Opens the same database through every client.
    fn on_all_nodes(&self, opened: AsyncRemoteDatabase) -> BalancedDatabase {
        let clients = self.clients.iter();
        BalancedDatabase(clients.map(|client| opened.with_client(client)).collect())
    }
}

impl StorageConnection for Balancer {
    type Database = BalancedDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Future<BalancedDatabase> {
        if let Some(creator) = self.creator.clone() {
            let (balancer, name) = (self.clone(), name.to_owned());
            return Box::pin(async move {
                let creating = move || creator.create_database::<()>(&name).map(|_| name);
                let name = tokio::task::spawn_blocking(creating).await.unwrap()?;
                balancer.database::<S>(&name).await
            });
        }
        let (balancer, created) = (self.clone(), self.pick().create_database::<S>(name));
        Box::pin(async move { created.await.map(|created| balancer.on_all_nodes(created)) })
    }

    fn database<S: Schema>(&self, name: &str) -> Future<BalancedDatabase> {
        let (balancer, opened) = (self.clone(), self.pick().database::<S>(name));
        Box::pin(async move { opened.await.map(|opened| balancer.on_all_nodes(opened)) })
    }

    fn delete_database(&self, name: &str) -> StorageOutput<Self, ()> {
        Box::pin(self.pick().delete_database(name))
    }

    fn databases(&self) -> Future<Vec<DatabaseName>> {
        Box::pin(self.pick().databases())
    }
}

/// One handle to a database per node.
#[derive(Clone)]
pub struct BalancedDatabase(Arc<[AsyncRemoteDatabase]>);

impl BalancedDatabase {
    fn pick(&self) -> AsyncRemoteDatabase {
        self.0[pick_node(self.0.len())].clone()
    }
}

impl Connection for BalancedDatabase {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = Subscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Future<T> {
        let balancer = self.clone();
        Box::pin(run_steps_async(first, next, move |request| {
            let database = balancer.pick();
            async move { database.execute(request).await }
        }))
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Future<Subscription> {
        let database = self.pick();
        Box::pin(async move {
            Ok(Subscription {
                messages: Some(database.subscribe_to(patterns).await?),
                client: database.client().clone(),
                runtime: Handle::current(),
            })
        })
    }
}

impl TakeSnapshot for BalancedDatabase {
    type Snapshot = AsyncRemoteSnapshot;

    fn snapshot(&self) -> Future<AsyncRemoteSnapshot> {
        Box::pin(self.pick().snapshot())
    }
}

/// A subscription through one node. Dropping it waits until that node has unsubscribed, because the next request may
/// use another connection.
pub struct Subscription {
    messages: Option<AsyncRemoteSubscription>,
    client: AsyncClient,
    runtime: Handle,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.messages = None;
        let (client, runtime) = (self.client.clone(), self.runtime.clone());
        // Use a new thread, because this one may belong to the runtime.
        let round_trip =
            std::thread::spawn(move || runtime.block_on(client.request(ServerRequest::Databases)));
        let _ = round_trip.join();
    }
}

impl Subscriber<BalancedDatabase> for Subscription {
    fn receive(&self) -> Future<Message> {
        Box::pin(self.messages.as_ref().unwrap().receive())
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.messages.as_ref().unwrap().try_receive()
    }
}
