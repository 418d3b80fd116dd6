//! `PATCH /v1/{db}/{collection}/{id}`

use std::collections::HashMap;

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use pliantdb_core::{Body, Precondition};
use pliantdb_query::VERSION_MEMBER;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::documents;
use crate::execution::patch::Patch;
use crate::limits::memory::SMALL;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::Exchange;
use crate::protocol::http::request::{body, conditions};

/// The media type of RFC 7396.
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";

pub(crate) async fn patch(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let (database, collection, id) = (exchange.database()?, exchange.collection()?, exchange.id()?);
    let precondition = conditions::for_write(request.headers())?;
    if precondition == Precondition::Absent {
        let detail = "PATCH changes an existing document; use PUT to create one";
        return Err(Problem::invalid("If-None-Match", "*", detail));
    }
    let media_type = body::media_type(request.headers());
    let is_declared = match media_type.as_deref() {
        Some(MERGE_PATCH) => true,
        Some("application/json") | None => false,
        Some(other) => return Err(unsupported(other, "this patch format is not supported")),
    };
    let (body, memory) = body::document(exchange.uploader(), request).await?;
    if !is_declared && looks_like_json_patch(&body) {
        let reason = "the body looks like a JSON Patch (RFC 6902), which is not supported and would replace the document";
        return Err(unsupported(&media_type.unwrap_or_default(), reason));
    }
    if let Some(version) = named_version(&body)
        && Box::pin(exchange.schema_satisfies(|schema| schema.is_migrating(&collection))).await?
    {
        let detail =
            "a patch applies to the default version; remove this member, or send the whole document with PUT";
        return Err(Problem::invalid(VERSION_MEMBER, &version, detail));
    }
    let patch = Patch {
        collection,
        id,
        body,
        precondition,
        max_size: exchange.app.max_body_size,
    };
    let (status, _, response) = documents::written(exchange.patch(database, patch, memory).await?)?;
    Ok((status, response).into_response())
}

fn named_version(body: &Body) -> Option<String> {
    let members: HashMap<String, &RawValue> =
        serde_json::from_str(Some(body.as_str()).filter(|json| json.contains(VERSION_MEMBER))?).ok()?;
    members.get(VERSION_MEMBER).map(ToString::to_string)
}

fn looks_like_json_patch(body: &Body) -> bool {
    let is_operation = |item: &Map<String, Value>| item.contains_key("op") && item.contains_key("path");
    body.as_str().len() <= SMALL
        && body
            .read::<Vec<Map<String, Value>>>()
            .is_ok_and(|items| items.iter().all(is_operation))
}

fn unsupported(media_type: &str, reason: &str) -> Problem {
    let detail = format!("{reason}; send a JSON Merge Patch (RFC 7396) with Content-Type: {MERGE_PATCH}");
    Problem::unsupported_media_type("Content-Type", media_type, &detail).with_header(
        HeaderName::from_static("accept-patch"),
        HeaderValue::from_static(MERGE_PATCH),
    )
}
