//! HTTP error responses, as `application/problem+json` (RFC 9457).

use std::borrow::Cow;
use std::time::Duration;

use axum::http::header::{CONTENT_TYPE, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use pliantdb_core::{Error, Refusal, Rejection, shorten};
use pliantdb_query::Violations;
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::store::StoreError;
use serde::Serialize;
use serde_json::{Map, Value};

/// The prefix of every problem's `type` URI.
const TYPE_BASE: &str = "https://pliantdb.dev/problems/";

/// An error response that states what failed and how to fix it.
///
/// `e2e/docs` builds the error reference from the constructor calls, so pass the name and title as literals.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    /// The last segment of the `type` URI. Clients match on it.
    name: &'static str,
    title: &'static str,
    detail: String,
    members: Vec<(&'static str, Value)>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        name: &'static str,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            status,
            name,
            title,
            detail: detail.into(),
            members: Vec::new(),
            headers: Vec::new(),
        }
    }

    /// The part of the request named `field` has an invalid value.
    pub(crate) fn invalid(field: impl Into<String>, value: &str, detail: impl Into<String>) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "invalid-value",
            "The request has an invalid value",
            detail,
        )
        .with("field", field.into())
        .with("value", shorten(value))
    }

    pub(crate) fn invalid_json(detail: impl Into<String>, line: usize, column: usize) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "invalid-json",
            "The body is not valid JSON",
            detail,
        )
        .with("field", "body")
        .with("line", line)
        .with("column", column)
    }

    /// The server is overloaded.
    pub(crate) fn busy(detail: &str) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "busy",
            "The server is busy",
            detail,
        )
        .with_header(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// No node can serve the request right now, or none is fresh enough.
    pub(crate) fn unavailable(detail: String) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "No node can serve the request right now",
            detail,
        )
        .with_header(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// A write timed out.
    pub(crate) fn unknown_outcome() -> Self {
        let detail = "the commit exceeded the request timeout and may still be applied: read the document before retrying";
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "unknown-outcome",
            "The outcome of the write is unknown",
            detail,
        )
    }

    /// A read timed out.
    pub(crate) fn timed_out(timeout: Duration) -> Self {
        let detail = format!(
            "the request timed out after {timeout:?}; if a view is being built, retry when it is ready, or \
             use freshness=stale"
        );
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "timed-out",
            "The request timed out",
            detail,
        )
    }

    /// A commit was interrupted.
    fn failed_commit() -> Self {
        let detail = "the write may or may not have been applied, because the server could not write to its disk or \
             the database's leader changed: read the document before retrying";
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "unknown-outcome",
            "The outcome of the write is unknown",
            detail,
        )
    }

    /// A write was executed, but its response got no memory.
    pub(crate) fn dropped_response() -> Self {
        let detail = "the request was executed, but the node dropped its response, because earlier responses are still \
             unread: read the current state before retrying, and read responses faster";
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "unknown-outcome",
            "The outcome of the write is unknown",
            detail,
        )
    }

    fn stopping(detail: &str) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "shutting-down",
            "The server is shutting down",
            detail,
        )
        .with_header(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// The request body did not arrive in time.
    pub(crate) fn slow_body(timeout: Duration) -> Self {
        let detail = format!("the request's body did not arrive within {timeout:?}");
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "request-timeout",
            "The request took too long",
            detail,
        )
    }

    pub(crate) fn too_large(limit: usize) -> Self {
        let detail = format!(
            "the request's body exceeds the limit of {limit} bytes (maxBodySize); send less per request"
        );
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "body-too-large",
            "The body is too large",
            detail,
        )
        .with("limit", limit)
    }

    /// A body beyond a limit that no setting changes.
    pub(crate) fn too_large_for_route(limit: usize) -> Self {
        Self {
            detail: format!(
                "the request's body exceeds this route's limit of {limit} bytes; send less per request"
            ),
            ..Self::too_large(limit)
        }
    }

    /// A compressed body that expands beyond the limit.
    pub(crate) fn too_large_decompressed(limit: usize) -> Self {
        let detail = format!(
            "the request's body exceeds the limit of {limit} bytes (maxBodySize) after decompression; send less per request"
        );
        Self {
            detail,
            ..Self::too_large(limit)
        }
    }

    /// A body in a format that the route does not accept, according to the header `field`.
    pub(crate) fn unsupported_media_type(field: &'static str, value: &str, detail: &str) -> Self {
        Self::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported-media-type",
            "The content type or encoding is not supported",
            detail,
        )
        .with("field", field)
        .with("value", shorten(value))
    }

    /// The credentials are missing or invalid.
    pub(crate) fn unauthorized(detail: &str, challenge: &'static str) -> Self {
        Self::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "The request is not authorized",
            detail,
        )
        .with_header(WWW_AUTHENTICATE, HeaderValue::from_static(challenge))
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Gets an extension member.
    pub(crate) fn member(&self, name: &str) -> Option<&Value> {
        let found = self.members.iter().find(|(found, _)| *found == name);
        found.map(|(_, value)| value)
    }

    /// Adds an extension member.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.members.push((name, value.into()));
        self
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(crate) fn not_found(name: &'static str, title: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, name, title, detail)
    }
}

/// An error response: what failed and how to fix it (RFC 9457).
#[derive(Serialize, schemars::JsonSchema)]
#[schemars(rename = "Problem", transform = crate::protocol::http::openapi::schema::normalize)]
pub(crate) struct ProblemBody {
    #[schemars(url)]
    r#type: String,
    title: &'static str,
    status: u16,
    detail: String,
    #[serde(flatten)]
    #[schemars(with = "crate::protocol::http::openapi::bodies::ProblemMembers")]
    members: Map<String, Value>,
}

impl Problem {
    pub(crate) fn into_json(self) -> String {
        let object = ProblemBody {
            r#type: format!("{TYPE_BASE}{}", self.name),
            title: self.title,
            status: self.status.as_u16(),
            detail: self.detail,
            members: self
                .members
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        };
        // Serializing strings and numbers cannot fail.
        serde_json::to_string(&object).unwrap_or_default()
    }
}

impl IntoResponse for Problem {
    fn into_response(mut self) -> Response {
        let headers = std::mem::take(&mut self.headers);
        let content_type = [(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"))];
        let mut response = (self.status, content_type, self.into_json()).into_response();
        response.headers_mut().extend(headers);
        response
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let detail = rejection.to_string();
        match rejection {
            Rejection::UnknownDatabase { database } => unknown_database(detail, database.as_str()),
            Rejection::DatabaseExists { database } => {
                Self::conflict("database-exists", "The database already exists", detail)
                    .with("database", database.as_str())
            }
            Rejection::UnknownDocument { collection, id } => Self::unknown_document(detail)
                .with("collection", collection.as_str())
                .with("id", id.as_str()),
            Rejection::PreconditionFailed { id, current, .. } => Self::precondition_failed(detail)
                .with("id", id.as_str())
                .with("currentRevision", current.map(|revision| revision.to_string())),
            Rejection::NotUnique {
                collection,
                view,
                id,
                existing,
            } => Self::conflict("not-unique", "Another document has the same unique key", detail)
                .with("collection", collection.as_str())
                .with("view", view.as_str())
                .with("id", id.as_str())
                .with("existing", existing.as_str()),
            Rejection::OtherSchema {
                database,
                current,
                wanted,
            } => Self::conflict("other-schema", "The database has a different schema", detail)
                .with("database", database.as_str())
                .with("current", current.as_str())
                .with("wanted", wanted.as_str()),
            Rejection::ViewBuilding { .. } => Self::busy(&detail),
            Rejection::SchemaMoved { .. } => Self::conflict(
                "schema-needed",
                "The collection has views that this server does not know",
                detail,
            ),
            Rejection::RequestExpired { .. } => Self::conflict(
                "request-expired",
                "The request id has expired or is in the future",
                detail,
            ),
            Rejection::UnknownUser { .. } => Self::not_found("unknown-user", "There is no such user", detail),
            Rejection::UnknownRole { .. } => Self::not_found("unknown-role", "There is no such role", detail),
            Rejection::UnknownApiKey { .. } => {
                Self::not_found("unknown-key", "There is no such API key", detail)
            }
            Rejection::ApiKeyExists { .. } => {
                Self::conflict("key-exists", "The API key already exists", detail)
            }
            Rejection::BuiltInRole { .. } => Self::conflict("built-in-role", "The role is built in", detail),
            Rejection::RoleInUse { .. } => Self::conflict("role-in-use", "The role is in use", detail),
            Rejection::LastAdministrator { .. } => Self::conflict(
                "last-administrator",
                "The change would remove the last administrator",
                detail,
            ),
            // Clients do not choose shards, so there is nothing for them to correct except to retry.
            Rejection::WrongShard { .. } | Rejection::NotOfShard => Self::busy(&detail),
            Rejection::NotCountable {
                namespace,
                key,
                reason,
            } => Self::conflict("not-countable", "The value cannot be incremented", detail)
                .with("namespace", namespace.as_str())
                .with("key", key.as_str())
                .with("reason", reason),
        }
    }
}

impl Problem {
    pub(crate) fn unknown_document(detail: String) -> Self {
        Self::not_found("unknown-document", "There is no such document", detail)
    }

    fn conflict(kind: &'static str, title: &'static str, detail: String) -> Self {
        Self::new(StatusCode::CONFLICT, kind, title, detail)
    }

    pub(crate) fn precondition_failed(detail: String) -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition-failed",
            "The precondition failed",
            detail,
        )
    }
}

fn unknown_database(detail: String, name: &str) -> Problem {
    Problem::not_found("unknown-database", "There is no such database", detail).with("database", name)
}

impl From<StorageError> for Problem {
    fn from(error: StorageError) -> Self {
        let detail = error.to_string();
        match error {
            StorageError::Rejected(rejection) => rejection.into(),
            StorageError::UnknownDatabase(name) => unknown_database(detail, name.as_str()),
            StorageError::Busy => Self::busy(&detail),
            StorageError::Closed => {
                Self::stopping("the server is shutting down; use another node, or retry shortly")
            }
            // The path of the data directory is for the operator's log, not for clients.
            StorageError::DiskFull { free, needed, .. } => {
                let detail = format!(
                    "the server's disk is nearly full: {free} bytes are free, but this write requires \
                     {needed}. Reads and deletes still work, and writes resume when space is freed"
                );
                Self::disk_full(detail)
            }
            StorageError::Commit(_) => {
                // The storage logs the error once, when the failures begin.
                tracing::debug!(error = detail, "Commit failed");
                Self::failed_commit()
            }
            StorageError::Failed(_) => {
                tracing::debug!(error = detail, "Rejected a write because the storage has failed");
                Self::stopping(
                    "the storage failed and the server is shutting down; nothing was written. Retry shortly",
                )
            }
            StorageError::Store(StoreError::NoSpace(_)) => {
                tracing::debug!(error = detail, "The disk is full");
                Self::disk_full("the server's disk is full; nothing was written".to_owned())
            }
            StorageError::Store(StoreError::Corrupt(_)) => {
                tracing::error!(error = detail, "Stored data is corrupt");
                Self::corrupt()
            }
            _ => {
                tracing::error!(error = detail, "Storage failed");
                Self::storage_failed()
            }
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let detail = error.to_string();
        match error {
            Error::Rejected(rejection) => rejection.into(),
            Error::UnknownDatabase(name) => unknown_database(detail, name.as_str()),
            Error::UnknownView { collection, view } => {
                Self::not_found("unknown-view", "There is no such view", detail)
                    .with("collection", collection.as_str())
                    .with("view", view.as_str())
            }
            Error::UnknownApi(api) => {
                Self::not_found("unknown-api", "There is no such API", detail).with("api", api.as_str())
            }
            Error::Refused(refusal, _) => match refusal {
                Refusal::MissingDocument => Self::unknown_document(detail),
                Refusal::Referenced => Self::conflict(
                    "still-referenced",
                    "Other documents reference the document",
                    detail,
                ),
                Refusal::NoMatch => {
                    Self::conflict("no-match", "A required write step matched no document", detail)
                }
                Refusal::OverBudget => {
                    Self::unprocessable("over-budget", "The query is over its scan budget", detail)
                }
                Refusal::UnknownVersion => Self::new(
                    StatusCode::GONE,
                    "unknown-schema-version",
                    "The schema version is not served",
                    detail,
                ),
            },
            Error::KeyReused => Self::unprocessable(
                "idempotency-key-reused",
                "The idempotency key belongs to a different request",
                detail,
            ),
            Error::RateLimited { seconds } => Self::new(
                StatusCode::TOO_MANY_REQUESTS,
                "rate-limited",
                "The caller has sent too many requests",
                detail,
            )
            .with_header(RETRY_AFTER, seconds.into()),
            Error::Invalid(_)
            | Error::DocumentsTooLarge { .. }
            | Error::ReadOnlySnapshot(_)
            | Error::SnapshotExpired { .. } => {
                Self::unprocessable("unfit-request", "The request cannot be executed", detail)
            }
            Error::OtherType {
                collection,
                id,
                reason,
            } => {
                let problem = Self::invalid_document(detail)
                    .with("collection", collection.as_str())
                    .with("id", id.as_str());
                match Violations::parse(&reason) {
                    Some(errors) => problem.with("errors", serde_json::json!(errors)),
                    None => problem,
                }
                .with("reason", reason.trim_start())
            }
            Error::OtherNaturalId {
                collection,
                id,
                natural,
            } => Self::invalid_document(detail)
                .with("collection", collection.as_str())
                .with("id", id.as_str())
                .with("naturalId", natural.as_str()),
            Error::View {
                collection,
                view,
                reason,
            } => Self::unprocessable("view-failed", "The view failed", detail)
                .with("collection", collection.as_str())
                .with("view", view.as_str())
                .with("reason", reason),
            Error::CursorExpired => Self::new(
                StatusCode::GONE,
                "cursor-expired",
                "The changes are no longer retained",
                detail,
            ),
            Error::Api { api, .. } => {
                // The cause may be sensitive, so it is only logged.
                tracing::error!(error = detail, "Custom API failed");
                let detail = format!("the API {api} failed; see the server log for details");
                Self::internal("api-failed", "The API failed", detail).with("api", api.as_str())
            }
            Error::AnswerTooLarge { .. } => {
                Self::unprocessable("answer-too-large", "The response is too large", detail)
            }
            Error::Busy => Self::busy(&detail),
            Error::Unauthenticated(_) => {
                Self::unauthorized(&detail, "Bearer realm=\"pliantdb\", error=\"invalid_token\"")
            }
            Error::Denied(_) => Self::new(
                StatusCode::FORBIDDEN,
                "denied",
                "The request is not allowed",
                detail,
            ),
            Error::Unavailable(message) if message.starts_with(crate::dispatch::QUEUE_FULL) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "queue-full",
                "The task queue is full",
                detail,
            )
            .with_header(RETRY_AFTER, HeaderValue::from_static("1")),
            Error::Unavailable(_) => Self::unavailable(detail),
            Error::Closed => StorageError::Closed.into(),
            Error::TimedOut => Self::unknown_outcome(),
            Error::UnknownOutcome(_) => {
                // The storage logs the error once, when the failures begin.
                tracing::debug!(error = detail, "Commit failed");
                Self::failed_commit()
            }
            // The path of the data directory is for the operator's log, not for clients.
            Error::DiskFull(_) => {
                tracing::debug!(error = detail, "The disk is full");
                let detail = "the server's disk is nearly full; nothing was written. Reads and deletes still work, \
                     and writes resume when space is freed";
                Self::disk_full(detail.to_owned())
            }
            Error::Corrupt(_) => {
                tracing::error!(error = detail, "Stored data is corrupt");
                Self::corrupt()
            }
            Error::Lagged(_) | Error::Unreachable(_) | Error::Disconnected(_) | Error::Storage(_) => {
                tracing::error!(error = detail, "Storage failed");
                Self::storage_failed()
            }
        }
    }
}

impl Problem {
    /// A document does not match its collection's type.
    fn invalid_document(detail: String) -> Self {
        Self::unprocessable(
            "unfit-document",
            "The document does not match its collection's type",
            detail,
        )
    }

    pub(crate) fn unprocessable(name: &'static str, title: &'static str, detail: String) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, name, title, detail)
    }

    fn internal(name: &'static str, title: &'static str, detail: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, name, title, detail)
    }

    fn corrupt() -> Self {
        let detail = "stored data is corrupt; see the server log for details".to_owned();
        Self::internal("corrupt-data", "Stored data is corrupt", detail)
    }
}

impl Problem {
    /// The cause is only logged, not sent to the client.
    fn storage_failed() -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "storage-failed",
            "The storage failed",
            "the storage failed; see the server log for details",
        )
    }

    fn disk_full(detail: String) -> Self {
        Self::new(
            StatusCode::INSUFFICIENT_STORAGE,
            "disk-full",
            "The disk is full",
            detail,
        )
    }
}

/// The fallback for unknown paths.
pub(crate) async fn unknown_route(uri: Uri) -> Problem {
    let detail = format!(
        "no route matches {:?}; documents are at /v1/{{database}}/{{collection}}/{{id}}, with \"/\" in an id \
         written as %2F",
        shorten(uri.path())
    );
    Problem::not_found("unknown-route", "There is no such route", detail)
}

/// The fallback for unsupported methods. axum adds the `Allow` header.
pub(crate) async fn method_not_allowed(method: Method) -> Problem {
    let detail = format!(
        "the method {:?} is not allowed on this route; the Allow header lists the supported methods",
        shorten(method.as_str())
    );
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method-not-allowed",
        "The method is not allowed",
        Cow::from(detail),
    )
}
