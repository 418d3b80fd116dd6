//! The traits for accessing a database, whether it is embedded or remote, blocking or async.

use std::convert::Infallible;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{
    Api, ApiName, Body, ChangesPage, Collection, DatabaseName, Documents, EndpointPage, Error, FeedStart,
    InvalidName, KeyValue, Map, Message, Request, Response, Schema, Topic, TopicPattern, ViewQuery,
};

/// A connection to one database. The provided methods translate typed operations into [`Request`]s, so they behave the
/// same on every kind of connection.
///
/// Operations return the connection's [`Output`](Connection::Output): a `Result` on a blocking connection, and a future
/// of a `Result` on an async one.
///
/// ```
/// # use pliantdb_core::*;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
/// # #[collection(name = "users", views = [ByCountry])]
/// # struct User { name: String, country: String }
/// # impl User {
/// #     fn new(name: &str, country: &str) -> Self { Self { name: name.to_owned(), country: country.to_owned() } }
/// # }
/// # #[derive(View)]
/// # #[view(collection = User, name = "by-country", key = String, value = u64, reduce)]
/// # struct ByCountry;
/// # impl Map for ByCountry {
/// #     fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) { emit.entry(user.country.clone(), 1); }
/// # }
/// # impl Reduce for ByCountry {
/// #     fn reduce(counts: &[u64]) -> u64 { counts.iter().sum() }
/// # }
/// # fn main() -> Result<(), Error> {
/// # let directory = tempfile::tempdir().unwrap();
/// # let database = pliantdb_storage::Database::open::<User>(directory.path())?;
/// use std::time::Duration;
///
/// let ada = database.collection::<User>().insert(User::new("Ada", "UK"))?;
/// assert_eq!(database.view::<ByCountry>().reduce()?, 1);
/// database.key_value("sessions").set("token", &ada.id)?;
///
/// let orders = database.subscribe(&["orders.*"])?;
/// database.publish("orders.created", &7)?;
/// assert_eq!(orders.receive()?.payload.read::<u32>().unwrap(), 7);
///
/// let page = database.changes(FeedStart::Oldest, 10, Duration::ZERO)?;
/// assert_eq!(page.transactions[0].revision(), ada.revision);
/// # Ok(())
/// # }
/// ```
pub trait Connection: Clone + Send + Sync + 'static {
    /// `Result<T, Error>`, or a future of it.
    type Output<T: Send + 'static>;
    /// The subscription type.
    type Subscriber: Subscriber<Self>;

    /// Runs a multi-step request. Sends `first`, passes each response to `next`, and sends the request that `next`
    /// returns until it returns [`Step::Done`]. If `first` is an error, that error is the result.
    ///
    /// Implement this with [`run_steps`] or [`run_steps_async`].
    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Self::Output<T>;

    /// Subscribes to parsed topic patterns. Applications use [`Connection::subscribe`].
    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Self::Output<Self::Subscriber>;

    /// Sends one request and converts its response with `read`.
    fn ask<T: Send + 'static>(
        &self,
        request: Result<Request, Error>,
        read: impl FnOnce(Response) -> Result<T, Error> + Send + 'static,
    ) -> Self::Output<T> {
        let mut read = Some(read);
        self.converse(request, move |response| {
            Step::Done(response.and_then(|response| match read.take() {
                Some(read) => read(response),
                None => Err(Error::unexpected_response()),
            }))
        })
    }

    /// Fetches all pages. `read` appends a response's items, and returns the request for the next page, if any.
    fn collect<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        mut read: impl FnMut(Response, &mut Vec<T>) -> Result<Option<Request>, Error> + Send + 'static,
    ) -> Self::Output<Vec<T>> {
        let mut items = Vec::new();
        self.converse(first, move |response| {
            match response.and_then(|response| read(response, &mut items)) {
                Ok(Some(next)) => Step::Ask(next),
                Ok(None) => Step::Done(Ok(std::mem::take(&mut items))),
                Err(error) => Step::Done(Err(error)),
            }
        })
    }

    /// Accesses the documents of a collection.
    fn collection<T: Collection>(&self) -> Documents<'_, Self, T> {
        Documents::new(self)
    }

    /// Starts a query of a view. Initially it selects all entries.
    fn view<V: Map>(&self) -> ViewQuery<'_, Self, V> {
        ViewQuery::new(self)
    }

    /// Accesses a namespace of the key-value store.
    fn key_value(&self, namespace: &str) -> KeyValue<'_, Self> {
        KeyValue::new(self, namespace)
    }

    /// Publishes a message to the topic's current subscribers, and returns their number.
    fn publish<T: Serialize>(&self, topic: &str, payload: &T) -> Self::Output<u64> {
        let request = (|| {
            let topic: Topic = topic.parse().map_err(Error::invalid)?;
            let payload = Body::of(payload).map_err(Error::invalid)?;
            Ok(Request::Publish(Message { topic, payload }))
        })();
        self.ask(request, |response| match response {
            Response::Count(receivers) => Ok(receivers),
            _ => Err(Error::unexpected_response()),
        })
    }

    /// Subscribes to topic patterns such as `orders.created`, `orders.*` or `orders.**`. The subscription receives only
    /// messages that are published afterwards.
    fn subscribe(&self, patterns: &[&str]) -> Self::Output<Self::Subscriber> {
        let patterns = patterns.iter().map(|pattern| pattern.parse());
        self.subscribe_to(patterns.collect::<Result<_, _>>().map_err(Error::invalid))
    }

    /// Reads at most `limit` transactions from the change feed, waiting up to `wait` for the first.
    fn changes(&self, from: FeedStart, limit: usize, wait: Duration) -> Self::Output<ChangesPage> {
        let request = Request::Changes { from, limit, wait };
        self.ask(Ok(request), |response| match response {
            Response::Changes(page) => Ok(page),
            _ => Err(Error::unexpected_response()),
        })
    }

    /// Calls an endpoint of the database's declared schema. `parameters` must serialize to a JSON object, or to null.
    fn endpoint<T: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
        parameters: &impl Serialize,
    ) -> Self::Output<EndpointPage<T>> {
        self.endpoint_response(name, parameters)
    }

    /// Like [`Connection::endpoint`], but `T` is the whole response: the item of an endpoint with `single`, or a page with its `total`.
    fn endpoint_response<T: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
        parameters: &impl Serialize,
    ) -> Self::Output<T> {
        let request = (|| {
            Ok(Request::Call {
                api: name.parse()?,
                body: Body::of(parameters).map_err(Error::invalid)?,
            })
        })();
        self.ask(request, |response| match response {
            Response::Called(Ok(body)) => body.read().map_err(|error| {
                Error::Invalid(format!(
                    "the endpoint's items do not match the requested type: {error}"
                ))
            }),
            _ => Err(Error::unexpected_response()),
        })
    }

    /// Calls a custom API. The inner result is the handler's own result.
    fn call<A: Api>(&self, request: &A) -> Self::Output<Result<A::Response, A::Error>> {
        let request = (|| {
            let api: ApiName = A::NAME.parse().map_err(Error::invalid)?;
            let body = Body::of(request).map_err(Error::invalid)?;
            Ok(Request::Call { api, body })
        })();
        self.ask(request, |response| match response {
            Response::Called(Ok(body)) => body.read().map(Ok).map_err(Error::invalid),
            Response::Called(Err(body)) => body.read().map(Err).map_err(Error::invalid),
            _ => Err(Error::unexpected_response()),
        })
    }
}

/// The next step of a multi-step request.
pub enum Step<T> {
    /// Send this request.
    Ask(Request),
    /// Finish with this result.
    Done(Result<T, Error>),
}

/// Implements the `converse` method of [`Connection`] for a blocking connection. `send` executes one request.
///
/// # Errors
/// The error in `first`, or the one that `next` finishes with.
pub fn run_steps<T>(
    first: Result<Request, Error>,
    mut next: impl FnMut(Result<Response, Error>) -> Step<T>,
    mut send: impl FnMut(Request) -> Result<Response, Error>,
) -> Result<T, Error> {
    let mut request = first?;
    loop {
        match next(send(request)) {
            Step::Ask(following) => request = following,
            Step::Done(result) => return result,
        }
    }
}

/// Like [`run_steps`], for an async connection.
///
/// # Errors
/// The error in `first`, or the one that `next` finishes with.
pub async fn run_steps_async<T, F: Future<Output = Result<Response, Error>>>(
    first: Result<Request, Error>,
    mut next: impl FnMut(Result<Response, Error>) -> Step<T>,
    mut send: impl FnMut(Request) -> F,
) -> Result<T, Error> {
    let mut request = first?;
    loop {
        match next(send(request).await) {
            Step::Ask(following) => request = following,
            Step::Done(result) => return result,
        }
    }
}

/// A subscription to topics.
pub trait Subscriber<C: Connection>: Send + 'static {
    /// Waits for the next message. Returns [`Error::Lagged`] once after messages were dropped, and [`Error::Closed`]
    /// after the database was closed.
    fn receive(&self) -> C::Output<Message>;

    /// Returns the next message if one is queued, without waiting.
    ///
    /// # Errors
    /// The same as [`Subscriber::receive`].
    fn try_receive(&self) -> Result<Option<Message>, Error>;
}

/// The subscriber type of connections that do not support subscriptions.
impl<C: Connection> Subscriber<C> for Infallible {
    fn receive(&self) -> C::Output<Message> {
        match *self {}
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        match *self {}
    }
}

/// A database that supports point-in-time snapshots.
///
/// ```
/// # use pliantdb_core::*;
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
/// # #[collection(name = "users")]
/// # struct User { name: String }
/// # fn main() -> Result<(), Error> {
/// # let directory = tempfile::tempdir().unwrap();
/// # let database = pliantdb_storage::Database::open::<User>(directory.path())?;
/// let user = |name: &str| User { name: name.to_owned() };
/// database.collection::<User>().insert(user("Ada"))?;
/// let before = database.snapshot()?;
/// database.collection::<User>().insert(user("Alan"))?;
/// assert_eq!(before.collection::<User>().list().count()?, 1);
/// assert!(before.collection::<User>().insert(user("Kurt")).is_err());
/// # Ok(())
/// # }
/// ```
pub trait TakeSnapshot: Connection {
    /// A read-only connection to a snapshot. Reads work as on the database; operations with side effects fail with
    /// [`Error::ReadOnlySnapshot`].
    type Snapshot: Connection;

    /// Takes a consistent snapshot of all collections, views and keys. A snapshot keeps its data on disk until it is
    /// dropped, so drop it promptly.
    fn snapshot(&self) -> Self::Output<Self::Snapshot>;
}

/// A connection to a storage or server, which holds many databases.
pub trait StorageConnection: Clone + Send + Sync + 'static {
    /// A connection to one of its databases.
    type Database: Connection;

    /// Creates a database with a schema.
    fn create_database<S: Schema>(&self, name: &str) -> StorageOutput<Self, Self::Database>;

    /// Opens an existing database. Applies the schema if the database has none, or has an earlier version of it.
    fn database<S: Schema>(&self, name: &str) -> StorageOutput<Self, Self::Database>;

    /// Deletes a database with everything in it.
    fn delete_database(&self, name: &str) -> StorageOutput<Self, ()>;

    /// Lists the names of all databases, in order.
    fn databases(&self) -> StorageOutput<Self, Vec<DatabaseName>>;
}

/// The result of a [`StorageConnection`] operation: `Result<T, Error>`, or a future of it.
pub type StorageOutput<S, T> = <<S as StorageConnection>::Database as Connection>::Output<T>;

impl From<InvalidName> for Error {
    fn from(error: InvalidName) -> Self {
        Self::invalid(error)
    }
}
