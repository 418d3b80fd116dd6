//! Liveness, readiness and metrics.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use pliantdb_storage::StorageError;

use crate::backend::Databases;
use crate::protocol::app::App;
use crate::protocol::http::Problem;
use crate::telemetry::metrics;

/// Returns 200 whenever the process responds.
pub(crate) async fn alive() -> &'static str {
    "ok\n"
}

/// Returns 200 if the node serves requests, otherwise 503 with the reason. A node with a full disk stays ready, because
/// it still serves reads, and the deletes that free space.
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Result<&'static str, Problem> {
    if app.is_draining() {
        return Err(not_ready("the server is shutting down"));
    }
    if let Some(Err(error)) = app.databases.cluster_node().map(|node| node.check_upgraded()) {
        return Err(not_ready(error.to_string()));
    }
    if let Some(Err(reason)) = app.databases.cluster_node().map(|node| node.check_caught_up()) {
        return Err(not_ready(reason));
    }
    if matches!(&app.databases, Databases::Remote(remote) if !remote.has_contact()) {
        return Err(not_ready(
            "no storage node is reachable; see the server log for details",
        ));
    }
    let databases = app.databases.clone();
    let writable = tokio::task::spawn_blocking(move || databases.writable()).await;
    match writable.unwrap_or(Err(StorageError::Closed)) {
        Ok(()) => Ok("ok\n"),
        Err(StorageError::DiskFull { .. }) => Ok("ok, but the disk is full: writes are refused\n"),
        Err(error) => {
            tracing::debug!(%error, "not ready");
            Err(not_ready(
                "the storage is not accepting writes; see the server log for details",
            ))
        }
    }
}

pub(crate) fn not_ready(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "Not ready", detail)
}

/// `GET /metrics`
pub(crate) async fn metrics(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    let metrics = Arc::clone(&app.metrics);
    let failed = || {
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "metrics-failed",
            "The metrics cannot be encoded",
            "encoding failed",
        )
    };
    // Collecting may block on disk I/O.
    let text = tokio::task::spawn_blocking(move || metrics.text()).await;
    let text = text.map_err(|_| failed())?.map_err(|_| failed())?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}
