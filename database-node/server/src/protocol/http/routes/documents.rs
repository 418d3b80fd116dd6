//! Reading, writing and deleting one document.

use axum::Json;
use axum::extract::Request;
use axum::http::header::{ETAG, LOCATION};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{
    Change, ChangeAction, ChangeOutcome, Document, DocumentId, Error, Page, Request as DatabaseRequest,
    Response as DatabaseResponse,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::listing;
use crate::execution::executor::{MAX_PAGE_BYTES, too_large};
use crate::limits::memory::Reservation;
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
    let document = exchange.look_up(&database, &collection, &id).await?;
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
        ReadCondition::Proceed => Ok(([tag], exchange.json(document.body.into_bytes())?).into_response()),
    }
}

const MAX_IDS: usize = 1000;

/// `POST /v1/{db}/{collection}/_get`: reads several documents from one snapshot.
pub(crate) async fn read_many(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection) = (exchange.database()?, exchange.collection()?);
    let (text, _memory) = body::text(exchange.uploader(), request).await?;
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
    exchange.refuse_key()?;
    let (request, timeout) = (
        DatabaseRequest::Get { collection, ids },
        exchange.app.request_timeout,
    );
    // The executor does not limit a single document.
    let fits = |document: &Document| document.body.as_str().len() <= MAX_PAGE_BYTES;
    let documents = match exchange.try_read(timeout, database, request).await? {
        Ok(DatabaseResponse::Documents(documents)) if documents.iter().all(fits) => documents,
        Ok(DatabaseResponse::Documents(_)) | Err(Error::DocumentsTooLarge { .. }) => {
            let detail = too_large().to_string();
            return Err(Problem::unprocessable(
                "answer-too-large",
                "The response is too large",
                detail,
            ));
        }
        Ok(_) => return Err(unexpected()),
        Err(error) => return Err(error.into()),
    };
    exchange.json(listing::encode(Page {
        documents,
        ..Page::default()
    }))
}

/// `PUT /v1/{db}/{collection}/{id}`
pub(crate) async fn write(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection, id) = (exchange.database()?, exchange.collection()?, exchange.id()?);
    let precondition = conditions::for_write(request.headers())?;
    let (body, memory) = body::document(exchange.uploader(), request).await?;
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
    let (body, memory) = body::document(exchange.uploader(), request).await?;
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
    memory: Reservation,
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
