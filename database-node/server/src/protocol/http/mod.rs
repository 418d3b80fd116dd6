//! The HTTP routers.
//!
//! - `routes`, `admin`: the handlers of the client API and the admin API; `exchange`: their per-request context
//! - `middleware`: authentication, header checks and telemetry; `point`: a shortcut past the router
//! - `request`, `response`: parsers, errors and event streams
//! - `openapi`: the API description; `ui`: the dashboard

mod admin;
mod exchange;
mod middleware;
mod openapi;
mod point;
mod request;
mod response;
mod routes;
mod ui;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use pliantdb_core::protocol::WEBSOCKET_PATH;

use crate::access::Access;
use crate::cluster::startup_progress::StartupProgress;
use crate::protocol::app::App;
use crate::protocol::session::Audience;
use crate::telemetry::metrics::Metrics;
use admin::{backups, cluster, health, rebalance, recovery, shards, startup};
use middleware::{auth, consistency, cors, framing, observe, unread_body};
use response::problem;
use routes::{accounts, declared, endpoints, tasks, upgrade};

pub(crate) use point::shortcut;
pub(crate) use response::problem::Problem;

/// The routes of the client listener.
pub(crate) fn api(app: Arc<App>) -> Router {
    let dashboard = ui::router(app.access().clone());
    api_with(app, dashboard)
}

/// The routes for an embedding program. They lack the dashboard, because the program may have its own `/ui`.
pub(crate) fn embedded_api(app: Arc<App>) -> Router {
    api_with(app, Router::new())
}

fn api_with(app: Arc<App>, more: Router<Arc<App>>) -> Router {
    let protected = routes::router()
        .method_not_allowed_fallback(problem::method_not_allowed)
        .fallback(problem::unknown_route)
        .layer(from_fn_with_state(
            Arc::clone(&app),
            endpoints::serve_or_authenticate,
        ));
    let unprotected = framing::Unprotected(app.access().is_open());
    let tasks = tasks::routes()
        .into_router()
        .method_not_allowed_fallback(problem::method_not_allowed)
        .layer(from_fn_with_state(app.access().clone(), auth::identify));
    with_middleware(
        protected
            .merge(health())
            .merge(websocket())
            .merge(tasks)
            .merge(more)
            .merge(routes::login().method_not_allowed_fallback(problem::method_not_allowed)),
        Arc::clone(&app.metrics),
        unprotected,
        Arc::clone(&app),
    )
    .layer(from_fn_with_state(app, cors::apply))
}

/// The routes of the admin listener.
pub(crate) fn admin(app: Arc<App>) -> Router {
    let metrics = Router::new()
        .route("/metrics", get(health::metrics))
        .method_not_allowed_fallback(problem::method_not_allowed);
    let metrics = if app.protect_admin {
        metrics
            .layer(from_fn(auth::require_monitor))
            .layer(from_fn_with_state(app.access().clone(), auth::authenticate))
    } else {
        metrics
    };
    let cluster = cluster::router()
        .merge(rebalance::router())
        .merge(shards::router())
        .merge(admin::capacity::router())
        .merge(backups::router())
        .merge(recovery::router())
        .merge(admin::repack::router())
        // For the operator, which trusts only this listener's certificate.
        .merge(accounts::routes().into_router())
        .merge(declared::admin_router())
        .merge(tasks::admin_router());
    #[cfg(feature = "test-hooks")]
    let cluster = cluster.merge(admin::test_hooks::router());
    // Cluster changes require authentication, on loopback too.
    let cluster = cluster.layer(from_fn_with_state(app.access().clone(), auth::authenticate));
    let unprotected = framing::Unprotected(app.access().is_open() || !app.protect_admin);
    with_middleware(
        metrics
            .merge(cluster)
            .merge(websocket().layer(Extension(Audience::Peers)))
            .merge(health())
            .fallback(problem::unknown_route),
        Arc::clone(&app.metrics),
        unprotected,
        app,
    )
}

/// The route of the metrics listener, which needs no credentials. `is_local` is whether it listens on loopback.
pub(crate) fn metrics(app: Arc<App>, is_local: bool) -> Router {
    let routes = Router::new()
        .route("/metrics", get(health::metrics))
        .method_not_allowed_fallback(problem::method_not_allowed)
        .fallback(problem::unknown_route);
    with_middleware(
        routes,
        Arc::clone(&app.metrics),
        framing::Unprotected(is_local),
        app,
    )
}

/// The routes of the admin listener during startup. `is_local` is whether it listens on loopback.
pub(crate) fn startup(
    state: Arc<StartupProgress>,
    access: Access,
    metrics: Arc<Metrics>,
    is_local: bool,
) -> Router {
    let unprotected = framing::Unprotected(is_local);
    with_middleware(startup::router(access), metrics, unprotected, state)
}

/// WebSocket clients authenticate in their first message.
fn websocket() -> Router<Arc<App>> {
    Router::new()
        .route(WEBSOCKET_PATH, get(upgrade::to_websocket))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

fn health() -> Router<Arc<App>> {
    Router::new()
        .route("/healthz", get(health::alive))
        .route("/readyz", get(health::ready))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

fn with_middleware<S: Clone + Send + Sync + 'static>(
    routes: Router<S>,
    metrics: Arc<Metrics>,
    unprotected: framing::Unprotected,
    state: S,
) -> Router {
    routes
        .layer(from_fn_with_state((metrics, unprotected), common_middleware))
        .with_state(state)
}

/// All common middleware in one layer, because each layer costs several allocations, and repeats those of its inner
/// layers.
async fn common_middleware(
    State((metrics, unprotected)): State<(Arc<Metrics>, framing::Unprotected)>,
    request: Request,
    next: Next,
) -> Response {
    let route = observe::Route::Matched(request.extensions().get().cloned());
    let checked = move |request| framing::check(unprotected, request, |request| next.run(request));
    let with_position = |request| consistency::add_position_header(request, checked);
    let read = |request| unread_body::discard_unread(request, with_position);
    observe::observe(&metrics, route, request, read).await
}
