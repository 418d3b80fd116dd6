//! The per-request context of a handler: the caller, the path parameters and the common headers.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use bytes::Bytes;
use pliantdb_cluster::meta::Layout;
use pliantdb_core::protocol::{DatabaseHandle, Reply, ServerRequest};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{
    ApiName, CollectionName, Consistency, DatabaseName, Document, DocumentId, Error, KeyName, NamespaceName,
    Rejection, Request, Response, Topic, ViewName,
};

use super::Problem;
use super::middleware::consistency;
use super::request::body::Uploader;
use super::request::conditions;
use super::request::parameters::parse;
use crate::access::Caller;
use crate::dispatch::idempotency::IdempotencyKey;
use crate::dispatch::{Called, EndpointRequest, NotCalled, Outcome, Write};
use crate::execution::patch::Patch;
use crate::execution::work::RequestOptions;
use crate::limits::memory::{Reservation, SMALL};
use crate::protocol::app::App;
use crate::protocol::connections;
use crate::telemetry::metrics::{self, OperationTracker, Protocol};

const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// Pins a request to one incarnation of a database name.
const DATABASE_NUMBER: &str = "Database-Number";

/// A route's path parameters, by name.
pub(crate) type Segments = Vec<(Cow<'static, str>, String)>;

/// One request, without its query and body.
pub(crate) struct Exchange {
    pub(crate) app: Arc<App>,
    pub(crate) caller: Caller,
    segments: Segments,
    /// Whether the method promises to change nothing.
    is_read_only: bool,
    number: Option<u32>,
    key: Option<IdempotencyKey>,
    consistency: Consistency,
    response_position: consistency::ResponsePosition,
    /// What the last read has reserved for its response.
    memory: Mutex<Option<Reservation>>,
}

impl FromRequestParts<Arc<App>> for Exchange {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        if parts.method == Method::POST {
            conditions::reject_on_post(&parts.headers)?;
        }
        let segments = Path::<Vec<(String, String)>>::from_request_parts(parts, app).await;
        let Path(segments) = segments.map_err(|error| invalid_path(parts, &error))?;
        let caller = Extension::<Caller>::from_request_parts(parts, app).await;
        let Extension(caller) = caller.map_err(|_| Problem::from(Error::unexpected_response()))?;
        let segments = segments.into_iter().map(|(name, value)| (name.into(), value));
        let position = parts.extensions.get().cloned().unwrap_or_default();
        let exchange = Self::new(app, caller, segments.collect(), parts, position)?;
        // Ignoring the header would take a body in one version for the other.
        if let Some(version) = parts
            .headers
            .get(SCHEMA_VERSION)
            .filter(|_| parts.uri.path().starts_with("/v1/"))
            && Box::pin(exchange.schema_satisfies(|_| true)).await?
        {
            let detail = "only endpoints take this header; remove it, and to write in another version, add \"$schemaVersion\" to the body";
            return Err(Problem::invalid(
                "Schema-Version",
                &String::from_utf8_lossy(version.as_bytes()),
                detail,
            ));
        }
        Ok(exchange)
    }
}

impl Exchange {
    pub(crate) fn new(
        app: &Arc<App>,
        caller: Caller,
        segments: Segments,
        parts: &Parts,
        response_position: consistency::ResponsePosition,
    ) -> Result<Self, Problem> {
        Ok(Self {
            app: Arc::clone(app),
            caller,
            segments,
            is_read_only: parts.method.is_safe(),
            number: header(
                parts,
                DATABASE_NUMBER,
                "a whole number, as returned by GET /v1/{database}",
            )?,
            key: header(
                parts,
                IDEMPOTENCY_KEY,
                "1 to 255 printable ASCII characters, such as a new UUID for each write",
            )?,
            consistency: consistency::from_headers(parts)?,
            response_position,
            memory: Mutex::default(),
        })
    }
}

pub(crate) const SCHEMA_VERSION: HeaderName = HeaderName::from_static("schema-version");

/// Parses a header that may appear at most once.
pub(crate) fn header<T: std::str::FromStr>(
    parts: &Parts,
    name: &'static str,
    expected: &str,
) -> Result<Option<T>, Problem> {
    // Comparing a request's few names is cheaper than normalizing and hashing this one.
    let mut values = parts
        .headers
        .iter()
        .filter_map(|(other, value)| other.as_str().eq_ignore_ascii_case(name).then_some(value));
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(value.as_bytes());
    let parsed = text.trim().parse().ok().filter(|_| values.next().is_none());
    let invalid = || {
        Problem::invalid(
            name,
            &text,
            format!("{name} must be given once, and be {expected}"),
        )
    };
    parsed.map(Some).ok_or_else(invalid)
}

fn invalid_path(parts: &Parts, error: &PathRejection) -> Problem {
    let detail = format!("the path must be percent-encoded UTF-8: {error}");
    Problem::invalid("path", parts.uri.path(), detail)
}

/// Path parameters.
impl Exchange {
    fn segment<T: TryFrom<String, Error: std::fmt::Display>>(
        &self,
        parameter: &str,
        field: &'static str,
    ) -> Result<T, Problem> {
        let found = self.segments.iter().find(|(name, _)| name == parameter);
        let value = found.map(|(_, value)| value.clone()).unwrap_or_default();
        parse(field, value)
    }

    /// The database; `default` on routes that do not name one.
    pub(crate) fn database(&self) -> Result<DatabaseHandle, Problem> {
        let name = if self.segments.iter().any(|(name, _)| name == "db") {
            self.database_name()?
        } else {
            DatabaseName::default_database()
        };
        Ok(self.pin(name))
    }

    /// The database, pinned to the incarnation in `Database-Number`.
    pub(crate) fn pin(&self, name: DatabaseName) -> DatabaseHandle {
        let number = self.number;
        DatabaseHandle { name, number }
    }

    /// Whether the database has a declared schema with a property.
    pub(crate) async fn schema_satisfies(
        &self,
        test: impl Fn(&pliantdb_query::Schema) -> bool,
    ) -> Result<bool, Problem> {
        let (database, timeout) = (self.database()?, self.app.request_timeout);
        let testing = self
            .app
            .dispatcher()
            .schema_satisfies(&database, self.consistency, test);
        Ok(tokio::time::timeout(timeout, testing)
            .await
            .map_err(|_| Problem::timed_out(timeout))??)
    }

    pub(crate) fn database_name(&self) -> Result<DatabaseName, Problem> {
        self.segment("db", "database")
    }

    pub(crate) fn collection(&self) -> Result<CollectionName, Problem> {
        self.segment("collection", "collection")
    }

    pub(crate) fn id(&self) -> Result<DocumentId, Problem> {
        self.segment("id", "id")
    }

    pub(crate) fn view(&self) -> Result<ViewName, Problem> {
        self.segment("view", "view")
    }

    pub(crate) fn namespace(&self) -> Result<NamespaceName, Problem> {
        self.segment("namespace", "namespace")
    }

    pub(crate) fn key(&self) -> Result<KeyName, Problem> {
        self.segment("key", "key")
    }

    pub(crate) fn topic(&self) -> Result<Topic, Problem> {
        self.segment("topic", "topic")
    }

    pub(crate) fn api(&self) -> Result<ApiName, Problem> {
        self.segment("name", "name")
    }
}

/// The memory of bodies.
impl Exchange {
    pub(crate) fn uploader(&self) -> Uploader<'_> {
        Uploader::new(
            &self.app,
            Some(&self.caller),
            self.database().ok().map(|database| database.name),
        )
    }

    /// A response body that keeps its memory reserved until the client has received it.
    pub(crate) fn body(&self, bytes: Vec<u8>) -> Result<Bytes, Problem> {
        let reserved = self.memory.lock().take();
        if reserved.is_none() && bytes.len() <= SMALL {
            return Ok(bytes.into());
        }
        let memory = self.hold_response(&self.database()?.name, bytes.len(), reserved)?;
        Ok(memory.attach(bytes, connections::disconnect().as_ref()))
    }

    /// A response with an [`Exchange::body`] of JSON text.
    pub(crate) fn json(&self, bytes: impl Into<Vec<u8>>) -> Result<axum::response::Response, Problem> {
        let mut response = axum::response::Response::new(self.body(bytes.into())?.into());
        let json = const { HeaderValue::from_static("application/json") };
        response.headers_mut().insert(CONTENT_TYPE, json);
        Ok(response)
    }

    pub(crate) fn hold_response(
        &self,
        database: &DatabaseName,
        length: usize,
        reserved: Option<Reservation>,
    ) -> Result<Arc<Reservation>, Problem> {
        let account = self
            .app
            .memory
            .responses(Some(database), self.caller.memory_key());
        match account.hold_response(length, reserved) {
            Ok(memory) => Ok(Arc::new(memory)),
            Err(_) if self.is_read_only => Err(Problem::busy(
                "the node has no memory for this response, because earlier responses are still unread; retry shortly",
            )),
            Err(_) => Err(Problem::dropped_response()),
        }
    }
}

/// Executing requests.
impl Exchange {
    /// Starts tracking an operation in the metrics.
    pub(crate) fn track(&self, operation: &'static str) -> OperationTracker<'_> {
        self.app.metrics.track_operation(Protocol::Http, operation)
    }

    /// Executes a server-level request within the request timeout.
    pub(crate) async fn execute(&self, command: ServerRequest) -> Result<Reply, Problem> {
        self.refuse_key()?;
        let is_read = is_read(&command);
        let tracker = self.track(metrics::operation(&command));
        let execution = tracker.observe(self.app.dispatcher().dispatch(
            &self.caller,
            command,
            self.options(),
        ));
        match tokio::time::timeout(self.app.request_timeout, execution).await {
            Ok(outcome) => Ok(self.finish(outcome?)),
            Err(_) if is_read => Err(Problem::timed_out(self.app.request_timeout)),
            Err(_) => Err(Problem::unknown_outcome()),
        }
    }

    /// Like [`Exchange::execute`], for [`ServerRequest::CreateDatabase`] with a layout.
    pub(crate) async fn create_database(
        &self,
        command: ServerRequest,
        layout: Layout,
    ) -> Result<Reply, Problem> {
        self.refuse_key()?;
        let tracker = self.track(metrics::operation(&command));
        let execution = tracker.observe(
            self.app
                .dispatcher()
                .dispatch_create(&self.caller, command, layout),
        );
        match tokio::time::timeout(self.app.request_timeout, execution).await {
            Ok(outcome) => Ok(self.finish(outcome?)),
            Err(_) => Err(Problem::unknown_outcome()),
        }
    }

    /// Executes a read-only request on a database.
    pub(crate) async fn read(&self, database: DatabaseHandle, request: Request) -> Result<Response, Problem> {
        self.refuse_key()?;
        self.read_within(self.app.request_timeout, database, request)
            .await
    }

    /// Like [`Exchange::read`], with a custom timeout.
    pub(crate) async fn read_within(
        &self,
        timeout: Duration,
        database: DatabaseHandle,
        request: Request,
    ) -> Result<Response, Problem> {
        Ok(self.try_read(timeout, database, request).await??)
    }

    /// Like [`Exchange::read_within`], for a handler that reports some of the database's errors in its own way.
    pub(crate) async fn try_read(
        &self,
        timeout: Duration,
        database: DatabaseHandle,
        request: Request,
    ) -> Result<Result<Response, Error>, Problem> {
        let command = ServerRequest::Request { database, request };
        let tracker = self.track(metrics::operation(&command));
        let execution = tracker.observe(self.app.dispatcher().dispatch(
            &self.caller,
            command,
            self.options(),
        ));
        match tokio::time::timeout(timeout, execution).await {
            Ok(Ok(outcome)) => response(self.finish(outcome)).map(Ok),
            Ok(Err(error)) => Ok(Err(error)),
            Err(_) => Err(Problem::timed_out(timeout)),
        }
    }

    /// Executes a write. It continues after a timeout or a disconnect, and keeps `memory` until it completes.
    pub(crate) async fn write(
        &self,
        database: DatabaseHandle,
        request: Request,
        memory: Option<Reservation>,
    ) -> Result<Response, Problem> {
        if !request.is_write() {
            self.refuse_key()?;
        }
        let command = ServerRequest::Request { database, request };
        let tracker = self.track(metrics::operation(&command));
        let command = match command {
            ServerRequest::Request { database, request } if self.key.is_some() => {
                return self
                    .commit(tracker, database, Write::Request(request), memory)
                    .await;
            }
            command => command,
        };
        let dispatcher = self.app.dispatcher();
        let execution =
            tracker.observe(dispatcher.dispatch_with_memory(&self.caller, command, self.options(), memory));
        match tokio::time::timeout(self.app.request_timeout, execution).await {
            Ok(outcome) => response(self.finish(outcome?)),
            Err(_) => Err(Problem::unknown_outcome()),
        }
    }

    /// Calls a declared endpoint, at the request's consistency.
    pub(crate) async fn call_endpoint(
        &self,
        request: EndpointRequest,
    ) -> Result<Result<Called, NotCalled>, Problem> {
        let (tracker, request) = (
            self.track("endpoint"),
            EndpointRequest {
                key: self.key.clone(),
                consistency: self.consistency,
                ..request
            },
        );
        let calling = pin!(async {
            match self.app.dispatcher().call_endpoint(&self.caller, &request).await {
                Err(NotCalled::Failed(error)) => Err(error),
                result => Ok(result),
            }
        });
        match tokio::time::timeout(self.app.request_timeout, tracker.observe(calling)).await {
            Ok(Err(error))
                if error == Error::KeyReused
                    || (self.key.is_some()
                        && matches!(error, Error::Rejected(Rejection::RequestExpired { .. }))) =>
            {
                Err(key_problem(
                    &self.key.as_ref().map(ToString::to_string).unwrap_or_default(),
                    error,
                ))
            }
            Ok(result) => Ok(result
                .unwrap_or_else(|error| Err(error.into()))
                .inspect(|called| self.response_position.record(called.position))),
            Err(_) if request.is_read_only => Err(Problem::timed_out(self.app.request_timeout)),
            Err(_) => Err(Problem::unknown_outcome()),
        }
    }

    /// Applies a patch. Like [`Exchange::write`], it continues after a timeout.
    pub(crate) async fn patch(
        &self,
        database: DatabaseHandle,
        patch: Patch,
        memory: Reservation,
    ) -> Result<Response, Problem> {
        self.commit(self.track("patch"), database, Write::Patch(patch), Some(memory))
            .await
    }

    async fn commit(
        &self,
        tracker: OperationTracker<'_>,
        database: DatabaseHandle,
        write: Write,
        memory: Option<Reservation>,
    ) -> Result<Response, Problem> {
        let writing = self
            .app
            .dispatcher()
            .write(&self.caller, database, write, self.key.clone(), memory);
        match tokio::time::timeout(self.app.request_timeout, tracker.observe(writing)).await {
            Ok(Ok(outcome)) => response(self.finish(outcome)),
            Ok(Err(error)) => Err(match &self.key {
                Some(IdempotencyKey::Opaque(key)) => key_problem(key, error),
                Some(key) if error == Error::KeyReused => key_problem(&key.to_string(), error),
                _ => error.into(),
            }),
            Err(_) => Err(Problem::unknown_outcome()),
        }
    }

    /// The collections with documents that the caller may see.
    pub(crate) async fn collections(
        &self,
        database: &DatabaseHandle,
    ) -> Result<Vec<CollectionName>, Problem> {
        let tracker = self.track("collections");
        let listing = self
            .app
            .dispatcher()
            .collections(&self.caller, database, self.consistency);
        match tokio::time::timeout(self.app.request_timeout, tracker.observe(listing)).await {
            Ok(Ok((names, position))) => {
                self.response_position.record(position);
                Ok(names)
            }
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Problem::timed_out(self.app.request_timeout)),
        }
    }

    pub(crate) async fn look_up(
        &self,
        database: &DatabaseHandle,
        collection: &CollectionName,
        id: &DocumentId,
    ) -> Result<Option<Document>, Problem> {
        let tracker = self.track("get");
        let dispatcher = self.app.dispatcher();
        let reading = dispatcher.look_up(&self.caller, database, (collection, id), self.consistency);
        match tokio::time::timeout(self.app.request_timeout, tracker.observe(reading)).await {
            Ok(read) => {
                let (found, position, memory) = read?;
                *self.memory.lock() = memory;
                self.response_position.record(position);
                Ok(found)
            }
            Err(_) => Err(Problem::timed_out(self.app.request_timeout)),
        }
    }

    fn options(&self) -> RequestOptions {
        RequestOptions {
            id: None,
            consistency: self.consistency,
        }
    }

    /// Keeps the position and the memory for the response, and returns the reply.
    fn finish(&self, outcome: Outcome) -> Reply {
        self.response_position.record(outcome.position);
        *self.memory.lock() = outcome.memory;
        outcome.reply
    }

    /// Refuses an idempotency key on a request that cannot honor it.
    pub(crate) fn refuse_key(&self) -> Result<(), Problem> {
        match &self.key {
            None => Ok(()),
            Some(key) => Err(Problem::invalid(
                IDEMPOTENCY_KEY,
                &key.to_string(),
                "Idempotency-Key is only supported on writes of documents and keys, and on endpoints that write or are queued: remove the header",
            )),
        }
    }
}

/// Whether a request of [`Exchange::execute`] changes nothing, so that a timeout leaves no outcome unknown.
fn is_read(command: &ServerRequest) -> bool {
    matches!(
        command,
        ServerRequest::Databases | ServerRequest::OpenDatabase { schema: None, .. }
    )
}

/// Reports errors about an opaque key in terms of that key, because the client never sees its request id.
fn key_problem(key: &str, error: Error) -> Problem {
    let problem = match error {
        Error::Rejected(Rejection::RequestExpired { .. }) => Problem::new(
            StatusCode::CONFLICT,
            "request-expired",
            "The request id has expired or is in the future",
            "this Idempotency-Key was first used more than five minutes ago (or the nodes' clocks differ by that much), \
             or before the collection's shardBy was set, so its result is no longer known; nothing was written now. Read the current state, then use a new key",
        ),
        Error::KeyReused => error.into(),
        error => return error.into(),
    };
    problem
        .with("field", IDEMPOTENCY_KEY)
        .with("value", pliantdb_core::shorten(key))
}

fn response(reply: Reply) -> Result<Response, Problem> {
    match reply {
        Reply::Response(response) => Ok(response),
        _ => Err(unexpected()),
    }
}

/// A response of the wrong kind, which indicates a bug in the server.
///
/// Creating it logs an error, so call this only where the problem is returned.
pub(crate) fn unexpected() -> Problem {
    Error::unexpected_response().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_and_describing_databases_are_reads() {
        let name = DatabaseName::default_database;
        assert!(is_read(&ServerRequest::Databases));
        assert!(is_read(&ServerRequest::OpenDatabase {
            name: name(),
            schema: None
        }));
        assert!(!is_read(&ServerRequest::CreateDatabase {
            name: name(),
            schema: None
        }));
        assert!(!is_read(&ServerRequest::DeleteDatabase { name: name() }));
    }
}
