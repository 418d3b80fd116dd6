//! Remote databases, subscriptions and snapshots.

use std::sync::Arc;

use pliantdb_core::protocol::{DatabaseHandle, Reply, ServerRequest};
use pliantdb_core::{
    Connection, Consistency, DatabaseName, Error, Inbox, LatestPosition, Message, Position, Request,
    Response, Step, Subscriber, TakeSnapshot, TopicPattern, run_steps_async,
};
use std::convert::Infallible;

use crate::Future;
use crate::client::{AsyncClient, Shared};
use crate::session::Session;

/// A database on a server. [`Connection`] provides the typed API.
#[derive(Clone)]
pub struct AsyncRemoteDatabase {
    client: AsyncClient,
    handle: DatabaseHandle,
    consistency: Consistency,
    latest_position: Arc<LatestPosition>,
}

impl AsyncRemoteDatabase {
    pub(crate) fn new(client: AsyncClient, handle: DatabaseHandle) -> Self {
        Self {
            client,
            handle,
            consistency: Consistency::default(),
            latest_position: Arc::default(),
        }
    }

    /// Returns the database name.
    #[must_use]
    pub fn name(&self) -> &DatabaseName {
        &self.handle.name
    }

    /// Returns the client that this handle uses.
    #[must_use]
    pub fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// Returns a handle to the same database that uses another client, such as one connected to another node.
    #[must_use]
    pub fn with_client(&self, client: &AsyncClient) -> Self {
        let database = Self::new(client.clone(), self.handle.clone());
        database.with_consistency(self.consistency)
    }

    /// Returns a handle to the same database that reads at the given consistency level. Both handles share
    /// [`Self::position`].
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self {
            consistency,
            ..self.clone()
        }
    }

    /// Returns the latest log position seen in responses to this handle and its clones. A read with
    /// [`Consistency::AtLeast`] this position, on any node and from any process, sees everything those responses
    /// reflected. Returns `None` before the first response, and for a standalone server, whose reads are always
    /// current.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.latest_position.get()
    }

    /// Executes a request.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn execute(&self, request: Request) -> Result<Response, Error> {
        let database = self.handle.clone();
        let call = ServerRequest::Request { database, request };
        let outcome = self.client.shared().request(call, self.consistency).await?;
        self.latest_position.note(outcome.position);
        into_response(outcome.result?)
    }
}

fn into_response(reply: Reply) -> Result<Response, Error> {
    match reply {
        Reply::Response(response) => Ok(response),
        _ => Err(Error::unexpected_response()),
    }
}

impl Connection for AsyncRemoteDatabase {
    type Output<T: Send + 'static> = Future<T>;
    type Subscriber = AsyncRemoteSubscription;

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

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Future<AsyncRemoteSubscription> {
        let database = self.clone();
        Box::pin(async move {
            let client = Arc::clone(database.client.shared());
            let (key, inbox) = client.subscribe(database.handle, patterns?).await?;
            Ok(AsyncRemoteSubscription { client, key, inbox })
        })
    }
}

/// Receives messages published to an [`AsyncRemoteDatabase`]. After a reconnect it resumes and reports
/// [`Error::Lagged`], because it may have missed messages.
pub struct AsyncRemoteSubscription {
    client: Arc<Shared>,
    key: u64,
    inbox: Arc<Inbox>,
}

impl AsyncRemoteSubscription {
    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }
}

impl Drop for AsyncRemoteSubscription {
    fn drop(&mut self) {
        self.client.unsubscribe(self.key);
    }
}

impl Subscriber<AsyncRemoteDatabase> for AsyncRemoteSubscription {
    fn receive(&self) -> Future<Message> {
        let inbox = Arc::clone(&self.inbox);
        Box::pin(async move { inbox.receive_async().await })
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        self.inbox.try_receive()
    }
}

impl TakeSnapshot for AsyncRemoteDatabase {
    type Snapshot = AsyncRemoteSnapshot;

    fn snapshot(&self) -> Future<AsyncRemoteSnapshot> {
        let database = self.clone();
        Box::pin(async move {
            let shared = database.client.shared();
            let session = shared.session().await?;
            let number = session.next_number();
            let call = ServerRequest::Snapshot {
                database: database.handle.clone(),
            };
            let outcome = shared
                .with_request_timeout(async {
                    let result = session
                        .request(number, None, None, database.consistency, call)
                        .await;
                    result.map_err(|_| snapshot_lost())
                })
                .await?;
            database.latest_position.note(outcome.position);
            outcome.result?;
            Ok(AsyncRemoteSnapshot(Arc::new(SnapshotInner {
                session,
                number,
                client: database.client,
            })))
        })
    }
}

fn snapshot_lost() -> Error {
    Error::Disconnected("the read from the snapshot (which ended with its connection)".to_owned())
}

/// A point-in-time view of an [`AsyncRemoteDatabase`], shared by clones. It ends when its connection is lost; take a
/// new snapshot in that case.
#[derive(Clone)]
pub struct AsyncRemoteSnapshot(Arc<SnapshotInner>);

struct SnapshotInner {
    session: Arc<Session>,
    number: u64,
    /// Keeps the connection open.
    client: AsyncClient,
}

impl Drop for SnapshotInner {
    fn drop(&mut self) {
        self.session.cancel(self.number);
    }
}

impl AsyncRemoteSnapshot {
    /// Executes a read request.
    ///
    /// # Errors
    /// [`Error::ReadOnlySnapshot`] for any other request, [`Error::Disconnected`] if the connection is lost, or the
    /// error of the read.
    pub async fn execute(&self, request: Request) -> Result<Response, Error> {
        let SnapshotInner {
            session,
            number,
            client,
        } = self.0.as_ref();
        let call = ServerRequest::RequestAt {
            snapshot: *number,
            request,
        };
        let pending = async {
            let consistency = Consistency::default();
            match session
                .request(session.next_number(), None, None, consistency, call)
                .await
            {
                Ok(outcome) => into_response(outcome.result?),
                Err(_) => Err(snapshot_lost()),
            }
        };
        client.shared().with_request_timeout(pending).await
    }
}

impl Connection for AsyncRemoteSnapshot {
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
        Box::pin(async { Err(Error::ReadOnlySnapshot("subscribing to messages".to_owned())) })
    }
}
