//! The admin routes for rebalancing and placement. See [`pliantdb_core::admin`].

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::routing::{delete, get, patch, post, put};
use axum::{Extension, Json, Router};
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::admin::placement::Explanation;
use pliantdb_core::admin::rebalance::{RebalanceStatus, Settings};
use pliantdb_core::{DatabaseName, Error, Rejection};
use serde::Deserialize;

use super::cluster::{audited, cluster, query, require_admin};
use super::shards::{parse_layout, set_minimum};
use super::split_warnings::with_warnings;
use crate::access::Caller;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::response::problem;
use crate::protocol::http::routes::accounts::read;

pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/cluster/rebalance", get(status))
        .route("/admin/v1/cluster/rebalance/settings", patch(configure))
        .route(
            "/admin/v1/cluster/rebalance/plans/{id}/permit",
            put(set_permit).delete(revoke_permit),
        )
        .route("/admin/v1/cluster/rebalance/plans/{id}/cancel", post(cancel))
        .route("/admin/v1/cluster/databases/{name}", delete(delete_database))
        .route(
            "/admin/v1/cluster/databases/{name}/placement",
            get(explain).put(set_placement),
        )
        .route("/admin/v1/cluster/nodes/{name}/topology", put(set_topology))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

pub(crate) fn require_monitor(caller: &Caller) -> Result<(), Error> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))
}

fn plan_id(text: &str) -> Result<u64, Problem> {
    let detail = "a plan's id is a number; GET /admin/v1/cluster/rebalance shows the current one";
    text.parse().map_err(|_| Problem::invalid("id", text, detail))
}

pub(crate) fn database_name(text: &str) -> Result<DatabaseName, Problem> {
    text.parse::<DatabaseName>()
        .map_err(|error| Problem::invalid("name", text, error.to_string()))
}

async fn status(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<RebalanceStatus>, Problem> {
    require_monitor(&caller)?;
    Ok(Json(
        with_warnings(&app, cluster(&app)?.rebalance_status().await?).await,
    ))
}

async fn configure(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Json<Settings>, Problem> {
    require_admin(&caller)?;
    let change = cluster(&app)?.configure_rebalancing(read(&app, request).await?);
    Ok(Json(
        audited(&caller, "configure rebalancing", None, change).await?,
    ))
}

async fn set_permit(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let permit = read(&app, request).await?;
    let change = cluster(&app)?.set_permit(plan_id(&id)?, Some(permit));
    audited(&caller, "permit rebalance", None, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn revoke_permit(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let change = cluster(&app)?.set_permit(plan_id(&id)?, None);
    audited(&caller, "revoke rebalance permit", None, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn cancel(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let change = cluster(&app)?.cancel_plan(plan_id(&id)?);
    audited(&caller, "cancel rebalance", None, change).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn explain(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<Explanation>, Problem> {
    require_monitor(&caller)?;
    let (cluster, name) = (cluster(&app)?, database_name(&name)?);
    if !cluster.has_database(&name) {
        return Err(Error::UnknownDatabase(name).into());
    }
    Ok(Json(cluster.explain_placement(&name, None).await?))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PlacementOptions {
    #[serde(default)]
    create: bool,
    #[serde(default)]
    dry_run: bool,
    shards: Option<String>,
    slots: Option<String>,
}

async fn set_placement(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    options: Result<Query<PlacementOptions>, QueryRejection>,
    request: Request,
) -> Result<Json<Explanation>, Problem> {
    require_admin(&caller)?;
    let PlacementOptions {
        create,
        dry_run,
        shards,
        slots,
    } = query(
        options,
        "create",
        "create=true, dryRun=true, shards=COUNT, slots=COUNT, or no parameter",
    )?;
    let requested = parse_layout(shards.as_deref(), slots.as_deref())?;
    let (cluster, name) = (cluster(&app)?, database_name(&name)?);
    let placement = read(&app, request).await?;
    let exists = cluster.has_database(&name);
    if dry_run {
        let mut explanation = cluster.explain_placement(&name, Some(placement)).await?;
        if let Err(refusal) = cluster.check_layout(&name, requested) {
            (explanation.refusal, explanation.satisfied) = (Some(refusal.to_string()), false);
        }
        return Ok(Json(explanation));
    }
    if !exists && !create {
        return Err(Error::UnknownDatabase(name).into());
    }
    // A refused layout must not leave a rule behind.
    let result = match cluster.check_layout(&name, requested) {
        Ok(()) => cluster.set_placement(&name, placement).await,
        refused => refused,
    };
    let failure = result.as_ref().err().map(Error::invalid);
    caller.record("set placement", Some(name.as_str()), None, failure.as_ref());
    result?;
    let mut is_new = false;
    if !exists {
        let result = app.databases.create(&name, requested.layout).await;
        caller.record(
            "create database",
            Some(name.as_str()),
            None,
            result.as_ref().err(),
        );
        match result {
            Ok(()) => is_new = true,
            // Another request created it, perhaps with another layout. Opening it makes this node catch up.
            Err(Error::Rejected(Rejection::DatabaseExists { .. })) => {
                app.databases.open(name.clone(), None).await?;
                cluster.check_layout(&name, requested)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    if requested.has_shards && !is_new {
        set_minimum(&app, &caller, &name, requested.layout.shards()).await?;
    }
    Ok(Json(cluster.explain_placement(&name, None).await?))
}

async fn delete_database(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    cluster(&app)?;
    let name = database_name(&name)?;
    let result = app.dispatcher().delete_database(&name).await;
    caller.record(
        "delete database",
        Some(name.as_str()),
        None,
        result.as_ref().err(),
    );
    result?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_topology(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let change = cluster(&app)?.set_topology(&name, read(&app, request).await?);
    audited(&caller, "set topology", Some(&name), change).await?;
    Ok(StatusCode::NO_CONTENT)
}
