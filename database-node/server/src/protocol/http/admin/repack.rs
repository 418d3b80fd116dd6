//! `/admin/v1/repack`: repacking a standalone node's databases.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Json, Router};
use pliantdb_core::admin::repack::{PATH, RepackReport};
use pliantdb_core::{DatabaseName, Error};
use pliantdb_storage::Storage;

use super::cluster::require_admin;
use super::rebalance::require_monitor;
use crate::access::Caller;
use crate::backend::Databases;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::problem;
use crate::protocol::repack_queue;

/// The routes expect an authenticated [`Caller`].
pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route(PATH, get(status).post(start))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

async fn start(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    query: RawQuery,
) -> Result<(StatusCode, Json<RepackReport>), Problem> {
    require_admin(&caller)?;
    let storage = storage(&app)?;
    let names = selected(storage, query)?;
    for name in &names {
        caller.record("repack", Some(name.as_str()), None, None);
    }
    Ok((
        StatusCode::ACCEPTED,
        Json(repack_queue::start(&app, storage, &names)),
    ))
}

async fn status(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    query: RawQuery,
) -> Result<Json<RepackReport>, Problem> {
    require_monitor(&caller)?;
    let names = selected(storage(&app)?, query)?;
    Ok(Json(app.repacks.lock().report(&names)))
}

fn selected(storage: &Storage, query: RawQuery) -> Result<Vec<DatabaseName>, Problem> {
    let names = storage.names();
    match Parameters::read(query, &["database"])?.parsed("database")? {
        None => Ok(names),
        Some(name) if names.contains(&name) => Ok(vec![name]),
        Some(name) => Err(Error::UnknownDatabase(name).into()),
    }
}

fn storage(app: &App) -> Result<&Storage, Problem> {
    let detail = match &app.databases {
        Databases::Standalone(standalone) => return Ok(standalone.storage()),
        Databases::Clustered(..) => {
            "this node belongs to a cluster, whose plans repack its shards in quorum mode; see `pliant-node cluster \
             rebalance show`"
        }
        Databases::Remote(_) => "this process stores no data; send the request to its storage node",
    };
    Err(Problem::new(
        StatusCode::CONFLICT,
        "refused",
        "The repack was refused",
        detail,
    ))
}
