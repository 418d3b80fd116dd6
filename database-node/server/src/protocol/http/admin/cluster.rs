//! `/admin/v1/cluster`: cluster status and administration.

use std::future::Future;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Extension, Json, Router};
use pliantdb_core::Error;
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::admin::StartedSwitch;
use serde::Deserialize;

use crate::access::Caller;
use crate::cluster::admin::{AdminError, Cluster};
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::response::problem;
use crate::protocol::http::routes::accounts::read;

/// The routes expect an authenticated [`Caller`].
pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/cluster", get(status))
        .route("/admin/v1/cluster/bootstrap", post(bootstrap))
        .route("/admin/v1/cluster/full-disks", get(full_disks))
        .route("/admin/v1/cluster/join-tokens", post(create_join_token))
        .route("/admin/v1/cluster/nodes/{name}", delete(remove))
        .route("/admin/v1/cluster/nodes/{name}/drain", post(drain))
        .route("/admin/v1/cluster/nodes/{name}/undrain", post(undrain))
        .route("/admin/v1/cluster/mode", put(set_mode))
        .route("/admin/v1/cluster/promote", post(promote))
        .route("/admin/v1/cluster/scrub", post(start_scrub))
        .route("/admin/v1/cluster/failover", put(set_failover))
        .route(
            "/admin/v1/cluster/replication-factor",
            put(set_replication_factor),
        )
        .route(
            "/admin/v1/cluster/lost-writes",
            get(lost_writes).delete(forget_lost_writes),
        )
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// `GET /admin/v1/cluster`
async fn status(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    Ok(Json(cluster(&app)?.status().await?).into_response())
}

/// `GET /admin/v1/cluster/full-disks`. It is not part of the status, because it sends a request to every node.
async fn full_disks(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    Ok(Json(cluster(&app)?.full_disks().await?).into_response())
}

/// `POST /admin/v1/cluster/bootstrap` on a running node, which always refuses. It only applies during
/// [`super::startup`].
async fn bootstrap(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    cluster(&app)?;
    Err(AdminError::Refused("this node is already part of a cluster".to_owned()).into())
}

/// `POST /admin/v1/cluster/join-tokens`
async fn create_join_token(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let body = read(&app, request).await?;
    let cluster = cluster(&app)?;
    let creating = async { cluster.join_token(body).await };
    let token = audited(&caller, "make join token", None, creating).await?;
    Ok((StatusCode::CREATED, Json(token)).into_response())
}

/// `POST /admin/v1/cluster/nodes/{name}/drain`
async fn drain(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    set_draining(&app, &caller, &name, true).await
}

/// `POST /admin/v1/cluster/nodes/{name}/undrain`
async fn undrain(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    set_draining(&app, &caller, &name, false).await
}

async fn set_draining(
    app: &App,
    caller: &Caller,
    name: &str,
    is_draining: bool,
) -> Result<StatusCode, Problem> {
    require_admin(caller)?;
    let draining = cluster(app)?.drain(name, is_draining);
    let action = if is_draining { "drain node" } else { "undrain node" };
    audited(caller, action, Some(name), draining).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The query of `DELETE /admin/v1/cluster/nodes/{name}`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {
    #[serde(default)]
    lost: bool,
}

/// `DELETE /admin/v1/cluster/nodes/{name}`
async fn remove(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    removal: Result<Query<Removal>, QueryRejection>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let Removal { lost } = query(removal, "lost", "lost=true, or no parameter")?;
    let removing = cluster(&app)?.remove(&name, lost);
    let action = if lost { "remove lost node" } else { "remove node" };
    audited(&caller, action, Some(&name), removing).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/cluster/mode`
async fn set_mode(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let desired = read(&app, request).await?;
    let setting = cluster(&app)?.set_mode(desired);
    Ok(switch_response(
        audited(&caller, "set mode", None, setting).await?,
    ))
}

/// `POST /admin/v1/cluster/promote`
async fn promote(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let body: pliantdb_core::admin::Promotion = read(&app, request).await?;
    let name = body.node.clone();
    let action = if body.force { "promote by force" } else { "promote" };
    let promoting = cluster(&app)?.promote(body);
    Ok(switch_response(
        audited(&caller, action, name.as_deref(), promoting).await?,
    ))
}

/// `PUT /admin/v1/cluster/failover`
async fn set_failover(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let desired = read(&app, request).await?;
    audited(
        &caller,
        "set failover",
        None,
        cluster(&app)?.set_failover(desired),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/cluster/replication-factor`
async fn set_replication_factor(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let desired = read(&app, request).await?;
    let setting = cluster(&app)?.set_replication_factor(desired);
    audited(&caller, "set replication factor", None, setting).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /admin/v1/cluster/scrub`
async fn start_scrub(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let started = audited(&caller, "start scrub", None, cluster(&app)?.start_scrub()).await?;
    Ok((StatusCode::ACCEPTED, Json(started)).into_response())
}

/// The query of `GET /admin/v1/cluster/lost-writes`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct After {
    after: Option<String>,
}

/// `GET /admin/v1/cluster/lost-writes`. It exposes user data, so it requires the permission to administer.
async fn lost_writes(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    after: Result<Query<After>, QueryRejection>,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let After { after } = query(
        after,
        "after",
        "after=PLACE (the \"place\" of the last write received), or no parameter",
    )?;
    let reading = cluster(&app)?.lost_writes(after.as_deref());
    Ok(Json(audited(&caller, "read lost writes", None, reading).await?).into_response())
}

/// The query of `DELETE /admin/v1/cluster/lost-writes`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Until {
    until: String,
}

/// `DELETE /admin/v1/cluster/lost-writes`
async fn forget_lost_writes(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    until: Result<Query<Until>, QueryRejection>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let expected = "until=PLACE (the \"place\" of the last write to discard)";
    let Until { until } = query(until, "until", expected)?;
    let forgetting = cluster(&app)?.forget_lost_writes(&until);
    audited(&caller, "forget lost writes", None, forgetting).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Extracts a query with one parameter. `expected` describes the valid form for the error.
pub(crate) fn query<T>(
    parsed: Result<Query<T>, QueryRejection>,
    name: &'static str,
    expected: &str,
) -> Result<T, Problem> {
    parsed.map(|Query(parsed)| parsed).map_err(|error| {
        let detail = format!("{}; expected {expected}", error.body_text());
        Problem::invalid(name, "", detail)
    })
}

fn switch_response(begun: StartedSwitch) -> Response {
    let status = match begun.switch {
        Some(_) => StatusCode::ACCEPTED,
        None => StatusCode::OK,
    };
    (status, Json(begun)).into_response()
}

pub(crate) fn require_admin(caller: &Caller) -> Result<(), Error> {
    caller.check_need(&Need::Action(Action::Administer, Resource::Server))
}

pub(crate) fn cluster(app: &App) -> Result<&Cluster, Problem> {
    app.cluster.as_deref().ok_or_else(|| {
        let detail = "this node is standalone: start it with nodesListen (--nodes-listen, PLIANT_NODES_LISTEN) to \
             make it a cluster node";
        Problem::new(StatusCode::CONFLICT, "no-cluster", "The node is standalone", detail)
    })
}

/// Runs an operation and records it in the audit log.
pub(crate) async fn audited<T>(
    caller: &Caller,
    action: &str,
    node: Option<&str>,
    operation: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    let result = operation.await;
    let resource = node.map(|node| format!("node {}", pliantdb_core::shorten(node)));
    let error = result.as_ref().err().map(Error::invalid);
    caller.record(action, None, resource.as_deref(), error.as_ref());
    result
}

impl From<AdminError> for Problem {
    fn from(error: AdminError) -> Self {
        let detail = error.to_string();
        match error {
            AdminError::Invalid { field, value, .. } => Self::invalid(field, &value, detail),
            AdminError::UnknownNode { name, known } => {
                Self::not_found("unknown-node", "There is no such node", detail)
                    .with("node", name)
                    .with("known", known)
            }
            AdminError::Refused(_) => Self::new(
                StatusCode::CONFLICT,
                "refused",
                "The cluster change was refused",
                detail,
            ),
            AdminError::Unavailable(_) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "undecided",
                "The cluster cannot process changes right now",
                detail,
            ),
            AdminError::UnknownOutcome(_) => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unknown-outcome",
                "The outcome of the change is unknown",
                detail,
            ),
        }
    }
}
