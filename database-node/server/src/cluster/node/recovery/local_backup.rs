//! A backup that the node writes itself, as a client of its own requests.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use pliantdb_core::Error;
use pliantdb_core::protocol::BackupSummary;
use pliantdb_storage::backup::BackupTarget;
use pliantdb_storage::internal::recovery::protocol::{CallError, Transport};
use pliantdb_storage::internal::recovery::{Client, RecoveryError, backup_cluster};
use tokio::task::spawn_blocking;

use super::ClusterNode;
use crate::backup_destination::{backup_error, backup_in_progress};

/// Enough for an election. The caller waits for the response without any progress.
const RETRY_TIMEOUT: Duration = Duration::from_secs(12);

struct InProcess(Arc<ClusterNode>);

impl Transport for InProcess {
    fn send(&self, _: Option<&str>, name: &str, body: Vec<u8>) -> Result<Vec<u8>, CallError> {
        // The client would retry any other error, and delay the shutdown.
        let stopped = || CallError::Refused("the node is shutting down".to_owned());
        if self.0.stop.is_cancelled() {
            return Err(stopped());
        }
        let (node, name, (done, response)) = (Arc::clone(&self.0), name.to_owned(), sync_channel(1));
        self.0.runtime.spawn(async move {
            let result = node.serve_recovery(&name, body).await;
            done.send(result).is_ok()
        });
        response
            .recv()
            .map_err(|_| stopped())?
            .map(|parts| parts.concat())
    }
}

impl ClusterNode {
    /// Writes a backup of format 2.
    pub(crate) async fn back_up(self: &Arc<Self>, target: BackupTarget) -> Result<BackupSummary, Error> {
        let transport = InProcess(Arc::clone(self));
        let writing = spawn_blocking(move || {
            let _only = transport
                .0
                .backup_lock
                .try_lock()
                .map_err(|_| backup_in_progress())?;
            let client = Client {
                transport: &transport,
                retry_timeout: RETRY_TIMEOUT,
            };
            match backup_cluster(client, &target, None, &|_, _| {}) {
                Ok(report) => Ok(report.summary()),
                Err(RecoveryError::Backup(error)) => Err(backup_error(error)),
                Err(RecoveryError::Call(error)) => {
                    Err(Error::Unavailable(format!("no backup was made: {error}")))
                }
                Err(error) => Err(Error::Storage(format!("no backup was made: {error}"))),
            }
        });
        writing.await.map_err(|_| Error::Closed)?
    }
}
