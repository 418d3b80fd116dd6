//! The admin route that lists shards, and the `shards` and `slots` of requests that create a database.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Extension, Json, Router};
use pliantdb_cluster::meta::Layout;
use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::admin::shards::Shards;
use pliantdb_core::{DatabaseName, Error};

use super::cluster::cluster;
use super::parameters::Parameters;
use super::{Problem, problem};
use crate::access::Caller;
use crate::app::App;
use crate::cluster::RequestedLayout;

pub(super) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/cluster/shards", get(list))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// `GET /admin/v1/cluster/shards`
async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    query: RawQuery,
) -> Result<Json<Shards>, Problem> {
    caller.check_need(&Need::Action(Action::Monitor, Resource::Server))?;
    let database: Option<DatabaseName> = Parameters::read(query, &["database"])?.parsed("database")?;
    let shards = cluster(&app)?.shards(database.as_ref()).await?;
    match database {
        Some(name) if shards.shards.is_empty() => Err(Error::UnknownDatabase(name).into()),
        _ => Ok(Json(shards)),
    }
}

/// Parses the text of two JSON fields or query parameters.
pub(super) fn parse_layout(shards: Option<&str>, slots: Option<&str>) -> Result<RequestedLayout, Problem> {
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
