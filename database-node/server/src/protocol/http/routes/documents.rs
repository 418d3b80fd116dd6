//! Reading, writing and deleting one document.

use axum::Json;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, ETAG, LOCATION};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{
    Change, ChangeAction, ChangeOutcome, CollectionName, Document, DocumentId, Page,
    Request as DatabaseRequest, Response as DatabaseResponse,
};
use pliantdb_storage::internal::Found;
use schemars::JsonSchema;
use serde::Serialize;

use super::listing;
use crate::execution::executor::{MAX_PAGE_BYTES, too_large};
use crate::limits::request_memory::{Reserved, SMALL, with_reservation};
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::openapi::schema;
use crate::protocol::http::request::conditions::{self, ReadCondition, etag};
use crate::protocol::http::request::{body, json};

/// What must be encoded in a path segment: all but RFC 3986's unreserved characters.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// How many copies of a document are in memory during a read: in the engine's block and in the response.
const READ_COPIES: usize = 2;

/// The response body of a write.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct Written {
    #[schemars(with = "schema::DocumentId")]
    id: DocumentId,
    #[schemars(with = "schema::Revision")]
    revision: String,
}

/// `GET /v1/{db}/{collection}/{id}`
pub(crate) async fn read(exchange: Exchange, headers: HeaderMap) -> Result<Response, Problem> {
    let (database, collection, id) = (exchange.database()?, exchange.collection()?, exchange.id()?);
    let missing = || {
        Problem::unknown_document(format!(
            "there is no document {id:?} in the collection {collection:?}"
        ))
        .with("collection", collection.as_str())
        .with("id", id.as_str())
    };
    let (document, reserved) = look_up(&exchange, database, &collection, &id).await?;
    let document = document.ok_or_else(missing)?;
    let tag = (ETAG, etag(document.revision));
    match conditions::for_read(&headers, document.revision)? {
        ReadCondition::NotModified => Ok((StatusCode::NOT_MODIFIED, [tag]).into_response()),
        ReadCondition::Failed => {
            let detail = format!(
                "the document is at revision {}, which does not match If-Match",
                document.revision
            );
            Err(Problem::precondition_failed(detail).with("currentRevision", document.revision.to_string()))
        }
        ReadCondition::Proceed => {
            let headers = [tag, (CONTENT_TYPE, HeaderValue::from_static("application/json"))];
            let bytes = document.body.into_bytes();
            let bytes = match reserved {
                Some(reserved) => with_reservation(bytes, reserved),
                None => bytes.into(),
            };
            Ok((headers, bytes).into_response())
        }
    }
}

/// Reads a document, after reserving memory for it if it is large.
async fn look_up(
    exchange: &Exchange,
    database: DatabaseHandle,
    collection: &CollectionName,
    id: &DocumentId,
) -> Result<(Option<Document>, Option<Reserved>), Problem> {
    let look_up = |max_bytes| exchange.look_up(&database, collection, id, max_bytes);
    // A small document needs only one lookup.
    match look_up(SMALL).await? {
        Found::Nothing => Ok((None, None)),
        Found::Document(found) => Ok((Some(found), None)),
        Found::Larger(size) => {
            let reserved = exchange.reserve(size, READ_COPIES).await?;
            match look_up(usize::MAX).await? {
                Found::Document(found) => Ok((Some(found), Some(reserved))),
                Found::Nothing | Found::Larger(_) => Ok((None, None)),
            }
        }
    }
}

const MAX_IDS: usize = 1000;

/// `POST /v1/{db}/{collection}/_get`: reads several documents from one snapshot.
pub(crate) async fn read_many(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection) = (exchange.database()?, exchange.collection()?);
    let (text, memory) = body::text(&exchange.app, request).await?;
    let mut ids = Vec::new();
    for (at, id) in json::array("", &text)?.into_iter().enumerate() {
        let path = format!("[{at}]");
        let id: String = json::read(&path, id.get(), "a string")?;
        let parsed = DocumentId::try_from(id.clone());
        ids.push(parsed.map_err(|error| Problem::invalid(path, &id, error.to_string()))?);
    }
    if ids.len() > MAX_IDS {
        let detail = format!("at most {MAX_IDS} ids can be read in one request");
        return Err(Problem::invalid("body", &format!("{} ids", ids.len()), detail));
    }
    // The response may need the whole pool, including the part that the body holds.
    drop((text, memory));
    let reserved = exchange.reserve(MAX_PAGE_BYTES, READ_COPIES).await?;
    let Some(documents) = exchange.read_many(database, collection, ids).await? else {
        let detail = too_large().to_string();
        return Err(Problem::unprocessable(
            "answer-too-large",
            "The response is too large",
            detail,
        ));
    };
    let page = Page {
        documents,
        ..Page::default()
    };
    Ok(listing::page(page, reserved))
}

/// `PUT /v1/{db}/{collection}/{id}`
pub(crate) async fn write(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection, id) = (exchange.database()?, exchange.collection()?, exchange.id()?);
    let precondition = conditions::for_write(request.headers())?;
    let (body, memory) = body::document(&exchange.app, request).await?;
    let action = ChangeAction::Put {
        id,
        body,
        precondition,
    };
    let change = Change { collection, action };
    let (status, _, response) = put(&exchange, database, change, memory).await?;
    Ok((status, response).into_response())
}

/// `POST /v1/{db}/{collection}`
pub(crate) async fn insert(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection) = (exchange.database()?, exchange.collection()?);
    let (body, memory) = body::document(&exchange.app, request).await?;
    let location = format!("/v1/{}/{collection}/", database.name);
    let action = ChangeAction::Insert { id: None, body };
    let change = Change { collection, action };
    let (status, id, response) = put(&exchange, database, change, memory).await?;
    let location = format!("{location}{}", utf8_percent_encode(id.as_str(), SEGMENT));
    let location = HeaderValue::try_from(location).unwrap_or(HeaderValue::from_static("/"));
    Ok((status, [(LOCATION, location)], response).into_response())
}

/// `DELETE /v1/{db}/{collection}/{id}`
pub(crate) async fn delete(exchange: Exchange, headers: HeaderMap) -> Result<StatusCode, Problem> {
    let (database, collection, id) = (exchange.database()?, exchange.collection()?, exchange.id()?);
    let precondition = conditions::for_write(&headers)?;
    let action = ChangeAction::Delete { id, precondition };
    let request = DatabaseRequest::Transact(vec![Change { collection, action }]);
    exchange.write(database, request, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Writes one document. Returns the status, its id and the response.
async fn put(
    exchange: &Exchange,
    database: DatabaseHandle,
    change: Change,
    memory: Reserved,
) -> Result<(StatusCode, DocumentId, impl IntoResponse), Problem> {
    let request = DatabaseRequest::Transact(vec![change]);
    written(exchange.write(database, request, Some(memory)).await?)
}

/// The status, the document's id and the response for a transaction that wrote one document.
pub(crate) fn written(
    response: DatabaseResponse,
) -> Result<(StatusCode, DocumentId, impl IntoResponse), Problem> {
    let DatabaseResponse::Transacted(mut outcomes) = response else {
        return Err(unexpected());
    };
    let Some(ChangeOutcome::Written {
        id,
        revision,
        created,
    }) = outcomes.pop()
    else {
        return Err(unexpected());
    };
    let status = if created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let json = Json(Written {
        id: id.clone(),
        revision: revision.to_string(),
    });
    Ok((status, id, ([(ETAG, etag(revision))], json)))
}
