//! The dashboard at `/ui/`. Its sources are in the repository's `dashboard` directory, and `dashboard/run build` writes
//! `bundle`.

mod api;
mod assets;
mod decision;

use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};

use super::middleware::auth;
use super::response::problem;
use crate::access::Access;
use crate::protocol::app::App;

/// The assets contain no data and include the sign-in form, so they need no credentials.
pub(crate) fn router(access: Access) -> Router<Arc<App>> {
    api::router()
        .method_not_allowed_fallback(problem::method_not_allowed)
        .layer(from_fn(auth::require_monitor))
        .layer(from_fn_with_state(access, auth::authenticate))
        .merge(assets::router().method_not_allowed_fallback(problem::method_not_allowed))
}
