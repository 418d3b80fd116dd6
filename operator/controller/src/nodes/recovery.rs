//! The restore and archive routes of the admin API, and the status of an archiver.

use std::net::SocketAddr;

use http_body_util::Full;
use hyper::header::{CONNECTION, HOST};
use hyper::{Method, Request};
use pliant_crds::{ArchiveGap, RecoverableRange};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::placement::Placement;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{CHANGE_TIMEOUT, NO_BODY, NodeClient, READ_TIMEOUT, check_status, read};
use super::error::NodeError;
use super::exchange::{self, Address};

/// A message of the recovery protocol: its length as a little-endian u32, and its JSON.
const EMPTY_MESSAGE: &[u8] = b"\x02\x00\x00\x00{}";

impl NodeClient {
    /// The databases that are reserved for a restore, or being restored.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn restores(&self, node: &Address) -> Result<Vec<DatabaseName>, NodeError> {
        let response = self
            .request(node, Method::GET, "/restores", NO_BODY, READ_TIMEOUT)
            .await?;
        read(&check_status(response)?)
    }

    /// Reserves a name for a restore, with a rule that takes precedence over that of the backup.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the database exists, or the rule cannot be met.
    pub async fn reserve(
        &self,
        node: &Address,
        database: &DatabaseName,
        rule: &Placement,
    ) -> Result<(), NodeError> {
        let path = format!("/restores/{database}");
        self.change(node, Method::PUT, &path, Some(rule)).await.map(drop)
    }

    /// Discards a reservation or an unfinished restore, but never a database that is served.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn cancel_restore(&self, node: &Address, database: &DatabaseName) -> Result<(), NodeError> {
        let path = format!("/restores/{database}");
        self.change(node, Method::DELETE, &path, NO_BODY).await.map(drop)
    }

    /// Makes the nodes stop recording writes for an archiver.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn stop_archive(&self, node: &Address) -> Result<(), NodeError> {
        let path = "/admin/v1/recovery/stop-archive";
        let response = self
            .send_bytes(node, Method::POST, path, EMPTY_MESSAGE.to_vec(), CHANGE_TIMEOUT)
            .await?;
        check_status(response).map(drop)
    }
}

/// The response to `GET /status` of `pliant-node archive`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiverReport {
    pub recoverable: Option<RecoverableRange>,
    pub lag_seconds: f64,
    pub last_gap: Option<ArchiveGap>,
    pub error: Option<String>,
}

/// Fetches the status of an archiver, which serves it without TLS or credentials.
///
/// # Errors
/// The reason why there is no report.
pub async fn archiver_report(socket: SocketAddr) -> Result<ArchiverReport, String> {
    let request = Request::get("/status")
        .header(HOST, socket.to_string())
        .header(CONNECTION, "close");
    let request = request.body(Full::default()).map_err(|error| error.to_string())?;
    let response = timeout(READ_TIMEOUT, async {
        let stream = TcpStream::connect(socket)
            .await
            .map_err(|error| error.to_string())?;
        exchange::send(stream, request).await
    });
    let response = response
        .await
        .map_err(|_| format!("no response within {READ_TIMEOUT:?}"))??;
    check_status(response)
        .and_then(|response| read(&response))
        .map_err(|error| error.to_string())
}
