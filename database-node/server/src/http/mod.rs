//! HTTP: which route leads where.

mod accounts;
mod apis;
mod auth;
mod body;
mod cluster;
mod conditions;
mod consistency;
mod databases;
mod documents;
mod events;
mod exchange;
mod feed;
mod framing;
mod gzip;
mod health;
mod json;
mod key_values;
mod listing;
mod messages;
mod observe;
mod openapi;
mod openapi_schemas;
mod parameters;
mod patch;
mod problem;
mod rebalance;
mod routes;
mod starting;
#[cfg(feature = "test-hooks")]
mod test_hooks;
mod transactions;
mod unread;
mod views;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use pliantdb_core::protocol::WEBSOCKET_PATH;

use crate::access::Access;
use crate::app::App;
use crate::metrics::Metrics;
use crate::starting::Starting;
use crate::websocket;
pub(crate) use problem::Problem;

/// What clients use.
pub(crate) fn api(app: Arc<App>) -> Router {
    let protected = routes::router()
        .method_not_allowed_fallback(problem::method_not_allowed)
        .fallback(problem::unknown_route)
        .layer(from_fn_with_state(app.access().clone(), auth::identify));
    let unprotected = framing::Unprotected(app.access().is_open());
    // Its clients say who they are in their first message.
    let websocket = Router::new()
        .route(WEBSOCKET_PATH, get(websocket::upgrade))
        .method_not_allowed_fallback(problem::method_not_allowed);
    finish(
        protected
            .merge(health())
            .merge(websocket)
            .merge(routes::login().method_not_allowed_fallback(problem::method_not_allowed)),
        Arc::clone(&app.metrics),
        unprotected,
        app,
    )
}

/// What operators use.
pub(crate) fn admin(app: Arc<App>) -> Router {
    let metrics = Router::new()
        .route("/metrics", get(health::metrics))
        .method_not_allowed_fallback(problem::method_not_allowed);
    let metrics = match app.protect_admin {
        true => metrics
            .layer(from_fn(auth::may_monitor))
            .layer(from_fn_with_state(app.access().clone(), auth::identify)),
        false => metrics,
    };
    let cluster = cluster::router().merge(rebalance::router());
    #[cfg(feature = "test-hooks")]
    let cluster = cluster.merge(test_hooks::router());
    // Cluster changes require authentication, on loopback too.
    let cluster = cluster.layer(from_fn_with_state(app.access().clone(), auth::identify));
    let unprotected = framing::Unprotected(app.access().is_open() || !app.protect_admin);
    finish(
        metrics
            .merge(cluster)
            .merge(health())
            .fallback(problem::unknown_route),
        Arc::clone(&app.metrics),
        unprotected,
        app,
    )
}

/// What operators use before the server serves. `is_local` says whether only this machine reaches it.
pub(crate) fn starting(
    state: Arc<Starting>,
    access: Access,
    metrics: Arc<Metrics>,
    is_local: bool,
) -> Router {
    let unprotected = framing::Unprotected(is_local);
    finish(starting::router(access), metrics, unprotected, state)
}

fn health() -> Router<Arc<App>> {
    Router::new()
        .route("/healthz", get(health::alive))
        .route("/readyz", get(health::ready))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

/// What every request passes, whatever its route.
fn finish<S: Clone + Send + Sync + 'static>(
    routes: Router<S>,
    metrics: Arc<Metrics>,
    unprotected: framing::Unprotected,
    state: S,
) -> Router {
    routes
        .layer(from_fn_with_state((metrics, unprotected), pass))
        .with_state(state)
}

/// One layer for all that is done for every request: each layer costs several allocations, and those of the layers within it
/// again.
async fn pass(
    State((metrics, unprotected)): State<(Arc<Metrics>, framing::Unprotected)>,
    request: Request,
    next: Next,
) -> Response {
    let checked = move |request| framing::check(unprotected, request, |request| next.run(request));
    let told = |request| consistency::tell(request, checked);
    let read = |request| unread::discard_unread(request, told);
    observe::observe(&metrics, request, read).await
}
