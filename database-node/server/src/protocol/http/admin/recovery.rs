//! `/admin/v1/recovery`: the requests of [`pliantdb_storage::internal::recovery::protocol`]. They expose all data, so they require the
//! permission to administer. `/admin/v1/cluster/restores`: the unfinished restores.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::{get, post, put};
use axum::{Extension, Json, Router};
use futures::stream;
use pliantdb_cluster::node::MAX_COMMAND;
use pliantdb_core::{DatabaseName, Error};
use pliantdb_storage::internal::DatabaseId;
use pliantdb_storage::internal::recovery::protocol;
use pliantdb_storage::internal::recovery::protocol::{
    BeginRestore, CallError, FinishRestore, Load, OpenExport, Request as _, RestoreAccounts, StartArchive,
    StopArchive,
};
use serde::Deserialize;

use super::cluster::{cluster, require_admin};
use super::rebalance::{database_name, require_monitor};
use crate::access::Caller;
use crate::cluster::admin::AdminError;
use crate::cluster::node::ClusterNode;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::request::body;
use crate::protocol::http::response::problem;
use crate::protocol::http::routes::accounts::read;

/// The limits of a body without a payload, and of one with accounts or metadata.
const MAX_MESSAGE: usize = 1 << 20;
const MAX_METADATA: usize = 16 << 20;

/// The routes expect an authenticated [`Caller`].
pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/recovery/{request}", post(call))
        .route("/admin/v1/cluster/restores", get(restores))
        .route("/admin/v1/cluster/restores/{name}", put(reserve).delete(cancel))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

async fn call(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<impl IntoResponse, Problem> {
    require_admin(&caller)?;
    let node = app.databases.cluster_node().ok_or_else(|| {
        let reason = "this node is standalone or keeps no data, but the archive and restores into running nodes need a cluster; \
             start a storage node with --nodes-listen, which makes it a cluster of one node";
        CallError::Unsupported(reason.to_owned())
    })?;
    let limit = match name.as_str() {
        Load::NAME => MAX_COMMAND,
        FinishRestore::NAME | RestoreAccounts::NAME => MAX_METADATA,
        _ => MAX_MESSAGE,
    };
    let uploader = body::Uploader::new(&app, Some(&caller), None);
    let (message, _reserved) = body::binary(uploader, request, limit).await?;
    let audited = audited_action(&name).map(|action| (action, subject(node, &message)));
    let result = node.serve_recovery(&name, message).await;
    if let Some((action, database)) = audited {
        let error = result.as_ref().err().map(Error::invalid);
        caller.record(
            action,
            database.as_ref().map(DatabaseName::as_str),
            None,
            error.as_ref(),
        );
    }
    let parts = result?;
    let length: usize = parts.iter().map(Vec::len).sum();
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_LENGTH, length.to_string()),
    ];
    Ok((
        headers,
        Body::from_stream(stream::iter(parts.map(Ok::<_, Infallible>))),
    ))
}

/// The other requests repeat for every block or interval, and would flood the audit log.
fn audited_action(request: &str) -> Option<&'static str> {
    match request {
        OpenExport::NAME => Some("download backup"),
        StartArchive::NAME => Some("start archive"),
        StopArchive::NAME => Some("stop archive"),
        BeginRestore::NAME => Some("begin restore"),
        FinishRestore::NAME => Some("finish restore"),
        RestoreAccounts::NAME => Some("restore accounts"),
        _ => None,
    }
}

/// The database that a request names.
fn subject(node: &ClusterNode, message: &[u8]) -> Option<DatabaseName> {
    #[derive(Deserialize)]
    struct Subject {
        name: Option<DatabaseName>,
        database: Option<DatabaseId>,
    }
    let (subject, _) = protocol::decode::<Subject>(message.to_vec()).ok()?;
    let catalog = node.router.catalog().ok()?;
    let known = subject.database.and_then(|id| catalog.by_id(id));
    known.map(|(name, _)| name.clone()).or(subject.name)
}

async fn restores(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Vec<DatabaseName>>, Problem> {
    require_monitor(&caller)?;
    Ok(Json(cluster(&app)?.restoring()))
}

async fn reserve(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let (cluster, name) = (cluster(&app)?, database_name(&name)?);
    let placement = read(&app, request).await?;
    let result = cluster.reserve_restore(&name, placement).await;
    recorded(&caller, "reserve restore", &name, result)
}

async fn cancel(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<StatusCode, Problem> {
    require_admin(&caller)?;
    let (cluster, name) = (cluster(&app)?, database_name(&name)?);
    let result = cluster.cancel_restore(&name).await;
    recorded(&caller, "cancel restore", &name, result)
}

fn recorded(
    caller: &Caller,
    action: &str,
    name: &DatabaseName,
    result: Result<(), AdminError>,
) -> Result<StatusCode, Problem> {
    let error = result.as_ref().err().map(Error::invalid);
    caller.record(action, Some(name.as_str()), None, error.as_ref());
    result?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unavailable(detail) => Self::unavailable(detail),
            CallError::Gone(detail) => Self::new(
                StatusCode::GONE,
                "recovery-state-gone",
                "The export, the database or the archived writes no longer exist",
                detail,
            ),
            CallError::Unsupported(detail) => Self::new(
                StatusCode::NOT_IMPLEMENTED,
                "recovery-unsupported",
                "The node does not support this recovery request",
                detail,
            ),
            CallError::Refused(detail) => AdminError::Refused(detail).into(),
        }
    }
}
