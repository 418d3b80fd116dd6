//! The admin routes for shards, and the `shards` and `slots` of requests that create a database.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, RawQuery, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use pliantdb_cluster::meta::Layout;
use pliantdb_core::admin::boundaries::SplitStatus;
use pliantdb_core::admin::shards::{ShardLimits, Shards, Split};
use pliantdb_core::{DatabaseName, Error};
use tokio::time::Instant;

use super::cluster::{cluster, require_admin};
use super::rebalance::{database_name, require_monitor};
use crate::access::Caller;
use crate::cluster::admin::{AdminError, RequestedLayout};
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::problem;
use crate::protocol::http::routes::accounts::read;

/// Longer than the 30 s after which the meta leader cancels a stalled split, and shorter than the CLI's request timeout.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a request for a split's status waits for its end.
const SPLIT_POLL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/cluster/shards", get(list))
        .route(
            "/admin/v1/cluster/databases/{name}/shards",
            get(get_limits).put(put_limits),
        )
        .route(
            "/admin/v1/cluster/databases/{name}/shards/split",
            post(split).get(split_status),
        )
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// `GET /admin/v1/cluster/shards`
async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    query: RawQuery,
) -> Result<Json<Shards>, Problem> {
    require_monitor(&caller)?;
    let database: Option<DatabaseName> = Parameters::read(query, &["database"])?.parsed("database")?;
    let shards = cluster(&app)?.shards(database.as_ref()).await?;
    match database {
        Some(name) if shards.shards.is_empty() => Err(Error::UnknownDatabase(name).into()),
        _ => Ok(Json(shards)),
    }
}

/// `GET /admin/v1/cluster/databases/{name}/shards`
async fn get_limits(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<ShardLimits>, Problem> {
    require_monitor(&caller)?;
    let name = existing_database(&app, &name).await?;
    Ok(Json(cluster(&app)?.shard_limits(&name)?))
}

/// `PUT /admin/v1/cluster/databases/{name}/shards`
async fn put_limits(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Json<ShardLimits>, Problem> {
    require_admin(&caller)?;
    let body: ShardLimits = read(&app, request).await?;
    let name = existing_database(&app, &name).await?;
    match (body.minimum, body.max_shards) {
        (minimum, Some(maximum)) => {
            let result = cluster(&app)?.set_shard_limits(&name, minimum, maximum).await;
            let failure = result.as_ref().err().map(Error::invalid);
            caller.record("set shard limits", Some(name.as_str()), None, failure.as_ref());
            result?;
        }
        (Some(minimum), None) => set_minimum(&app, &caller, &name, minimum).await?,
        (None, None) if body.read_replicas.is_some() => {}
        (None, None) => {
            return Err(Problem::invalid(
                "minimum",
                "",
                "give minimum, maxShards or readReplicas",
            ));
        }
    }
    if let Some(count) = body.read_replicas {
        let result = cluster(&app)?.set_read_replicas(&name, count).await;
        let failure = result.as_ref().err().map(Error::invalid);
        caller.record("set read replicas", Some(name.as_str()), None, failure.as_ref());
        result?;
    }
    Ok(Json(body))
}

pub(crate) async fn set_minimum(
    app: &Arc<App>,
    caller: &Caller,
    name: &DatabaseName,
    minimum: u16,
) -> Result<(), Problem> {
    let result = cluster(app)?.set_minimum_shards(name, minimum).await;
    let failure = result.as_ref().err().map(Error::invalid);
    caller.record("set minimum shards", Some(name.as_str()), None, failure.as_ref());
    Ok(result?)
}

/// `POST /admin/v1/cluster/databases/{name}/shards/split`
async fn split(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    query: RawQuery,
    request: Request,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let waits = Parameters::read(query, &["wait"])?
        .parsed("wait")?
        .unwrap_or(true);
    let Split { at } = read(&app, request).await?;
    let (cluster, name) = (cluster(&app)?, existing_database(&app, &name).await?);
    let deadline = Instant::now() + if waits { SPLIT_TIMEOUT } else { Duration::ZERO };
    let started = cluster.start_split(&name, at).await;
    // Audited before the wait, because the split continues if the caller disconnects.
    let failure = started.as_ref().err().map(Error::invalid);
    caller.record("split shard", Some(name.as_str()), None, failure.as_ref());
    match cluster.wait_for_split(&name, started?, deadline).await? {
        // Older callers take every successful status for a finished split.
        SplitStatus::Running(progress) if waits => Err(AdminError::UnknownOutcome(format!(
            "the split of database {name} has not finished yet, and continues ({progress}); list the shards to see its outcome"
        ))
        .into()),
        status => Ok(split_response(status)),
    }
}

/// `GET /admin/v1/cluster/databases/{name}/shards/split`
async fn split_status(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    query: RawQuery,
) -> Result<Response, Problem> {
    require_monitor(&caller)?;
    let at = Parameters::read(query, &["at"])?.parsed("at")?;
    let at = at
        .ok_or_else(|| Problem::invalid("at", "", "add at=SLOT, from the response that started the split"))?;
    let (cluster, name) = (cluster(&app)?, existing_database(&app, &name).await?);
    let split = cluster.earlier_split(&name, at).await?;
    let status = cluster.wait_for_split(&name, split, Instant::now() + SPLIT_POLL_TIMEOUT);
    Ok(split_response(status.await?))
}

fn split_response(status: SplitStatus) -> Response {
    let code = match status {
        SplitStatus::Finished(_) => StatusCode::OK,
        SplitStatus::Running(_) => StatusCode::ACCEPTED,
    };
    (code, Json(status)).into_response()
}

async fn existing_database(app: &Arc<App>, name: &str) -> Result<DatabaseName, Problem> {
    let (cluster, name) = (cluster(app)?, database_name(name)?);
    if !cluster.has_database(&name) {
        // Another node may just have created it. Opening it makes this node catch up, or fails.
        app.databases.open(name.clone(), None).await?;
    }
    Ok(name)
}

/// Parses the text of two JSON fields or query parameters.
pub(crate) fn parse_layout(shards: Option<&str>, slots: Option<&str>) -> Result<RequestedLayout, Problem> {
    let number = |field: &'static str, text: Option<&str>| {
        let parse = |text: &str| {
            let invalid =
                |_| Problem::invalid(field, text, format!("{field} must be a positive whole number"));
            text.parse::<u64>().map_err(invalid)
        };
        text.map(parse).transpose()
    };
    let layout = Layout::new(number("shards", shards)?, number("slots", slots)?);
    Ok(RequestedLayout {
        layout: layout
            .map_err(|error| Problem::invalid(error.field, &error.value.to_string(), error.to_string()))?,
        has_shards: shards.is_some(),
        has_slots: slots.is_some(),
    })
}
