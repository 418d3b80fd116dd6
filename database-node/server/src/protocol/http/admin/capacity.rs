//! The admin route for disk use and load.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Extension, Json, Router};
use pliantdb_core::admin::capacity::CapacityStatus;

use super::cluster::cluster;
use super::rebalance::require_monitor;
use crate::access::Caller;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::request::parameters::Parameters;
use crate::protocol::http::response::problem;

pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/cluster/capacity", get(status))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// `GET /admin/v1/cluster/capacity`
pub(crate) async fn status(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    query: RawQuery,
) -> Result<Json<CapacityStatus>, Problem> {
    require_monitor(&caller)?;
    let parameters = Parameters::read(query, &["remove"])?;
    let removals = parameters
        .get("remove")
        .into_iter()
        .flat_map(|names| names.split_terminator(','));
    Ok(Json(
        cluster(&app)?
            .capacity(removals.map(str::to_owned).collect())
            .await?,
    ))
}
