//! `/admin/v1/backups`: downloading a standalone node's backup. It exposes all data, so it requires the permission to
//! administer.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use pliantdb_core::Error;
use serde::Deserialize;
use serde_json::json;

use super::cluster::{audited, query, require_admin};
use crate::access::Caller;
use crate::cluster::admin::AdminError;
use crate::protocol::app::App;
use crate::protocol::backup_export::{self, Export, Files};
use crate::protocol::http::Problem;
use crate::protocol::http::response::problem;

/// The most bytes of a file in one response. Growing buffers stay below 1 MiB, the size from which the allocator does not
/// reuse them.
const CHUNK_SIZE: u64 = 480 << 10;
/// How long a request for the manifest waits for the preparation.
const MANIFEST_WAIT: Duration = Duration::from_secs(5);

/// The routes expect an authenticated [`Caller`].
pub(crate) fn router() -> Router<Arc<App>> {
    Router::new()
        .route("/admin/v1/backups", post(start))
        .route("/admin/v1/backups/{id}", get(manifest).put(renew).delete(release))
        .route("/admin/v1/backups/{id}/files/{sha256}", get(chunk))
        .method_not_allowed_fallback(problem::method_not_allowed)
}

async fn start(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response, Problem> {
    require_admin(&caller)?;
    let busy = || {
        AdminError::Refused("another backup of this node is in progress; retry when it has finished".into())
    };
    let starting = async { app.backup_exports.start(&app).ok_or_else(busy) };
    let export = audited(&caller, "download backup", None, starting).await?;
    Ok((StatusCode::ACCEPTED, Json(json!({"id": export.id}))).into_response())
}

/// Responds with `null` while the backup is being prepared.
async fn manifest(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    let files = files(&*find(&app, &caller, &id)?).await?;
    Ok(Json(files.as_ref().map(|files| &files.manifest)).into_response())
}

async fn renew(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    find(&app, &caller, &id).map(|_| StatusCode::NO_CONTENT)
}

async fn release(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    find(&app, &caller, &id)?.release().await;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Offset {
    offset: u64,
}

async fn chunk(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Path((id, sha256)): Path<(String, String)>,
    offset: Result<Query<Offset>, QueryRejection>,
) -> Result<Vec<u8>, Problem> {
    let files = files(&*find(&app, &caller, &id)?).await?.ok_or_else(unknown)?;
    let Offset { offset } = query(offset, "offset", "offset=BYTES")?;
    let file = files.manifest.files.iter().find(|file| file.sha256 == sha256);
    let file = file.ok_or_else(|| Problem::invalid("sha256", &sha256, "use a checksum from the manifest"))?;
    let (path, length) = (files.directory.join(&file.path), file.size.saturating_sub(offset));
    let read = tokio::task::spawn_blocking(move || {
        let mut bytes = vec![0; length.min(CHUNK_SIZE) as usize];
        File::open(path)?
            .read_exact_at(&mut bytes, offset)
            .map(|()| bytes)
    });
    let read = read.await.map_err(|_| Error::Closed)?;
    Ok(read.map_err(|error| Error::Storage(format!("cannot read {} of the backup: {error}", file.path)))?)
}

fn find(app: &App, caller: &Caller, id: &str) -> Result<Arc<Export>, Problem> {
    require_admin(caller)?;
    app.backup_exports.renew(id).ok_or_else(unknown)
}

async fn files(export: &Export) -> Result<Option<Arc<Files>>, Problem> {
    match export.state(MANIFEST_WAIT).await {
        backup_export::State::Preparing => Ok(None),
        backup_export::State::Ready(files) => Ok(Some(files)),
        backup_export::State::Failed(reason) => Err(AdminError::Refused(reason).into()),
        backup_export::State::Ended => Err(unknown()),
    }
}

fn unknown() -> Problem {
    let detail =
        "this node has no such backup: it was released, it expired, or the node restarted; start another";
    Problem::not_found("unknown-backup", "There is no such backup", detail)
}
