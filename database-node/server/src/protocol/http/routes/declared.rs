//! The routes that change and describe a database's declared schema.

use std::sync::Arc;

use axum::extract::{RawQuery, Request};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing};
use futures::StreamExt;
use pliantdb_core::access::Need;
use pliantdb_core::{Consistency, DatabaseName, Error};
use pliantdb_query::admin::Command;
use pliantdb_query::{Model, Schema, SchemaErrors, export};
use serde_json::{Map, Value, json};

use super::accounts;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::exchange::Exchange;
use crate::protocol::http::openapi::OpenApiRouter;
use crate::protocol::http::openapi::parameters::SchemaVersion;
use crate::protocol::http::openapi::schema::AnyJson;
use crate::protocol::http::request::body;
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::problem;

pub(crate) fn routes() -> OpenApiRouter {
    let mut api = OpenApiRouter::new("declared schemas");
    for (action, dry_run, id, summary) in [
        (
            "apply",
            false,
            "applySchema",
            "Applies a declared schema. Reports the changes and the documents that do not fit.",
        ),
        (
            "diff",
            true,
            "diffSchema",
            "Reports what applying a declared schema would do, with sample documents of a migration.",
        ),
    ] {
        api.post(
            &format!("/v1/{{db}}/_schema/{action}"),
            move |exchange, request| apply(exchange, request, dry_run),
            id,
        )
        .summary(summary)
        .body::<AnyJson>()
        .body_as::<AnyJson>("application/yaml")
        .ok::<AnyJson>()
        .errors(&[404, 422, 507]);
    }
    for (action, command, id, summary) in [
        (
            "confirm",
            Command::Confirm,
            "confirmMigration",
            "Ends the open migration in favour of the new version. This cannot be undone.",
        ),
        (
            "rollback",
            Command::Rollback,
            "rollBackMigration",
            "Ends the open migration in favour of the old version.",
        ),
    ] {
        api.post(
            &format!("/v1/{{db}}/_schema/{action}"),
            move |exchange| run(exchange, command),
            id,
        )
        .summary(summary)
        .ok::<AnyJson>()
        .errors(&[404, 422, 507]);
    }
    api.get(
        "/v1/{db}/_schema/status",
        |exchange| run(exchange, Command::Status),
        "schemaStatus",
    )
    .summary("Reports index builds, the migration, and the documents that do not fit.")
    .ok::<AnyJson>()
    .errors(&[404, 422]);
    api.get("/v1/{db}/_schema/explain/{name}", explain, "explainEndpoint")
        .summary("Shows an endpoint's indexes, residual filters and shards.")
        .query::<SchemaVersion>()
        .ok::<AnyJson>()
        .errors(&[404, 410]);

    let exports: [(&str, &str, &str, Export); 4] = [
        (
            "definition",
            "schemaDefinition",
            "Returns the declared schema.",
            |_, model| ("application/json", json!(model.definition()).to_string()),
        ),
        (
            "schema.json",
            "exportJsonSchema",
            "Returns the types as JSON Schema.",
            |_, model| ("application/json", export::json_schema(model).to_string()),
        ),
        (
            "client.ts",
            "exportTypeScript",
            "Returns the types and a client in TypeScript.",
            |database, model| ("text/plain; charset=utf-8", export::typescript(database, model)),
        ),
        (
            "client.js",
            "exportJavaScript",
            "Returns a client in JavaScript, with the types in JSDoc.",
            |database, model| {
                (
                    "text/javascript; charset=utf-8",
                    export::javascript(database, model),
                )
            },
        ),
    ];
    for (file, id, summary, export) in exports {
        api.get(
            &format!("/v1/{{db}}/_schema/{file}"),
            move |exchange, query| describe(exchange, query, export),
            id,
        )
        .summary(summary)
        .query::<SchemaVersion>()
        .status(200, "Success.")
        .errors(&[404, 410]);
    }
    api
}

/// The operator's route, which takes any [`Command`].
pub(crate) fn admin_router() -> Router<Arc<App>> {
    let command = |exchange: Exchange, request: Request| async move {
        let command = accounts::read(&exchange.app, request).await?;
        run(exchange, command).await
    };
    Router::new()
        .route("/admin/v1/databases/{db}/schema", routing::post(command))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// Returns a media type and a body.
type Export = fn(&DatabaseName, &Model) -> (&'static str, String);

async fn apply(exchange: Exchange, request: Request, dry_run: bool) -> Result<Response, Problem> {
    // A mistaken `?dry_run=true` must not apply.
    Parameters::read(RawQuery(request.uri().query().map(str::to_owned)), &[])?;
    let (source, _memory) = body::yaml(exchange.uploader(), request).await?;
    run(exchange, Command::Apply { source, dry_run }).await
}

async fn run(exchange: Exchange, command: Command) -> Result<Response, Problem> {
    let database = exchange.database()?;
    let running = exchange
        .track("schema")
        .observe(
            exchange
                .app
                .dispatcher()
                .schema_command(&exchange.caller, &database, &command),
        );
    let timed_out = |_| {
        if command == Command::Status {
            Problem::timed_out(exchange.app.request_timeout)
        } else {
            Problem::unknown_outcome()
        }
    };
    match tokio::time::timeout(exchange.app.request_timeout, running)
        .await
        .map_err(timed_out)??
    {
        Ok(body) => Ok(([(CONTENT_TYPE, "application/json")], body.into_bytes()).into_response()),
        Err(body) => {
            let refused: SchemaErrors = body.read().map_err(Error::invalid)?;
            Err(Problem::unprocessable(
                "invalid-schema",
                "The schema change was refused",
                refused.to_string(),
            )
            .with("errors", json!(refused.errors)))
        }
    }
}

/// The schema, and the version that the query asks for or else the newest.
async fn requested(exchange: &Exchange, query: RawQuery) -> Result<(Arc<Schema>, Option<u32>), Problem> {
    let (database, version) = (
        exchange.database()?,
        Parameters::read(query, &["version"])?.parsed("version")?,
    );
    exchange.caller.check_need(&Need::Any(&database.name))?;
    let schema = exchange
        .app
        .dispatcher()
        .declared_schema(&database, Consistency::default())
        .await?
        .ok_or_else(|| {
            let detail = format!(
                "the database {} has no declared schema; apply one first",
                database.name
            );
            Problem::not_found(
                "no-declared-schema",
                "The database has no declared schema",
                detail,
            )
        })?;
    let version = version.or(Some(schema.newest().version()));
    Ok((schema, version))
}

async fn describe(exchange: Exchange, query: RawQuery, export: Export) -> Result<Response, Problem> {
    let (schema, version) = requested(&exchange, query).await?;
    let (media_type, body) = export(&exchange.database_name()?, schema.model(version)?);
    Ok(([(CONTENT_TYPE, media_type)], body).into_response())
}

async fn explain(exchange: Exchange, query: RawQuery) -> Result<Response, Problem> {
    let ((schema, version), name) = (requested(&exchange, query).await?, exchange.api()?);
    let (endpoint, _) = schema
        .route(version, &[name.to_string()])?
        .ok_or(Error::UnknownApi(name))?;
    Ok(
        Json(endpoint.explain(exchange.app.databases.shard_count(&exchange.database()?).await?))
            .into_response(),
    )
}

/// The OpenAPI paths of the endpoints in the databases that the caller has a permission in. A database that does not respond is
/// omitted.
pub(crate) async fn endpoint_paths(exchange: &Exchange) -> Map<String, Value> {
    const CONCURRENT_READS: usize = 16;
    let mut names = exchange.app.databases.names().await.unwrap_or_default();
    names.retain(|name| exchange.caller.may(&Need::Any(name)));
    let paths = |name: DatabaseName| async move {
        let schema = exchange
            .app
            .dispatcher()
            .declared_schema(&name.clone().into(), Consistency::default())
            .await
            .ok()
            .flatten();
        // The newest version comes last, and so replaces an endpoint of the current one.
        schema
            .map(|schema| export::openapi_paths(&name, schema.models().flat_map(Model::endpoints)))
            .unwrap_or_default()
    };
    let reads = futures::stream::iter(names)
        .map(paths)
        .buffer_unordered(CONCURRENT_READS);
    reads
        .take_until(tokio::time::sleep(exchange.app.request_timeout))
        .collect::<Vec<_>>()
        .await
        .into_iter()
        .flatten()
        .collect()
}
