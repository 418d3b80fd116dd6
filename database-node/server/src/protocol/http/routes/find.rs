//! Finding documents by a condition.

use axum::extract::{RawQuery, Request};
use axum::response::Response;
use pliantdb_core::{Body, Error, Request as DatabaseRequest, Response as DatabaseResponse};
use pliantdb_query::admin::{FIND_API, FindRequest};

use super::accounts;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::request::body;
use crate::protocol::http::request::parameters::Parameters;

/// `POST /v1/{db}/_find/{collection}`. Below the collection, it would hide the document with the id `_find`.
pub(crate) async fn find(exchange: Exchange, query: RawQuery, request: Request) -> Result<Response, Problem> {
    let (database, collection) = (exchange.database()?, exchange.collection()?);
    // A mistaken `?where=` must not return every document.
    Parameters::read(query, &[])?;
    let (text, _memory) = body::document(exchange.uploader(), request).await?;
    let find = accounts::read_body(&text)?;
    let call = DatabaseRequest::Call {
        api: FIND_API.parse().map_err(Error::invalid)?,
        body: Body::of(&FindRequest { collection, find }).map_err(Error::invalid)?,
    };
    let DatabaseResponse::Called(Ok(page)) = exchange.read(database, call).await? else {
        return Err(unexpected());
    };
    exchange.json(page.into_bytes())
}
