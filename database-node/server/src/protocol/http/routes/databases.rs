//! Listing, creating, describing and deleting databases.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::{DatabaseHandle, Reply, SchemaOffer, ServerRequest};
use pliantdb_core::{
    CollectionName, Request as DatabaseRequest, Response as DatabaseResponse, SchemaName, ViewDefinition,
    ViewPolicy,
};
use serde_json::{Value, json};

use super::views;
use crate::protocol::http::Problem;
use crate::protocol::http::admin::shards;
use crate::protocol::http::exchange::{Exchange, unexpected};
use crate::protocol::http::request::body;
use crate::protocol::http::request::json::{self, Object};

/// `GET /v1`
pub(crate) async fn list(exchange: Exchange) -> Result<Response, Problem> {
    match exchange.execute(ServerRequest::Databases).await? {
        Reply::Databases(databases) => Ok(Json(json!({ "databases": databases })).into_response()),
        _ => Err(unexpected()),
    }
}

/// `PUT /v1/{db}`
pub(crate) async fn create(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let name = exchange.database_name()?;
    let (text, _memory) = body::text(exchange.uploader(), request).await?;
    let mut fields = Object::from_body(&text)?;
    let schema = schema(&exchange, &mut fields)?;
    let layout = shards::parse_layout(fields.raw("shards"), fields.raw("slots"))?.layout;
    fields.finish()?;
    let created = exchange
        .create_database(ServerRequest::CreateDatabase { name, schema }, layout)
        .await?;
    handle_response(StatusCode::CREATED, created)
}

/// `PUT /v1/{db}/_schema`
pub(crate) async fn define(exchange: Exchange, request: Request) -> Result<Response, Problem> {
    let name = exchange.database_name()?;
    let (text, _memory) = body::text(exchange.uploader(), request).await?;
    let mut fields = Object::from_body(&text)?;
    let schema = schema(&exchange, &mut fields)?;
    let schema = Some(fields.required("schema", schema)?);
    fields.finish()?;
    let reply = exchange
        .execute(ServerRequest::OpenDatabase { name, schema })
        .await?;
    handle_response(StatusCode::OK, reply)
}

/// `DELETE /v1/{db}`
pub(crate) async fn delete(exchange: Exchange) -> Result<StatusCode, Problem> {
    let name = exchange.database_name()?;
    exchange.execute(ServerRequest::DeleteDatabase { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /v1/{db}`
pub(crate) async fn describe(exchange: Exchange) -> Result<Response, Problem> {
    let name = exchange.database_name()?;
    let schema = None;
    let Reply::Database(database) = exchange
        .execute(ServerRequest::OpenDatabase { name, schema })
        .await?
    else {
        return Err(unexpected());
    };
    let schema = exchange.app.dispatcher().schema_of(&database.name).await?;
    let names = exchange.collections(&database).await?.into_iter();
    let mut collections: BTreeMap<CollectionName, Vec<Value>> =
        names.map(|name| (name, Vec::new())).collect();
    for view in schema.iter().flat_map(|schema| &schema.views) {
        let resource = Resource::View(&database.name, &view.collection, &view.name);
        if !exchange.caller.may(&Need::Action(Action::Read, resource)) {
            continue;
        }
        let described = describe_view(&exchange, &database, view).await?;
        collections
            .entry(view.collection.clone())
            .or_default()
            .push(described);
    }
    let collections: Vec<_> = collections
        .into_iter()
        .map(|(name, views)| json!({ "name": name, "views": views }))
        .collect();
    let shards = exchange.app.databases.shard_count(&database).await?;
    let description = json!({
        "name": database.name,
        "number": database.number,
        "shards": shards,
        "schema": schema.map(|schema| schema.name),
        "collections": collections,
    });
    Ok(Json(description).into_response())
}

async fn describe_view(
    exchange: &Exchange,
    database: &DatabaseHandle,
    view: &ViewDefinition,
) -> Result<Value, Problem> {
    let request = DatabaseRequest::ViewStatus {
        collection: view.collection.clone(),
        view: view.name.clone(),
    };
    let DatabaseResponse::ViewStatus(status) = exchange.read(database.clone(), request).await? else {
        return Err(unexpected());
    };
    Ok(json!({
        "name": view.name,
        "version": view.version,
        "policy": policy_name(view.policy),
        "reduces": view.reduces,
        "status": views::status_json(&status),
    }))
}

fn handle_response(status: StatusCode, reply: Reply) -> Result<Response, Problem> {
    let Reply::Database(DatabaseHandle { name, number }) = reply else {
        return Err(unexpected());
    };
    Ok((status, Json(json!({ "name": name, "number": number }))).into_response())
}

/// Parses the schema of a request body. Without listed views, it uses the registered schema of that name, or else one
/// without views.
fn schema(exchange: &Exchange, fields: &mut Object<'_>) -> Result<Option<SchemaOffer>, Problem> {
    let name: Option<SchemaName> = fields.string("schema")?;
    let views = fields.raw("views");
    let Some(name) = name else {
        return match views {
            Some(views) => Err(fields.invalid(
                "views",
                views,
                "views belong to a schema: also set the field schema",
            )),
            None => Ok(None),
        };
    };
    let Some(views) = views else {
        let known = exchange.app.dispatcher().schema(&name);
        return Ok(Some(known.unwrap_or(SchemaOffer {
            name,
            views: Vec::new(),
        })));
    };
    let views = json::array("views", views)?.into_iter().enumerate();
    let views = views.map(|(at, json)| read_view(Object::read(format!("views[{at}]"), json.get())?));
    Ok(Some(SchemaOffer {
        name,
        views: views.collect::<Result<_, _>>()?,
    }))
}

fn read_view(mut view: Object<'_>) -> Result<ViewDefinition, Problem> {
    let (collection, name) = (view.string("collection")?, view.string("name")?);
    let version = view.raw("version").unwrap_or("0");
    let policy: Option<String> = view.string("policy")?;
    let policy = policy.as_deref().unwrap_or("lazy");
    let policies = [ViewPolicy::Lazy, ViewPolicy::Eager, ViewPolicy::Unique];
    let read = ViewDefinition {
        collection: view.required("collection", collection)?,
        name: view.required("name", name)?,
        version: version
            .parse()
            .map_err(|_| view.invalid("version", version, "version must be a whole number"))?,
        policy: policies
            .into_iter()
            .find(|known| policy_name(*known) == policy)
            .ok_or_else(|| view.invalid("policy", policy, "policy must be lazy, eager or unique"))?,
        reduces: view.flag("reduces")?.unwrap_or(false),
    };
    view.finish()?;
    Ok(read)
}

fn policy_name(policy: ViewPolicy) -> &'static str {
    match policy {
        ViewPolicy::Lazy => "lazy",
        ViewPolicy::Eager => "eager",
        ViewPolicy::Unique => "unique",
    }
}
