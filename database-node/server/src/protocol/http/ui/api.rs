//! The dashboard's routes. They serve the bundle of the same release, and are not a public API.

use std::sync::{Arc, LazyLock};

use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

use super::decision;
use crate::VERSION;
use crate::backend::Databases;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::protocol::http::admin::split_warnings::with_warnings;
use crate::protocol::http::admin::{capacity, health};

/// Lets the dashboard tell the counters of two processes apart, after a restart or behind a load balancer.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(rand::random);

/// The routes expect a caller with the permission to monitor.
pub(super) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/ui/api/topology", get(topology))
        .route("/ui/api/metrics", get(metrics))
        .route("/ui/api/capacity", get(capacity::status))
        .route(
            "/ui/api/decision",
            get(decision::authorize).post(decision::decide),
        )
        // A node does not know the maintenance windows. `kubectl pliant dashboard` replaces a successful response.
        .route("/ui/api/maintenance", get(|| async { Json(Value::Null) }))
}

async fn topology(State(app): State<Arc<App>>) -> Result<Json<Value>, Problem> {
    let Some(cluster) = &app.cluster else {
        let kind = match app.databases {
            Databases::Remote(_) => "Server",
            _ => "Standalone",
        };
        return Ok(Json(json!({"kind": kind, "version": VERSION})));
    };
    let rebalance = async { Some(with_warnings(&app, cluster.rebalance_status().await.ok()?).await) };
    let (status, shards, rebalance) = tokio::join!(cluster.status(), cluster.shards(None), rebalance);
    Ok(Json(json!({
        "kind": "Cluster",
        "version": VERSION,
        "status": status?,
        "shards": shards?.shards,
        // This fails without a meta leader, which `status` reports.
        "rebalance": rebalance,
    })))
}

async fn metrics(app: State<Arc<App>>) -> impl IntoResponse {
    (
        [("pliant-process", PROCESS_ID.to_string())],
        health::metrics(app).await,
    )
}
